//! The body of a poll response. It refers to the frames that clients share, and is encoded chunk by
//! chunk as the client downloads it.

use std::collections::VecDeque;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::{Buf, Bytes};
use tidings_common::memory::{MemoryCharge, MemoryUse};

use super::{engine::PACKET_SEPARATOR, frame::OutgoingFrame};

/// Size up to which parts are copied into one chunk. Longer text is passed on without a copy.
const CHUNK_BYTES: usize = 16 << 10;

/// Packets in the format of a polling payload. Iterating yields the encoded chunks.
#[derive(Debug)]
pub struct PollBody {
    /// Packets whose encoding has not started.
    packets: VecDeque<OutgoingFrame>,
    /// The rest of the current packet.
    current: [Bytes; 2],
    is_current_binary: bool,
    needs_separator: bool,
    remaining_bytes: usize,
    _charge: MemoryCharge,
}

impl PollBody {
    /// Creates a body of packets.
    pub fn new(packets: Vec<OutgoingFrame>) -> Self {
        let encoded_len = |packet: &OutgoingFrame| match packet.is_binary() {
            true => 1 + packet.payload_len().div_ceil(3) * 4,
            false => packet.payload_len(),
        };
        let own_bytes: usize = packets.iter().map(OutgoingFrame::own_len).sum();
        Self {
            current: Default::default(),
            is_current_binary: false,
            needs_separator: false,
            remaining_bytes: packets.iter().map(encoded_len).sum::<usize>()
                + packets.len().saturating_sub(1),
            _charge: MemoryUse::ClientQueues
                .charge(own_bytes + packets.capacity() * size_of::<OutgoingFrame>()),
            packets: packets.into(),
        }
    }

    /// Wraps a body that is already encoded.
    pub fn from_encoded(body: Bytes) -> Self {
        Self {
            remaining_bytes: body.len(),
            current: [body, Bytes::new()],
            ..Self::new(Vec::new())
        }
    }

    /// Returns the size of the chunks that have not been taken.
    pub fn remaining_bytes(&self) -> usize {
        self.remaining_bytes
    }

    /// Encodes the rest into one buffer.
    pub fn into_bytes(self) -> Bytes {
        let mut body = Vec::with_capacity(self.remaining_bytes);
        self.for_each(|chunk| body.extend_from_slice(&chunk));
        body.into()
    }

    fn encode_chunk(&mut self) -> Bytes {
        let mut chunk = Vec::new();
        while chunk.len() < CHUNK_BYTES {
            let Some(part) = self.current.iter_mut().find(|part| !part.is_empty()) else {
                let Some(packet) = self.packets.pop_front() else {
                    break;
                };
                if std::mem::replace(&mut self.needs_separator, true) {
                    chunk.push(PACKET_SEPARATOR as u8);
                }
                self.is_current_binary = packet.is_binary();
                chunk.extend(self.is_current_binary.then_some(b'b'));
                self.current = packet.into_payload();
                continue;
            };
            let space = CHUNK_BYTES - chunk.len();
            if self.is_current_binary {
                // Only the last group of three bytes may be padded.
                let len = part.len().min(space.div_ceil(4) * 3);
                chunk.extend_from_slice(BASE64_STANDARD.encode(&part[..len]).as_bytes());
                part.advance(len);
            } else if part.len() < CHUNK_BYTES {
                let len = part.len().min(space);
                chunk.extend_from_slice(&part[..len]);
                part.advance(len);
            } else if chunk.is_empty() {
                return std::mem::take(part);
            } else {
                break;
            }
        }
        MemoryUse::ClientQueues.charge_buffer(chunk)
    }
}

impl Iterator for PollBody {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let chunk = (self.remaining_bytes > 0).then(|| self.encode_chunk())?;
        self.remaining_bytes -= chunk.len();
        Some(chunk)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_oneof, proptest};

    use super::{super::frame::Frame, *};

    #[test]
    fn large_text_is_not_copied() {
        let frame = Frame::text(&"x".repeat(CHUNK_BYTES));
        let mut body = PollBody::new(vec![frame.with_suffix(CHUNK_BYTES, &[b"own"])]);
        assert_eq!(body.next().unwrap().as_ptr(), frame.payload().as_ptr());
        assert_eq!(body.into_bytes(), "own");
    }

    proptest! {
        /// The format is that of the Engine.IO protocol, version 4, section "HTTP long-polling".
        #[test]
        fn chunks_form_the_polling_payload(
            packets in proptest::collection::vec(
                (prop_oneof![0..200_usize, 0..3 * CHUNK_BYTES], any::<bool>(), "[a-z]{0,9}"),
                1..6,
            ),
        ) {
            let (mut frames, mut expected) = (Vec::new(), Vec::new());
            for (len, is_binary, suffix) in packets {
                let text: String = ('a'..='z').cycle().take(len).collect();
                if is_binary {
                    frames.push(Frame::binary(text.as_bytes()).into());
                    expected.push(format!("b{}", BASE64_STANDARD.encode(text)));
                } else {
                    let spliced = Frame::text(&text).with_suffix(len, &[suffix.as_bytes()]);
                    let whole = Frame::from_text_parts(&[&text, &suffix]);
                    assert_eq!(spliced.websocket_parts().concat(), *whole.websocket_bytes());
                    frames.push(spliced);
                    expected.push(text + &suffix);
                }
            }
            let (body, expected) = (PollBody::new(frames), expected.join("\x1e"));
            assert_eq!(body.remaining_bytes(), expected.len());
            assert_eq!(body.into_bytes(), expected);
        }
    }
}
