//! Stream kinds, and the length-prefixed framing used on streams.

use std::io;

use bytes::{Buf, Bytes, BytesMut};
use quinn::RecvStream;
use tidings_codec::Encode;

/// First byte of a unidirectional stream of control frames.
pub(super) const CONTROL_STREAM_KIND: u8 = 1;
/// First byte of a unidirectional stream with one gossip message.
pub(super) const GOSSIP_STREAM_KIND: u8 = 3;
/// First byte of a unidirectional stream of extension frames.
pub(super) const EXTENSION_STREAM_KIND: u8 = 4;
/// First byte of a unidirectional stream of relayed frames.
pub(super) const RELAY_STREAM_KIND: u8 = 5;
/// First byte of a unidirectional stream with one compressed gossip message.
pub(super) const COMPRESSED_GOSSIP_STREAM_KIND: u8 = 6;
/// First byte of a bidirectional stream with one request and its response.
pub(super) const REQUEST_STREAM_KIND: u8 = 1;
/// First byte of a client tunnel: a length-prefixed head and its reply, then client data in both
/// directions.
pub(super) const TUNNEL_STREAM_KIND: u8 = 2;
/// First byte of a bidirectional stream of forwarded frames and their acknowledgements.
pub(super) const RESUMABLE_FRAMES_STREAM_KIND: u8 = 3;
/// Like `REQUEST_STREAM_KIND`, for a response with `BULK_STREAM_PRIORITY`.
pub(super) const BULK_REQUEST_STREAM_KIND: u8 = 4;

/// QUIC priority of control frames and gossip. Behind a backlog, they would make a busy node look
/// dead.
pub(super) const CONTROL_STREAM_PRIORITY: i32 = 1;
/// QUIC priority of bulk copies, which get the bandwidth that other streams leave.
pub(super) const BULK_STREAM_PRIORITY: i32 = -1;

/// Maximum frame size. Payloads of the daemon's API are far smaller.
pub(super) const MAX_FRAME_BYTES: usize = 32 << 20;
/// Maximum gossip message size. chitchat's own limit is that of a UDP datagram.
pub(super) const MAX_GOSSIP_BYTES: usize = 64 << 10;
/// Maximum request size, large enough for the largest POST that a client may send.
pub(super) const MAX_REQUEST_BYTES: usize = 256 << 20;
/// Maximum response size, large enough to list the sockets of a large node.
pub(super) const MAX_RESPONSE_BYTES: usize = 256 << 20;

/// Size of a frame or a read after which the decoder gives up the buffer that has grown for it.
const MAX_RETAINED_BUFFER_BYTES: usize = 256 << 10;

/// Maximum chunks read from a stream at once. A chunk is usually the content of one packet.
const MAX_CHUNKS_PER_READ: usize = 32;

/// A frame's length exceeds `MAX_FRAME_BYTES`.
#[derive(Debug, thiserror::Error)]
#[error("a frame of {0} bytes exceeds the size limit")]
struct FrameTooLong(usize);

/// Splits a byte stream into frames with a 32-bit big-endian length prefix.
#[derive(Debug, Default)]
pub(super) struct FrameDecoder(BytesMut);

impl FrameDecoder {
    /// Waits for a frame, and returns it with the others that have arrived. Returns `None` at the
    /// end of the stream.
    pub(super) async fn read_frames(
        &mut self,
        stream: &mut RecvStream,
    ) -> io::Result<Option<Vec<Bytes>>> {
        let mut frames = Vec::new();
        while frames.is_empty() {
            let mut chunks = [const { Bytes::new() }; MAX_CHUNKS_PER_READ];
            let Some(count) = stream.read_chunks(&mut chunks).await? else {
                return Ok(None);
            };
            let len = chunks[..count].iter().map(Bytes::len).sum();
            self.0.reserve(len);
            chunks[..count].iter().for_each(|chunk| self.push(chunk));
            let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
            while let Some(frame) = self.next_frame().map_err(invalid)? {
                frames.push(frame);
            }
            if !frames.is_empty() {
                self.release_buffer_after(len);
            }
        }
        Ok(Some(frames))
    }

    /// Appends received bytes.
    fn push(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    /// Returns the next complete frame, if any.
    fn next_frame(&mut self) -> Result<Option<Bytes>, FrameTooLong> {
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
        let frame = self.0.split_to(len).freeze();
        self.release_buffer_after(len);
        Ok(Some(frame))
    }

    fn release_buffer_after(&mut self, len: usize) {
        if len > MAX_RETAINED_BUFFER_BYTES {
            self.0 = BytesMut::from(&self.0[..]);
        }
    }
}

/// Returns `frame` prefixed with its length.
pub fn encode_length_prefixed(frame: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(4 + frame.len());
    bytes.put_length_prefixed::<u32>(frame);
    bytes.freeze()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Strategy, any, prop_assert_eq, proptest};
    use tidings_test_support::{assert_memory_bound, with_random_mutations};

    use super::*;

    proptest! {
        #[test]
        fn frames_survive_arbitrary_chunking(
            frames in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..50), 0..8),
            step in 1..40_usize,
        ) {
            let encoded: Vec<u8> = frames.iter().flat_map(|frame| encode_length_prefixed(frame)).collect();
            let (mut decoder, mut found) = (FrameDecoder::default(), Vec::new());
            for chunk in encoded.chunks(step) {
                decoder.push(chunk);
                while let Some(frame) = decoder.next_frame().unwrap() {
                    found.push(frame.to_vec());
                }
            }
            prop_assert_eq!(found, frames);
        }

        #[test]
        fn decoding_uses_bounded_memory(
            bytes in with_random_mutations(proptest::collection::vec(any::<u8>(), 0..50)
                .prop_map(|frame| encode_length_prefixed(&frame).into())),
        ) {
            assert_memory_bound(40, &bytes, || {
                let mut decoder = FrameDecoder::default();
                decoder.push(&bytes);
                std::iter::from_fn(|| decoder.next_frame().ok()?).collect::<Vec<_>>()
            });
        }
    }

    #[test]
    fn oversized_frame_is_rejected() {
        let mut decoder = FrameDecoder::default();
        decoder.push(&[0xff; 8]);
        assert!(decoder.next_frame().is_err());
    }

    #[test]
    fn encoding_is_stable() {
        assert_eq!(&encode_length_prefixed(b"ab")[..], b"\0\0\0\x02ab");
    }

    #[test]
    fn buffer_is_released_after_a_large_frame() {
        let mut decoder = FrameDecoder::default();
        decoder.push(&encode_length_prefixed(&vec![0; 1 << 20]));
        decoder.push(&encode_length_prefixed(b"next"));
        assert!(decoder.next_frame().unwrap().unwrap().is_unique());
        assert_eq!(decoder.next_frame().unwrap().unwrap(), "next");
    }
}
