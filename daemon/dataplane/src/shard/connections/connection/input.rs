//! Checks and counts what arrives for a connection: streams and their messages, polls and POSTs.

use std::{task::Context, time::Instant};

use bytes::Bytes;
use tidings_common::rejection_log::{Cause, log_rejection};
use tidings_protocol::{
    poll_response::{PollResponse, PostResponse, Rejection},
    reason::{Reason, Transport},
    request_stamp::RequestStamp,
};
use tokio::sync::oneshot;
use tokio_tungstenite::tungstenite::Utf8Bytes;

use super::Connection;
use crate::{
    shard::{
        connections::{
            ConnectionTable, MessageContent, PendingPost, StreamInput,
            state_machine::PacketSource,
            transport::{ClientTransport, DecodedMessage, SseReplySender, StreamRead},
        },
        keys::ConnectionKey,
        metrics::LocalCounters,
        timers::Timers,
    },
    transport::{
        reader::WsMessage,
        sse::{SseResponse, SseStream},
        websocket::DetachedWebSocket,
    },
};

/// Bytes of pongs that an upgrade probe may queue beyond the outbox limit.
const CONTROL_FRAME_ALLOWANCE_BYTES: usize = 64 << 10;

/// The reason why a poll or a POST is not accepted.
pub(crate) struct RequestError {
    pub(crate) rejection: Rejection,
    /// The reason to close the connection with, if the request ends it.
    pub(crate) close_reason: Option<Reason>,
}

impl RequestError {
    fn rejected(rejection: Rejection) -> Self {
        Self {
            rejection,
            close_reason: None,
        }
    }

    fn repeated() -> Self {
        tracing::debug!("closing a connection, because a browser or proxy repeated its request");
        Self::fatal(Rejection::BadRequest, Reason::TransportError)
    }

    fn fatal(rejection: Rejection, reason: Reason) -> Self {
        Self {
            rejection,
            close_reason: Some(reason),
        }
    }
}

impl Connection {
    /// Checks whether the client may send a long poll now.
    pub(crate) fn validate_poll(
        &mut self,
        stamp: Option<RequestStamp>,
    ) -> Result<(), RequestError> {
        if self.transport() != Transport::Polling {
            return Err(RequestError::rejected(Rejection::BadRequest));
        }
        if self.transport.has_pending_request() {
            // Overlapping polls violate the protocol and end the session.
            return Err(RequestError::fatal(
                Rejection::OverlappingPoll,
                Reason::TransportError,
            ));
        }
        if stamp.is_some_and(|it| !self.transport.try_record_poll(it)) {
            // The last response was lost. Later events would hide that gap from recovery.
            return Err(RequestError::repeated());
        }
        Ok(())
    }

    /// Answers the pending poll, if any, as if the connection were already gone.
    pub(crate) fn reject_pending_poll(&mut self) {
        self.transport.reject_pending_poll();
    }

    /// Keeps a valid long poll until there is output.
    pub(crate) fn hold_poll(&mut self, reply: oneshot::Sender<PollResponse>) {
        self.transport
            .hold_poll(reply, self.options.timeouts.ping_timeout);
    }

    /// Validates a POST, and returns its body as UTF-8.
    pub(crate) fn validate_post(
        &mut self,
        stamp: Option<RequestStamp>,
        body: Bytes,
        counters: &mut LocalCounters,
    ) -> Result<Utf8Bytes, RequestError> {
        if self.transport() != Transport::Polling {
            return Err(RequestError::rejected(Rejection::BadRequest));
        }
        if body.len() > self.options.transport.max_payload_bytes {
            // A peer that forwards a POST may have applied another limit.
            return Err(RequestError::rejected(Rejection::PayloadTooLarge));
        }
        if self
            .read_pause
            .as_ref()
            .is_some_and(|it| it.has_pending_post())
        {
            // Overlapping POSTs violate the protocol and could exhaust memory.
            return Err(RequestError::fatal(
                Rejection::OverlappingPoll,
                Reason::TransportError,
            ));
        }
        if stamp.is_some_and(|it| !self.transport.try_record_post(it)) {
            return Err(RequestError::repeated());
        }
        counters.bytes_in += body.len() as u64;
        Utf8Bytes::try_from(body)
            .map_err(|_| RequestError::fatal(Rejection::MalformedPackets, Reason::ParseError))
    }

    /// Counts WebSocket pongs that were just queued. Returns `false` once 64 KiB of them are beyond
    /// the soft limit, because the client then sends pings without reading.
    fn try_count_pong_bytes(&mut self, bytes: usize, soft_limit: usize) -> bool {
        let total = match self.outbox.exceeds(soft_limit) {
            true => usize::from(self.excess_pong_bytes) + bytes,
            false => 0,
        };
        u16::try_from(total)
            .map(|total| self.excess_pong_bytes = total)
            .is_ok()
    }
}

impl ConnectionTable {
    /// Answers a POST whose packets have been handled, even if they have closed the connection.
    pub(crate) fn complete_post(&mut self, key: ConnectionKey, post: PendingPost) {
        let (response, unwritten) = PostResponse::ok_with_written_signal();
        if post.response_tx.send(response).is_ok()
            && let Some(connection) = self.get_mut(key)
        {
            connection.transport.on_post_answered(unwritten);
        }
    }

    /// Looks up the connection `sid`, if its client has aborted its pending poll.
    pub(crate) fn find_with_aborted_poll(&self, sid: &str) -> Option<ConnectionKey> {
        let key = self.find_by_sid(sid)?;
        self.get(key)?.transport.is_poll_aborted().then_some(key)
    }

    /// Attaches the stream with which a connection was opened. Returns the id for its reader task,
    /// or `None` if the connection is gone or the stream cannot be used.
    pub(crate) fn attach_stream(
        &mut self,
        key: ConnectionKey,
        detached: DetachedWebSocket,
    ) -> Option<u64> {
        let id = self.next_stream_id();
        let connection = self.get_mut(key)?;
        connection.transport = ClientTransport::from_stream(id, detached).ok()?;
        connection
            .transport
            .start_ping_spacing(connection.options.timeouts.ping_timeout);
        Some(id)
    }

    /// Sends a new connection's replies to `reply_tx` until `attach_sse` is called.
    pub(crate) fn begin_sse(&mut self, key: ConnectionKey, reply_tx: SseReplySender) {
        if let Some(connection) = self.get_mut(key) {
            connection.transport = ClientTransport::opening_sse(reply_tx);
        }
    }

    /// Like `attach_stream`, for an event stream.
    pub(crate) fn attach_sse(
        &mut self,
        key: ConnectionKey,
        detached: DetachedWebSocket,
        response: SseResponse,
    ) -> Option<u64> {
        let id = self.next_stream_id();
        let connection = self.get_mut(key)?;
        let timeout = connection.options.timeouts.ping_timeout;
        let stream = SseStream::start(id, detached, response, timeout).ok()?;
        connection.transport = ClientTransport::from_sse_stream(stream);
        Some(id)
    }

    /// Attaches a WebSocket as the upgrade probe of a polling connection. Returns the connection
    /// and the id for its reader task.
    pub(crate) fn attach_upgrade_probe(
        &mut self,
        sid: &str,
        transport: Transport,
        detached: DetachedWebSocket,
        timers: &mut Timers,
    ) -> Option<(ConnectionKey, u64)> {
        let id = self.next_stream_id();
        let key = self.find_by_sid(sid)?;
        let connection = self.get_mut(key)?;
        if !connection.state_machine.try_start_upgrade_probe(
            transport,
            &connection.options.timeouts,
            Instant::now(),
        ) {
            return None;
        }
        if !connection.transport.attach_probe(id, detached) {
            connection.state_machine.on_upgrade_probe_closed();
            return None;
        }
        connection.rearm_timer(key, timers);
        Some((key, id))
    }

    /// Reads once from a connection's stream `id`, unless it is gone.
    pub(crate) fn read_stream(
        &mut self,
        key: ConnectionKey,
        id: u64,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
        counters: &mut LocalCounters,
    ) -> Option<StreamRead> {
        let limit = self.outbox_limits.soft_bytes;
        let (connection, decoders) = self.get_with_decoders(key)?;
        let (outbox, is_paused) = (&mut connection.outbox, connection.read_pause.is_some());
        let mut read = connection
            .transport
            .read_stream(id, outbox, is_paused, decoders, cx, buffer)?;
        let (before, after) = read.outbox_bytes;
        if read.via == PacketSource::CurrentTransport {
            counters.update_outbox_bytes(before, after);
        }
        let accepts_pongs = match read.via {
            _ if after <= before => true,
            PacketSource::UpgradeProbe => {
                limit == 0 || after <= limit + CONTROL_FRAME_ALLOWANCE_BYTES
            }
            PacketSource::CurrentTransport => {
                connection.try_count_pong_bytes(after - before, limit)
            }
        };
        if !accepts_pongs {
            // The client sends pings without reading the pongs.
            connection.record_slow_reader(counters);
            read.input = StreamInput::Ended(Reason::SlowReader);
            read.needs_flush = false;
        }
        Some(read)
    }

    /// Decodes a message from a connection's stream `id`, unless that is gone.
    pub(crate) fn decode_message(
        &mut self,
        key: ConnectionKey,
        id: u64,
        message: WsMessage,
    ) -> Option<DecodedMessage> {
        let (connection, decoders) = self.get_with_decoders(key)?;
        let decoded =
            connection
                .transport
                .decode_message(id, message, &mut connection.outbox, decoders)?;
        if let MessageContent::Invalid { is_too_large: true } = decoded.content {
            log_rejection(Cause::PayloadTooLarge, || {
                connection.handshake.ip.to_string()
            });
        }
        Some(decoded)
    }
}
