//! Answers to plain emits, as HTTP.

use std::{io::Write, time::SystemTime};

use hyper::StatusCode;

use super::super::{
    emit::ApiResult,
    response::{self, JsonResponse},
};
use crate::clock::now_ms;

/// Writes the answers of one connection as HTTP.
#[derive(Default)]
pub(super) struct ResponseEncoder {
    bytes: Vec<u8>,
    /// The header `date`, and the second that it names.
    date: (String, u64),
}

impl ResponseEncoder {
    /// Bytes that are kept for the next answer.
    const RETAINED_CAPACITY: usize = 4 << 10;

    /// The status and the bytes of one; with the last, the caller is told that the connection ends.
    pub(super) fn encode(&mut self, outcome: ApiResult, is_last: bool) -> (StatusCode, &[u8]) {
        let second = now_ms() / 1000;
        if second != self.date.1 {
            self.date = (httpdate::fmt_http_date(SystemTime::now()), second);
        }
        let (JsonResponse { status, body }, extra_headers) = match outcome {
            Ok(response) => (response, Vec::new()),
            Err(error) => (error.to_json_response(), error.headers()),
        };
        let bytes = &mut self.bytes;
        bytes.clear();
        bytes.shrink_to(Self::RETAINED_CAPACITY);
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
        if is_last {
            header("connection", b"close");
        }
        header("date", self.date.0.as_bytes());
        // Memory takes all.
        let _ = write!(bytes, "content-length: {}\r\n\r\n", body.len());
        bytes.extend_from_slice(&body);
        (status, bytes)
    }
}
