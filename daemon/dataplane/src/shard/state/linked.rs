//! A shard's side of linked namespaces: forwards client traffic to linked servers and applies their
//! commands.
//!
//! A connection has at most one server, assigned at its first CONNECT to a linked namespace. The
//! server is asked for approval as the last step before the CONNECT reply. Events that the handler
//! does not handle go to the server.

mod commands;
mod failover;

use std::sync::Arc;

use bytes::Bytes;

use super::ShardState;
use crate::{
    linked_servers::message::{Packet, ToServer},
    protocol::{reason::Reason, socket},
    shard::{
        connections::state_machine::IncomingPacket,
        keys::{ConnectionKey, SocketIndex, SocketKey},
    },
};

impl ShardState {
    /// Asks a socket's linked server to approve its CONNECT.
    pub(super) fn request_server_approval(&mut self, key: SocketKey) {
        let Some(connection) = self.sockets.get(key).map(|socket| socket.connection) else {
            return;
        };
        if let Some(own) = self.connections.get_mut(connection) {
            self.linked
                .bind(connection, own, &self.plane.linked_servers, self.index);
        }
        let info = self
            .sockets
            .linked_info(key.index, &self.connections, &self.rooms);
        if let Some(info) = info
            && let Some(binding) = self.connections.binding(connection)
        {
            binding.server().send(ToServer::Connect(Box::new(info)));
        }
    }

    /// Forwards a client's event to its server, and pauses the client when it reaches its rate
    /// limit.
    pub(super) fn forward_event(
        &mut self,
        key: ConnectionKey,
        index: SocketIndex,
        incoming: IncomingPacket,
    ) {
        let linked = self.sockets[index].linked.as_mut();
        if let Some(at) = linked.and_then(|linked| linked.count_event()) {
            self.pause_until(key, at);
        }
        let (count, data) = (incoming.attachments.len(), &incoming.data);
        let text = socket::event_text(&incoming.namespace, incoming.id, count, data);
        self.forward_packet(key, text, incoming.attachments);
    }

    /// Forwards a client's acknowledgement to its server.
    pub(super) fn forward_ack(&mut self, key: ConnectionKey, incoming: IncomingPacket) {
        let (count, data) = (incoming.attachments.len(), &incoming.data);
        let id = incoming.id.unwrap_or_default();
        let text = socket::ack_text(&incoming.namespace, id, count, data);
        self.forward_packet(key, text, incoming.attachments);
    }

    fn forward_packet(&mut self, key: ConnectionKey, text: String, attachments: Vec<Bytes>) {
        let packet = Packet { text, attachments };
        let limit = self.plane.linked_servers.settings.max_queue_bytes;
        let Some(binding) = self.connections.binding(key) else {
            return;
        };
        if !binding
            .server()
            .forward_packet(binding.client(), packet, limit)
        {
            self.pause_for_queue_space(key);
        }
    }

    /// Notifies the server of a join or leave that it did not request.
    pub(super) fn notify_room_change(&mut self, key: SocketKey, room: &Arc<str>, joined: bool) {
        let Some(socket) = self.sockets.get(key) else {
            return;
        };
        if socket.linked.is_none() || !socket.phase.is_admitted() {
            return;
        }
        if let Some(binding) = self.connections.binding(socket.connection) {
            binding.notify_room_change(socket.namespace_name.clone(), room, joined);
        }
    }

    /// Notifies the server of a disconnect. Call before the socket leaves its rooms.
    pub(super) fn notify_disconnect(&mut self, index: SocketIndex, reason: Reason) {
        let Some(snapshot) = self
            .sockets
            .linked_info(index, &self.connections, &self.rooms)
        else {
            return;
        };
        let socket = &self.sockets[index];
        let connection = socket.connection;
        if snapshot.resumed && socket.has_record() && reason.is_recoverable() {
            self.plane
                .linked_servers
                .retain_data(snapshot.id.clone(), snapshot.data.clone());
        }
        let gone = ToServer::Disconnected {
            client: snapshot.client,
            namespace: snapshot.namespace.clone(),
            reason,
            snapshot: snapshot.resumed.then(|| Box::new(snapshot)),
        };
        if let Some(binding) = self.connections.binding(connection) {
            binding.server().send(gone);
        }
    }
}
