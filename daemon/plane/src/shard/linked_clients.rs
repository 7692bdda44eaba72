//! Clients whose backends decide over them: what is said to those, and what they ask for.
//!
//! A connection has at most one backend, from the first linked namespace that its client asks for. A
//! socket of such a namespace is asked about when all is ready to answer CONNECT, and waits for its
//! backend's word. What the handler does not answer itself goes to the backend.

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use serde::Deserialize;

use super::{
    command::{ConnectionKey, SocketKey},
    rooms::SocketIndex,
    state::{HELD_LIMIT, HeldItem, Socket, State},
    state_machine::Incoming,
};
use crate::{
    admin_events::Bucket,
    event::RoomName,
    linked_servers::{
        Backend, Backends,
        message::{ClientNumber, Entrant, FromBackend, Opened, Packet, ToBackend},
        selector::Wanted,
    },
    protocol::{
        frame::{Frame, bytes_of},
        reason::Reason,
        socket::{self, Envelope, Kind},
    },
    transport::outbox::Keep,
};

/// The backend that a connection has, or that it waits for.
pub(super) struct Line {
    pub(super) backend: Arc<Backend>,
    client: ClientNumber,
    pub(super) since: Instant,
    /// Whether the backend has closed the connection.
    is_over: bool,
}

/// What a socket has to do with its backend.
pub(super) struct Linked {
    /// What the backend keeps with it.
    data: Option<Bytes>,
    /// Whether a client that came back has that again.
    is_whole: bool,
    /// The name under which the backend itself lets the client come back.
    pub(super) pid: Option<Arc<str>>,
    /// Events that the client may send now, if they are limited.
    allowance: Option<Bucket>,
}

/// What a backend answers CONNECT with.
#[derive(Default, Deserialize)]
struct ConnectAnswer {
    sid: Option<String>,
    pid: Option<String>,
}

impl Linked {
    /// A socket on its way in, which may send so many events in a second.
    pub(super) fn new(events: u32) -> Self {
        Self {
            data: None,
            is_whole: false,
            pid: None,
            allowance: (events > 0).then(|| Bucket::new(events, events, Instant::now())),
        }
    }

    /// One that comes back under this id.
    pub(super) fn back(events: u32, backends: &Backends, id: &str) -> Self {
        let kept = backends.meet_again(id);
        Self {
            is_whole: kept.is_some(),
            data: kept.flatten(),
            ..Self::new(events)
        }
    }
}

impl State {
    /// Asks a socket's backend whether it may come in.
    pub(super) fn ask_backend(&mut self, key: SocketKey) {
        let Some(connection) = self.socket(key).map(|socket| socket.connection) else {
            return;
        };
        self.find_backend(connection);
        if let Some(entrant) = self.entrant(key.index) {
            self.tell(connection, ToBackend::Connect(Box::new(entrant)));
        }
    }

    /// Gives a connection to a backend, if it has none.
    fn find_backend(&mut self, key: ConnectionKey) {
        let plane = self.plane.clone();
        let index = self.index;
        let Some(connection) = self.connection(key) else {
            return;
        };
        if connection.line.is_some() {
            return;
        }
        let shown = connection.shown();
        let backend = plane.backends.choose(Wanted::by(&shown.handshake));
        backend.took_over();
        let client = plane.backends.name_client(index);
        backend.say(ToBackend::Open(client, shown));
        connection.line = Some(Box::new(Line {
            backend,
            client,
            since: Instant::now(),
            is_over: false,
        }));
        self.clients.insert(client, key);
    }

    /// Says something to the backend of a connection.
    fn tell(&mut self, key: ConnectionKey, word: ToBackend) {
        if let Some(line) = self.connection(key).and_then(|it| it.line.as_ref()) {
            line.backend.say(word);
        }
    }

    /// What a backend is told of a socket that it has to do with.
    pub(super) fn entrant(&self, index: SocketIndex) -> Option<Entrant> {
        let socket = self.sockets.get(index as usize)?;
        let linked = socket.linked.as_ref()?;
        let connection = self.connections.get(socket.connection as u32 as usize)?;
        if !socket.standing.is_told() {
            return None;
        }
        Some(Entrant {
            client: connection.line.as_ref()?.client,
            namespace: socket.namespace_name.clone(),
            id: socket.id.clone(),
            user: socket.user.clone(),
            auth: socket.auth.clone(),
            rooms: self.named_rooms(index),
            recovered: socket.recovered && linked.is_whole,
            resumed: socket.standing.is_in(),
            data: linked.data.clone(),
        })
    }

    /// A client sent an event that its backend answers.
    pub(super) fn pass_event(
        &mut self,
        key: ConnectionKey,
        index: SocketIndex,
        incoming: Incoming,
    ) {
        let linked = self.sockets[index as usize].linked.as_mut();
        let allowance = linked.and_then(|linked| linked.allowance.as_mut());
        if let Some(at) = allowance.and_then(|allowance| allowance.take_one(Instant::now())) {
            self.wait_until(key, at);
        }
        let (count, data) = (incoming.attachments.len(), &incoming.data);
        let text = socket::text_of_event(&incoming.namespace, incoming.id, count, data);
        self.pass(key, text, incoming.attachments);
    }

    /// A client answered what its backend asked.
    pub(super) fn pass_ack(&mut self, key: ConnectionKey, incoming: Incoming) {
        let (count, data) = (incoming.attachments.len(), &incoming.data);
        let id = incoming.id.unwrap_or_default();
        let text = socket::text_of_ack(&incoming.namespace, id, count, data);
        self.pass(key, text, incoming.attachments);
    }

    fn pass(&mut self, key: ConnectionKey, text: String, attachments: Vec<Bytes>) {
        let packet = Packet { text, attachments };
        let limit = self.plane.backends.rules.queue;
        let Some(line) = self.connection(key).and_then(|it| it.line.as_ref()) else {
            return;
        };
        if !line.backend.pass(line.client, packet, limit) {
            self.wait_for_room(key);
        }
    }

    /// Somebody else than the backend changed a socket's rooms.
    pub(super) fn tell_rooms(&mut self, key: SocketKey, room: &Arc<str>, joined: bool) {
        let Some(socket) = self.socket(key) else {
            return;
        };
        if socket.linked.is_none() || !socket.standing.is_in() {
            return;
        }
        let (connection, namespace) = (socket.connection, socket.namespace_name.clone());
        let Some(line) = self.connection(connection).and_then(|it| it.line.as_ref()) else {
            return;
        };
        let rooms = vec![room.clone()];
        line.backend.say(match joined {
            true => ToBackend::Joined(line.client, namespace, rooms),
            false => ToBackend::Left(line.client, namespace, rooms),
        });
    }

    /// A socket is about to leave its rooms and go.
    pub(super) fn tell_gone(&mut self, index: SocketIndex, reason: Reason) {
        let Some(was) = self.entrant(index) else {
            return;
        };
        let socket = &self.sockets[index as usize];
        let connection = socket.connection;
        if was.resumed && socket.has_record() && reason.is_recoverable() {
            self.plane.backends.part(was.id.clone(), was.data.clone());
        }
        let gone = ToBackend::Gone {
            client: was.client,
            namespace: was.namespace.clone(),
            reason,
            was: was.resumed.then(|| Box::new(was)),
        };
        self.tell(connection, gone);
    }

    /// A connection has changed over to a WebSocket.
    pub(super) fn tell_upgraded(&mut self, key: ConnectionKey) {
        if let Some(line) = self.connection(key).and_then(|it| it.line.as_ref()) {
            line.backend.say(ToBackend::Upgraded(line.client));
        }
    }

    /// A connection ends.
    pub(super) fn end_line(&mut self, line: &Line, was: Opened, reason: Reason) {
        line.backend.gave_up();
        self.clients.remove(&line.client);
        line.backend.say(ToBackend::Closed {
            client: line.client,
            reason,
            was: Some(was),
        });
    }

    /// What a backend asks for, in order. One that has lost a client has no say over it.
    pub(crate) fn asked_by_backend(
        &mut self,
        backend: u64,
        wishes: Vec<(ClientNumber, FromBackend)>,
    ) {
        for (client, wish) in wishes {
            let Some(&key) = self.clients.get(&client) else {
                continue;
            };
            let line = self.connection(key).and_then(|it| it.line.as_ref());
            if line.is_none_or(|line| line.backend.number != backend) {
                continue;
            }
            match wish {
                FromBackend::Packet { packet, volatile } => self.said(key, packet, volatile),
                FromBackend::Close => {
                    if let Some(line) = self.connection(key).and_then(|it| it.line.as_mut()) {
                        line.is_over = true;
                    }
                    self.close_if_over(key);
                }
                FromBackend::Join(namespace, rooms) => self.put(key, &namespace, &rooms, true),
                FromBackend::Leave(namespace, rooms) => self.put(key, &namespace, &rooms, false),
                FromBackend::Keep(namespace, data) => {
                    let index = self.socket_in(key, &namespace);
                    let socket = index.and_then(|index| self.sockets.get_mut(index as usize));
                    if let Some(linked) = socket.and_then(|socket| socket.linked.as_mut()) {
                        linked.data = Some(data);
                    }
                }
            }
        }
    }

    /// A backend sends a client a packet.
    fn said(&mut self, key: ConnectionKey, packet: Packet, volatile: bool) {
        let Ok(envelope) = socket::envelope(&packet.text) else {
            return tracing::warn!("a backend sent what is no packet");
        };
        let Some(index) = self.socket_in(key, envelope.namespace) else {
            return self.deny(key, &envelope);
        };
        if self.sockets[index as usize].linked.is_none() {
            return;
        }
        let socket = self.socket_key(index);
        let mut text = Frame::from_parts(&["4", &packet.text]);
        match envelope.kind {
            Kind::Connect => return self.let_in_by_backend(socket, envelope.data),
            Kind::ConnectError => {
                self.send(key, &[text], Keep::Always);
                return self.was_refused(socket);
            }
            Kind::Disconnect => {
                let socket = &mut self.sockets[index as usize];
                if socket.is_unanswered()
                    && let Some(held) = &mut socket.held
                {
                    held.leave = Some(text);
                    return;
                }
                self.send(key, &[text], Keep::Always);
                return self.end_socket(index, Reason::ServerDisconnect);
            }
            Kind::Event | Kind::BinaryEvent => {
                // Such a client takes any last string for its offset.
                let is_guarded = self.sockets[index as usize].has_record();
                if is_guarded && envelope.id.is_none() && packet.text.ends_with("\"]") {
                    let start = &packet.text[..packet.text.len() - 1];
                    text = Frame::from_parts(&["4", start, ",null]"]);
                }
            }
            Kind::Ack | Kind::BinaryAck => {}
        }
        let attachments = packet.attachments.iter().map(|bytes| Frame::binary(bytes));
        let frames: Vec<Frame> = [text].into_iter().chain(attachments).collect();
        self.tally.deliveries += 1;
        match &mut self.sockets[index as usize].held {
            Some(held) => {
                held.bytes += bytes_of(&frames);
                held.items.push(HeldItem::Frames(frames));
                if held.bytes > HELD_LIMIT {
                    self.close(key, Reason::Unavailable);
                }
            }
            None if volatile => self.send(key, &frames, Keep::Volatile),
            None => self.send(key, &frames, Keep::Always),
        }
    }

    /// A connection ends if its backend has closed it, once all clients that this has let in have their answers.
    pub(super) fn close_if_over(&mut self, key: ConnectionKey) {
        let line = self.connection(key).and_then(|it| it.line.as_ref());
        let is_over = line.is_some_and(|line| line.is_over);
        if is_over && !self.sockets_of(key).any(Socket::is_unanswered) {
            self.close(key, Reason::ForcedClose);
        }
    }

    /// A backend lets a client in that has left the namespace meanwhile.
    fn deny(&mut self, key: ConnectionKey, envelope: &Envelope<'_>) {
        if envelope.kind != Kind::Connect {
            return;
        }
        if let Some(line) = self.connection(key).and_then(|it| it.line.as_ref()) {
            line.backend.say(ToBackend::Gone {
                client: line.client,
                namespace: envelope.namespace.into(),
                reason: Reason::ClientDisconnect,
                was: None,
            });
        }
    }

    fn let_in_by_backend(&mut self, key: SocketKey, answer: &str) {
        let Some(socket) = self.socket(key) else {
            return;
        };
        let Some(linked) = &mut socket.linked else {
            return;
        };
        if socket.standing.is_in() {
            // By the word of another.
            return;
        }
        let answer: ConnectAnswer = serde_json::from_str(answer).unwrap_or_default();
        linked.pid = answer.pid.map(Arc::from);
        if let Some(id) = answer.sid.filter(|id| **id != *socket.id) {
            self.rename(key.index, id.into());
            self.keep_record(key);
        }
        self.let_on(key);
    }

    /// The client comes back under the id that its backend knew it by.
    fn rename(&mut self, index: SocketIndex, id: Arc<str>) {
        let socket = &mut self.sockets[index as usize];
        let old = std::mem::replace(&mut socket.id, id.clone());
        if self.by_id.get(&old) == Some(&index) {
            self.by_id.remove(&old);
        }
        self.by_id.insert(id, index);
    }

    fn put(&mut self, connection: ConnectionKey, namespace: &str, rooms: &[String], joins: bool) {
        let Some(index) = self.socket_in(connection, namespace) else {
            return;
        };
        let key = self.socket_key(index);
        let mut changed = false;
        for room in rooms {
            let Some(socket) = self.socket(key) else {
                return;
            };
            // Its own room a socket is always in.
            if **room == *socket.id && self.plane.ids.is_own(room) {
                continue;
            }
            changed |= match RoomName::new(room.as_str()) {
                Ok(room) if joins => self.join_again(key, &room),
                Ok(room) => self.leave_once_kept(key, &room),
                // The link has complained of it.
                Err(_) => false,
            };
        }
        if changed {
            self.keep_record(key);
        }
    }
}
