//! Applies a linked server's commands to its clients.

use std::sync::Arc;

use serde::Deserialize;

use crate::{
    event::RoomName,
    linked_servers::message::{ClientCommand, ClientNumber, Packet},
    protocol::{
        frame::Frame,
        reason::Reason,
        socket::{self, Kind},
    },
    shard::{
        connections::ServerBinding,
        keys::{ConnectionKey, SocketKey},
        sockets::{BufferedItem, MAX_BUFFERED_BYTES, Socket},
        state::ShardState,
    },
    transport::outbox::DropPolicy,
};

/// Payload of a linked server's CONNECT reply.
#[derive(Default, Deserialize)]
struct ConnectReply {
    sid: Option<String>,
    pid: Option<String>,
}

impl ShardState {
    /// Applies a server's commands in order. Ignores those for clients that have failed over to
    /// another server.
    pub(crate) fn apply_client_commands(
        &mut self,
        server: u64,
        commands: Vec<(ClientNumber, ClientCommand)>,
    ) {
        for (client, command) in commands {
            let Some(key) = self.linked.find(client) else {
                continue;
            };
            let binding = self.connections.binding(key);
            if binding.is_none_or(|binding| binding.server().number != server) {
                continue;
            }
            match command {
                ClientCommand::Packet { packet, volatile } => {
                    self.handle_server_packet(key, packet, volatile)
                }
                ClientCommand::Close => {
                    if let Some(binding) = self
                        .connections
                        .get_mut(key)
                        .and_then(|it| it.server_binding.as_mut())
                    {
                        binding.request_close();
                    }
                    self.close_if_requested(key);
                }
                ClientCommand::Join(namespace, rooms) => {
                    self.update_rooms(key, &namespace, &rooms, true)
                }
                ClientCommand::Leave(namespace, rooms) => {
                    self.update_rooms(key, &namespace, &rooms, false)
                }
                ClientCommand::SetData(namespace, data) => {
                    let index = self.socket_in(key, &namespace);
                    let socket = index.and_then(|index| self.sockets.at_mut(index));
                    if let Some(linked) = socket.and_then(|socket| socket.linked.as_mut()) {
                        linked.data = Some(data);
                    }
                }
            }
        }
    }

    /// Handles a packet that a server sends to a client.
    fn handle_server_packet(&mut self, key: ConnectionKey, packet: Packet, volatile: bool) {
        let Ok(envelope) = socket::envelope(&packet.text) else {
            return tracing::warn!("ignored an invalid packet from a linked server");
        };
        let Some(index) = self.socket_in(key, envelope.namespace) else {
            if envelope.kind == Kind::Connect
                && let Some(binding) = self.connections.binding(key)
            {
                binding.reject_stale_connect(envelope.namespace);
            }
            return;
        };
        if self.sockets[index].linked.is_none() {
            return;
        }
        let socket = self.sockets.key_of(index);
        let mut text = Frame::from_parts(&["4", &packet.text]);
        match envelope.kind {
            Kind::Connect => return self.handle_server_connect(socket, envelope.data),
            Kind::ConnectError => {
                self.send(key, &[text], DropPolicy::Never);
                return self.finish_rejection(socket);
            }
            Kind::Disconnect => {
                let socket = &mut self.sockets[index];
                if socket.awaits_connect_reply()
                    && let Some(held) = &mut socket.connect_buffer
                {
                    held.set_disconnect(text);
                    return;
                }
                self.send(key, &[text], DropPolicy::Never);
                return self.end_socket(index, Reason::ServerDisconnect);
            }
            Kind::Event | Kind::BinaryEvent => {
                // A client with a `pid` takes any trailing string for its offset, so append a
                // `null`.
                let has_pid = self.sockets[index].has_record();
                if has_pid && envelope.id.is_none() && packet.text.ends_with("\"]") {
                    let start = &packet.text[..packet.text.len() - 1];
                    text = Frame::from_parts(&["4", start, ",null]"]);
                }
            }
            Kind::Ack | Kind::BinaryAck => {}
        }
        let attachments = packet.attachments.iter().map(|bytes| Frame::binary(bytes));
        let frames: Vec<Frame> = [text].into_iter().chain(attachments).collect();
        self.counters.deliveries += 1;
        match &mut self.sockets[index].connect_buffer {
            Some(held) => {
                if held.push(BufferedItem::Frames(frames)) > MAX_BUFFERED_BYTES {
                    self.close(key, Reason::Unavailable);
                }
            }
            None if volatile => self.send(key, &frames, DropPolicy::Volatile),
            None => self.send(key, &frames, DropPolicy::Never),
        }
    }

    /// Closes a connection that its server asked to close, once all approved sockets have their
    /// CONNECT replies.
    pub(in crate::shard) fn close_if_requested(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get(key) else {
            return;
        };
        let binding = connection.server_binding.as_deref();
        if binding.is_some_and(ServerBinding::is_close_requested)
            && !self
                .sockets
                .of(connection)
                .any(Socket::awaits_connect_reply)
        {
            self.close(key, Reason::ForcedClose);
        }
    }

    fn handle_server_connect(&mut self, key: SocketKey, reply: &str) {
        let Some(socket) = self.sockets.get_mut(key) else {
            return;
        };
        let Some(linked) = &mut socket.linked else {
            return;
        };
        if socket.phase.is_admitted() {
            // An earlier server already approved the socket.
            return;
        }
        let reply: ConnectReply = serde_json::from_str(reply).unwrap_or_default();
        linked.pid = reply.pid.map(Arc::from);
        if let Some(id) = reply.sid.filter(|id| **id != *socket.id) {
            self.sockets.change_id(key.index, id.into());
            self.write_record(key);
        }
        self.approve(key);
    }

    fn update_rooms(
        &mut self,
        connection: ConnectionKey,
        namespace: &str,
        rooms: &[String],
        joins: bool,
    ) {
        let Some(index) = self.socket_in(connection, namespace) else {
            return;
        };
        let key = self.sockets.key_of(index);
        let mut changed = false;
        for room in rooms {
            let Some(socket) = self.sockets.get(key) else {
                return;
            };
            // A socket is implicitly in the room named by its id.
            if **room == *socket.id && self.plane.ids.is_local_socket_id(room) {
                continue;
            }
            changed |= match RoomName::new(room.as_str()) {
                Ok(room) if joins => self.join_or_rejoin(key, &room),
                Ok(room) => self.leave_after_commit(key, &room),
                // The link has already logged the invalid name.
                Err(_) => false,
            };
        }
        if changed {
            self.write_record(key);
        }
    }
}
