//! Disconnects sockets on behalf of a backend, so that their clients do not reconnect.

use tidings_protocol::{frame::Frame, reason::Reason, socket};

use super::ShardState;
use crate::{shard::keys::SocketKey, transport::outbox::DropPolicy};

impl ShardState {
    /// Disconnects a socket from its namespace, after the events that are held back for it. With
    /// `close`, disconnects all sockets of its connection and closes that.
    pub(crate) fn disconnect_socket(&mut self, key: SocketKey, close: bool) {
        let Some(connection) = self.sockets.get(key).map(|it| it.connection_key) else {
            return;
        };
        if let Some(user) = &self.sockets[key.index].user {
            self.data_plane.client_handler.on_socket_removed(user);
        }
        if close {
            // A client would reconnect a namespace that got no DISCONNECT.
            let indexes = self
                .connections
                .get(connection)
                .into_iter()
                .flat_map(|it| it.socket_indexes());
            let keys: Vec<_> = indexes.map(|index| self.sockets.key_of(index)).collect();
            for key in keys {
                self.try_disconnect(key);
            }
            self.close_connection(connection, Reason::ForcedClose);
        } else if !self.try_disconnect(key) {
            self.close_connection(connection, Reason::Unavailable);
        }
    }

    /// Sends a socket its held events and the DISCONNECT `packet`, and removes it.
    pub(super) fn send_disconnect(&mut self, key: SocketKey, packet: Frame) {
        self.flush_before_end(key, Reason::ServerDisconnect);
        if let Some(socket) = self.sockets.get(key) {
            self.send_frames(socket.connection_key, &[packet], DropPolicy::Never);
        }
        if self.sockets.contains(key) {
            self.tear_down_socket(key.index, Reason::ServerDisconnect);
        }
    }

    /// Returns `false` if the socket's CONNECT is pending and a linked server must answer it.
    fn try_disconnect(&mut self, key: SocketKey) -> bool {
        let Some(socket) = self.sockets.get(key) else {
            return true;
        };
        if socket.is_connected() {
            self.send_disconnect(key, socket::encode_disconnect(&socket.namespace_name));
        } else if socket.linked_server_state.is_none() {
            self.send_frames(
                socket.connection_key,
                &socket.encode_early_disconnect(),
                DropPolicy::Never,
            );
            self.remove_rejected_socket(key, "it was disconnected");
        } else {
            return false;
        }
        true
    }
}
