//! Replies to an event stream that is still connecting and subscribing. Its events stay queued.

use tidings_protocol::{frame::Frame, reason::Reason, socket};
use tokio::sync::mpsc;

use super::{ClientTransport, TransportState};
use crate::transport::sse::{LOGOUT_PACKET, SseStream};

/// The end of a socket whose event stream has not started.
#[derive(Debug)]
pub enum SseOpenError {
    /// The client was not admitted. Holds the JSON of the CONNECT_ERROR.
    Rejected(String),
    /// A backend has disconnected the socket for good.
    Disconnected,
    /// The connection was closed, and the client may retry.
    Closed(Reason),
}

/// Takes the JSON of each reply. Bounded, because a stream has one request pending at a time.
pub(crate) type SseReplySender = mpsc::UnboundedSender<Result<String, SseOpenError>>;

impl ClientTransport {
    /// Creates the transport of an event stream that has no response yet.
    pub(crate) fn opening_sse(reply_tx: SseReplySender) -> Self {
        Self(TransportState::OpeningSse(reply_tx))
    }

    /// Creates the transport of an event stream whose response has started.
    pub(crate) fn from_sse_stream(stream: SseStream) -> Self {
        Self(TransportState::Sse(Box::new(stream)))
    }

    /// Reports the replies among `frames` to an opening event stream. Returns whether they were
    /// all replies, and so need not be queued.
    #[inline]
    pub(crate) fn divert_sse_replies(&self, frames: &[Frame]) -> bool {
        let TransportState::OpeningSse(reply_tx) = &self.0 else {
            return false;
        };
        let mut answer_count = 0;
        for reply in frames.iter().filter_map(decode_reply) {
            // A DISCONNECT must also end the stream, after the events before it.
            answer_count += usize::from(reply.is_ok());
            let _ = reply_tx.send(reply);
        }
        answer_count == frames.len()
    }
}

fn decode_reply(frame: &Frame) -> Option<Result<String, SseOpenError>> {
    let packet = frame.payload().strip_prefix(b"4")?;
    let json = || {
        let envelope = socket::decode_envelope(std::str::from_utf8(packet).ok()?);
        Some(envelope.ok()?.raw_payload.to_owned())
    };
    match packet.first().filter(|_| !frame.is_binary())? {
        b'0' | b'3' => Some(Ok(json()?)),
        // The retry shows whether the client has a new login.
        b'1' if frame.payload() == LOGOUT_PACKET.as_bytes() => {
            Some(Err(SseOpenError::Closed(Reason::Unavailable)))
        }
        b'1' => Some(Err(SseOpenError::Disconnected)),
        b'4' => Some(Err(SseOpenError::Rejected(json()?))),
        _ => None,
    }
}
