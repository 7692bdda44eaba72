//! Kinds of streams, and frames on them.

use bytes::{Buf, Bytes, BytesMut};

/// First byte of a one-way stream: the core's frames, in order.
pub(super) const CONTROL_STREAM: u8 = 1;
/// First byte of a one-way stream: forwards, in order.
pub(super) const FORWARD_STREAM: u8 = 2;
/// First byte of a one-way stream: one gossip message.
pub(super) const GOSSIP_STREAM: u8 = 3;
/// First byte of a one-way stream: frames of the extension, in order.
pub(super) const EXTENSION_STREAM: u8 = 4;
/// First byte of a one-way stream: frames that go through a relay.
pub(super) const RELAY_STREAM: u8 = 5;
/// First byte of a two-way stream: a question, then its answer.
pub(super) const REQUEST_STREAM: u8 = 1;
/// First byte of a two-way stream: a head with its length, the answer to it, then a client's bytes
/// both ways.
pub(super) const TUNNEL_STREAM: u8 = 2;

/// Longest frame on a lane. Payloads of the daemon's API are far below it.
pub(super) const MAX_FRAME_BYTES: usize = 32 << 20;
/// Longest gossip message; chitchat's own bound is that of a UDP datagram.
pub(super) const MAX_GOSSIP_BYTES: usize = 64 << 10;
/// Longest question.
pub(super) const MAX_REQUEST_BYTES: usize = 32 << 20;
/// Longest answer: the sockets of a large node.
pub(super) const MAX_RESPONSE_BYTES: usize = 256 << 20;

/// A frame is longer than any can be.
#[derive(Debug, thiserror::Error)]
#[error("a frame of {0} bytes")]
pub(super) struct FrameTooLong(usize);

/// Cuts a stream of bytes into frames, each behind its length (32 bits, big-endian).
#[derive(Debug, Default)]
pub(super) struct FrameDecoder(BytesMut);

impl FrameDecoder {
    /// Takes bytes in.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    /// The next whole frame.
    pub(super) fn next(&mut self) -> Result<Option<Bytes>, FrameTooLong> {
        let Some(head) = self.0.first_chunk::<4>() else {
            return Ok(None);
        };
        let len = u32::from_be_bytes(*head) as usize;
        if len > MAX_FRAME_BYTES {
            return Err(FrameTooLong(len));
        }
        if self.0.len() < 4 + len {
            return Ok(None);
        }
        self.0.advance(4);
        Ok(Some(self.0.split_to(len).freeze()))
    }
}

/// A frame with its length before it.
pub fn length_prefixed(frame: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(4 + frame.len());
    bytes.extend_from_slice(&(frame.len() as u32).to_be_bytes());
    bytes.extend_from_slice(frame);
    bytes.freeze()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Strategy, any, prop_assert_eq, proptest};
    use tidings_bounds::{assert_memory_bound, mutated};

    use super::*;

    proptest! {
        #[test]
        fn frames_survive_arbitrary_chunking(
            frames in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..50), 0..8),
            step in 1..40_usize,
        ) {
            let encoded: Vec<u8> = frames.iter().flat_map(|frame| length_prefixed(frame)).collect();
            let (mut decoder, mut found) = (FrameDecoder::default(), Vec::new());
            for chunk in encoded.chunks(step) {
                decoder.push(chunk);
                while let Some(frame) = decoder.next().unwrap() {
                    found.push(frame.to_vec());
                }
            }
            prop_assert_eq!(found, frames);
        }

        #[test]
        fn decoding_uses_bounded_memory(
            bytes in mutated(proptest::collection::vec(any::<u8>(), 0..50)
                .prop_map(|frame| length_prefixed(&frame).into())),
        ) {
            assert_memory_bound(40, &bytes, || {
                let mut decoder = FrameDecoder::default();
                decoder.push(&bytes);
                std::iter::from_fn(|| decoder.next().ok()?).collect::<Vec<_>>()
            });
        }
    }

    #[test]
    fn oversized_frame_is_rejected() {
        let mut decoder = FrameDecoder::default();
        decoder.push(&[0xff; 8]);
        assert!(decoder.next().is_err());
    }
}
