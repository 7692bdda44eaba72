//! Describes sockets to handlers, operators, the Admin UI and linked servers.

use tidings_common::clock::now_ms;

use super::{SocketTable, socket::Socket};
use crate::{
    admin_events::AdminSocketView,
    handler::SocketView,
    ids::ANONYMOUS_USER_NAME,
    linked_servers::message::LinkedSocketInfo,
    shard::{
        connections::{Connection, ConnectionTable},
        keys::{SocketIndex, SocketKey},
        rooms::Rooms,
        target::SocketInfo,
    },
};

impl SocketTable {
    /// Returns the handler's view of a socket.
    pub(crate) fn socket_view_for_handler<'a>(
        &'a self,
        index: SocketIndex,
        connections: &'a ConnectionTable,
    ) -> Option<SocketView<'a>> {
        let (socket, connection) = self.get_with_connection(index, connections)?;
        Some(SocketView {
            id: &socket.id,
            namespace: &socket.namespace_name,
            user: socket.user.as_ref(),
            session_id: socket.session.as_ref(),
            login: socket.login.as_deref(),
            join_log: &socket.join_log,
            limit_key: socket
                .user
                .as_ref()
                .map_or(ANONYMOUS_USER_NAME, |it| connection.quota.limit_key(it)),
            wants_room_names: socket.wants_room_names,
            sends_requests: socket.sends_requests,
            was_recovered: socket.is_recovered,
            private_session_id: socket.private_session_id(),
            auth_payload: socket.auth_payload.as_deref(),
            handshake: connection.handshake(),
            connection_id: connection.sid(),
            transport: connection.transport(),
        })
    }

    /// Keeps the sockets with the `limit` lowest ids after `after`, unsorted.
    pub(crate) fn retain_page(&self, keys: &mut Vec<SocketKey>, after: Option<&str>, limit: usize) {
        keys.retain(|key| after.is_none_or(|after| &*self[key.index].id > after));
        if keys.len() > limit {
            keys.select_nth_unstable_by_key(limit, |key| (&self[key.index].id, key.index));
            keys.truncate(limit);
        }
    }

    /// Describes sockets for an operator. `node` is this node's name.
    pub(crate) fn describe_for_operator(
        &self,
        keys: &[SocketKey],
        connections: &ConnectionTable,
        rooms: &Rooms,
        node: &str,
    ) -> Vec<SocketInfo> {
        keys.iter()
            .filter_map(|key| self.socket_info_for_operator(key.index, connections, rooms, node))
            .collect()
    }

    fn socket_info_for_operator(
        &self,
        index: SocketIndex,
        connections: &ConnectionTable,
        rooms: &Rooms,
        node: &str,
    ) -> Option<SocketInfo> {
        let (socket, connection) = self.get_with_connection(index, connections)?;
        let (base_transport, is_webtransport) =
            SocketInfo::encode_transport(connection.transport());
        Some(SocketInfo {
            since_ms: opened_at_ms(connection),
            node: node.to_owned(),
            id: socket.id.clone(),
            namespace: socket.namespace_name.clone(),
            user: socket.user.clone(),
            rooms: rooms.non_broadcast_rooms_of(index),
            base_transport,
            is_webtransport,
            recovered: socket.is_recovered,
            ip: connection.handshake().ip,
            connection: connection.sid().clone(),
            auth: socket.auth_payload.clone(),
            handshake: connection.handshake().clone(),
            state: None,
        })
    }

    /// Describes a socket for the Admin UI.
    pub(crate) fn socket_view_for_admin_ui(
        &self,
        index: SocketIndex,
        connections: &ConnectionTable,
        rooms: &Rooms,
    ) -> Option<AdminSocketView> {
        let (socket, connection) = self.get_with_connection(index, connections)?;
        Some(AdminSocketView {
            id: socket.id.clone(),
            namespace: socket.namespace_name.clone(),
            connection_id: connection.sid().clone(),
            user: socket.user.clone(),
            transport: connection.transport(),
            rooms: rooms.non_broadcast_rooms_of(index),
            handshake: connection.handshake().clone(),
            opened_at_ms: opened_at_ms(connection),
        })
    }

    /// Describes a socket for its server. Returns `None` if the socket is not linked or not yet
    /// announced.
    pub(crate) fn socket_info_for_linked_server(
        &self,
        index: SocketIndex,
        connections: &ConnectionTable,
        rooms: &Rooms,
    ) -> Option<LinkedSocketInfo> {
        let socket = self.get_by_index(index)?;
        let linked = socket.linked_server_state.as_ref()?;
        let connection = connections.get(socket.connection_key)?;
        if !socket.connect_phase.is_known_to_app() {
            return None;
        }
        Some(LinkedSocketInfo {
            client_number: connection.server_binding()?.client_number(),
            namespace: socket.namespace_name.clone(),
            id: socket.id.clone(),
            user: socket.user.clone(),
            auth_payload: socket.auth_payload.clone(),
            rooms: rooms.non_broadcast_rooms_of(index),
            was_recovered: socket.is_recovered && linked.is_data_restored,
            was_admitted_by_lost_server: socket.connect_phase.is_admitted(),
            socket_data: linked.server_socket_data.clone(),
        })
    }

    fn get_with_connection<'a>(
        &'a self,
        index: SocketIndex,
        connections: &'a ConnectionTable,
    ) -> Option<(&'a Socket, &'a Connection)> {
        let socket = self.get_by_index(index)?;
        Some((socket, connections.get(socket.connection_key)?))
    }
}

/// Returns when a connection was opened, in Unix milliseconds.
fn opened_at_ms(connection: &Connection) -> u64 {
    let age = connection.age().as_millis() as u64;
    now_ms().saturating_sub(age)
}
