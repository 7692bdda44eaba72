//! An outgoing packet, encoded once and shared by all connections that send it.
//!
//! The buffer holds the WebSocket header followed by the payload. A WebSocket connection writes the
//! whole buffer; a polling connection uses only the payload. Headers follow RFC 6455, section 5.2,
//! with FIN set and no mask, as required of a server.

use std::fmt;

use bytes::{Buf, BufMut, Bytes};
use tidings_common::{memory::MemoryUse, utf8::truncate_utf8};

const TEXT_FRAME_FIRST_BYTE: u8 = 0x81;
const BINARY_FRAME_FIRST_BYTE: u8 = 0x82;
const CLOSE_FRAME_FIRST_BYTE: u8 = 0x88;

/// The bit RSV1 of a frame's first byte, which marks a compressed message (RFC 7692, section 6).
pub const COMPRESSED_FLAG: u8 = 0x40;

/// Largest payload that fits a two-byte header. Also the limit for control frames.
const MAX_SHORT_PAYLOAD_BYTES: usize = 125;
/// Value of the second header byte when a 16-bit length follows.
const LEN_U16_MARKER: u8 = 126;
/// Value of the second header byte when a 64-bit length follows.
const LEN_U64_MARKER: u8 = 127;

/// An encoded Engine.IO packet: WebSocket header and payload in one shared buffer.
///
/// Cloning only increments a reference count. The header encodes its own length and the payload
/// type, so a `Frame` is no larger than [`Bytes`]. The buffer counts as [`MemoryUse::ClientQueues`].
#[derive(Clone, Eq, PartialEq)]
pub struct Frame(Bytes);

/// A frame for one connection. It is either a whole shared [`Frame`], or a shared payload that is
/// spliced between the connection's own header and suffix.
#[derive(Clone)]
pub struct OutgoingFrame {
    shared: Bytes,
    /// The header followed by the suffix; empty if `shared` is a whole frame.
    own: Box<[u8]>,
}

impl Frame {
    /// Encodes a text packet. `payload` must start with the packet type.
    pub fn text(payload: &str) -> Self {
        Self::from_text_parts(&[payload])
    }

    /// Encodes a binary packet, which has no type prefix on a WebSocket.
    pub fn binary(payload: &[u8]) -> Self {
        let mut buffer = new_buffer_with_frame_header(BINARY_FRAME_FIRST_BYTE, payload.len());
        buffer.put_slice(payload);
        Self(MemoryUse::ClientQueues.charge_buffer(buffer))
    }

    /// Encodes a text packet by concatenating `parts`, copying each once.
    pub fn from_text_parts(parts: &[&str]) -> Self {
        Self::from_text_iter(parts.iter().copied())
    }

    pub(crate) fn from_text_iter<'a>(parts: impl Iterator<Item = &'a str> + Clone) -> Self {
        let len = parts.clone().map(str::len).sum();
        let mut buffer = new_buffer_with_frame_header(TEXT_FRAME_FIRST_BYTE, len);
        parts.for_each(|part| buffer.put_slice(part.as_bytes()));
        Self(MemoryUse::ClientQueues.charge_buffer(buffer))
    }

    /// Returns a frame of the same type whose payload is the concatenation of `parts`, marked as
    /// compressed. Only for a WebSocket that has negotiated permessage-deflate.
    pub fn with_compressed_payload(&self, parts: &[&[u8]]) -> Self {
        let len = parts.iter().map(|part| part.len()).sum();
        let mut buffer = new_buffer_with_frame_header(self.0[0] | COMPRESSED_FLAG, len);
        parts.iter().for_each(|part| buffer.put_slice(part));
        Self(MemoryUse::ClientQueues.charge_buffer(buffer))
    }

    /// Returns a text frame that shares the first `prefix_len` bytes of this payload, and continues
    /// with `suffix`.
    pub fn with_suffix(&self, prefix_len: usize, suffix: &[&[u8]]) -> OutgoingFrame {
        let start = header_len(&self.0);
        OutgoingFrame::splice(
            TEXT_FRAME_FIRST_BYTE,
            self.0.slice(start..start + prefix_len),
            suffix,
        )
    }

    /// Returns whether one frame is a clone of the other.
    pub fn shares_buffer_with(&self, other: &Self) -> bool {
        self.0.as_ptr() == other.0.as_ptr()
    }

    /// Wraps static bytes that already include the WebSocket header.
    pub(super) const fn from_static(ws: &'static [u8]) -> Self {
        Self(Bytes::from_static(ws))
    }

    /// Returns the complete WebSocket frame, including its header.
    pub fn websocket_bytes(&self) -> &Bytes {
        &self.0
    }

    /// Returns the size of the WebSocket frame in bytes. This size also counts towards the limit of
    /// a connection's outgoing queue.
    pub fn websocket_len(&self) -> usize {
        self.0.len()
    }

    /// Returns the packet without the WebSocket header.
    pub fn payload(&self) -> &[u8] {
        &self.0[header_len(&self.0)..]
    }

    /// Returns whether the payload is a binary attachment rather than text.
    pub fn is_binary(&self) -> bool {
        self.0[0] & !COMPRESSED_FLAG == BINARY_FRAME_FIRST_BYTE
    }

    /// Same as [`Frame::websocket_len`]; never zero.
    #[allow(clippy::len_without_is_empty, reason = "a frame has at least its head")]
    pub fn len(&self) -> usize {
        self.websocket_len()
    }
}

impl OutgoingFrame {
    /// Returns a text frame that is marked as compressed, with the payload `shared` and `suffix`.
    pub fn compressed_text(shared: Bytes, suffix: &[&[u8]]) -> Self {
        Self::splice(TEXT_FRAME_FIRST_BYTE | COMPRESSED_FLAG, shared, suffix)
    }

    fn splice(first_byte: u8, shared: Bytes, suffix: &[&[u8]]) -> Self {
        let suffix_len = suffix.iter().map(|part| part.len()).sum();
        let mut own = encode_frame_header(first_byte, shared.len() + suffix_len, suffix_len);
        suffix.iter().for_each(|part| own.put_slice(part));
        Self {
            shared,
            own: own.into(),
        }
    }

    /// Keeps `source` alive for as long as this frame's shared part is in use.
    pub fn keeping_alive<T: Send + 'static>(mut self, source: T) -> Self {
        struct WithSource<T> {
            shared: Bytes,
            _source: T,
        }
        impl<T> AsRef<[u8]> for WithSource<T> {
            fn as_ref(&self) -> &[u8] {
                &self.shared
            }
        }
        self.shared = Bytes::from_owner(WithSource {
            shared: self.shared,
            _source: source,
        });
        self
    }

    /// Returns the parts of the WebSocket frame in order. Some may be empty.
    #[inline]
    pub fn websocket_parts(&self) -> [&[u8]; 3] {
        let (header, suffix) = self.own.split_at(header_len(&self.own));
        [header, &self.shared, suffix]
    }

    /// Returns the size of the WebSocket frame in bytes.
    #[inline]
    pub fn websocket_len(&self) -> usize {
        self.shared.len() + self.own.len()
    }

    /// Returns the number of bytes that are not shared with other connections.
    #[inline]
    pub fn own_len(&self) -> usize {
        self.own.len()
    }

    /// Returns the size of the packet without the WebSocket header.
    pub fn payload_len(&self) -> usize {
        self.websocket_len() - header_len(self.first_part())
    }

    /// Returns whether the payload is a binary attachment rather than text.
    pub fn is_binary(&self) -> bool {
        self.first_part()[0] & !COMPRESSED_FLAG == BINARY_FRAME_FIRST_BYTE
    }

    /// Returns the packet without the WebSocket header: the shared part and the suffix.
    pub fn into_payload(mut self) -> [Bytes; 2] {
        if self.own.is_empty() {
            self.shared.advance(header_len(&self.shared));
        }
        let mut suffix = Bytes::from(self.own);
        suffix.advance(header_len(&suffix));
        [self.shared, suffix]
    }

    /// Borrows the parts that `into_payload` returns.
    pub fn payload_parts(&self) -> [&[u8]; 2] {
        match self.websocket_parts() {
            [[], frame, _] => [&frame[header_len(frame)..], &[]],
            [_, shared, suffix] => [shared, suffix],
        }
    }

    /// Copies the parts into one buffer.
    pub fn to_frame(&self) -> Frame {
        Frame(MemoryUse::ClientQueues.charge_buffer(self.websocket_parts().concat()))
    }

    fn first_part(&self) -> &[u8] {
        if self.own.is_empty() {
            &self.shared
        } else {
            &self.own
        }
    }
}

impl From<Frame> for OutgoingFrame {
    #[inline]
    fn from(frame: Frame) -> Self {
        Self {
            shared: frame.0,
            own: Box::default(),
        }
    }
}

impl fmt::Debug for OutgoingFrame {
    /// Prints the size only, so that payloads never reach the log.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OutgoingFrame({} bytes)", self.payload_len())
    }
}

impl fmt::Debug for Frame {
    /// Prints sizes only, so that payloads never reach the log.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Frame")
            .field("binary", &self.is_binary())
            .field("payload_len", &self.payload().len())
            .finish()
    }
}

/// Returns the total size of `frames` on a WebSocket.
pub fn total_websocket_len(frames: &[Frame]) -> usize {
    frames.iter().map(Frame::websocket_len).sum()
}

/// Maximum length of a close reason: 125 bytes of payload, minus two for the code.
pub const MAX_CLOSE_REASON_BYTES: usize = MAX_SHORT_PAYLOAD_BYTES - size_of::<u16>();

/// Encodes a WebSocket close frame. `reason` is truncated to `MAX_CLOSE_REASON_BYTES` at a
/// character boundary.
///
/// RFC 6455 (7.4) reserves the codes 1005, 1006 and 1015, which must never be sent.
pub fn encode_close_frame(code: u16, reason: &str) -> Bytes {
    let reason = truncate_utf8(reason, MAX_CLOSE_REASON_BYTES);
    let mut buffer =
        new_buffer_with_frame_header(CLOSE_FRAME_FIRST_BYTE, size_of::<u16>() + reason.len());
    buffer.put_u16(code);
    buffer.put_slice(reason.as_bytes());
    buffer.into()
}

/// Allocates a buffer that contains the frame header and has capacity for exactly `len` more bytes.
fn new_buffer_with_frame_header(opcode: u8, len: usize) -> Vec<u8> {
    encode_frame_header(opcode, len, len)
}

/// Returns the length of the header with which `frame` starts, or 0 if it is empty.
#[inline]
fn header_len(frame: &[u8]) -> usize {
    match frame.get(1) {
        None => 0,
        Some(&LEN_U16_MARKER) => 4,
        Some(&LEN_U64_MARKER) => 10,
        Some(_) => 2,
    }
}

/// Encodes the header for a payload of `len` bytes.
fn encode_frame_header(opcode: u8, len: usize, spare_capacity: usize) -> Vec<u8> {
    let (mark, extra) = match len {
        0..=MAX_SHORT_PAYLOAD_BYTES => (len as u8, 0),
        126..=0xffff => (LEN_U16_MARKER, 2),
        _ => (LEN_U64_MARKER, 8),
    };
    let mut buffer = Vec::with_capacity(2 + extra + spare_capacity);
    buffer.put_u8(opcode);
    buffer.put_u8(mark);
    buffer.put_uint(len as u64, extra);
    buffer
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;
    use tokio_tungstenite::tungstenite::protocol::frame::coding::{Control, Data, OpCode};

    use super::*;

    /// Parses a frame with an independent implementation of RFC 6455.
    fn parse_websocket_frame(ws: &[u8]) -> (OpCode, &[u8]) {
        let mut cursor = std::io::Cursor::new(ws);
        let (header, len) = FrameHeader::parse(&mut cursor).unwrap().unwrap();
        let payload = &ws[cursor.position() as usize..];
        assert!(header.is_final);
        assert!(header.mask.is_none());
        assert_eq!(payload.len() as u64, len);
        (header.opcode, payload)
    }

    #[test]
    fn encodes_small_frames() {
        assert_eq!(
            Frame::text("4hello").websocket_bytes()[..],
            *b"\x81\x064hello"
        );
        assert_eq!(
            Frame::binary(&[1, 2, 3, 4]).websocket_bytes()[..],
            *b"\x82\x04\x01\x02\x03\x04"
        );
        assert_eq!(
            Frame::from_text_parts(&["4", "", "hel", "lo"]),
            Frame::text("4hello")
        );
    }

    #[test]
    fn header_length_follows_rfc_6455() {
        for (len, head) in [(0, 2), (125, 2), (126, 4), (65_535, 4), (65_536, 10)] {
            let payload = vec![7; len];
            let frame = Frame::binary(&payload);
            assert_eq!(frame.websocket_len(), head + len);
            assert_eq!(frame.payload(), payload);
            assert_eq!(
                parse_websocket_frame(frame.websocket_bytes()),
                (OpCode::Data(Data::Binary), &payload[..])
            );
        }
    }

    #[test]
    fn clones_share_one_buffer() {
        let frame = Frame::text("42[\"x\"]");
        assert_eq!(
            frame.clone().websocket_bytes().as_ptr(),
            frame.websocket_bytes().as_ptr()
        );
    }

    #[test]
    fn close_reason_is_truncated_at_char_boundary() {
        assert_eq!(encode_close_frame(1000, "")[..], *b"\x88\x02\x03\xe8");
        assert_eq!(
            encode_close_frame(1009, "too big")[..],
            *b"\x88\x09\x03\xf1too big"
        );

        let reason = format!("{}é", "x".repeat(122));
        let ws = encode_close_frame(1008, &reason);
        let (opcode, payload) = parse_websocket_frame(&ws);
        assert_eq!(opcode, OpCode::Control(Control::Close));
        assert_eq!(payload[2..], *"x".repeat(122).as_bytes());

        assert_eq!(encode_close_frame(1008, &"x".repeat(500)).len(), 2 + 125);
    }

    #[test]
    fn debug_output_hides_the_payload() {
        let debug = format!("{:?}", Frame::text("42[\"secret\"]"));
        assert_eq!(debug, "Frame { binary: false, payload_len: 12 }");
    }

    proptest! {
        #[test]
        fn text_frame_round_trips(parts in prop::collection::vec(".{0,200}", 0..8)) {
            let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
            let frame = Frame::from_text_parts(&parts);
            let joined = parts.concat();
            prop_assert_eq!(frame.payload(), joined.as_bytes());
            prop_assert_eq!(parse_websocket_frame(frame.websocket_bytes()), (OpCode::Data(Data::Text), joined.as_bytes()));
            prop_assert!(!frame.is_binary());
        }

        #[test]
        fn any_close_reason_yields_valid_frame(code: u16, reason in ".{0,200}") {
            let ws = encode_close_frame(code, &reason);
            let (_, payload) = parse_websocket_frame(&ws);
            prop_assert!(payload.len() <= 125);
            prop_assert_eq!(&payload[..2], code.to_be_bytes());
            prop_assert!(reason.starts_with(std::str::from_utf8(&payload[2..]).unwrap()));
        }
    }
}
