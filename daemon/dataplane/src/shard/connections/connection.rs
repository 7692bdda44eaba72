//! A shard's state for one Engine.IO connection.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::sync::oneshot;

use super::{
    pace::ReadPace, read_pause::ReadPause, server_binding::ServerBinding,
    state_machine::ConnectionStateMachine,
};
use crate::{
    clock::now_ms,
    connection_options::ConnectionOptions,
    event::NamespaceId,
    handler::Handshake,
    limits::{RateLimiter, window::WINDOW_MS},
    linked_servers::message::ConnectionInfo,
    protocol::poll_response::{PollResponse, PostResponseWrittenReceiver},
    shard::{keys::SocketIndex, metrics::LocalCounters},
    transport::{outbox::Outbox, websocket::WebSocket},
};

/// Whether a connection counts against the handshake rate limit of its IP address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandshakeLimitStatus {
    /// The handshake counts against the limit.
    Counted,
    /// The handshake does not count, because it was refunded or there is no limit.
    Exempt,
    /// The limit was reached; the connection may stay only if it recovers or counts for a user.
    OverLimitUnlessRecovering,
}

/// An Engine.IO connection.
pub(crate) struct Connection {
    /// Distinguishes this connection from earlier ones at the same slab index. Assigned by
    /// `ConnectionTable::insert`.
    pub(super) generation: u32,
    pub(crate) sid: Arc<str>,
    pub(crate) state_machine: ConnectionStateMachine,
    pub(super) outbox: Outbox,
    /// The WebSocket transport; `None` while polling.
    pub(crate) websocket: Option<Box<WebSocket>>,
    /// A WebSocket that is probing for an upgrade, with its own outbox.
    pub(crate) upgrade_probe_websocket: Option<Box<(WebSocket, Outbox)>>,
    /// The pending long poll.
    pub(crate) pending_poll: Option<oneshot::Sender<PollResponse>>,
    /// Signals when the last POST response has been written. The next poll response must not
    /// overtake that response.
    pub(crate) post_response_written_rx: Option<PostResponseWrittenReceiver>,
    /// The connection's sockets, one per namespace.
    pub(crate) sockets: Vec<(NamespaceId, SocketIndex)>,
    /// Namespaces whose CONNECT is still being decided.
    pub(crate) connecting_namespaces: Vec<Arc<str>>,
    /// The assigned linked server, once the client has requested a linked namespace.
    pub(crate) linked_server_binding: Option<Box<ServerBinding>>,
    /// Reasons for pausing reads from the client, and the buffered input; `None` while reading
    /// normally.
    pub(crate) read_pause: Option<Box<ReadPause>>,
    /// The deadline for which the connection's timer is armed.
    pub(crate) timer_deadline: Option<Instant>,
    /// Whether the connection is in the shard's list to flush.
    pub(crate) needs_flush: bool,
    pub(crate) handshake: Arc<Handshake>,
    pub(crate) options: Arc<ConnectionOptions>,
    /// Whether the handshake counts against the address's limit.
    pub(crate) handshake_limit_status: HandshakeLimitStatus,
    pub(crate) opened_at: Instant,
    pub(crate) pace: ReadPace,
    /// Time by which a client with a backlog must read something; `None` without a backlog.
    pub(super) slow_reader_deadline: Option<Instant>,
    /// Bytes of WebSocket pongs that were queued beyond the soft limit.
    pub(super) excess_pong_bytes: u16,
}

impl Connection {
    /// Creates a connection without sockets or an attached transport.
    pub(crate) fn new(
        sid: Arc<str>,
        state_machine: ConnectionStateMachine,
        outbox: Outbox,
        handshake: Arc<Handshake>,
        options: Arc<ConnectionOptions>,
        handshake_limit_status: HandshakeLimitStatus,
        now: Instant,
    ) -> Self {
        Self {
            generation: 0,
            sid,
            state_machine,
            outbox,
            websocket: None,
            upgrade_probe_websocket: None,
            pending_poll: None,
            post_response_written_rx: None,
            sockets: Vec::new(),
            connecting_namespaces: Vec::new(),
            linked_server_binding: None,
            read_pause: None,
            timer_deadline: None,
            needs_flush: false,
            handshake,
            options,
            handshake_limit_status,
            opened_at: now,
            pace: ReadPace::default(),
            slow_reader_deadline: None,
            excess_pong_bytes: 0,
        }
    }

    /// Returns the connection's socket in a namespace.
    pub(crate) fn socket_in_namespace(&self, namespace: NamespaceId) -> Option<SocketIndex> {
        let found = self.sockets.iter().find(|(other, _)| *other == namespace);
        found.map(|(_, index)| *index)
    }

    /// Takes this handshake off its address's rate limit, after a successful recovery or a failure
    /// of this node.
    pub(crate) fn refund_handshake_quota(&mut self, limits: &RateLimiter) {
        // After one window the hit has expired, and a refund would remove another client's.
        let counts = self.opened_at.elapsed() < Duration::from_millis(WINDOW_MS);
        let class = std::mem::replace(
            &mut self.handshake_limit_status,
            HandshakeLimitStatus::Exempt,
        );
        if class == HandshakeLimitStatus::Counted && counts {
            limits.refund_handshake(self.handshake.ip, now_ms());
        }
    }

    /// Moves this handshake from its address's rate limit to that of the user who logged in, if the
    /// limits provide for that. Returns whether the connection may stay.
    pub(crate) fn settle_handshake_quota(
        &mut self,
        limits: &RateLimiter,
        user: Option<&str>,
    ) -> bool {
        let status = self.handshake_limit_status;
        let is_movable = status != HandshakeLimitStatus::Exempt && limits.refunds_logins();
        let Some(user) = user.filter(|_| is_movable) else {
            return status != HandshakeLimitStatus::OverLimitUnlessRecovering;
        };
        let counted = limits.try_count_connection(user, now_ms());
        // Refund a rejected user too, or one page in a loop would lock out the whole office.
        if !counted.is_err_and(|error| error.is_abuse) {
            self.refund_handshake_quota(limits);
        }
        counted.is_ok()
    }

    /// Makes the probing WebSocket the transport. Returns `false` if there is none.
    pub(crate) fn promote_probe_to_transport(&mut self, counters: &mut LocalCounters) -> bool {
        let Some(probe) = self.upgrade_probe_websocket.take() else {
            return false;
        };
        let (websocket, mut outbox) = *probe;
        let waiting = std::mem::take(&mut self.outbox);
        let before = waiting.queued_bytes();
        // Nothing may follow a close frame, so in that case the packets queued for polling are
        // lost.
        if !websocket.is_closing() {
            outbox.append_all(waiting);
        }
        counters.update_outbox_bytes(before, outbox.queued_bytes());
        self.outbox = outbox;
        self.websocket = Some(Box::new(websocket));
        self.post_response_written_rx = None;
        true
    }

    /// Returns the memory of the messages and packets that have partly arrived.
    pub(crate) fn partial_input_bytes(&self) -> usize {
        let probe = self.upgrade_probe_websocket.as_ref().map(|probe| &probe.0);
        let websockets = self.websocket.as_deref().into_iter().chain(probe);
        websockets
            .map(WebSocket::partial_message_bytes)
            .sum::<usize>()
            + self.state_machine.buffered_bytes()
    }

    /// Returns the connection's details for a linked server.
    pub(crate) fn info(&self) -> ConnectionInfo {
        ConnectionInfo {
            sid: Some(self.sid.clone()),
            handshake: self.handshake.clone(),
            transport: self.state_machine.transport(),
        }
    }
}
