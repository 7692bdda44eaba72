//! An Engine.IO connection as its shard holds it, and how much may wait for its client.

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use tokio::sync::oneshot;

use super::{
    backpressure::Pause, linked_clients::Line, rooms::SocketIndex, state_machine::Machine,
};
use crate::{
    event::NamespaceId,
    handler::Handshake,
    linked_servers::message::Opened,
    protocol::{
        engine,
        poll_response::{PollAnswer, Unwritten},
        reason::Reason,
    },
    transport::{
        outbox::{Outbox, Pushed},
        websocket::{WebSocket, Written},
    },
};

/// On what terms a connection was opened, given its address's limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Terms {
    /// It counts against its address.
    Counted,
    /// It does not count: it has been a valid recovery, or there is no limit.
    Free,
    /// The limit was reached; it may stay only as a valid recovery.
    RecoveryOnly,
}

/// An Engine.IO connection.
pub(crate) struct Connection {
    /// Tells it from earlier users of its slot.
    pub(super) generation: u32,
    pub(super) sid: Arc<str>,
    pub(super) machine: Machine,
    pub(super) outbox: Outbox,
    /// The WebSocket that carries it.
    pub(super) websocket: Option<Box<WebSocket>>,
    /// The WebSocket that wants to carry it.
    pub(super) probe: Option<Box<(WebSocket, Outbox)>>,
    /// The poll that waits for packets.
    pub(super) poll: Option<oneshot::Sender<PollAnswer>>,
    /// The last answer to a POST, which the next to a poll must not overtake.
    pub(super) post: Option<Unwritten>,
    /// Its sockets, one per namespace.
    pub(super) sockets: Vec<(NamespaceId, SocketIndex)>,
    /// Namespaces asked for and not yet decided.
    pub(super) joining: Vec<Arc<str>>,
    /// Its backend, if any of its namespaces needs one.
    pub(super) line: Option<Box<Line>>,
    /// Present while its client is not read.
    pub(super) pause: Option<Box<Pause>>,
    /// For which time its timer is armed.
    pub(super) armed: Option<Instant>,
    /// Whether it waits in the list of connections to flush.
    pub(super) dirty: bool,
    pub(super) handshake: Arc<Handshake>,
    /// On what terms its address may have it.
    pub(super) terms: Terms,
    pub(super) opened: Instant,
    /// Bytes written outside of a flush, which counts them.
    pub(super) written_early: usize,
    /// Since when more waits than may wait for long, and its reader has taken nothing.
    pub(super) behind: Option<Instant>,
}

/// How much may wait for a client, in bytes.
#[derive(Clone, Copy)]
pub(super) struct Room {
    /// For as long as it likes; 0 for no limit.
    pub(super) limit: usize,
    /// While it reads.
    pub(super) most: usize,
}

impl Connection {
    /// What backends are told of it.
    pub(super) fn shown(&self) -> Opened {
        Opened {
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
        room: Room,
        mut push: impl FnMut(&mut Outbox, usize) -> Pushed,
    ) -> Result<Pushed, Reason> {
        if self.websocket.as_ref().is_some_and(|it| it.is_closing()) {
            return Ok(Pushed::Queued);
        }
        let pushed = push(&mut self.outbox, room.limit);
        if pushed != Pushed::Overflow {
            return Ok(pushed);
        }
        if let Some(websocket) = self.websocket.as_mut().filter(|it| !it.is_blocked()) {
            let before = self.outbox.bytes();
            let written = websocket.write(&mut self.outbox);
            self.written_early += before.saturating_sub(self.outbox.bytes());
            if written == Written::Broken {
                return Err(Reason::TransportClose);
            }
            let pushed = push(&mut self.outbox, room.limit);
            if pushed != Pushed::Overflow {
                return Ok(pushed);
            }
        }
        let now = Instant::now();
        self.behind.get_or_insert(now);
        if self.is_slow(now) {
            return Err(Reason::SlowReader);
        }
        match push(&mut self.outbox, room.most) {
            Pushed::Overflow => Err(Reason::SlowReader),
            pushed => Ok(pushed),
        }
    }

    /// The body of the answer to a poll, with at most `payload` bytes beyond the first packet.
    pub(super) fn take_poll(&mut self, payload: usize) -> Bytes {
        let most = match self.handshake.reads_all {
            true => usize::MAX,
            false => engine::MAX_POLL_PACKETS,
        };
        engine::encode_payload(&self.outbox.take_poll(payload, most))
    }

    /// Whether too much has waited for too long, and nothing of it was taken.
    pub(super) fn is_slow(&self, now: Instant) -> bool {
        /// Longer than a client takes from one poll to the next.
        const PATIENCE: std::time::Duration = std::time::Duration::from_secs(5);
        self.behind
            .is_some_and(|since| now.saturating_duration_since(since) >= PATIENCE)
    }

    /// Some of what waited was taken, if it is less than before.
    pub(super) fn has_taken(&mut self, before: usize, limit: usize) {
        let left = self.outbox.bytes();
        if self.behind.is_some() && left < before {
            self.behind = (left > limit).then(Instant::now);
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
