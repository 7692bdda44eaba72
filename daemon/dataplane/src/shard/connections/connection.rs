//! A shard's state for one Engine.IO connection, and the limits on its outbox.

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use tokio::sync::oneshot;

use super::{
    backpressure::ReadPause, linked_clients::ServerBinding, rooms::SocketIndex,
    state_machine::ConnectionMachine,
};
use crate::{
    event::NamespaceId,
    handler::Handshake,
    linked_servers::message::ConnectionInfo,
    protocol::{
        engine,
        poll_response::{PollResponse, PostWrittenRx},
        reason::Reason,
    },
    transport::{
        outbox::{Outbox, PushOutcome},
        websocket::{WebSocket, WriteStatus},
    },
};

/// How a connection relates to its address's handshake limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RateLimitClass {
    /// The handshake counts against the limit.
    Counted,
    /// The handshake does not count, because it was refunded or there is no limit.
    Exempt,
    /// The limit was reached; the connection may stay only if it recovers successfully.
    RecoveryOnly,
}

/// An Engine.IO connection.
pub(crate) struct Connection {
    /// Distinguishes this connection from earlier ones at the same slab index.
    pub(super) generation: u32,
    pub(super) sid: Arc<str>,
    pub(super) machine: ConnectionMachine,
    pub(super) outbox: Outbox,
    /// The WebSocket transport; `None` while polling.
    pub(super) websocket: Option<Box<WebSocket>>,
    /// A WebSocket that is probing for an upgrade, with its own outbox.
    pub(super) probe: Option<Box<(WebSocket, Outbox)>>,
    /// The pending long poll.
    pub(super) poll: Option<oneshot::Sender<PollResponse>>,
    /// The last POST response, which the next poll response must not overtake.
    pub(super) unwritten_post: Option<PostWrittenRx>,
    /// The connection's sockets, one per namespace.
    pub(super) sockets: Vec<(NamespaceId, SocketIndex)>,
    /// Namespaces whose CONNECT is still being decided.
    pub(super) joining: Vec<Arc<str>>,
    /// The assigned linked server, once the client has requested a linked namespace.
    pub(super) server_binding: Option<Box<ServerBinding>>,
    /// Present while reading is paused.
    pub(super) pause: Option<Box<ReadPause>>,
    /// The deadline for which the connection's timer is armed.
    pub(super) timer_at: Option<Instant>,
    /// Whether the connection is in the shard's list to flush.
    pub(super) dirty: bool,
    pub(super) handshake: Arc<Handshake>,
    /// Whether the handshake counts against the address's limit.
    pub(super) rate_limit_class: RateLimitClass,
    pub(super) opened_at: Instant,
    /// Bytes written outside a flush; the next flush adds them to the metrics.
    pub(super) bytes_written_early: usize,
    /// Time since which the outbox has been over the soft limit without the client reading
    /// anything.
    pub(super) over_limit_since: Option<Instant>,
}

/// Limits on the bytes queued for one client.
#[derive(Clone, Copy)]
pub(super) struct OutboxLimits {
    /// The limit for any length of time; 0 for none.
    pub(super) soft: usize,
    /// The limit while the client keeps reading.
    pub(super) hard: usize,
}

impl Connection {
    /// Returns the connection's details for a linked server.
    pub(super) fn info(&self) -> ConnectionInfo {
        ConnectionInfo {
            handshake: self.handshake.clone(),
            transport: self.machine.transport(),
        }
    }

    /// Queues output by calling `push` with a byte limit. Does nothing after a close frame.
    ///
    /// One turn may produce more than the soft limit for a healthy client, so on overflow the
    /// outbox is written first. If the output still does not fit, the hard limit applies for a
    /// while. An error is the reason to close the connection.
    pub(super) fn queue(
        &mut self,
        limits: OutboxLimits,
        mut push: impl FnMut(&mut Outbox, usize) -> PushOutcome,
    ) -> Result<PushOutcome, Reason> {
        if self.websocket.as_ref().is_some_and(|it| it.is_closing()) {
            return Ok(PushOutcome::Queued);
        }
        let pushed = push(&mut self.outbox, limits.soft);
        if pushed != PushOutcome::Overflow {
            return Ok(pushed);
        }
        if let Some(websocket) = self.websocket.as_mut().filter(|it| !it.is_blocked()) {
            let before = self.outbox.bytes();
            let written = websocket.write(&mut self.outbox);
            self.bytes_written_early += before.saturating_sub(self.outbox.bytes());
            if written == WriteStatus::Broken {
                return Err(Reason::TransportClose);
            }
            let pushed = push(&mut self.outbox, limits.soft);
            if pushed != PushOutcome::Overflow {
                return Ok(pushed);
            }
        }
        let now = Instant::now();
        self.over_limit_since.get_or_insert(now);
        if self.is_slow(now) {
            return Err(Reason::SlowReader);
        }
        match push(&mut self.outbox, limits.hard) {
            PushOutcome::Overflow => Err(Reason::SlowReader),
            pushed => Ok(pushed),
        }
    }

    /// Takes the body of a poll response, with at most `payload` bytes unless it is a single
    /// packet.
    pub(super) fn take_poll(&mut self, payload: usize) -> Bytes {
        let max_packets = match self.handshake.accepts_unlimited_packets {
            true => usize::MAX,
            false => engine::MAX_POLL_PACKETS,
        };
        engine::encode_payload(&self.outbox.take_poll(payload, max_packets))
    }

    /// Returns whether the outbox has been over the soft limit for too long without progress.
    pub(super) fn is_slow(&self, now: Instant) -> bool {
        /// Longer than the gap between a healthy client's polls.
        const SLOW_READER_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);
        self.over_limit_since
            .is_some_and(|since| now.saturating_duration_since(since) >= SLOW_READER_TIMEOUT)
    }

    /// Restarts or clears the slow-reader timer if the outbox has shrunk below `before` bytes.
    pub(super) fn record_read_progress(&mut self, before: usize, limit: usize) {
        let left = self.outbox.bytes();
        if self.over_limit_since.is_some() && left < before {
            self.over_limit_since = (left > limit).then(Instant::now);
        }
    }

    /// Returns whether output queued now would be written by the next flush.
    pub(super) fn is_writable(&self) -> bool {
        match &self.websocket {
            Some(websocket) => !websocket.is_blocked(),
            None => self.poll.is_some(),
        }
    }
}
