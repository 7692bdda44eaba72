//! Compresses outgoing WebSocket frames (RFC 7692, section 7.2.1).

use std::{num::NonZeroU32, sync::OnceLock};

use bytes::Bytes;
use tidings_common::memory::MemoryUse;
use tidings_protocol::frame::{Frame, OutgoingFrame};

use super::{
    deflate::{SYNC_MARKER, append_compressed, append_stored},
    has_recovery_id,
};

/// Maximum size of a message that is compressed. A larger one would occupy its shard for too long.
const MAX_COMPRESSED_MESSAGE_BYTES: usize = 4 << 20;

/// Size of the sample that shows whether a large message is worth compressing.
const SAMPLE_BYTES: usize = 16 << 10;

/// The permessage-deflate extension of one WebSocket, without context takeover in either direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PerMessageDeflate {
    /// Minimum size of an outgoing message that is compressed.
    threshold_bytes: NonZeroU32,
}

impl PerMessageDeflate {
    pub(super) fn new(threshold_bytes: NonZeroU32) -> Self {
        Self { threshold_bytes }
    }

    /// Returns whether `frame` should be compressed.
    pub(crate) fn applies_to(self, frame: &Frame) -> bool {
        let payload = frame.payload();
        self.applies_to_len(payload.len()) && (frame.is_binary() || !has_recovery_id(payload))
    }

    /// Returns whether an event's packet of this size should be compressed.
    pub(crate) fn applies_to_len(self, len: usize) -> bool {
        (self.threshold_bytes.get() as usize..=MAX_COMPRESSED_MESSAGE_BYTES).contains(&len)
    }
}

/// Returns `frame` compressed, or unchanged if that would not make it smaller.
pub(crate) fn compress_frame(frame: &Frame) -> Frame {
    match compress_unless_incompressible(frame.payload()) {
        Some(blocks) => smaller_of(frame, &[&blocks[..blocks.len() - SYNC_MARKER.len()]]),
        None => frame.clone(),
    }
}

/// The compressed frames of one event, each built when a recipient first needs it.
///
/// The recipients' text frames differ only in a last argument, such as a recovery offset. Their
/// common prefix is compressed once, and the rest is appended as a stored block.
#[derive(Debug)]
pub(crate) struct CompressedEvent {
    prefix_len: usize,
    /// The compressed prefix; `None` if it is incompressible.
    prefix_blocks: OnceLock<Option<Bytes>>,
    /// Each frame that recipients share, with its compressed form.
    shared_frames: Vec<(Frame, OnceLock<Frame>)>,
}

impl CompressedEvent {
    /// Creates an empty cache for an event whose text frames all start with the same `prefix_len`
    /// bytes.
    pub(crate) fn new(prefix_len: usize, shared_frames: impl Iterator<Item = Frame>) -> Self {
        Self {
            prefix_len,
            prefix_blocks: OnceLock::new(),
            shared_frames: shared_frames.map(|it| (it, OnceLock::new())).collect(),
        }
    }

    /// Returns the cache in `cell`, and creates it first if necessary.
    pub(crate) fn get_or_create(
        cell: &OnceLock<Box<Self>>,
        create: impl FnOnce() -> Self,
    ) -> &Self {
        get_or_compute::<Box<Self>>(cell, || Box::new(create()))
    }

    /// Like [`compress_frame`], for a frame of this event.
    pub(crate) fn compress(&self, frame: &Frame) -> Frame {
        let compress = || match frame.is_binary() {
            true => compress_frame(frame),
            false => self.compress_text(frame),
        };
        let mut shared = self.shared_frames.iter();
        match shared.find(|(plain, _)| plain.shares_buffer_with(frame)) {
            Some((_, compressed)) => get_or_compute(compressed, compress).clone(),
            None => compress(),
        }
    }

    /// Returns the compressed frame with the prefix of `text` and one recipient's `suffix`, unless
    /// it would not be smaller.
    pub(crate) fn compress_with_suffix(
        &self,
        text: &Frame,
        suffix: &[u8],
    ) -> Option<OutgoingFrame> {
        let blocks = get_or_compute(&self.prefix_blocks, || {
            let mut blocks = compress_unless_incompressible(&text.payload()[..self.prefix_len])?;
            blocks.shrink_to_fit();
            Some(MemoryUse::ClientQueues.charge_buffer(blocks))
        });
        let blocks = blocks.clone()?;
        let mut stored = Vec::with_capacity(suffix.len() + 1 + SYNC_MARKER.len());
        append_stored(suffix, &mut stored);
        // A message ends with the first byte of an empty stored block.
        let frame = OutgoingFrame::compressed_text(blocks, &[&stored, &[0]]);
        (frame.payload_len() < self.prefix_len + suffix.len()).then_some(frame)
    }

    fn compress_text(&self, frame: &Frame) -> Frame {
        match self.compress_with_suffix(frame, &frame.payload()[self.prefix_len..]) {
            Some(compressed) => frame.with_compressed_payload(&compressed.websocket_parts()[1..]),
            None => frame.clone(),
        }
    }
}

/// Like `OnceLock::get_or_init`, but does not wait while another shard computes the value. Shards
/// that need it at the same moment each compute it.
fn get_or_compute<T>(cell: &OnceLock<T>, compute: impl FnOnce() -> T) -> &T {
    cell.get().unwrap_or_else(|| {
        let value = compute();
        cell.get_or_init(|| value)
    })
}

/// Compresses `input`, unless it is large and a sample hardly shrinks. Such data, an image for
/// example, is also the slowest to compress.
fn compress_unless_incompressible(input: &[u8]) -> Option<Vec<u8>> {
    let mut blocks = Vec::new();
    if input.len() >= 8 * SAMPLE_BYTES {
        append_compressed(&input[input.len() / 2..][..SAMPLE_BYTES], &mut blocks);
        if blocks.len() > SAMPLE_BYTES - SAMPLE_BYTES / 20 {
            return None;
        }
        blocks.clear();
    }
    append_compressed(input, &mut blocks);
    Some(blocks)
}

fn smaller_of(plain: &Frame, compressed_parts: &[&[u8]]) -> Frame {
    let compressed_len: usize = compressed_parts.iter().map(|part| part.len()).sum();
    match compressed_len < plain.payload().len() {
        true => plain.with_compressed_payload(compressed_parts),
        false => plain.clone(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};

    use super::{
        super::{CompressionSettings, inflate_message},
        *,
    };

    fn is_compressed(frame: &Frame) -> bool {
        frame.websocket_bytes()[0] & 0x40 != 0
    }

    fn received_payload(frame: &Frame) -> Vec<u8> {
        match is_compressed(frame) {
            true => inflate_message(frame.payload(), usize::MAX).unwrap(),
            false => frame.payload().to_vec(),
        }
    }

    #[test]
    fn applies_between_the_size_limits_and_never_to_a_connect_reply() {
        let settings = CompressionSettings::new(None, Some(4));
        let applies = |frame| settings.per_message_deflate.unwrap().applies_to(&frame);
        assert!(applies(Frame::text("42[]")));
        assert!(!applies(Frame::text("41/")));
        assert!(!applies(Frame::text(r#"40{"sid":"a","pid":"b"}"#)));
        assert!(applies(Frame::binary(b"40 is no packet type here")));
        let largest = vec![0; MAX_COMPRESSED_MESSAGE_BYTES + 1];
        assert!(applies(Frame::binary(&largest[1..])));
        assert!(!applies(Frame::binary(&largest)));
    }

    #[test]
    fn incompressible_frames_stay_plain() {
        for len in [2000, 8 * SAMPLE_BYTES] {
            let mut state = 1_u64;
            let noise = std::iter::repeat_with(|| {
                state = state
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1);
                (state >> 56) as u8
            });
            let frame = Frame::binary(&noise.take(len).collect::<Vec<u8>>());
            assert!(compress_frame(&frame).shares_buffer_with(&frame));
        }
    }

    #[test]
    fn recipients_share_the_compressed_frames() {
        let text = Frame::text(&format!("42[\"{}\"]", "a".repeat(500)));
        let frames = [text, Frame::binary(&[7; 500])];
        let event = CompressedEvent::new(505, frames.iter().cloned());
        for frame in &frames {
            let first = event.compress(frame);
            assert!(is_compressed(&first));
            assert_eq!(first.is_binary(), frame.is_binary());
            assert!(event.compress(frame).shares_buffer_with(&first));
        }
    }

    proptest! {
        #[test]
        fn frame_round_trips_and_never_grows(
            part in proptest::collection::vec(any::<u8>(), 0..300),
            repeats in 1..600_usize,
        ) {
            let frame = Frame::binary(&part.repeat(repeats));
            let compressed = compress_frame(&frame);
            prop_assert!(compressed.websocket_len() <= frame.websocket_len());
            prop_assert_eq!(received_payload(&compressed), frame.payload());
        }

        #[test]
        fn each_recipient_gets_its_own_suffix(
            prefix in "[ab]{300,900}",
            suffixes in proptest::collection::vec("[ -~]{0,60}", 1..4),
        ) {
            let event = CompressedEvent::new(prefix.len(), std::iter::empty());
            for suffix in suffixes {
                let frame = Frame::from_text_parts(&[&prefix, &suffix]);
                let compressed = event.compress(&frame);
                prop_assert!(is_compressed(&compressed));
                prop_assert_eq!(received_payload(&compressed), frame.payload());
            }
        }
    }
}
