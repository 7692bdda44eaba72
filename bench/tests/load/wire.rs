//! Socket I/O of the fake server.

use std::{
    io::{Read, Write},
    net::TcpStream,
};

/// A TCP stream with a read buffer.
pub(crate) struct BufferedStream {
    pub(crate) stream: TcpStream,
    buffer: Vec<u8>,
}

impl BufferedStream {
    pub(crate) fn new(stream: TcpStream) -> Self {
        Self {
            stream,
            buffer: Vec::new(),
        }
    }

    pub(crate) fn write(&mut self, text: &str) -> Option<()> {
        self.stream.write_all(text.as_bytes()).ok()
    }

    /// Reads a request head, including the final empty line.
    pub(crate) fn read_request_head(&mut self) -> Option<String> {
        self.read_until("\r\n\r\n")
    }

    /// Reads the data of the next HTTP chunk.
    pub(crate) fn read_chunk(&mut self) -> Option<String> {
        let size = self.read_until("\r\n")?;
        let data = self.read_exact(usize::from_str_radix(size.trim(), 16).unwrap())?;
        self.read_exact(2)?;
        Some(data)
    }

    /// Reads the next client text frame, which must be shorter than 126 bytes.
    pub(crate) fn read_packet(&mut self) -> Option<String> {
        self.fill_buffer(2)?;
        assert!(self.buffer[0] == 0x81 && (0x80..0xfe).contains(&self.buffer[1]));
        let end = 6 + usize::from(self.buffer[1] & 0x7f);
        self.fill_buffer(end)?;
        let frame: Vec<u8> = self.buffer.drain(..end).collect();
        let bytes = frame[6..].iter().zip(frame[2..6].iter().cycle());
        Some(String::from_utf8(bytes.map(|(byte, mask)| byte ^ mask).collect()).unwrap())
    }

    pub(crate) fn read_exact(&mut self, length: usize) -> Option<String> {
        self.fill_buffer(length)?;
        Some(String::from_utf8(self.buffer.drain(..length).collect()).unwrap())
    }

    fn read_until(&mut self, end: &str) -> Option<String> {
        loop {
            if let Some(at) = self
                .buffer
                .windows(end.len())
                .position(|part| part == end.as_bytes())
            {
                return self.read_exact(at + end.len());
            }
            self.fill_buffer(self.buffer.len() + 1)?;
        }
    }

    fn fill_buffer(&mut self, length: usize) -> Option<()> {
        let mut bytes = [0; 4096];
        while self.buffer.len() < length {
            let count = self
                .stream
                .read(&mut bytes)
                .ok()
                .filter(|count| *count > 0)?;
            self.buffer.extend_from_slice(&bytes[..count]);
        }
        Some(())
    }
}

/// Sends a short packet. Write errors are ignored, since a client may have left on purpose.
pub(crate) fn send_text_frame(mut stream: &TcpStream, text: &str) {
    assert!(text.len() < 126, "{text}");
    let frame = [&[0x81, text.len() as u8][..], text.as_bytes()].concat();
    let _ = stream.write_all(&frame);
}
