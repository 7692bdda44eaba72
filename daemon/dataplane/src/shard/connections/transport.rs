//! `ClientTransport`: one interface to the ways in which a connection reaches its client.
//!
//! A transport is either HTTP polling or a *stream*: a WebSocket, or a WebTransport session, which
//! reaches the shard as a WebSocket. During an upgrade, polling has a stream beside it as a probe.
//! Server-Sent Events are a stream without input.

mod closing_handshake;
mod input;
mod sse_reply;
mod teardown;
mod upgrade;

use std::time::{Duration, Instant};

use tidings_protocol::{
    engine,
    poll_body::PollBody,
    poll_response::{PollResponse, PostResponseWrittenReceiver},
    request_stamp::RepeatDetector,
};
use tokio::sync::oneshot;

use crate::{
    compression::PerMessageDeflate,
    handler::Handshake,
    transport::{
        outbox::Outbox,
        ping_spacing::PingSpacing,
        poll_window::PollWindow,
        sse::SseStream,
        websocket::{DetachedWebSocket, WebSocket, WriteStatus},
    },
};

pub use self::sse_reply::SseOpenError;
pub(crate) use self::{
    input::{DecodedMessage, MessageContent, PendingPost, StreamInput, StreamRead, UnreadInput},
    sse_reply::SseReplySender,
    teardown::{ClosedConnection, ClosingTransports},
};

/// The transport of one connection. The default has no stream and no pending poll.
pub(super) struct ClientTransport(TransportState);

/// An enum rather than a trait object, so that a delivery needs no indirect call.
enum TransportState {
    Polling(Polling),
    Stream(Box<WebSocket>),
    /// An event stream whose response has not started.
    OpeningSse(SseReplySender),
    Sse(Box<SseStream>),
}

#[derive(Default)]
struct Polling {
    /// The pending long poll.
    pending_poll: Option<oneshot::Sender<PollResponse>>,
    /// Signals when the last POST response has been written. The next poll response must not
    /// overtake that response.
    post_response_written_rx: Option<PostResponseWrittenReceiver>,
    probe: Option<Box<UpgradeProbe>>,
    /// Created with the first response, so that other transports do not pay for it.
    window: Option<Box<PollWindow>>,
    /// Created with the first request that has a stamp.
    repeats: Option<Box<RepeatDetectors>>,
}

/// One detector per method, because polls and POSTs run side by side.
#[derive(Default)]
struct RepeatDetectors {
    polls: RepeatDetector,
    posts: RepeatDetector,
}

/// A WebSocket that is probing for an upgrade, with its own outbox.
struct UpgradeProbe {
    websocket: WebSocket,
    outbox: Outbox,
}

/// Limits on one response, for a transport that is not a stream.
#[derive(Clone, Copy)]
pub(crate) struct ResponseLimits {
    max_bytes: usize,
    max_packets: usize,
}

/// The result of `ClientTransport::flush`.
pub(super) struct FlushOutcome {
    /// Whether the transport still works.
    pub(super) is_alive: bool,
    /// Size of the response that the client is about to download, or 0.
    pub(super) response_bytes: usize,
}

impl Default for ClientTransport {
    fn default() -> Self {
        Self(TransportState::Polling(Polling::default()))
    }
}

impl ClientTransport {
    /// Creates a transport from the stream with which a connection was opened.
    pub(super) fn from_stream(id: u64, stream: DetachedWebSocket) -> std::io::Result<Self> {
        let websocket = WebSocket::from_detached(id, stream)?;
        Ok(Self(TransportState::Stream(Box::new(websocket))))
    }

    /// Returns whether output is written as it comes, without a request from the client.
    #[inline]
    pub(super) fn is_stream(&self) -> bool {
        self.stream().is_some()
    }

    /// Returns whether the outbox is written as it is, with its WebSocket headers.
    #[inline]
    pub(super) fn is_websocket(&self) -> bool {
        matches!(self.0, TransportState::Stream(_))
    }

    /// Returns whether this is an event stream, whose response may not have started yet.
    #[inline]
    pub(super) fn is_sse(&self) -> bool {
        matches!(
            self.0,
            TransportState::OpeningSse(_) | TransportState::Sse(_)
        )
    }

    /// Returns whether a close frame was queued, after which nothing may be sent.
    #[inline]
    pub(super) fn is_closing(&self) -> bool {
        self.stream().is_some_and(WebSocket::is_closing)
    }

    /// Returns the negotiated compression of messages.
    #[inline]
    pub(super) fn per_message_deflate(&self) -> Option<PerMessageDeflate> {
        self.stream()?.per_message_deflate()
    }

    /// Returns whether the next flush can write anything.
    #[inline]
    pub(super) fn is_writable(&self) -> bool {
        match &self.0 {
            TransportState::Stream(websocket) => !websocket.is_write_blocked(),
            TransportState::Sse(stream) => !stream.socket.is_write_blocked(),
            TransportState::OpeningSse(_) => false,
            TransportState::Polling(polling) => polling.pending_poll.is_some(),
        }
    }

    /// Returns whether a request of the client is waiting for output.
    #[inline]
    pub(super) fn has_pending_request(&self) -> bool {
        self.polling().is_some_and(|it| it.pending_poll.is_some())
    }

    /// Writes as much of `outbox` as the transport accepts now. `response_limits` is called only
    /// for a response, and holds that back by returning `None`.
    #[inline]
    pub(super) fn flush(
        &mut self,
        outbox: &mut Outbox,
        response_limits: impl FnOnce() -> Option<ResponseLimits>,
    ) -> FlushOutcome {
        let mut outcome = FlushOutcome {
            is_alive: true,
            response_bytes: 0,
        };
        match &mut self.0 {
            TransportState::Stream(websocket) => outcome.is_alive = websocket.flush(outbox),
            TransportState::Sse(stream) => outcome.is_alive = stream.flush(outbox),
            TransportState::OpeningSse(_) => {}
            TransportState::Polling(polling) => {
                if !outbox.is_empty()
                    && let Some(limits) = response_limits()
                    && let Some(poll) = polling.pending_poll.take()
                {
                    let body = limits.take_body(outbox, polling.window.get_or_insert_default());
                    outcome.response_bytes = body.remaining_bytes();
                    let post = polling.post_response_written_rx.take();
                    outcome.is_alive = poll.send(PollResponse::Packets(body, post)).is_ok();
                }
            }
        }
        outcome
    }

    /// Writes to a stream even if it is not reported as writable. Returns `false` if it is broken.
    pub(super) fn write_now(&mut self, outbox: &mut Outbox) -> bool {
        if let TransportState::Sse(stream) = &mut self.0 {
            return stream.write_now(outbox);
        }
        self.stream_mut()
            .is_none_or(|it| it.write_outbox(outbox) != WriteStatus::StreamFailed)
    }

    /// Starts to place pings in the output of a WebSocket that has become the transport.
    pub(super) fn start_ping_spacing(&mut self, ping_timeout: Duration) {
        if let TransportState::Stream(websocket) = &mut self.0 {
            websocket.ping_spacing = Some(PingSpacing::new(ping_timeout, Instant::now()));
        }
    }

    pub(super) fn ping_spacing_mut(&mut self) -> Option<&mut PingSpacing> {
        self.stream_mut()?.ping_spacing.as_mut()
    }

    /// See [`PollWindow::is_downloading`].
    pub(super) fn is_downloading(&self) -> bool {
        let window = self.polling().and_then(|it| it.window.as_deref());
        window.is_some_and(PollWindow::is_downloading)
    }

    /// Returns until when the client may be busy with its last poll response.
    pub(super) fn download_deadline(&self) -> Option<Instant> {
        self.polling()?.window.as_ref()?.download_deadline()
    }

    /// Makes closing discard the output that the kernel holds for a client that does not read.
    pub(super) fn reset_on_close_if_blocked(&mut self) {
        if let Some(websocket) = self.stream_mut() {
            websocket.reset_on_close_if_blocked();
        }
    }

    #[inline]
    fn stream(&self) -> Option<&WebSocket> {
        match &self.0 {
            TransportState::Stream(websocket) => Some(websocket),
            TransportState::Sse(stream) => Some(&stream.socket),
            TransportState::Polling(_) | TransportState::OpeningSse(_) => None,
        }
    }

    #[inline]
    fn stream_mut(&mut self) -> Option<&mut WebSocket> {
        match &mut self.0 {
            TransportState::Stream(websocket) => Some(websocket),
            TransportState::Sse(stream) => Some(&mut stream.socket),
            TransportState::Polling(_) | TransportState::OpeningSse(_) => None,
        }
    }

    #[inline]
    fn polling(&self) -> Option<&Polling> {
        match &self.0 {
            TransportState::Polling(polling) => Some(polling),
            _ => None,
        }
    }

    #[inline]
    fn polling_mut(&mut self) -> Option<&mut Polling> {
        match &mut self.0 {
            TransportState::Polling(polling) => Some(polling),
            _ => None,
        }
    }
}

impl ResponseLimits {
    /// Returns the limits for the client that sent `handshake`.
    pub(super) fn for_client(handshake: &Handshake, max_bytes: usize) -> Self {
        let max_packets = match handshake.library.accepts_unlimited_poll_packets {
            true => usize::MAX,
            false => engine::MAX_PACKETS_PER_POLL_RESPONSE,
        };
        Self {
            max_bytes,
            max_packets,
        }
    }

    /// Takes the frames of one poll response from `outbox`.
    fn take_body(self, outbox: &mut Outbox, window: &mut PollWindow) -> PollBody {
        let now = Instant::now();
        let max_bytes = match self.max_bytes {
            0 => window.max_bytes(now),
            limit => window.max_bytes(now).min(limit),
        };
        let body = PollBody::new(outbox.take_poll_response_frames(max_bytes, self.max_packets));
        window.on_response(body.remaining_bytes(), now);
        body
    }
}
