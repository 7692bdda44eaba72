//! Approval of a socket before its CONNECT is answered, by a linked server or through the handler.

use std::time::Instant;

use tokio::sync::oneshot;

use crate::{
    protocol::{reason::Reason, socket},
    shard::{
        keys::{ConnectionKey, SocketKey},
        metrics::ConnectOutcome,
        sockets::ConnectPhase,
        state::ShardState,
    },
    transport::outbox::DropPolicy,
};

impl ShardState {
    /// Requests approval for a socket. Returns a receiver that is signalled on approval, or `None`
    /// if none is needed.
    pub(super) fn request_approval(&mut self, key: SocketKey) -> Option<oneshot::Receiver<()>> {
        let handler = self.plane.handler.clone();
        let socket = self.sockets.get_mut(key)?;
        let is_linked = socket.linked.is_some();
        if !is_linked && !handler.requires_approval(&socket.namespace_name) {
            return None;
        }
        let (approval_tx, approval_rx) = oneshot::channel();
        socket.phase = ConnectPhase::AwaitingApproval(approval_tx);
        match is_linked {
            true => self.request_server_approval(key),
            false => self.call_handler(key.index, |context| handler.approval_requested(context)),
        }
        Some(approval_rx)
    }

    /// Approves a socket, which resumes its CONNECT.
    pub(in crate::shard) fn approve(&mut self, key: SocketKey) {
        let phase = self.sockets.get_mut(key).map(|socket| &mut socket.phase);
        // Ignore duplicates: the socket may already have been approved.
        if let Some(phase @ ConnectPhase::AwaitingApproval(_)) = phase
            && let ConnectPhase::AwaitingApproval(approval_tx) =
                std::mem::replace(phase, ConnectPhase::Admitted)
        {
            let _ = approval_tx.send(());
        }
    }

    /// Rejects a connecting socket permanently, or disconnects one that is already connected.
    pub(in crate::shard) fn reject(&mut self, key: SocketKey, message: &str, data: Option<&str>) {
        let Some(socket) = self.sockets.get(key) else {
            return;
        };
        if socket.is_connected() {
            return self.disconnect(key, false);
        }
        let connection = socket.connection;
        let error_frame = socket::connect_error(&socket.namespace_name, message, data);
        self.send(connection, &[error_frame], DropPolicy::Never);
        self.finish_rejection(key);
    }

    /// Removes a socket after its CONNECT_ERROR was queued.
    pub(in crate::shard) fn finish_rejection(&mut self, key: SocketKey) {
        let Some(connection) = self.sockets.get(key).map(|socket| socket.connection) else {
            return;
        };
        self.metrics.record_connect(ConnectOutcome::Refused);
        self.end_socket(key.index, Reason::ServerDisconnect);
        self.arm_rejection_timeout(connection);
    }

    /// Gives a rejected client without other namespaces a short time to retry before its connection
    /// is closed.
    pub(super) fn arm_rejection_timeout(&mut self, key: ConnectionKey) {
        let timing = self.plane.settings.timing;
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        if connection.sockets.is_empty() && connection.joining.is_empty() {
            connection.machine.on_rejected(&timing, Instant::now());
            self.connections.rearm(key, &mut self.timers);
        }
    }

    /// Closes the connection because no decision is available, so that the client retries.
    pub(in crate::shard) fn defer_connect(&mut self, key: SocketKey) {
        let Some(socket) = self.sockets.get(key) else {
            return;
        };
        let connection = socket.connection;
        self.close(connection, Reason::Unavailable);
    }
}
