//! Tells linked servers about their sockets, and applies their CONNECT replies.

use std::sync::Arc;

use serde::Deserialize;
use tidings_protocol::reason::Reason;

use super::SocketTable;
use crate::{
    linked_servers::{LinkedServers, message::MessageToServer},
    shard::{
        LINKED_COMMANDS_LOG_TARGET,
        connections::ConnectionTable,
        keys::{SocketIndex, SocketKey},
        rooms::Rooms,
    },
};

/// Payload of a linked server's CONNECT reply.
#[derive(Default, Deserialize)]
struct ConnectReply {
    sid: Option<String>,
    pid: Option<String>,
}

impl SocketTable {
    /// Asks a socket's linked server to approve its CONNECT.
    pub(crate) fn request_server_approval(
        &self,
        index: SocketIndex,
        connections: &ConnectionTable,
        rooms: &Rooms,
    ) {
        if let Some(info) = self.socket_info_for_linked_server(index, connections, rooms)
            && let Some(binding) = connections.linked_server_binding(self[index].connection_key)
        {
            binding
                .server()
                .send(MessageToServer::SocketConnectRequest(Box::new(info)));
        }
    }

    /// Adopts the ids in a server's CONNECT reply. Returns whether the socket's id has changed.
    pub(crate) fn apply_server_connect_reply(&mut self, key: SocketKey, reply: &str) -> bool {
        let Some(socket) = self.get_mut(key) else {
            return false;
        };
        let Some(linked) = &mut socket.linked_server_state else {
            return false;
        };
        if socket.connect_phase.is_admitted() {
            // An earlier server already approved the socket.
            return false;
        }
        let reply: ConnectReply = serde_json::from_str(reply).unwrap_or_default();
        // The npm package sends an empty `pid` for a socket that the node has recovered.
        linked.server_recovery_id = reply.pid.filter(|it| !it.is_empty()).map(Arc::from);
        if linked.server_recovery_id.is_some() && socket.has_recovery_record() {
            static WARNING: std::sync::Once = std::sync::Once::new();
            WARNING.call_once(|| {
                tracing::warn!(
                    target: LINKED_COMMANDS_LOG_TARGET,
                    namespace = &*socket.namespace_name,
                    "a linked server's connectionStateRecovery has no effect in a namespace with \
                     recoverable channels; only the events of those channels are recovered"
                );
            });
        }
        let Some(id) = reply.sid.filter(|id| **id != *socket.id) else {
            return false;
        };
        self.change_socket_id(key.index, id.into());
        true
    }

    /// Notifies the server of a join or leave that it did not request.
    pub(crate) fn notify_server_of_room_change(
        &self,
        key: SocketKey,
        room: &Arc<str>,
        joined: bool,
        connections: &ConnectionTable,
    ) {
        let Some(socket) = self.get(key) else {
            return;
        };
        if socket.linked_server_state.is_none() || !socket.connect_phase.is_admitted() {
            return;
        }
        if let Some(binding) = connections.linked_server_binding(socket.connection_key) {
            binding.notify_room_change(socket.namespace_name.clone(), room, joined);
        }
    }

    /// Notifies the server of a disconnect. Call before the socket leaves its rooms.
    pub(crate) fn notify_server_of_disconnect(
        &self,
        index: SocketIndex,
        reason: Reason,
        connections: &ConnectionTable,
        rooms: &Rooms,
        servers: &LinkedServers,
    ) {
        let Some(snapshot) = self.socket_info_for_linked_server(index, connections, rooms) else {
            return;
        };
        let socket = &self[index];
        let connection = socket.connection_key;
        if snapshot.was_admitted_by_lost_server
            && socket.has_recovery_record()
            && reason.is_recoverable()
        {
            servers.retain_socket_data(snapshot.id.clone(), snapshot.socket_data.clone());
        }
        let gone = MessageToServer::SocketDisconnected {
            client_number: snapshot.client_number,
            namespace: snapshot.namespace.clone(),
            reason,
            last_socket_info: snapshot
                .was_admitted_by_lost_server
                .then(|| Box::new(snapshot)),
        };
        if let Some(binding) = connections.linked_server_binding(connection) {
            binding.server().send(gone);
        }
    }
}
