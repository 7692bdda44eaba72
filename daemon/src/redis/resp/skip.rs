//! PURE: discards an oversized command as it arrives, keeping only its name and size.

use bytes::{Buf, BytesMut};

use super::{ProtocolError, parse_bulk_len, read_line};

/// Summary of a discarded command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::redis) struct SkippedCommand {
    /// Command name in upper case. Empty if the limit was hit before the name was read.
    pub(in crate::redis) name: String,
    /// Number of arguments, including the name.
    pub(in crate::redis) arg_count: usize,
    /// Total size of the command.
    pub(in crate::redis) total_bytes: usize,
    /// Whether the command was discarded because it stalled, rather than for its size.
    pub(in crate::redis) timed_out: bool,
}

/// Progress of discarding one command.
#[derive(Debug)]
pub(super) struct CommandSkipper {
    /// Input offset at which skipping starts. Everything before it has been parsed.
    pub(super) start_offset: usize,
    /// Number of arguments whose header has not been read yet.
    args_left: usize,
    /// Remaining bytes of the current argument, if one is being skipped.
    arg_bytes_left: Option<usize>,
    pub(super) skipped_command: SkippedCommand,
}

impl CommandSkipper {
    /// Starts skipping a command of `total_args` arguments, of which `args_left` follow from offset
    /// `start_offset`.
    pub(super) fn new(
        start_offset: usize,
        name: Option<&[u8]>,
        total_args: usize,
        args_left: usize,
    ) -> Self {
        /// Maximum retained length of the command's name. No supported command has a longer one.
        const MAX_NAME_BYTES: usize = 40;
        let name = name.map(|name| &name[..name.len().min(MAX_NAME_BYTES)]);
        let name = String::from_utf8_lossy(name.unwrap_or_default()).to_ascii_uppercase();
        let skipped_command = SkippedCommand {
            name,
            arg_count: total_args,
            total_bytes: start_offset,
            timed_out: false,
        };
        Self {
            start_offset,
            args_left,
            arg_bytes_left: None,
            skipped_command,
        }
    }

    /// Discards the command's bytes from the buffer. Returns `true` once its end is reached.
    pub(super) fn discard_buffered_bytes(
        &mut self,
        bytes: &mut BytesMut,
    ) -> Result<bool, ProtocolError> {
        loop {
            if let Some(left) = &mut self.arg_bytes_left {
                let len = bytes.len().min(*left);
                bytes.advance(len);
                *left -= len;
                if *left > 0 || bytes.len() < 2 {
                    return Ok(false);
                }
                if !bytes.starts_with(b"\r\n") {
                    return Err(ProtocolError(
                        "bulk string is longer than its declared length",
                    ));
                }
                bytes.advance(2);
                self.arg_bytes_left = None;
            }
            if self.args_left == 0 {
                return Ok(true);
            }
            let Some((head, end)) = read_line(bytes, 0)? else {
                return Ok(false);
            };
            let len = parse_bulk_len(head)?;
            bytes.advance(end);
            self.args_left -= 1;
            self.arg_bytes_left = Some(len);
            self.skipped_command.total_bytes += end + len + 2;
        }
    }
}
