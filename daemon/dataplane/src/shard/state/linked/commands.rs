//! Applies a linked server's commands to its clients.

use tidings_protocol::{
    frame::Frame,
    reason::Reason,
    socket::{self, PacketKind},
};

use crate::{
    event::RoomName,
    linked_servers::message::{ClientCommand, ClientNumber, Packet},
    login::{Grantor, LossReason},
    shard::{
        connections::ServerBinding,
        keys::ConnectionKey,
        sockets::{BufferedItem, Socket},
        state::ShardState,
    },
    transport::outbox::DropPolicy,
};

impl ShardState {
    /// Applies a server's commands in order. Ignores those for clients that have failed over to
    /// another server.
    pub(crate) fn apply_linked_server_commands(
        &mut self,
        server: u64,
        commands: Vec<(ClientNumber, ClientCommand)>,
    ) {
        for (client, command) in commands {
            let Some(key) = self.linked_clients.find_connection(client) else {
                continue;
            };
            let binding = self.connections.linked_server_binding(key);
            if binding.is_none_or(|binding| binding.server().local_id != server) {
                continue;
            }
            match command {
                ClientCommand::SendPacket { packet, volatile } => {
                    self.handle_server_packet(key, packet, volatile)
                }
                ClientCommand::CloseConnection => {
                    if let Some(binding) = self
                        .connections
                        .get_mut(key)
                        .and_then(|it| it.server_binding_mut())
                    {
                        binding.mark_close_requested();
                    }
                    self.close_if_server_requested(key);
                }
                ClientCommand::JoinRooms(namespace, rooms) => {
                    self.join_or_leave_rooms(key, &namespace, &rooms, true)
                }
                ClientCommand::LeaveRooms(namespace, rooms) => {
                    self.join_or_leave_rooms(key, &namespace, &rooms, false)
                }
                ClientCommand::SetSocketData(namespace, data) => {
                    let room_index = &self.data_plane.room_index;
                    let index = self
                        .connections
                        .socket_in_namespace(key, &namespace, room_index);
                    let socket = index.and_then(|index| self.sockets.get_by_index_mut(index));
                    if let Some(linked) =
                        socket.and_then(|socket| socket.linked_server_state.as_mut())
                    {
                        linked.server_socket_data = Some(data);
                    }
                }
            }
        }
    }

    /// Handles a packet that a server sends to a client.
    fn handle_server_packet(&mut self, key: ConnectionKey, packet: Packet, volatile: bool) {
        let Ok(envelope) = socket::decode_envelope(&packet.text) else {
            return tidings_common::warn_throttled!(
                "ignored an invalid packet from a linked server"
            );
        };
        let room_index = &self.data_plane.room_index;
        let Some(index) = self
            .connections
            .socket_in_namespace(key, envelope.namespace, room_index)
        else {
            if envelope.kind == PacketKind::Connect
                && let Some(binding) = self.connections.linked_server_binding(key)
            {
                binding.reject_stale_connect(envelope.namespace);
            }
            return;
        };
        if self.sockets[index].linked_server_state.is_none() {
            return;
        }
        let socket = self.sockets.key_of(index);
        let mut text = Frame::from_text_parts(&["4", &packet.text]);
        match envelope.kind {
            PacketKind::Connect => {
                let old_id = self.sockets[index].id.clone();
                if self
                    .sockets
                    .apply_server_connect_reply(socket, envelope.raw_payload)
                {
                    self.memberships().move_presence_states(index, &old_id);
                    self.write_recovery_record(socket);
                }
                return self.sockets.approve(socket);
            }
            PacketKind::ConnectError => {
                self.send_frames(key, &[text], DropPolicy::Never);
                return self.remove_rejected_socket(socket, "the linked server refused");
            }
            PacketKind::Disconnect => {
                let socket = &mut self.sockets[index];
                if socket.awaits_connect_reply()
                    && let Some(held) = &mut socket.held.for_connect
                {
                    held.defer_disconnect(text);
                    return;
                }
                return self.send_disconnect(self.sockets.key_of(index), text);
            }
            PacketKind::Event | PacketKind::BinaryEvent => {
                // A client with a `pid` takes any trailing string for its offset, so append a
                // `null`.
                let has_pid = self.sockets[index].has_recovery_record();
                if has_pid && envelope.ack_id.is_none() && packet.text.ends_with("\"]") {
                    let start = &packet.text[..packet.text.len() - 1];
                    text = Frame::from_text_parts(&["4", start, ",null]"]);
                }
            }
            PacketKind::Ack | PacketKind::BinaryAck => {}
        }
        let attachments = packet.attachments.iter().map(|bytes| Frame::binary(bytes));
        let frames: Vec<Frame> = [text].into_iter().chain(attachments).collect();
        self.counters.delivery_count += 1;
        let socket = &mut self.sockets[index];
        // What a server sends before its CONNECT reply precedes that reply, unless the node has
        // missed events to replay first.
        let must_wait = socket.connect_phase.is_admitted() || socket.is_recovered;
        match socket.held.for_connect.as_mut().filter(|_| must_wait) {
            Some(held) if held.has_deferred_disconnect() => {}
            Some(held) => {
                held.push(BufferedItem::DirectFrames(frames));
                self.queue_output(|it| it.check_held_output(index));
            }
            None if volatile => {
                if !self
                    .connections
                    .drops_volatile_event(key, &mut self.counters)
                {
                    let socket = self.sockets.key_of(index);
                    self.queue_output(|it| {
                        it.queue_packet_in_order(socket, frames, DropPolicy::WhenFull)
                    });
                }
            }
            None => {
                let socket = self.sockets.key_of(index);
                self.queue_output(|it| it.queue_packet_in_order(socket, frames, DropPolicy::Never))
            }
        }
    }

    /// Closes a connection that its server asked to close, once all approved sockets have their
    /// CONNECT replies.
    pub(in crate::shard) fn close_if_server_requested(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get(key) else {
            return;
        };
        let binding = connection.server_binding();
        if binding.is_some_and(ServerBinding::is_close_requested)
            && !self
                .sockets
                .sockets_of_connection(connection)
                .any(Socket::awaits_connect_reply)
        {
            for socket in self.sockets.connected_keys_of(connection) {
                self.flush_before_end(socket, Reason::ForcedClose);
            }
            self.close_connection(key, Reason::ForcedClose);
        }
    }

    fn join_or_leave_rooms(
        &mut self,
        connection: ConnectionKey,
        namespace: &str,
        rooms: &[String],
        joins: bool,
    ) {
        let room_index = &self.data_plane.room_index;
        let Some(index) = self
            .connections
            .socket_in_namespace(connection, namespace, room_index)
        else {
            return;
        };
        let key = self.sockets.key_of(index);
        let (mut changed, mut left) = (false, Vec::new());
        for room in rooms {
            let Some(socket) = self.sockets.get(key) else {
                return;
            };
            // A socket is implicitly in the room named by its id.
            if **room == *socket.id && self.data_plane.id_generator.is_local_socket_id(room) {
                continue;
            }
            match RoomName::new(room.as_str()) {
                Ok(room) if joins => {
                    changed |= self.join_room(key, &room, &Grantor::Backend).is_some()
                }
                Ok(_) => left.push(room.as_str().into()),
                // The link has already logged the invalid name.
                Err(_) => {}
            }
        }
        if let Some(lost) = self.remove_from_rooms(key, left, LossReason::Removed, None) {
            changed = true;
            // Only a socket that has subscribed has rooms that count against its limit.
            if self.sockets[key.index].handler_state.is_some() {
                let handler = self.data_plane.client_handler.clone();
                self.call_handler(key.index, |context| handler.on_rooms_lost(context, &lost));
            }
        }
        if changed {
            self.write_recovery_record(key);
        }
    }
}
