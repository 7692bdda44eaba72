//! Sockets over which an application decides before their CONNECT is answered: a linked backend, or whoever the
//! handler asks.

use std::time::Instant;

use tokio::sync::oneshot;

use super::{
    command::{ConnectOutcome, ConnectionKey, SocketKey},
    state::ShardState,
};
use crate::{
    protocol::{reason::Reason, socket},
    transport::outbox::DropPolicy,
};

/// How far a socket's way in has come.
#[derive(Debug)]
pub(super) enum ConnectPhase {
    /// Nobody else knows of it yet.
    Preparing,
    /// An application decides over it; this is told once it may come in.
    AwaitingApproval(oneshot::Sender<()>),
    /// It has been let in, or nobody had to be asked.
    Admitted,
}

impl ConnectPhase {
    pub(super) fn is_admitted(&self) -> bool {
        matches!(self, Self::Admitted)
    }

    /// Whether the application may know of it.
    pub(super) fn is_known_to_app(&self) -> bool {
        !matches!(self, Self::Preparing)
    }
}

impl ShardState {
    /// Has an application decide over a socket, if one does: told once it lets it in.
    pub(super) fn request_approval(&mut self, key: SocketKey) -> Option<oneshot::Receiver<()>> {
        let handler = self.plane.handler.clone();
        let socket = self.socket(key)?;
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

    /// A socket is let in: it goes on on its way.
    pub(super) fn approve(&mut self, key: SocketKey) {
        let phase = self.socket(key).map(|socket| &mut socket.phase);
        // Others are in already, by the word of another.
        if let Some(phase @ ConnectPhase::AwaitingApproval(_)) = phase
            && let ConnectPhase::AwaitingApproval(approval_tx) =
                std::mem::replace(phase, ConnectPhase::Admitted)
        {
            let _ = approval_tx.send(());
        }
    }

    /// A socket that is on its way in is refused for good.
    pub(super) fn reject(&mut self, key: SocketKey, message: &str, data: Option<&str>) {
        let Some(socket) = self.socket(key) else {
            return;
        };
        if socket.connect_buffer.is_none() {
            return self.disconnect(key, false);
        }
        let connection = socket.connection;
        let error_frame = socket::connect_error(&socket.namespace_name, message, data);
        self.send(connection, &[error_frame], DropPolicy::Never);
        self.finish_rejection(key);
    }

    /// A client was told that it is refused.
    pub(super) fn finish_rejection(&mut self, key: SocketKey) {
        let Some(connection) = self.socket(key).map(|socket| socket.connection) else {
            return;
        };
        self.metrics.record_connect(ConnectOutcome::Refused);
        self.end_socket(key.index, Reason::ServerDisconnect);
        self.arm_rejection_timeout(connection);
    }

    /// A client was refused. If it is in no other namespace, it has some time to ask again.
    pub(super) fn arm_rejection_timeout(&mut self, key: ConnectionKey) {
        let timing = self.plane.settings.timing;
        let Some(connection) = self.connection(key) else {
            return;
        };
        if connection.sockets.is_empty() && connection.joining.is_empty() {
            connection.machine.on_rejected(&timing, Instant::now());
            self.rearm(key);
        }
    }

    /// Whoever decides cannot be asked: the client is to try again.
    pub(super) fn defer_connect(&mut self, key: SocketKey) {
        let Some(socket) = self.socket(key) else {
            return;
        };
        let connection = socket.connection;
        self.close(connection, Reason::Unavailable);
    }
}
