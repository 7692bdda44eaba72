//! An Engine.IO connection as its shard holds it, and how much may wait for its client.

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

/// On what terms a connection was opened, given its address's limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RateLimitClass {
    /// It counts against its address.
    Counted,
    /// It does not count: it has been a valid recovery, or there is no limit.
    Exempt,
    /// The limit was reached; it may stay only as a valid recovery.
    RecoveryOnly,
}

/// An Engine.IO connection.
pub(crate) struct Connection {
    /// Tells it from earlier users of its slot.
    pub(super) generation: u32,
    pub(super) sid: Arc<str>,
    pub(super) machine: ConnectionMachine,
    pub(super) outbox: Outbox,
    /// The WebSocket that carries it.
    pub(super) websocket: Option<Box<WebSocket>>,
    /// The WebSocket that wants to carry it.
    pub(super) probe: Option<Box<(WebSocket, Outbox)>>,
    /// The poll that waits for packets.
    pub(super) poll: Option<oneshot::Sender<PollResponse>>,
    /// The last answer to a POST, which the next to a poll must not overtake.
    pub(super) unwritten_post: Option<PostWrittenRx>,
    /// Its sockets, one per namespace.
    pub(super) sockets: Vec<(NamespaceId, SocketIndex)>,
    /// Namespaces asked for and not yet decided.
    pub(super) joining: Vec<Arc<str>>,
    /// Its backend, if any of its namespaces needs one.
    pub(super) server_binding: Option<Box<ServerBinding>>,
    /// Present while its client is not read.
    pub(super) pause: Option<Box<ReadPause>>,
    /// For which time its timer is armed.
    pub(super) timer_at: Option<Instant>,
    /// Whether it waits in the list of connections to flush.
    pub(super) dirty: bool,
    pub(super) handshake: Arc<Handshake>,
    /// On what terms its address may have it.
    pub(super) rate_limit_class: RateLimitClass,
    pub(super) opened_at: Instant,
    /// Bytes written outside of a flush, which counts them.
    pub(super) bytes_written_early: usize,
    /// Since when more waits than may wait for long, and its reader has taken nothing.
    pub(super) over_limit_since: Option<Instant>,
}

/// How much may wait for a client, in bytes.
#[derive(Clone, Copy)]
pub(super) struct OutboxLimits {
    /// For as long as it likes; 0 for no limit.
    pub(super) soft: usize,
    /// While it reads.
    pub(super) hard: usize,
}

impl Connection {
    /// What backends are told of it.
    pub(super) fn info(&self) -> ConnectionInfo {
        ConnectionInfo {
            handshake: self.handshake.clone(),
            transport: self.machine.transport(),
        }
    }

    /// Queues by `push`, which is given a limit, unless a close frame was queued, which nothing may
    /// follow. One turn may bring more than fits, to a peer that would take it all: then what waits is
    /// written first. What does not fit all the same is no fault of a client that reads: for a while
    /// more may wait. An error says why the connection has to be closed.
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

    /// The body of the answer to a poll, with at most `payload` bytes beyond the first packet.
    pub(super) fn take_poll(&mut self, payload: usize) -> Bytes {
        let max_packets = match self.handshake.accepts_unlimited_packets {
            true => usize::MAX,
            false => engine::MAX_POLL_PACKETS,
        };
        engine::encode_payload(&self.outbox.take_poll(payload, max_packets))
    }

    /// Whether too much has waited for too long, and nothing of it was taken.
    pub(super) fn is_slow(&self, now: Instant) -> bool {
        /// Longer than a client takes from one poll to the next.
        const SLOW_READER_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);
        self.over_limit_since
            .is_some_and(|since| now.saturating_duration_since(since) >= SLOW_READER_TIMEOUT)
    }

    /// Some of what waited was taken, if it is less than before.
    pub(super) fn record_read_progress(&mut self, before: usize, limit: usize) {
        let left = self.outbox.bytes();
        if self.over_limit_since.is_some() && left < before {
            self.over_limit_since = (left > limit).then(Instant::now);
        }
    }

    /// Whether what is pushed now leaves at the next flush.
    pub(super) fn is_writable(&self) -> bool {
        match &self.websocket {
            Some(websocket) => !websocket.is_blocked(),
            None => self.poll.is_some(),
        }
    }
}
