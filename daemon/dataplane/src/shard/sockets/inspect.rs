//! Selects sockets, and describes them to handlers, operators, the Admin UI and linked servers.

use std::sync::Arc;

use super::{SocketTable, socket::Socket};
use crate::{
    admin_events::AdminSocketView,
    clock::now_ms,
    event::BROADCAST_ROOM,
    handler::SocketView,
    linked_servers::message::LinkedSocketInfo,
    shard::{
        connections::{Connection, ConnectionTable},
        keys::{SocketIndex, SocketKey},
        rooms::Rooms,
        target::{SocketInfo, Target},
    },
};

impl SocketTable {
    /// Returns the sockets that match `target`.
    pub(crate) fn matching(&self, target: &Target, rooms: &Rooms) -> Vec<SocketKey> {
        let namespace = target.namespace.as_deref();
        self.keys_where(|index, socket| {
            let in_any = |names: &[String]| {
                // Callers cannot target the broadcast room by name.
                let mut named = names.iter().filter(|room| **room != *BROADCAST_ROOM);
                named.any(|room| {
                    *socket.id == **room || rooms.contains(socket.namespace, room, index)
                })
            };
            let is_targeted = |user: &Arc<str>| target.users.iter().any(|other| **other == **user);
            namespace.is_none_or(|name| name == &*socket.namespace_name)
                && (target.everybody
                    || socket.user.as_ref().is_some_and(is_targeted)
                    || in_any(&target.rooms))
                && !in_any(&target.except)
        })
    }

    /// Returns the matching sockets whose CONNECT was answered. The others are not yet visible to
    /// operators.
    pub(crate) fn matching_connected(&self, target: &Target, rooms: &Rooms) -> Vec<SocketKey> {
        let mut found = self.matching(target, rooms);
        found.retain(|key| self[key.index].is_connected());
        found
    }

    /// Returns the handler's view of a socket.
    pub(crate) fn view<'a>(
        &'a self,
        index: SocketIndex,
        connections: &'a ConnectionTable,
    ) -> Option<SocketView<'a>> {
        let (socket, connection) = self.with_connection(index, connections)?;
        Some(SocketView {
            id: &socket.id,
            namespace: &socket.namespace_name,
            user: socket.user.as_ref(),
            session: socket.session.as_ref(),
            recovered: socket.recovered,
            auth: socket.auth.as_deref(),
            handshake: &connection.handshake,
            connection: &connection.sid,
            transport: connection.machine.transport(),
        })
    }

    /// Describes a socket for an operator. `node` is this node's name.
    pub(crate) fn info(
        &self,
        index: SocketIndex,
        connections: &ConnectionTable,
        rooms: &Rooms,
        node: &str,
    ) -> Option<SocketInfo> {
        let (socket, connection) = self.with_connection(index, connections)?;
        Some(SocketInfo {
            since_ms: opened_at_ms(connection),
            node: node.to_owned(),
            id: socket.id.clone(),
            namespace: socket.namespace_name.clone(),
            user: socket.user.clone(),
            rooms: rooms.named(index),
            transport: connection.machine.transport(),
            recovered: socket.recovered,
            ip: connection.handshake.ip,
            connection: connection.sid.clone(),
            auth: socket.auth.clone(),
            handshake: connection.handshake.clone(),
        })
    }

    /// Describes a socket for the Admin UI.
    pub(crate) fn admin_view(
        &self,
        index: SocketIndex,
        connections: &ConnectionTable,
        rooms: &Rooms,
    ) -> Option<AdminSocketView> {
        let (socket, connection) = self.with_connection(index, connections)?;
        Some(AdminSocketView {
            id: socket.id.clone(),
            namespace: socket.namespace_name.clone(),
            connection: connection.sid.clone(),
            user: socket.user.clone(),
            transport: connection.machine.transport(),
            rooms: rooms.named(index),
            handshake: connection.handshake.clone(),
            issued_ms: opened_at_ms(connection),
        })
    }

    /// Describes a socket for its server. Returns `None` if the socket is not linked or not yet
    /// announced.
    pub(crate) fn linked_info(
        &self,
        index: SocketIndex,
        connections: &ConnectionTable,
        rooms: &Rooms,
    ) -> Option<LinkedSocketInfo> {
        let socket = self.at(index)?;
        let linked = socket.linked.as_ref()?;
        let connection = connections.get(socket.connection)?;
        if !socket.phase.is_known_to_app() {
            return None;
        }
        Some(LinkedSocketInfo {
            client: connection.server_binding.as_ref()?.client(),
            namespace: socket.namespace_name.clone(),
            id: socket.id.clone(),
            user: socket.user.clone(),
            auth: socket.auth.clone(),
            rooms: rooms.named(index),
            recovered: socket.recovered && linked.is_data_restored,
            resumed: socket.phase.is_admitted(),
            data: linked.data.clone(),
        })
    }

    fn with_connection<'a>(
        &'a self,
        index: SocketIndex,
        connections: &'a ConnectionTable,
    ) -> Option<(&'a Socket, &'a Connection)> {
        let socket = self.at(index)?;
        Some((socket, connections.get(socket.connection)?))
    }
}

/// Returns when a connection was opened, in Unix milliseconds.
fn opened_at_ms(connection: &Connection) -> u64 {
    let age = connection.opened_at.elapsed().as_millis() as u64;
    now_ms().saturating_sub(age)
}
