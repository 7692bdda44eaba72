//! A shard's state for one Engine.IO connection.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::sync::oneshot;

use super::{
    read_pause::ReadPause, server_binding::ServerBinding, state_machine::ConnectionMachine,
};
use crate::{
    clock::now_ms,
    event::NamespaceId,
    handler::Handshake,
    limits::{Limits, window::WINDOW_MS},
    linked_servers::message::ConnectionInfo,
    protocol::poll_response::{PollResponse, PostWrittenRx},
    shard::{keys::SocketIndex, metrics::LocalCounters},
    transport::{outbox::Outbox, websocket::WebSocket},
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
    /// Distinguishes this connection from earlier ones at the same slab index. Assigned by
    /// `ConnectionTable::insert`.
    pub(super) generation: u32,
    pub(crate) sid: Arc<str>,
    pub(crate) machine: ConnectionMachine,
    pub(super) outbox: Outbox,
    /// The WebSocket transport; `None` while polling.
    pub(crate) websocket: Option<Box<WebSocket>>,
    /// A WebSocket that is probing for an upgrade, with its own outbox.
    pub(crate) probe: Option<Box<(WebSocket, Outbox)>>,
    /// The pending long poll.
    pub(crate) poll: Option<oneshot::Sender<PollResponse>>,
    /// The last POST response, which the next poll response must not overtake.
    pub(crate) unwritten_post: Option<PostWrittenRx>,
    /// The connection's sockets, one per namespace.
    pub(crate) sockets: Vec<(NamespaceId, SocketIndex)>,
    /// Namespaces whose CONNECT is still being decided.
    pub(crate) joining: Vec<Arc<str>>,
    /// The assigned linked server, once the client has requested a linked namespace.
    pub(crate) server_binding: Option<Box<ServerBinding>>,
    /// Present while reading is paused.
    pub(crate) pause: Option<Box<ReadPause>>,
    /// The deadline for which the connection's timer is armed.
    pub(crate) timer_at: Option<Instant>,
    /// Whether the connection is in the shard's list to flush.
    pub(crate) dirty: bool,
    pub(crate) handshake: Arc<Handshake>,
    /// Whether the handshake counts against the address's limit.
    pub(crate) rate_limit_class: RateLimitClass,
    pub(crate) opened_at: Instant,
    /// Bytes written outside a flush; the next flush adds them to the metrics.
    pub(super) bytes_written_early: usize,
    /// Time since which the outbox has been over the soft limit without the client reading
    /// anything.
    pub(super) over_limit_since: Option<Instant>,
}

impl Connection {
    /// Creates a connection without sockets or an attached transport.
    pub(crate) fn new(
        sid: Arc<str>,
        machine: ConnectionMachine,
        outbox: Outbox,
        handshake: Arc<Handshake>,
        rate_limit_class: RateLimitClass,
        now: Instant,
    ) -> Self {
        Self {
            generation: 0,
            sid,
            machine,
            outbox,
            websocket: None,
            probe: None,
            poll: None,
            unwritten_post: None,
            sockets: Vec::new(),
            joining: Vec::new(),
            server_binding: None,
            pause: None,
            timer_at: None,
            dirty: false,
            handshake,
            rate_limit_class,
            opened_at: now,
            bytes_written_early: 0,
            over_limit_since: None,
        }
    }

    /// Returns the connection's socket in a namespace.
    pub(crate) fn socket_in(&self, namespace: NamespaceId) -> Option<SocketIndex> {
        let found = self.sockets.iter().find(|(other, _)| *other == namespace);
        found.map(|(_, index)| *index)
    }

    /// Refunds the handshake after a successful recovery or a failure of this node.
    pub(crate) fn refund_handshake(&mut self, limits: &Limits) {
        // After one window the hit has expired, and a refund would remove another client's.
        let counts = self.opened_at.elapsed() < Duration::from_millis(WINDOW_MS);
        let class = std::mem::replace(&mut self.rate_limit_class, RateLimitClass::Exempt);
        if class == RateLimitClass::Counted && counts {
            limits.refund_handshake(self.handshake.ip, now_ms());
        }
    }

    /// Makes the probing WebSocket the transport. Returns `false` if there is none.
    pub(crate) fn promote_probe(&mut self, counters: &mut LocalCounters) -> bool {
        let Some(probe) = self.probe.take() else {
            return false;
        };
        let (websocket, mut outbox) = *probe;
        let waiting = std::mem::take(&mut self.outbox);
        let before = waiting.bytes();
        // Nothing may follow a close frame, so in that case the packets queued for polling are
        // lost.
        if !websocket.is_closing() {
            outbox.append_all(waiting);
        }
        counters.update_outbox_bytes(before, outbox.bytes());
        self.outbox = outbox;
        self.websocket = Some(Box::new(websocket));
        self.unwritten_post = None;
        true
    }

    /// Returns the connection's details for a linked server.
    pub(crate) fn info(&self) -> ConnectionInfo {
        ConnectionInfo {
            handshake: self.handshake.clone(),
            transport: self.machine.transport(),
        }
    }
}
