//! Approval of a socket before its CONNECT is answered, by a linked server or through the handler.

use tidings_protocol::{reason::Reason, socket};
use tokio::sync::oneshot;

use crate::{
    shard::{
        admin::tail, keys::SocketKey, metrics::ConnectOutcome, sockets::ConnectPhase,
        state::ShardState,
    },
    transport::outbox::DropPolicy,
};

impl ShardState {
    /// Requests approval for a socket. Returns a receiver that is signalled on approval, or `None`
    /// if none is needed.
    pub(super) fn request_connect_approval(
        &mut self,
        key: SocketKey,
    ) -> Option<oneshot::Receiver<()>> {
        let handler = self.data_plane.client_handler.clone();
        let socket = self.sockets.get_mut(key)?;
        let is_linked = socket.linked_server_state.is_some();
        if !is_linked && !handler.requires_connect_approval(&socket.namespace_name) {
            return None;
        }
        let (approval_tx, approval_rx) = oneshot::channel();
        socket.connect_phase = ConnectPhase::AwaitingApproval(approval_tx);
        match is_linked {
            true => {
                if let Some(connection) = self.connections.get_mut(socket.connection_key) {
                    let servers = &self.data_plane.linked_servers;
                    self.linked_clients.bind_to_server(
                        socket.connection_key,
                        connection,
                        servers,
                        self.index,
                    );
                }
                self.sockets
                    .request_server_approval(key.index, &self.connections, &self.rooms);
            }
            false => self.call_handler(key.index, |context| {
                handler.on_connect_approval_requested(context)
            }),
        }
        Some(approval_rx)
    }

    /// Rejects a connecting socket permanently, or disconnects one that is already connected.
    pub(in crate::shard) fn reject_socket(
        &mut self,
        key: SocketKey,
        message: &str,
        data: Option<&str>,
    ) {
        let Some(socket) = self.sockets.get(key) else {
            return;
        };
        if socket.is_connected() {
            return self.disconnect_socket(key, false);
        }
        let connection = socket.connection_key;
        let error_frame = socket::encode_connect_error(&socket.namespace_name, message, data);
        self.send_frames(connection, &[error_frame], DropPolicy::Never);
        self.remove_rejected_socket(key, message);
    }

    /// Removes a socket after its CONNECT_ERROR was queued.
    pub(in crate::shard) fn remove_rejected_socket(&mut self, key: SocketKey, cause: &str) {
        let Some(connection) = self.sockets.get(key).map(|socket| socket.connection_key) else {
            return;
        };
        tail::report_not_admitted(&self.sockets[key.index], cause);
        self.metrics.record_connect_outcome(ConnectOutcome::Refused);
        self.tear_down_socket(key.index, Reason::ServerDisconnect);
        self.connections.hold_refused(connection, &mut self.timers);
    }

    /// Closes the connection because no decision is available, so that the client retries.
    pub(in crate::shard) fn close_for_connect_retry(&mut self, key: SocketKey) {
        let Some(socket) = self.sockets.get(key) else {
            return;
        };
        let connection = socket.connection_key;
        tail::report_not_admitted(socket, "it is unavailable; the client will retry");
        self.close_connection(connection, Reason::Unavailable);
    }
}
