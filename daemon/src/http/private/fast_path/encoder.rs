//! Answers to plain emits, as HTTP.

use std::{io::Write, time::SystemTime};

use hyper::StatusCode;

use super::super::{
    emit::Outcome,
    response::{self, JsonAnswer},
};
use crate::clock::now_ms;

/// Writes the answers of one connection as HTTP.
#[derive(Default)]
pub(super) struct Answers {
    bytes: Vec<u8>,
    /// The header `date`, and the second that it names.
    date: (String, u64),
}

impl Answers {
    /// Bytes that are kept for the next answer.
    const KEPT: usize = 4 << 10;

    /// The status and the bytes of one; with the last, the caller is told that the connection ends.
    pub(super) fn encode(&mut self, outcome: Outcome, is_last: bool) -> (StatusCode, &[u8]) {
        let second = now_ms() / 1000;
        if second != self.date.1 {
            self.date = (httpdate::fmt_http_date(SystemTime::now()), second);
        }
        let (JsonAnswer { status, body }, more) = match outcome {
            Ok(answer) => (answer, Vec::new()),
            Err(refusal) => (refusal.answer(), refusal.headers()),
        };
        let bytes = &mut self.bytes;
        bytes.clear();
        bytes.shrink_to(Self::KEPT);
        let reason = status.canonical_reason().unwrap_or_default();
        for part in ["HTTP/1.1 ", status.as_str(), " ", reason, "\r\n"] {
            bytes.extend_from_slice(part.as_bytes());
        }
        let mut header = |name: &str, value: &[u8]| {
            for part in [name.as_bytes(), b": ", value, b"\r\n"] {
                bytes.extend_from_slice(part);
            }
        };
        header("content-type", response::JSON.as_bytes());
        for (name, value) in &response::ALWAYS {
            header(name.as_str(), value.as_bytes());
        }
        for (name, value) in &more {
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
