//! PURE: a command that is too long goes past; nothing of it is kept but its name.

use bytes::{Buf, BytesMut};

use super::{ProtocolError, bulk_len, line};

/// A command that went past.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::redis) struct SkippedCommand {
    /// Its first word, in capitals, if that came before the length was known.
    pub(in crate::redis) name: String,
    /// Its words, that one among them.
    pub(in crate::redis) arg_count: usize,
    /// Its bytes.
    pub(in crate::redis) bytes: usize,
    /// Whether it was given up because it did not come to its end.
    pub(in crate::redis) timed_out: bool,
}

/// One on its way.
#[derive(Debug)]
pub(super) struct Skipper {
    /// Where it goes on from: what is before that has been looked at.
    pub(super) start: usize,
    /// Words that have not begun.
    args_left: usize,
    /// Bytes of the word that has, if it has not ended.
    arg_bytes_left: Option<usize>,
    pub(super) skipped: SkippedCommand,
}

impl Skipper {
    /// One of so many words, of which some are still to come from a place on.
    pub(super) fn new(
        start: usize,
        name: Option<&[u8]>,
        total_args: usize,
        args_left: usize,
    ) -> Self {
        /// No command that is known has a longer name.
        const MAX_NAME_BYTES: usize = 40;
        let name = name.map(|name| &name[..name.len().min(MAX_NAME_BYTES)]);
        let name = String::from_utf8_lossy(name.unwrap_or_default()).to_ascii_uppercase();
        let skipped = SkippedCommand {
            name,
            arg_count: total_args,
            bytes: start,
            timed_out: false,
        };
        Self {
            start,
            args_left,
            arg_bytes_left: None,
            skipped,
        }
    }

    /// Drops what is there of it; true at its end.
    pub(super) fn advance(&mut self, bytes: &mut BytesMut) -> Result<bool, ProtocolError> {
        loop {
            if let Some(left) = &mut self.arg_bytes_left {
                let len = bytes.len().min(*left);
                bytes.advance(len);
                *left -= len;
                if *left > 0 || bytes.len() < 2 {
                    return Ok(false);
                }
                if !bytes.starts_with(b"\r\n") {
                    return Err(ProtocolError("a word is longer than it says"));
                }
                bytes.advance(2);
                self.arg_bytes_left = None;
            }
            if self.args_left == 0 {
                return Ok(true);
            }
            let Some((head, end)) = line(bytes, 0)? else {
                return Ok(false);
            };
            let len = bulk_len(head)?;
            bytes.advance(end);
            self.args_left -= 1;
            self.arg_bytes_left = Some(len);
            self.skipped.bytes += end + len + 2;
        }
    }
}
