//! Splits a streamed body into lines. An overlong line is skipped and reported.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::Body;

/// A line read from a body.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Line {
    /// A non-blank line, without its newline.
    Text(Bytes),
    /// A line that exceeded the limit.
    TooLong,
}

/// PURE: splits chunks of bytes into lines.
#[derive(Debug)]
pub(super) struct LineSplitter {
    /// Maximum length of a line, in bytes.
    max_line_bytes: usize,
    /// The current, incomplete line.
    partial_line: BytesMut,
    /// Whether the current line is too long and has already been reported.
    is_skipping_long_line: bool,
    /// Complete lines.
    complete_lines: VecDeque<Line>,
}

/// Reads an HTTP body line by line.
#[derive(Debug)]
pub(super) struct LineReader<B> {
    body: B,
    splitter: LineSplitter,
    is_eof: bool,
}

impl LineSplitter {
    /// Creates a splitter for lines of at most `max_line_bytes` bytes.
    pub(super) fn new(max_line_bytes: usize) -> Self {
        Self {
            max_line_bytes,
            partial_line: BytesMut::new(),
            is_skipping_long_line: false,
            complete_lines: VecDeque::new(),
        }
    }

    /// Feeds the next chunk of the body.
    pub(super) fn push(&mut self, mut chunk: &[u8]) {
        while let Some(end) = chunk.iter().position(|byte| *byte == b'\n') {
            self.append_to_partial_line(&chunk[..end]);
            self.end_line();
            chunk = &chunk[end + 1..];
        }
        self.append_to_partial_line(chunk);
    }

    /// Marks the end of the body, completing a last line that has no newline.
    pub(super) fn finish(&mut self) {
        self.end_line();
    }

    /// Returns the next complete line.
    pub(super) fn next_line(&mut self) -> Option<Line> {
        self.complete_lines.pop_front()
    }

    fn append_to_partial_line(&mut self, part: &[u8]) {
        if self.is_skipping_long_line {
            return;
        }
        if self.partial_line.len() + part.len() > self.max_line_bytes {
            self.partial_line = BytesMut::new();
            self.is_skipping_long_line = true;
            self.complete_lines.push_back(Line::TooLong);
        } else {
            self.partial_line.extend_from_slice(part);
        }
    }

    fn end_line(&mut self) {
        self.is_skipping_long_line = false;
        let line = self.partial_line.split().freeze();
        if !line.trim_ascii().is_empty() {
            self.complete_lines.push_back(Line::Text(line));
        }
    }
}

impl<B: Body<Data = Bytes> + Unpin> LineReader<B> {
    /// Creates a reader for lines of at most `limit` bytes.
    pub(super) fn new(body: B, limit: usize) -> Self {
        Self {
            body,
            splitter: LineSplitter::new(limit),
            is_eof: false,
        }
    }

    /// Returns the next line if it is already buffered.
    pub(super) fn next_buffered_line(&mut self) -> Option<Line> {
        self.splitter.next_line()
    }

    /// Reads the next line. Returns `None` at the end of the body, and an error if the body was
    /// aborted. Cancel-safe.
    pub(super) async fn next_line(&mut self) -> Result<Option<Line>, B::Error> {
        loop {
            if let Some(line) = self.next_buffered_line() {
                return Ok(Some(line));
            }
            if self.is_eof {
                return Ok(None);
            }
            match self.body.frame().await {
                Some(frame) => {
                    if let Some(chunk) = frame?.data_ref() {
                        self.splitter.push(chunk);
                    }
                }
                None => {
                    self.is_eof = true;
                    self.splitter.finish();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};

    use super::*;

    fn split_chunks_into_lines(limit: usize, chunks: &[&[u8]]) -> Vec<Line> {
        let mut splitter = LineSplitter::new(limit);
        chunks.iter().for_each(|chunk| splitter.push(chunk));
        splitter.finish();
        std::iter::from_fn(|| splitter.next_line()).collect()
    }

    fn text_line(line: &'static str) -> Line {
        Line::Text(Bytes::from_static(line.as_bytes()))
    }

    #[test]
    fn splits_lines_across_chunks() {
        let lines = split_chunks_into_lines(10, &[b"a\nb", b"c\r\n\n  \nd"]);
        assert_eq!(lines, [text_line("a"), text_line("bc\r"), text_line("d")]);
    }

    #[test]
    fn overlong_line_is_reported_once() {
        let lines = split_chunks_into_lines(3, &[b"abc\nabcd", b"efgh\nx\nabcd"]);
        assert_eq!(
            lines,
            [
                text_line("abc"),
                Line::TooLong,
                text_line("x"),
                Line::TooLong
            ]
        );
    }

    #[test]
    fn line_is_available_after_its_newline() {
        let mut splitter = LineSplitter::new(10);
        splitter.push(b"a");
        assert_eq!(splitter.next_line(), None);
        splitter.push(b"\n");
        assert_eq!(splitter.next_line(), Some(text_line("a")));
    }

    proptest! {
        #[test]
        fn chunk_boundaries_do_not_affect_lines(bytes in "[ab\n ]{0,40}", cut in any::<proptest::sample::Index>()) {
            let cut = cut.index(bytes.len() + 1);
            let unsplit = split_chunks_into_lines(8, &[bytes.as_bytes()]);
            let (head, tail) = bytes.as_bytes().split_at(cut);
            prop_assert_eq!(&split_chunks_into_lines(8, &[head, tail]), &unsplit);
            let is_reported = |line: &&str| !line.trim().is_empty() || line.len() > 8;
            prop_assert_eq!(unsplit.len(), bytes.split('\n').filter(is_reported).count());
            let is_within = |line: &Line| !matches!(line, Line::Text(line) if line.len() > 8);
            prop_assert!(unsplit.iter().all(is_within));
        }
    }
}
