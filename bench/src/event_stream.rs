//! Reads the `data` lines of a Server-Sent Events response, with or without chunked encoding.

use anyhow::{Result, anyhow, ensure};
use httparse::{Status, parse_chunk_size};

/// The state of one response body.
#[derive(Debug)]
pub(crate) struct EventStream {
    is_chunked: bool,
    partial_line: Vec<u8>,
}

impl EventStream {
    /// Checks the response's head.
    pub(crate) fn open(head: &[u8]) -> Result<Self> {
        let head = String::from_utf8_lossy(head).to_ascii_lowercase();
        // Tidings refuses with 200 and `Retry-After`, so that browsers try again.
        ensure!(
            head.starts_with("http/1.1 200 ") && !head.contains("\nretry-after:"),
            "stream refused: {head}"
        );
        Ok(Self {
            is_chunked: head.contains("transfer-encoding: chunked"),
            partial_line: Vec::new(),
        })
    }

    /// Calls `on_data` for each complete `data` line. Returns the number of bytes consumed; the rest
    /// is an incomplete chunk.
    pub(crate) fn read(&mut self, input: &[u8], mut on_data: impl FnMut(&[u8])) -> Result<usize> {
        if !self.is_chunked {
            self.read_lines(input, &mut on_data);
            return Ok(input.len());
        }
        let mut rest = input;
        while let Status::Complete((start, size)) =
            parse_chunk_size(rest).map_err(|error| anyhow!("{error}"))?
            && let Some((chunk, [_, _, next @ ..])) = rest[start..].split_at_checked(size as usize)
        {
            ensure!(size > 0, "the stream ended");
            self.read_lines(chunk, &mut on_data);
            rest = next;
        }
        Ok(input.len() - rest.len())
    }

    fn read_lines(&mut self, text: &[u8], on_data: &mut impl FnMut(&[u8])) {
        for part in text.split_inclusive(|byte| *byte == b'\n') {
            self.partial_line.extend_from_slice(part);
            if let Some(line) = self.partial_line.strip_suffix(b"\n") {
                if let Some(data) = line.strip_prefix(b"data:") {
                    on_data(data.trim_ascii());
                }
                self.partial_line.clear();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BODY: &str = ": hi\n\nid: 1\ndata: one\n\ndata:two\r\n\r\n";

    fn assert_reads_body(head: &str, wire: &[u8]) {
        for read_size in 1..=wire.len() {
            let mut stream = EventStream::open(head.as_bytes()).unwrap();
            let (mut pending, mut lines) = (Vec::new(), Vec::new());
            for bytes in wire.chunks(read_size) {
                pending.extend_from_slice(bytes);
                let used = stream.read(&pending, |it| lines.push(it.to_vec())).unwrap();
                pending.drain(..used);
            }
            assert_eq!(lines, [b"one", b"two"]);
        }
    }

    #[test]
    fn reads_data_in_any_size_of_chunks_and_reads() {
        assert_reads_body("HTTP/1.1 200 OK", BODY.as_bytes());
        for chunk_size in 1..=BODY.len() {
            let encode =
                |it: &[u8]| [format!("{:x}\r\n", it.len()).as_bytes(), it, b"\r\n"].concat();
            let wire: Vec<_> = BODY
                .as_bytes()
                .chunks(chunk_size)
                .flat_map(encode)
                .collect();
            assert_reads_body("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked", &wire);
        }
    }

    #[test]
    fn reports_refusals() {
        assert!(EventStream::open(b"HTTP/1.1 401 Unauthorized").is_err());
        assert!(EventStream::open(b"HTTP/1.1 200 OK\r\nRetry-After: 1").is_err());
    }
}
