//! Decompresses messages from a server that uses permessage-deflate without context takeover (RFC
//! 7692).

use std::{cell::RefCell, collections::HashMap, rc::Rc};

use anyhow::{Result, ensure};
use flate2::{Decompress, FlushDecompress, Status};

/// The end of a message, which the sender removes.
const SYNC_MARKER: [u8; 4] = [0, 0, 0xff, 0xff];
/// Maximum size of a decompressed message.
const MAX_MESSAGE_BYTES: usize = 16 << 20;
/// Number of messages at which the cache is emptied.
const MAX_RECENT_MESSAGES: usize = 256;

type MessagesByPayload = HashMap<Vec<u8>, Rc<[u8]>>;

thread_local! {
    static DECOMPRESSOR: RefCell<Decompress> = RefCell::new(Decompress::new(false));
    /// Recent messages. All clients get the same bytes for a broadcast, and
    /// inflating them each time would take CPU time from the server under test.
    static RECENT_MESSAGES: RefCell<MessagesByPayload> = RefCell::default();
}

/// Returns the message in the payload of a compressed frame.
pub(crate) fn inflate(payload: &[u8]) -> Result<Rc<[u8]>> {
    RECENT_MESSAGES.with_borrow_mut(|recent| {
        if let Some(message) = recent.get(payload) {
            return Ok(message.clone());
        }
        if recent.len() == MAX_RECENT_MESSAGES {
            recent.clear();
        }
        let message = Rc::<[u8]>::from(inflate_uncached(payload)?);
        recent.insert(payload.to_vec(), message.clone());
        Ok(message)
    })
}

fn inflate_uncached(payload: &[u8]) -> Result<Vec<u8>> {
    let input = [payload, &SYNC_MARKER].concat();
    let mut output = Vec::new();
    DECOMPRESSOR.with_borrow_mut(|decompressor| {
        decompressor.reset(false);
        loop {
            output.reserve(4 * input.len());
            let rest = &input[decompressor.total_in() as usize..];
            let status = decompressor.decompress_vec(rest, &mut output, FlushDecompress::None)?;
            ensure!(
                output.len() <= MAX_MESSAGE_BYTES,
                "the server sent a message that inflates to over {MAX_MESSAGE_BYTES} bytes"
            );
            if status == Status::StreamEnd || output.len() < output.capacity() {
                return Ok(());
            }
        }
    })?;
    Ok(output)
}
