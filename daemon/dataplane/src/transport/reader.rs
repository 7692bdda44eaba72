//! Decodes inbound WebSocket messages with pooled tungstenite contexts.
//!
//! Nearly every read ends on a message boundary and leaves no state behind, so one `DecoderContext`
//! serves all connections of a shard in turn. A connection keeps its own only while a message is
//! partly received.

use std::io::{self, Read, Write};

use tokio_tungstenite::tungstenite::{
    self, Message,
    protocol::{Role, WebSocketConfig, WebSocketContext},
};

use super::{boundary::MessageBoundaryTracker, outbox::Outbox};

/// Initial size of tungstenite's buffer, which holds a partial frame between reads.
const READ_BUFFER_BYTES: usize = 256;

/// WebSocket close code for an oversized message.
pub(crate) const MESSAGE_TOO_BIG_CLOSE_CODE: u16 = 1009;

/// A decoded WebSocket message.
pub(crate) enum WsMessage {
    /// A text message.
    Text(tungstenite::Utf8Bytes),
    /// A binary message.
    Binary(bytes::Bytes),
    /// The peer closed the WebSocket.
    Close,
    /// The peer violated the protocol or a limit. Holds the close code and reason.
    Invalid(u16, &'static str),
}

impl WsMessage {
    /// Returns the payload size in bytes.
    pub(crate) fn len(&self) -> usize {
        match self {
            WsMessage::Text(text) => text.len(),
            WsMessage::Binary(bytes) => bytes.len(),
            WsMessage::Close | WsMessage::Invalid(..) => 0,
        }
    }
}

/// Tungstenite's state and the position in the frame stream.
struct DecoderContext {
    tungstenite_context: WebSocketContext,
    boundary_tracker: MessageBoundaryTracker,
}

/// Pool of decoder contexts for the connections of one shard.
pub(crate) struct DecoderPool {
    config: WebSocketConfig,
    /// An idle context with no partial message.
    spare_context: Option<Box<DecoderContext>>,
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
        }
    }

    fn acquire_context(&mut self) -> Box<DecoderContext> {
        let fresh = || {
            Box::new(DecoderContext {
                tungstenite_context: WebSocketContext::new(Role::Server, Some(self.config)),
                boundary_tracker: MessageBoundaryTracker::default(),
            })
        };
        self.spare_context.take().unwrap_or_else(fresh)
    }
}

/// A connection's decoder. Holds a context only during a partial message.
#[derive(Default)]
pub(crate) struct MessageDecoder(Option<Box<DecoderContext>>);

impl MessageDecoder {
    /// Decodes `bytes` into `out`, and queues any pong or close reply in `outbox`. Returns `false`
    /// if the stream closed or is invalid.
    pub(crate) fn decode(
        &mut self,
        pool: &mut DecoderPool,
        bytes: &[u8],
        outbox: &mut Outbox,
        out: &mut Vec<WsMessage>,
    ) -> bool {
        let mut context = self.0.take().unwrap_or_else(|| pool.acquire_context());
        context.boundary_tracker.advance(bytes);
        if !context.decode_messages(bytes, outbox, out) {
            // Drop the context, which cannot be reused.
            return false;
        }
        if context.boundary_tracker.is_between_messages() {
            pool.spare_context = Some(context);
        } else {
            self.0 = Some(context);
        }
        true
    }
}

impl DecoderContext {
    /// Decodes `bytes` into `out`. Returns `false` if the stream closed or is invalid.
    fn decode_messages(
        &mut self,
        bytes: &[u8],
        outbox: &mut Outbox,
        out: &mut Vec<WsMessage>,
    ) -> bool {
        let mut stream = MemoryStream {
            unread: bytes,
            written: Vec::new(),
        };
        let is_open = loop {
            match self.tungstenite_context.read(&mut stream) {
                Ok(Message::Text(text)) => out.push(WsMessage::Text(text)),
                Ok(Message::Binary(bytes)) => out.push(WsMessage::Binary(bytes)),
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
}

impl Read for MemoryStream<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.unread.read(into)
    }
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
        tungstenite::Error::Capacity(_) => {
            WsMessage::Invalid(MESSAGE_TOO_BIG_CLOSE_CODE, "message too big")
        }
        tungstenite::Error::Utf8(_) => WsMessage::Invalid(1007, "text is not UTF-8"),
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
        let text = |one| match one {
            WsMessage::Text(text) => text.to_string(),
            WsMessage::Binary(bytes) => format!("{bytes:?}"),
            WsMessage::Close => "close".into(),
            WsMessage::Invalid(code, reason) => format!("{code} {reason}"),
        };
        received.into_iter().map(text).collect()
    }

    #[test]
    fn context_is_held_only_during_a_partial_message() {
        let mut pool = DecoderPool::new(1000);
        let (mut one, mut other) = (MessageDecoder::default(), MessageDecoder::default());
        let (mut outbox, mut out) = (Outbox::default(), Vec::new());
        let hello = masked_client_frame(0x81, b"hello");
        one.decode(&mut pool, &hello, &mut outbox, &mut out);
        assert!(one.0.is_none() && pool.spare_context.is_some());
        one.decode(&mut pool, &hello[..4], &mut outbox, &mut out);
        assert!(one.0.is_some() && pool.spare_context.is_none());
        other.decode(
            &mut pool,
            &masked_client_frame(0x81, b"other"),
            &mut outbox,
            &mut out,
        );
        one.decode(&mut pool, &hello[4..], &mut outbox, &mut out);
        assert!(one.0.is_none() && other.0.is_none());
        // A message in two frames, a ping between them.
        one.decode(
            &mut pool,
            &masked_client_frame(0x01, b"in "),
            &mut outbox,
            &mut out,
        );
        assert!(one.0.is_some());
        one.decode(
            &mut pool,
            &masked_client_frame(0x89, b"?"),
            &mut outbox,
            &mut out,
        );
        assert!(one.0.is_some());
        one.decode(
            &mut pool,
            &masked_client_frame(0x80, b"two"),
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
            MessageDecoder::default().decode(&mut pool, &bad, &mut outbox, &mut out);
            assert!(pool.spare_context.is_none());
        }
        MessageDecoder::default().decode(
            &mut pool,
            &masked_client_frame(0x81, b"ok"),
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

    proptest! {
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
                reader[which].decode(&mut pool, now, &mut outbox, &mut out[which]);
            }
            for (letter, out) in ["a", "b"].into_iter().zip(out) {
                let expected: Vec<String> = sizes.iter().map(|size| letter.repeat(*size)).collect();
                prop_assert_eq!(describe_messages(out), expected);
            }
        }
    }
}
