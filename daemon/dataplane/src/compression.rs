//! Compression of poll responses, and of WebSocket messages (permessage-deflate, RFC 7692).
//!
//! No state is kept from one message to the next. The same bytes therefore suit every recipient,
//! and each thread needs only one compressor and one decompressor.
//!
//! | module | contents |
//! |---|---|
//! | `deflate` | the thread's compressor, and the DEFLATE blocks that output is assembled from |
//! | `inflate` | decompresses a client's message, up to a size limit |
//! | `frames` | compressed WebSocket frames, and their cache for an event's recipients |
//! | `poll_body` | encodes a poll response with `gzip` or `deflate` |

mod deflate;
mod frames;
mod inflate;
mod poll_body;

use std::num::NonZeroU32;

pub use self::{
    frames::PerMessageDeflate,
    poll_body::{ContentCoding, compress_poll_body},
};
pub(crate) use self::{
    frames::{CompressedEvent, compress_frame},
    inflate::{InflateError, inflate_message},
};

/// Determines which output is compressed for clients that accept compression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompressionSettings {
    /// Minimum size of a compressed poll response; `None` disables HTTP compression.
    pub http_threshold_bytes: Option<usize>,
    /// Compression of WebSocket messages; `None` declines the extension.
    pub per_message_deflate: Option<PerMessageDeflate>,
}

impl CompressionSettings {
    /// Creates settings from the two size thresholds. `None` disables that kind of compression.
    pub fn new(http_threshold: Option<usize>, websocket_threshold: Option<usize>) -> Self {
        let per_message_deflate = |bytes| {
            let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
            PerMessageDeflate::new(NonZeroU32::new(bytes).unwrap_or(NonZeroU32::MIN))
        };
        Self {
            http_threshold_bytes: http_threshold,
            per_message_deflate: websocket_threshold.map(per_message_deflate),
        }
    }
}

/// Returns whether `text` starts with the reply to a CONNECT or to `tidings:recovery`.
///
/// These replies are never compressed. They hold the client's recovery id, and the compressed size of
/// a secret next to text that a stranger chose reveals the secret (CRIME).
fn has_recovery_id(text: &[u8]) -> bool {
    let Some(mut ack) = text.strip_prefix(b"43") else {
        return text.starts_with(b"40");
    };
    if ack.starts_with(b"/") {
        ack = ack.splitn(2, |it| *it == b',').nth(1).unwrap_or_default();
    }
    let id_len = ack.iter().take_while(|it| it.is_ascii_digit()).count();
    ack[id_len..].starts_with(br#"[{"ok":true,"recovered":"#)
}
