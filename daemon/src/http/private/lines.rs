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
    limit: usize,
    /// The current, incomplete line.
    partial: BytesMut,
    /// Whether the current line is too long and has already been reported.
    is_skipping: bool,
    /// Complete lines.
    lines: VecDeque<Line>,
}

/// Reads an HTTP body line by line.
#[derive(Debug)]
pub(super) struct LineReader<B> {
    body: B,
    splitter: LineSplitter,
    is_eof: bool,
}

impl LineSplitter {
    /// Creates a splitter for lines of at most `limit` bytes.
    pub(super) fn new(limit: usize) -> Self {
        Self {
            limit,
            partial: BytesMut::new(),
            is_skipping: false,
            lines: VecDeque::new(),
        }
    }

    /// Feeds the next chunk of the body.
    pub(super) fn push(&mut self, mut chunk: &[u8]) {
        while let Some(end) = chunk.iter().position(|byte| *byte == b'\n') {
            self.extend(&chunk[..end]);
            self.end_line();
            chunk = &chunk[end + 1..];
        }
        self.extend(chunk);
    }

    /// Marks the end of the body, completing a last line that has no newline.
    pub(super) fn finish(&mut self) {
        self.end_line();
    }

    /// Returns the next complete line.
    pub(super) fn next(&mut self) -> Option<Line> {
        self.lines.pop_front()
    }

    fn extend(&mut self, part: &[u8]) {
        if self.is_skipping {
            return;
        }
        if self.partial.len() + part.len() > self.limit {
            self.partial = BytesMut::new();
            self.is_skipping = true;
            self.lines.push_back(Line::TooLong);
        } else {
            self.partial.extend_from_slice(part);
        }
    }

    fn end_line(&mut self) {
        self.is_skipping = false;
        let line = self.partial.split().freeze();
        if !line.trim_ascii().is_empty() {
            self.lines.push_back(Line::Text(line));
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
    pub(super) fn next_buffered(&mut self) -> Option<Line> {
        self.splitter.next()
    }

    /// Reads the next line. Returns `None` at the end of the body, and an error if the body was
    /// aborted. Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<Option<Line>, B::Error> {
        loop {
            if let Some(line) = self.next_buffered() {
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

    fn split(limit: usize, chunks: &[&[u8]]) -> Vec<Line> {
        let mut splitter = LineSplitter::new(limit);
        chunks.iter().for_each(|chunk| splitter.push(chunk));
        splitter.finish();
        std::iter::from_fn(|| splitter.next()).collect()
    }

    fn text(line: &'static str) -> Line {
        Line::Text(Bytes::from_static(line.as_bytes()))
    }

    #[test]
    fn splits_lines_across_chunks() {
        let lines = split(10, &[b"a\nb", b"c\r\n\n  \nd"]);
        assert_eq!(lines, [text("a"), text("bc\r"), text("d")]);
    }

    #[test]
    fn overlong_line_is_reported_once() {
        let lines = split(3, &[b"abc\nabcd", b"efgh\nx\nabcd"]);
        assert_eq!(
            lines,
            [text("abc"), Line::TooLong, text("x"), Line::TooLong]
        );
    }

    #[test]
    fn line_is_available_after_its_newline() {
        let mut splitter = LineSplitter::new(10);
        splitter.push(b"a");
        assert_eq!(splitter.next(), None);
        splitter.push(b"\n");
        assert_eq!(splitter.next(), Some(text("a")));
    }

    proptest! {
        #[test]
        fn chunk_boundaries_do_not_affect_lines(bytes in "[ab\n ]{0,40}", cut in any::<proptest::sample::Index>()) {
            let cut = cut.index(bytes.len() + 1);
            let unsplit = split(8, &[bytes.as_bytes()]);
            let (head, tail) = bytes.as_bytes().split_at(cut);
            prop_assert_eq!(&split(8, &[head, tail]), &unsplit);
            let is_reported = |line: &&str| !line.trim().is_empty() || line.len() > 8;
            prop_assert_eq!(unsplit.len(), bytes.split('\n').filter(is_reported).count());
            let is_within = |line: &Line| !matches!(line, Line::Text(line) if line.len() > 8);
            prop_assert!(unsplit.iter().all(is_within));
        }
    }
}
