//! Encodes HTTP responses for the emit fast path.

use std::{io::Write, time::SystemTime};

use hyper::StatusCode;
use tidings_common::clock::now_ms;

use super::super::{
    emit::ApiResult,
    response::{self, JsonResponse},
};

/// Encodes the responses of one connection into a reused buffer.
#[derive(Default)]
pub(super) struct ResponseEncoder {
    buffer: Vec<u8>,
    /// Cached value of the `Date` header, and the Unix second that it is valid for.
    cached_date_header: (String, u64),
}

impl ResponseEncoder {
    /// Buffer capacity retained between responses.
    const RETAINED_BUFFER_CAPACITY: usize = 4 << 10;

    /// Encodes a response and returns its status and bytes. `is_last` adds `Connection: close`.
    pub(super) fn encode(&mut self, outcome: ApiResult, is_last: bool) -> (StatusCode, &[u8]) {
        let second = now_ms() / 1000;
        if second != self.cached_date_header.1 {
            self.cached_date_header = (httpdate::fmt_http_date(SystemTime::now()), second);
        }
        let is_cut_off = outcome.as_ref().is_ok_and(|it| it.is_cut_off);
        let (JsonResponse { status, body, .. }, extra_headers) = match outcome {
            Ok(response) => (response, Vec::new()),
            Err(error) => (error.to_json_response(), error.extra_headers()),
        };
        let bytes = &mut self.buffer;
        bytes.clear();
        bytes.shrink_to(Self::RETAINED_BUFFER_CAPACITY);
        let reason = status.canonical_reason().unwrap_or_default();
        for part in ["HTTP/1.1 ", status.as_str(), " ", reason, "\r\n"] {
            bytes.extend_from_slice(part.as_bytes());
        }
        let mut header = |name: &str, value: &[u8]| {
            for part in [name.as_bytes(), b": ", value, b"\r\n"] {
                bytes.extend_from_slice(part);
            }
        };
        header("content-type", response::JSON_CONTENT_TYPE.as_bytes());
        for (name, value) in &response::COMMON_HEADERS {
            header(name.as_str(), value.as_bytes());
        }
        for (name, value) in &extra_headers {
            header(name.as_str(), value.as_bytes());
        }
        if is_cut_off {
            header(response::CUT_OFF_HEADER, b"true");
        }
        if is_last {
            header("connection", b"close");
        }
        header("date", self.cached_date_header.0.as_bytes());
        // Writing to a `Vec` cannot fail.
        let _ = write!(bytes, "content-length: {}\r\n\r\n", body.len());
        bytes.extend_from_slice(&body);
        (status, bytes)
    }
}
