//! A shard's side of linked namespaces: forwards client traffic to linked servers and applies their
//! commands.
//!
//! A connection has at most one server, assigned at its first CONNECT to a linked namespace. The
//! server is asked for approval as the last step before the CONNECT reply. Events that the handler
//! does not handle go to the server.

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use serde::Deserialize;

use super::{
    command::{ConnectionKey, SocketKey},
    rooms::SocketIndex,
    state::{BufferedItem, MAX_BUFFERED_BYTES, ShardState, Socket},
    state_machine::IncomingPacket,
};
use crate::{
    admin_events::TokenBucket,
    event::RoomName,
    linked_servers::{
        LinkedServer, LinkedServers,
        message::{
            ClientCommand, ClientNumber, ConnectionInfo, LinkedSocketInfo, Packet, ToServer,
        },
        selector::ServerSelector,
    },
    protocol::{
        frame::{Frame, total_ws_len},
        reason::Reason,
        socket::{self, Envelope, Kind},
    },
    transport::outbox::DropPolicy,
};

/// A connection's assignment to a linked server, which may be lost or the placeholder.
pub(super) struct ServerBinding {
    pub(super) server: Arc<LinkedServer>,
    client: ClientNumber,
    pub(super) bound_at: Instant,
    /// Whether the server has asked to close the connection.
    close_requested: bool,
}

/// State of a socket in a linked namespace.
pub(super) struct LinkedSocket {
    /// The server's `socket.data`.
    data: Option<Bytes>,
    /// Whether `data` was restored for a recovered socket.
    is_data_restored: bool,
    /// The `pid` that the server issued for its own recovery.
    pub(super) pid: Option<Arc<str>>,
    /// Rate limiter for the client's events, if they are limited.
    rate_limiter: Option<TokenBucket>,
}

/// Payload of a linked server's CONNECT reply.
#[derive(Default, Deserialize)]
struct ConnectReply {
    sid: Option<String>,
    pid: Option<String>,
}

impl LinkedSocket {
    /// Creates the state of a new socket. An `events_per_second` of 0 means no limit.
    pub(super) fn new(events_per_second: u32) -> Self {
        Self {
            data: None,
            is_data_restored: false,
            pid: None,
            rate_limiter: (events_per_second > 0)
                .then(|| TokenBucket::new(events_per_second, events_per_second, Instant::now())),
        }
    }

    /// Creates the state of a recovered socket, restoring its retained data.
    pub(super) fn recovered(events_per_second: u32, servers: &LinkedServers, id: &str) -> Self {
        let retained = servers.take_retained_data(id);
        Self {
            is_data_restored: retained.is_some(),
            data: retained.flatten(),
            ..Self::new(events_per_second)
        }
    }
}

impl ShardState {
    /// Asks a socket's linked server to approve its CONNECT.
    pub(super) fn request_server_approval(&mut self, key: SocketKey) {
        let Some(connection) = self.socket(key).map(|socket| socket.connection) else {
            return;
        };
        self.assign_server(connection);
        if let Some(info) = self.linked_socket_info(key.index) {
            self.send_to_server(connection, ToServer::Connect(Box::new(info)));
        }
    }

    /// Assigns a server to a connection that has none.
    fn assign_server(&mut self, key: ConnectionKey) {
        let plane = self.plane.clone();
        let index = self.index;
        let Some(connection) = self.connection(key) else {
            return;
        };
        if connection.server_binding.is_some() {
            return;
        }
        let info = connection.info();
        let server = plane
            .linked_servers
            .find_or_placeholder(ServerSelector::from_handshake(&info.handshake));
        server.add_client();
        let client = plane.linked_servers.allocate_client_number(index);
        server.send(ToServer::Open(client, info));
        connection.server_binding = Some(Box::new(ServerBinding {
            server,
            client,
            bound_at: Instant::now(),
            close_requested: false,
        }));
        self.by_client_number.insert(client, key);
    }

    /// Queues a message for a connection's server, if it has one.
    fn send_to_server(&mut self, key: ConnectionKey, message: ToServer) {
        if let Some(binding) = self
            .connection(key)
            .and_then(|it| it.server_binding.as_ref())
        {
            binding.server.send(message);
        }
    }

    /// Describes a socket for its server. Returns `None` if the socket is not linked or not yet
    /// announced.
    pub(super) fn linked_socket_info(&self, index: SocketIndex) -> Option<LinkedSocketInfo> {
        let socket = self.sockets.get(index as usize)?;
        let linked = socket.linked.as_ref()?;
        let connection = self.connections.get(socket.connection as u32 as usize)?;
        if !socket.phase.is_known_to_app() {
            return None;
        }
        Some(LinkedSocketInfo {
            client: connection.server_binding.as_ref()?.client,
            namespace: socket.namespace_name.clone(),
            id: socket.id.clone(),
            user: socket.user.clone(),
            auth: socket.auth.clone(),
            rooms: self.named_rooms(index),
            recovered: socket.recovered && linked.is_data_restored,
            resumed: socket.phase.is_admitted(),
            data: linked.data.clone(),
        })
    }

    /// Forwards a client's event to its server, and pauses the client when it reaches its rate
    /// limit.
    pub(super) fn forward_event(
        &mut self,
        key: ConnectionKey,
        index: SocketIndex,
        incoming: IncomingPacket,
    ) {
        let linked = self.sockets[index as usize].linked.as_mut();
        let rate_limiter = linked.and_then(|linked| linked.rate_limiter.as_mut());
        if let Some(at) =
            rate_limiter.and_then(|rate_limiter| rate_limiter.take_one(Instant::now()))
        {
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
        let Some(binding) = self
            .connection(key)
            .and_then(|it| it.server_binding.as_ref())
        else {
            return;
        };
        if !binding.server.forward_packet(binding.client, packet, limit) {
            self.pause_for_queue_space(key);
        }
    }

    /// Notifies the server of a join or leave that it did not request.
    pub(super) fn notify_room_change(&mut self, key: SocketKey, room: &Arc<str>, joined: bool) {
        let Some(socket) = self.socket(key) else {
            return;
        };
        if socket.linked.is_none() || !socket.phase.is_admitted() {
            return;
        }
        let (connection, namespace) = (socket.connection, socket.namespace_name.clone());
        let Some(binding) = self
            .connection(connection)
            .and_then(|it| it.server_binding.as_ref())
        else {
            return;
        };
        let rooms = vec![room.clone()];
        binding.server.send(match joined {
            true => ToServer::Joined(binding.client, namespace, rooms),
            false => ToServer::Left(binding.client, namespace, rooms),
        });
    }

    /// Notifies the server of a disconnect. Call before the socket leaves its rooms.
    pub(super) fn notify_disconnect(&mut self, index: SocketIndex, reason: Reason) {
        let Some(snapshot) = self.linked_socket_info(index) else {
            return;
        };
        let socket = &self.sockets[index as usize];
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
        self.send_to_server(connection, gone);
    }

    /// Notifies the server that a connection upgraded to WebSocket.
    pub(super) fn notify_upgrade(&mut self, key: ConnectionKey) {
        if let Some(binding) = self
            .connection(key)
            .and_then(|it| it.server_binding.as_ref())
        {
            binding.server.send(ToServer::Upgraded(binding.client));
        }
    }

    /// Releases a closed connection from its server, and notifies the server.
    pub(super) fn unbind_server(
        &mut self,
        binding: &ServerBinding,
        snapshot: ConnectionInfo,
        reason: Reason,
    ) {
        binding.server.remove_client();
        self.by_client_number.remove(&binding.client);
        binding.server.send(ToServer::Closed {
            client: binding.client,
            reason,
            snapshot: Some(snapshot),
        });
    }

    /// Applies a server's commands in order. Ignores those for clients that have failed over to
    /// another server.
    pub(crate) fn apply_client_commands(
        &mut self,
        server: u64,
        commands: Vec<(ClientNumber, ClientCommand)>,
    ) {
        for (client, command) in commands {
            let Some(&key) = self.by_client_number.get(&client) else {
                continue;
            };
            let binding = self
                .connection(key)
                .and_then(|it| it.server_binding.as_ref());
            if binding.is_none_or(|binding| binding.server.number != server) {
                continue;
            }
            match command {
                ClientCommand::Packet { packet, volatile } => {
                    self.handle_server_packet(key, packet, volatile)
                }
                ClientCommand::Close => {
                    if let Some(binding) = self
                        .connection(key)
                        .and_then(|it| it.server_binding.as_mut())
                    {
                        binding.close_requested = true;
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
                    let socket = index.and_then(|index| self.sockets.get_mut(index as usize));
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
            return self.reject_stale_connect(key, &envelope);
        };
        if self.sockets[index as usize].linked.is_none() {
            return;
        }
        let socket = self.socket_key(index);
        let mut text = Frame::from_parts(&["4", &packet.text]);
        match envelope.kind {
            Kind::Connect => return self.handle_server_connect(socket, envelope.data),
            Kind::ConnectError => {
                self.send(key, &[text], DropPolicy::Never);
                return self.finish_rejection(socket);
            }
            Kind::Disconnect => {
                let socket = &mut self.sockets[index as usize];
                if socket.awaits_connect_reply()
                    && let Some(held) = &mut socket.connect_buffer
                {
                    held.disconnect = Some(text);
                    return;
                }
                self.send(key, &[text], DropPolicy::Never);
                return self.end_socket(index, Reason::ServerDisconnect);
            }
            Kind::Event | Kind::BinaryEvent => {
                // A client with a `pid` takes any trailing string for its offset, so append a
                // `null`.
                let has_pid = self.sockets[index as usize].has_record();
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
        match &mut self.sockets[index as usize].connect_buffer {
            Some(held) => {
                held.bytes += total_ws_len(&frames);
                held.items.push(BufferedItem::Frames(frames));
                if held.bytes > MAX_BUFFERED_BYTES {
                    self.close(key, Reason::Unavailable);
                }
            }
            None if volatile => self.send(key, &frames, DropPolicy::Volatile),
            None => self.send(key, &frames, DropPolicy::Never),
        }
    }

    /// Closes a connection that its server asked to close, once all approved sockets have their
    /// CONNECT replies.
    pub(super) fn close_if_requested(&mut self, key: ConnectionKey) {
        let binding = self
            .connection(key)
            .and_then(|it| it.server_binding.as_ref());
        let close_requested = binding.is_some_and(|binding| binding.close_requested);
        if close_requested && !self.sockets_of(key).any(Socket::awaits_connect_reply) {
            self.close(key, Reason::ForcedClose);
        }
    }

    /// Reports a disconnect to a server that approved a CONNECT after the client had left the
    /// namespace.
    fn reject_stale_connect(&mut self, key: ConnectionKey, envelope: &Envelope<'_>) {
        if envelope.kind != Kind::Connect {
            return;
        }
        if let Some(binding) = self
            .connection(key)
            .and_then(|it| it.server_binding.as_ref())
        {
            binding.server.send(ToServer::Disconnected {
                client: binding.client,
                namespace: envelope.namespace.into(),
                reason: Reason::ClientDisconnect,
                snapshot: None,
            });
        }
    }

    fn handle_server_connect(&mut self, key: SocketKey, reply: &str) {
        let Some(socket) = self.socket(key) else {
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
            self.change_socket_id(key.index, id.into());
            self.write_record(key);
        }
        self.approve(key);
    }

    /// Changes a socket's id to the one under which its server recovered it.
    fn change_socket_id(&mut self, index: SocketIndex, id: Arc<str>) {
        let socket = &mut self.sockets[index as usize];
        let old = std::mem::replace(&mut socket.id, id.clone());
        if self.by_id.get(&old) == Some(&index) {
            self.by_id.remove(&old);
        }
        self.by_id.insert(id, index);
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
        let key = self.socket_key(index);
        let mut changed = false;
        for room in rooms {
            let Some(socket) = self.socket(key) else {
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
