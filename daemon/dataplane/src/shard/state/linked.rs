//! A shard's side of linked namespaces: forwards client traffic to linked servers and applies their
//! commands.
//!
//! A connection has at most one server, assigned at its first CONNECT to a linked namespace. The
//! server is asked for approval as the last step before the CONNECT reply. Events that the handler
//! does not handle go to the server.

mod commands;
mod failover;

use std::sync::Arc;

use super::ShardState;
use crate::{
    linked_servers::message::MessageToServer,
    protocol::reason::Reason,
    shard::keys::{SocketIndex, SocketKey},
};

impl ShardState {
    /// Asks a socket's linked server to approve its CONNECT.
    pub(super) fn request_server_approval(&mut self, key: SocketKey) {
        let Some(connection) = self.sockets.get(key).map(|socket| socket.connection_key) else {
            return;
        };
        if let Some(own) = self.connections.get_mut(connection) {
            self.linked_clients.bind_to_server(
                connection,
                own,
                &self.data_plane.linked_servers,
                self.index,
            );
        }
        let info =
            self.sockets
                .socket_info_for_linked_server(key.index, &self.connections, &self.rooms);
        if let Some(info) = info
            && let Some(binding) = self.connections.linked_server_binding(connection)
        {
            binding
                .server()
                .send(MessageToServer::SocketConnectRequest(Box::new(info)));
        }
    }

    /// Notifies the server of a join or leave that it did not request.
    pub(super) fn notify_server_of_room_change(
        &mut self,
        key: SocketKey,
        room: &Arc<str>,
        joined: bool,
    ) {
        let Some(socket) = self.sockets.get(key) else {
            return;
        };
        if socket.linked_server_state.is_none() || !socket.connect_phase.is_admitted() {
            return;
        }
        if let Some(binding) = self
            .connections
            .linked_server_binding(socket.connection_key)
        {
            binding.notify_room_change(socket.namespace_name.clone(), room, joined);
        }
    }

    /// Notifies the server of a disconnect. Call before the socket leaves its rooms.
    pub(super) fn notify_server_of_disconnect(&mut self, index: SocketIndex, reason: Reason) {
        let Some(snapshot) =
            self.sockets
                .socket_info_for_linked_server(index, &self.connections, &self.rooms)
        else {
            return;
        };
        let socket = &self.sockets[index];
        let connection = socket.connection_key;
        if snapshot.was_admitted_by_lost_server
            && socket.has_recovery_record()
            && reason.is_recoverable()
        {
            self.data_plane
                .linked_servers
                .retain_socket_data(snapshot.id.clone(), snapshot.socket_data.clone());
        }
        let gone = MessageToServer::SocketDisconnected {
            client_number: snapshot.client_number,
            namespace: snapshot.namespace.clone(),
            reason,
            last_socket_info: snapshot
                .was_admitted_by_lost_server
                .then(|| Box::new(snapshot)),
        };
        if let Some(binding) = self.connections.linked_server_binding(connection) {
            binding.server().send(gone);
        }
    }
}
