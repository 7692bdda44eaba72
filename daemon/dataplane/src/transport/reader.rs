//! Decodes inbound WebSocket messages with pooled tungstenite contexts.
//!
//! Nearly every read ends on a message boundary and leaves no state behind, so one `DecoderContext`
//! serves all connections of a shard in turn. A connection keeps its own only while a message is
//! partly received.
//!
//! Tungstenite rejects compressed messages, so it is shown them as plain binary ones. They stay
//! compressed until they are handled, because one read can hold dozens that each inflate to the
//! payload limit.

use std::{
    collections::VecDeque,
    io::{self, Read, Write},
};

use tidings_common::memory::{MemoryCharge, MemoryUse};
use tidings_protocol::frame::COMPRESSED_FLAG;
use tokio_tungstenite::tungstenite::{
    self, Message,
    protocol::{Role, WebSocketConfig, WebSocketContext},
};

use super::{boundary::MessageBoundaryTracker, outbox::Outbox};
use crate::compression::{InflateError, inflate_message};

/// The opcode's bits in the first byte of a frame, and the opcodes that start a message.
const OPCODE_MASK: u8 = 0x0f;
const TEXT_OPCODE: u8 = 1;
const BINARY_OPCODE: u8 = 2;

/// Bytes that a shard inflates before the connection that it is serving must let others run.
const MAX_INFLATED_BYTES_PER_TURN: usize = 1 << 20;

/// Initial size of tungstenite's buffer, which holds a partial frame between reads.
const READ_BUFFER_BYTES: usize = 256;

/// Size of a message after which its context is dropped, to free the buffer that has grown for it.
const MAX_POOLED_BUFFER_BYTES: usize = 1 << 20;

/// WebSocket close code for an oversized message.
pub(crate) const MESSAGE_TOO_BIG_CLOSE_CODE: u16 = 1009;

/// A decoded WebSocket message.
pub(crate) enum WsMessage {
    /// A text message.
    Text(tungstenite::Utf8Bytes),
    /// A binary message.
    Binary(bytes::Bytes),
    /// A message that is still compressed; see `DecoderPool::inflate`.
    Compressed(CompressedMessage),
    /// The peer closed the WebSocket.
    Close,
    /// The peer violated the protocol or a limit. Holds the close code and reason.
    Invalid(u16, &'static str),
}

/// The payload and type of a compressed message.
pub(crate) struct CompressedMessage {
    payload: bytes::Bytes,
    is_text: bool,
}

/// The type of a message, as given by its first frame.
#[derive(Clone, Copy)]
enum MessageKind {
    Uncompressed,
    Compressed { is_text: bool },
}

impl WsMessage {
    const TOO_BIG: Self = Self::Invalid(MESSAGE_TOO_BIG_CLOSE_CODE, "message too big");
    const NOT_UTF8: Self = Self::Invalid(1007, "text is not UTF-8");

    /// Returns the payload size in bytes.
    pub(crate) fn len(&self) -> usize {
        match self {
            WsMessage::Text(text) => text.len(),
            WsMessage::Binary(bytes) => bytes.len(),
            WsMessage::Compressed(message) => message.payload.len(),
            WsMessage::Close | WsMessage::Invalid(..) => 0,
        }
    }
}

/// Tungstenite's state and the position in the frame stream.
struct DecoderContext {
    tungstenite_context: WebSocketContext,
    boundary_tracker: MessageBoundaryTracker,
    /// The messages that tungstenite has read but not yet returned. Only with permessage-deflate.
    pending_kinds: VecDeque<MessageKind>,
    /// Counts tungstenite's buffer while a connection holds the context.
    charge: MemoryCharge,
}

/// Pool of decoder contexts for the connections of one shard.
pub(crate) struct DecoderPool {
    config: WebSocketConfig,
    /// An idle context with no partial message.
    spare_context: Option<Box<DecoderContext>>,
    /// Bytes inflated since `take_inflation_pause` last returned `true`.
    inflated_bytes: usize,
}

impl DecoderPool {
    /// Creates a pool that accepts messages of up to `payload` bytes.
    pub(crate) fn new(payload: usize) -> Self {
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BUFFER_BYTES)
            .write_buffer_size(0)
            .max_write_buffer_size(4096)
            .max_message_size(Some(payload))
            .max_frame_size(Some(payload));
        Self {
            config,
            spare_context: None,
            inflated_bytes: 0,
        }
    }

    /// Sets the limit for the connection that is served next.
    pub(crate) fn set_max_message_bytes(&mut self, bytes: usize) {
        if self.max_message_bytes() == bytes {
            return;
        }
        let limit = Some(bytes);
        self.config = self.config.max_message_size(limit).max_frame_size(limit);
        if let Some(context) = &mut self.spare_context {
            context
                .tungstenite_context
                .set_config(|config| *config = self.config);
        }
    }

    /// Returns the limit for the connection that is being served.
    pub(crate) fn max_message_bytes(&self) -> usize {
        self.config.max_message_size.unwrap_or(usize::MAX)
    }

    /// Returns `message` as text or binary of at most `limit` bytes, or else as invalid.
    pub(crate) fn inflate(&mut self, message: &CompressedMessage, limit: usize) -> WsMessage {
        let payload = match inflate_message(&message.payload, limit) {
            Ok(payload) => bytes::Bytes::from(payload),
            Err(InflateError::TooLarge) => return WsMessage::TOO_BIG,
            Err(InflateError::InvalidData) => {
                return WsMessage::Invalid(1007, "invalid compressed data");
            }
        };
        self.inflated_bytes += payload.len();
        match message.is_text {
            true => payload
                .try_into()
                .map_or(WsMessage::NOT_UTF8, WsMessage::Text),
            false => WsMessage::Binary(payload),
        }
    }

    /// Returns whether so much was inflated that the current connection must pause. The size of a
    /// read no longer bounds the work that it causes.
    pub(crate) fn take_inflation_pause(&mut self) -> bool {
        let is_due = self.inflated_bytes >= MAX_INFLATED_BYTES_PER_TURN;
        if is_due {
            self.inflated_bytes = 0;
        }
        is_due
    }

    fn acquire_context(&mut self) -> Box<DecoderContext> {
        let fresh = || {
            Box::new(DecoderContext {
                tungstenite_context: WebSocketContext::new(Role::Server, Some(self.config)),
                boundary_tracker: MessageBoundaryTracker::default(),
                pending_kinds: VecDeque::new(),
                charge: MemoryUse::RequestBodies.charge(0),
            })
        };
        self.spare_context.take().unwrap_or_else(fresh)
    }
}

/// A connection's decoder. Holds a context only during a partial message.
#[derive(Default)]
pub(crate) struct MessageDecoder(Option<Box<DecoderContext>>);

impl MessageDecoder {
    /// Returns the size of the buffer that is held for a partial message, or 0. An earlier message
    /// may have grown the buffer, but a declared length does not count.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |context| context.charge.bytes())
    }

    /// Decodes `bytes` into `out`, and queues any pong or close reply in `outbox`. Returns `false`
    /// if the stream closed or is invalid. Compressed messages are invalid unless `allows_deflate`.
    pub(crate) fn decode(
        &mut self,
        pool: &mut DecoderPool,
        bytes: &[u8],
        allows_deflate: bool,
        outbox: &mut Outbox,
        out: &mut Vec<WsMessage>,
    ) -> bool {
        let mut context = self.0.take().unwrap_or_else(|| pool.acquire_context());
        if !context.decode_messages(bytes, allows_deflate, outbox, out) {
            // Drop the context, which cannot be reused.
            return false;
        }
        // Tungstenite's buffer never shrinks.
        let buffer_bytes = context.boundary_tracker.peak_message_bytes();
        if !context.boundary_tracker.is_between_messages() {
            context.charge.set(buffer_bytes);
            self.0 = Some(context);
        } else if buffer_bytes <= MAX_POOLED_BUFFER_BYTES {
            context.charge.set(0);
            pool.spare_context = Some(context);
        }
        true
    }
}

impl DecoderContext {
    /// Decodes `bytes` into `out`. Returns `false` if the stream closed or is invalid.
    fn decode_messages(
        &mut self,
        bytes: &[u8],
        allows_deflate: bool,
        outbox: &mut Outbox,
        out: &mut Vec<WsMessage>,
    ) -> bool {
        let mut stream = MemoryStream {
            unread: bytes,
            written: Vec::new(),
            boundary_tracker: &mut self.boundary_tracker,
            pending_kinds: allows_deflate.then_some(&mut self.pending_kinds),
        };
        let is_open = loop {
            match self.tungstenite_context.read(&mut stream) {
                Ok(Message::Text(text)) => {
                    stream.take_message_kind();
                    out.push(WsMessage::Text(text));
                }
                Ok(Message::Binary(payload)) => out.push(match stream.take_message_kind() {
                    MessageKind::Uncompressed => WsMessage::Binary(payload),
                    MessageKind::Compressed { is_text } => {
                        WsMessage::Compressed(CompressedMessage { payload, is_text })
                    }
                }),
                Ok(Message::Ping(_)) => {
                    // The flush writes the pong; a failure shows up at the next read.
                    let _ = self.tungstenite_context.flush(&mut stream);
                }
                Ok(Message::Pong(_) | Message::Frame(_)) => {}
                Ok(Message::Close(_)) => {
                    let _ = self.tungstenite_context.flush(&mut stream);
                    out.push(WsMessage::Close);
                    break false;
                }
                Err(tungstenite::Error::Io(error)) if error.kind() == io::ErrorKind::WouldBlock => {
                    break true;
                }
                Err(error) => {
                    out.push(ws_message_from_error(&error));
                    break false;
                }
            }
        };
        if !stream.written.is_empty() {
            outbox.push_control_frame(stream.written.into());
        }
        is_open
    }
}

/// In-memory stream that feeds bytes to tungstenite and captures its replies.
struct MemoryStream<'a> {
    unread: &'a [u8],
    written: Vec<u8>,
    boundary_tracker: &'a mut MessageBoundaryTracker,
    /// Receives the kind of each message that is read; `None` without permessage-deflate.
    pending_kinds: Option<&'a mut VecDeque<MessageKind>>,
}

impl MemoryStream<'_> {
    /// Returns the kind of the message that tungstenite has just returned.
    fn take_message_kind(&mut self) -> MessageKind {
        let kind = self.pending_kinds.as_mut().and_then(|it| it.pop_front());
        kind.unwrap_or(MessageKind::Uncompressed)
    }
}

impl Read for MemoryStream<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let len = self.unread.read(into)?;
        let (tracker, read) = (&mut self.boundary_tracker, &mut into[..len]);
        match &mut self.pending_kinds {
            None => tracker.advance(read),
            Some(kinds) => tracker.advance_and_edit(read, |first_byte| {
                kinds.extend(strip_compressed_flag(first_byte));
            }),
        }
        Ok(len)
    }
}

/// Returns the kind of message that a frame starts, and rewrites a compressed one as binary. Other
/// frames keep the flag, so that tungstenite rejects them (RFC 7692, section 6.1).
fn strip_compressed_flag(first_byte: &mut u8) -> Option<MessageKind> {
    let opcode = *first_byte & OPCODE_MASK;
    if opcode != TEXT_OPCODE && opcode != BINARY_OPCODE {
        return None;
    }
    if *first_byte & COMPRESSED_FLAG == 0 {
        return Some(MessageKind::Uncompressed);
    }
    *first_byte = (*first_byte & !(COMPRESSED_FLAG | OPCODE_MASK)) | BINARY_OPCODE;
    let is_text = opcode == TEXT_OPCODE;
    Some(MessageKind::Compressed { is_text })
}

impl Write for MemoryStream<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.written.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn ws_message_from_error(error: &tungstenite::Error) -> WsMessage {
    match error {
        tungstenite::Error::Capacity(_) => WsMessage::TOO_BIG,
        tungstenite::Error::Utf8(_) => WsMessage::NOT_UTF8,
        tungstenite::Error::Protocol(_) => WsMessage::Invalid(1002, "protocol error"),
        _ => WsMessage::Close,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert_eq, proptest};

    use super::*;

    /// Builds a masked client frame.
    fn masked_client_frame(first: u8, payload: &[u8]) -> Vec<u8> {
        let mut frame = vec![first];
        match payload.len() {
            short @ 0..126 => frame.push(0x80 | short as u8),
            long => {
                frame.push(0x80 | 126);
                frame.extend((long as u16).to_be_bytes());
            }
        }
        frame.extend([7, 0, 0, 0]);
        let mask = [7, 0, 0, 0].iter().cycle();
        frame.extend(payload.iter().zip(mask).map(|(byte, mask)| byte ^ mask));
        frame
    }

    fn describe_messages(received: Vec<WsMessage>) -> Vec<String> {
        let inflate = |one| match one {
            WsMessage::Compressed(message) => DecoderPool::new(1000).inflate(&message, 1000),
            other => other,
        };
        let text = |one| match one {
            WsMessage::Compressed(_) => unreachable!("inflated above"),
            WsMessage::Text(text) => text.to_string(),
            WsMessage::Binary(bytes) => format!("{bytes:?}"),
            WsMessage::Close => "close".into(),
            WsMessage::Invalid(code, reason) => format!("{code} {reason}"),
        };
        received.into_iter().map(inflate).map(text).collect()
    }

    #[test]
    fn context_is_held_only_during_a_partial_message() {
        let mut pool = DecoderPool::new(1000);
        let (mut one, mut other) = (MessageDecoder::default(), MessageDecoder::default());
        let (mut outbox, mut out) = (Outbox::default(), Vec::new());
        let hello = masked_client_frame(0x81, b"hello");
        one.decode(&mut pool, &hello, false, &mut outbox, &mut out);
        assert!(one.0.is_none() && pool.spare_context.is_some());
        one.decode(&mut pool, &hello[..4], false, &mut outbox, &mut out);
        assert!(one.0.is_some() && pool.spare_context.is_none());
        other.decode(
            &mut pool,
            &masked_client_frame(0x81, b"other"),
            false,
            &mut outbox,
            &mut out,
        );
        one.decode(&mut pool, &hello[4..], false, &mut outbox, &mut out);
        assert!(one.0.is_none() && other.0.is_none());
        // A message in two frames, a ping between them.
        one.decode(
            &mut pool,
            &masked_client_frame(0x01, b"in "),
            false,
            &mut outbox,
            &mut out,
        );
        assert!(one.0.is_some());
        one.decode(
            &mut pool,
            &masked_client_frame(0x89, b"?"),
            false,
            &mut outbox,
            &mut out,
        );
        assert!(one.0.is_some());
        one.decode(
            &mut pool,
            &masked_client_frame(0x80, b"two"),
            false,
            &mut outbox,
            &mut out,
        );
        assert!(one.0.is_none());
        assert_eq!(
            describe_messages(out),
            ["hello", "other", "hello", "in two"]
        );
        assert_eq!(outbox.queued_bytes(), 3, "the pong");
    }

    #[test]
    fn broken_context_is_not_returned_to_the_pool() {
        let mut pool = DecoderPool::new(10);
        let (mut outbox, mut out) = (Outbox::default(), Vec::new());
        for bad in [
            masked_client_frame(0x81, &[b'x'; 11]),
            masked_client_frame(0xc1, b"x"),
            masked_client_frame(0x81, &[0xff]),
            masked_client_frame(0x88, &[]),
        ] {
            MessageDecoder::default().decode(&mut pool, &bad, false, &mut outbox, &mut out);
            assert!(pool.spare_context.is_none());
        }
        MessageDecoder::default().decode(
            &mut pool,
            &masked_client_frame(0x81, b"ok"),
            false,
            &mut outbox,
            &mut out,
        );
        let expected = [
            "1009 message too big",
            "1002 protocol error",
            "1007 text is not UTF-8",
            "close",
            "ok",
        ];
        assert_eq!(describe_messages(out), expected);
    }

    /// The first byte and the payload of each frame.
    type Frames<'a> = &'a [(u8, &'a [u8])];

    /// "Hello" from RFC 7692, section 7.2.3.1.
    const COMPRESSED_HELLO: &[u8] = b"\xf2\x48\xcd\xc9\xc9\x07\x00";

    /// Decodes frames with permessage-deflate, in reads of `read_len` bytes.
    fn decode_with_deflate(frames: Frames<'_>, read_len: usize) -> Vec<String> {
        let frames = frames
            .iter()
            .map(|(first, payload)| masked_client_frame(*first, payload));
        let (mut pool, mut decoder) = (DecoderPool::new(1000), MessageDecoder::default());
        let (mut outbox, mut out) = (Outbox::default(), Vec::new());
        for read in frames.collect::<Vec<_>>().concat().chunks(read_len) {
            if !decoder.decode(&mut pool, read, true, &mut outbox, &mut out) {
                break;
            }
        }
        assert!(decoder.0.is_none());
        describe_messages(out)
    }

    #[test]
    fn invalid_compressed_messages_are_rejected() {
        let not_utf8 = b"\x00\x01\x00\xfe\xff\xff\x00";
        let cases: [(Frames<'_>, &str); 5] = [
            (&[(0xc9, b"")], "1002 protocol error"),
            (&[(0x41, b"\xf2"), (0xc0, b"\x48")], "1002 protocol error"),
            (&[(0xe1, COMPRESSED_HELLO)], "1002 protocol error"),
            (&[(0xc1, b"\xff")], "1007 invalid compressed data"),
            (&[(0xc1, not_utf8)], "1007 text is not UTF-8"),
        ];
        for (frames, expected) in cases {
            assert_eq!(decode_with_deflate(frames, 100), [expected]);
        }
    }

    #[test]
    fn inflating_many_bytes_requests_one_pause() {
        let mut pool = DecoderPool::new(1000);
        let hello = CompressedMessage {
            payload: COMPRESSED_HELLO.into(),
            is_text: true,
        };
        pool.inflated_bytes = MAX_INFLATED_BYTES_PER_TURN - "Hello".len();
        assert!(!pool.take_inflation_pause());
        pool.inflate(&hello, 1000);
        assert!(pool.take_inflation_pause());
        assert!(!pool.take_inflation_pause());
    }

    proptest! {
        #[test]
        fn compressed_and_plain_messages_mix_in_any_reads(
            choices in proptest::collection::vec(0..5_usize, 1..40),
            cut in 0..=COMPRESSED_HELLO.len(),
            read_len in 1..400_usize,
        ) {
            let (start, end) = COMPRESSED_HELLO.split_at(cut);
            let messages: [(Frames<'_>, &str); 5] = [
                (&[(0x81, b"plain")], "plain"),
                (&[(0x82, b"\xc1")], r#"b"\xc1""#),
                (&[(0xc1, COMPRESSED_HELLO)], "Hello"),
                (&[(0xc2, COMPRESSED_HELLO)], r#"b"Hello""#),
                (&[(0x41, start), (0x89, b"ping"), (0x80, end)], "Hello"),
            ];
            let frames: Vec<_> = choices.iter().flat_map(|it| messages[*it].0).copied().collect();
            let expected: Vec<_> = choices.iter().map(|it| messages[*it].1).collect();
            prop_assert_eq!(decode_with_deflate(&frames, read_len), expected);
        }

        /// Splits two streams into arbitrary reads and interleaves them.
        #[test]
        fn streams_that_share_contexts_do_not_mix(
            sizes in proptest::collection::vec(0usize..300, 1..12),
            cuts in proptest::collection::vec((any::<bool>(), 1usize..200), 1..60),
        ) {
            let stream_of = |letter: u8| {
                let frames = sizes.iter().map(|size| masked_client_frame(0x81, &vec![letter; *size]));
                frames.collect::<Vec<_>>().concat()
            };
            let streams = [stream_of(b'a'), stream_of(b'b')];
            let mut rest = [&streams[0][..], &streams[1][..]];
            let mut pool = DecoderPool::new(1000);
            let mut reader = [MessageDecoder::default(), MessageDecoder::default()];
            let mut out = [Vec::new(), Vec::new()];
            let mut outbox = Outbox::default();
            let cuts = cuts.into_iter().chain([(false, usize::MAX), (true, usize::MAX)]);
            for (second, len) in cuts {
                let which = usize::from(second);
                let (now, later) = rest[which].split_at(len.min(rest[which].len()));
                rest[which] = later;
                reader[which].decode(&mut pool, now, false, &mut outbox, &mut out[which]);
            }
            for (letter, out) in ["a", "b"].into_iter().zip(out) {
                let expected: Vec<String> = sizes.iter().map(|size| letter.repeat(*size)).collect();
                prop_assert_eq!(describe_messages(out), expected);
            }
        }
    }

    #[test]
    fn partial_message_counts_only_bytes_that_have_arrived() {
        let (mut pool, mut decoder) = (DecoderPool::new(1000), MessageDecoder::default());
        let mut decode = |bytes: &[u8]| {
            decoder.decode(
                &mut pool,
                bytes,
                false,
                &mut Outbox::default(),
                &mut Vec::new(),
            );
            decoder.buffered_bytes()
        };
        let first = masked_client_frame(0x02, &[0; 500]);
        assert_eq!(decode(&first[..18]), 10);
        assert_eq!(decode(&first[18..]), 500);
        assert_eq!(decode(&masked_client_frame(0x89, b"ping")), 500);
        assert_eq!(decode(&masked_client_frame(0x00, &[0; 100])), 600);
        assert_eq!(decode(&masked_client_frame(0x80, &[])), 0);
        assert_eq!(decode(&first), 600, "the grown buffer is held again");
    }
}
