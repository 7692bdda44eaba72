//! What one shard owns: its connections, their sockets, its part of every room. One thread
//! has it at a time, as a rule the shard's (`loan`); nothing in it is locked.
//!
//! **Invariant:** a connection ends in `State::close` and a socket in `State::end_socket`, both in
//! `ending`; nothing else removes them.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Instant,
};

use bytes::Bytes;
use serde_json::value::RawValue;
use slab::Slab;

use super::{
    admin_events::Watched,
    app_admission::Standing,
    closing_handshake::Goodbyes,
    coalesce::Run,
    command::{ConnectionKey, Load, SocketKey, Tally, Waiting},
    conflate::Conflations,
    connection::{Connection, Room, Terms},
    context::Plane,
    interest_barrier::Registering,
    linked_clients::Linked,
    rooms::{Joined, Left, MAX_ROOMS_PER_SOCKET, Rooms, SocketIndex},
    snapshot_buffer::Settling,
    state_machine::{Action, Machine},
    timers::{Due, Timers},
};
use crate::{
    event::{AckCall, Emit, NamespaceId, RoomClass},
    handler::{Handshake, SocketView},
    linked_servers::message::ClientNumber,
    protocol::{
        engine,
        frame::Frame,
        poll_response::PollAnswer,
        reason::{Reason, Transport},
    },
    recovery::{
        copies::Copies,
        socket_state::{Following, HeldRecord, Leaver},
    },
    room_index::Person,
    transport::{
        outbox::{Keep, Outbox},
        reader::Readers,
    },
};

/// Bytes of events held back for a socket until its CONNECT is answered.
pub(super) const HELD_LIMIT: usize = 4 << 20;

/// Longer than any admission takes from the look at the session to the socket.
const ADMISSION: std::time::Duration = std::time::Duration::from_secs(60);

/// A client in one namespace.
pub(crate) struct Socket {
    /// Tells it from earlier users of its index.
    pub(super) generation: u32,
    pub(super) id: Arc<str>,
    pub(super) namespace: NamespaceId,
    pub(super) namespace_name: Arc<str>,
    pub(super) connection: ConnectionKey,
    pub(super) user: Option<Arc<str>>,
    pub(super) session: Option<Arc<str>>,
    pub(super) expires_ms: Option<u64>,
    pub(super) recovered: bool,
    /// Present if it is in recoverable rooms, or if the client was given a `pid`.
    pub(super) following: Option<Box<Following>>,
    /// The latest of its joins that the peers are told of; 0 if there are no peers.
    pub(super) announced: u64,
    /// Emits that arrive before CONNECT is answered.
    pub(super) held: Option<HeldBack>,
    /// Work whose effects are to come before what its rooms are sent, and what is held back for it.
    pub(super) settling: Option<Box<Settling>>,
    /// Emits that wait for this client's acknowledgement, by packet id.
    pub(super) acks: HashMap<u64, Arc<AckCall>>,
    /// Its CONNECT payload, if the handler keeps it.
    pub(super) auth: Option<Box<RawValue>>,
    /// Whether it was let in.
    pub(super) standing: Standing,
    /// Present if a backend decides over it.
    pub(super) linked: Option<Box<Linked>>,
}

impl Socket {
    /// The client's record, if it was given a `pid`.
    pub(super) fn record(&self) -> Option<&HeldRecord> {
        self.following.as_ref()?.held.as_ref()
    }

    /// Whether it was: then events carry what it is to return.
    pub(super) fn has_record(&self) -> bool {
        self.record().is_some()
    }

    /// Whether it was let in and waits for the answer to its CONNECT.
    pub(super) fn is_unanswered(&self) -> bool {
        self.held.is_some() && self.standing.is_in()
    }

    /// Whether its rooms or its record are being seen to.
    pub(super) fn is_writing(&self) -> bool {
        let following = self.following.as_ref();
        following.is_some_and(|following| following.is_writing())
    }
}

/// What is held back for a socket, in order.
#[derive(Default)]
pub(super) struct HeldBack {
    pub(super) items: Vec<HeldItem>,
    pub(super) bytes: usize,
    /// The backend's DISCONNECT, which comes behind all that.
    pub(super) leave: Option<Frame>,
}

/// One thing that is held back.
pub(super) enum HeldItem {
    /// To one of its rooms.
    Emit(Arc<Emit>),
    /// From its backend, to it alone.
    Frames(Vec<Frame>),
}

/// What a polling connection that the server closed is still to be told, by one poll after the other.
pub(super) struct LastWords {
    pub(super) answers: VecDeque<PollAnswer>,
    pub(super) until: Instant,
}

/// Everything a shard owns.
pub struct State {
    pub(crate) plane: Arc<Plane>,
    /// This shard's number.
    pub(crate) index: usize,
    /// Its figures, for others.
    pub load: Arc<Load>,
    /// Figures since the start; published to `load` at the end of each turn.
    pub(super) tally: Tally,
    pub(super) connections: Slab<Connection>,
    pub(super) by_sid: HashMap<Arc<str>, ConnectionKey>,
    /// Connections that have a backend, or wait for one, as it knows them.
    pub(super) clients: HashMap<ClientNumber, ConnectionKey>,
    pub(super) sockets: Slab<Socket>,
    pub(super) by_id: HashMap<Arc<str>, SocketIndex>,
    /// Sockets whose client has a record, by the record's name for the connection.
    pub(super) by_home: HashMap<u64, SocketIndex>,
    pub(super) rooms: Rooms,
    /// Number of joins refused at a socket's room limit; logged at each power of two.
    refused_joins: u64,
    pub(super) conflations: Conflations<Arc<Emit>>,
    pub(super) copies: Copies,
    pub(super) timers: Timers,
    /// Connections with something to write.
    pub(super) dirty: Vec<ConnectionKey>,
    /// Since when emits of this turn are on their way, of those that the next flush writes.
    pub(super) unwritten: Vec<Instant>,
    /// Whether a flush is under way, between two of its slices.
    pub(super) flushing: bool,
    /// Deliveries when the last flush began.
    pub(super) flushed_at: u64,
    /// Marks of sockets that an emit has reached already; equal to `mark` means reached.
    pub(super) marks: Vec<u32>,
    pub(super) mark: u32,
    /// The sockets of the emit being delivered; kept for its capacity.
    pub(super) targets: Vec<SocketIndex>,
    /// Sockets whose rooms the peers do not know of yet, in the order of their joins.
    pub(super) registering: VecDeque<Registering>,
    /// Work that the control plane has no room for yet.
    pub(super) backlog: VecDeque<Waiting>,
    /// What WebSockets are read with.
    pub(super) readers: Readers,
    /// Emits of this turn that may be joined with the next one.
    pub(super) run: Run,
    generation: u32,
    pub(super) last_words: HashMap<Arc<str>, LastWords>,
    /// Sessions that ended a short while ago, with whom they belong to now: a client that was being let
    /// in meanwhile must not come in under one, unless it is that user.
    pub(super) ended: HashMap<String, (Instant, Option<String>)>,
    /// Present while somebody looks by the admin UI.
    pub(super) watched: Option<Box<Watched>>,
    /// Records of sockets that are gone, for the control plane.
    pub(super) leavers: Vec<Leaver>,
    /// WebSockets that are closed and still have something to say.
    pub(super) goodbyes: Goodbyes,
    /// Notified when something became dirty outside a turn.
    pub(super) wake: Arc<tokio::sync::Notify>,
    /// Whether a task of the shard is at work, which writes what it leads to itself.
    pub(super) stepping: bool,
    /// Whether the loop holds commands that it has not carried out.
    pub(super) holds_commands: bool,
    /// Whether the shard's thread sleeps, and others may work with this.
    pub(super) is_lent: bool,
    /// Until when the loop sleeps, if nobody wakes it.
    pub(super) sleeps_until: Instant,
}

impl State {
    /// On the shard's thread, within its runtime.
    pub(super) fn new(
        plane: Arc<Plane>,
        index: usize,
        load: Arc<Load>,
        wake: Arc<tokio::sync::Notify>,
    ) -> Self {
        Self {
            readers: Readers::new(plane.settings.payload),
            plane,
            index,
            load,
            tally: Tally::default(),
            connections: Slab::new(),
            by_sid: HashMap::new(),
            clients: HashMap::new(),
            sockets: Slab::new(),
            by_id: HashMap::new(),
            by_home: HashMap::new(),
            rooms: Rooms::default(),
            refused_joins: 0,
            conflations: Conflations::new(Instant::now()),
            copies: Copies::default(),
            timers: Timers::default(),
            dirty: Vec::new(),
            unwritten: Vec::new(),
            flushing: false,
            flushed_at: 0,
            marks: Vec::new(),
            mark: 0,
            targets: Vec::new(),
            registering: VecDeque::new(),
            backlog: VecDeque::new(),
            run: Run::default(),
            generation: 0,
            last_words: HashMap::new(),
            ended: HashMap::new(),
            watched: None,
            leavers: Vec::new(),
            goodbyes: Goodbyes::here(),
            wake,
            stepping: false,
            holds_commands: false,
            is_lent: false,
            sleeps_until: Instant::now(),
        }
    }

    /// Whether commands wait that have come before whatever is done now.
    pub(crate) fn has_commands(&self) -> bool {
        let mailbox = &self.plane.shards[self.index].mailbox;
        self.holds_commands || mailbox.capacity() < mailbox.max_capacity()
    }

    /// Lets a task of the shard do something, and writes at once what that leads to. The loop is woken only if
    /// there is something left for it.
    pub fn step<T>(&mut self, act: impl FnOnce(&mut Self) -> T) -> T {
        self.stepping = true;
        let done = act(self);
        self.flush_asked();
        self.stepping = false;
        let is_due = |at: Instant| at < self.sleeps_until;
        if !self.dirty.is_empty()
            || !self.leavers.is_empty()
            || self.timers.next().is_some_and(is_due)
        {
            self.wake.notify_one();
        }
        self.load.publish(&self.tally);
        done
    }

    /// Opens a connection; its handshake packet waits in the outbox, behind `preface`.
    pub fn open(
        &mut self,
        transport: Transport,
        raw: bool,
        handshake: Arc<Handshake>,
        terms: Terms,
        preface: Option<Bytes>,
    ) -> ConnectionKey {
        let now = Instant::now();
        let plane = self.plane.clone();
        let sid = plane.ids.connection(self.index);
        let upgrades: &[&str] = match transport {
            Transport::Polling => &plane.settings.upgrades,
            Transport::WebSocket => &[],
        };
        let hello = engine::Handshake {
            sid: &sid,
            upgrades,
            ping_interval: plane.settings.timing.ping_interval,
            ping_timeout: plane.settings.timing.ping_timeout,
            max_payload: plane.settings.payload,
        };
        let mut outbox = Outbox::default();
        if let Some(preface) = preface {
            outbox.push_control(preface);
        }
        outbox.push(hello.packet(), Keep::Always, 0);
        self.tally.waiting(0, outbox.bytes());
        self.tally.polling += usize::from(transport == Transport::Polling);
        self.generation = self.generation.wrapping_add(1);
        let mut machine = Machine::new(transport, raw, &plane.settings.timing, now);
        if terms == Terms::RecoveryOnly {
            machine.hurry(now);
        }
        if !self.has_chores() {
            self.wake.notify_one();
        }
        let slot = self.connections.insert(Connection {
            generation: self.generation,
            sid: sid.clone(),
            machine,
            outbox,
            websocket: None,
            probe: None,
            poll: None,
            post: None,
            sockets: Vec::new(),
            joining: Vec::new(),
            line: None,
            pause: None,
            armed: None,
            dirty: false,
            handshake,
            terms,
            opened: now,
            written_early: 0,
            behind: None,
        });
        let key = connection_key(slot, self.generation);
        self.by_sid.insert(sid, key);
        self.load.connections.fetch_add(1, Relaxed);
        self.rearm(key);
        key
    }

    /// How much may wait for one client now.
    pub(super) fn room(&self) -> Room {
        /// Of what a client may keep waiting for long, while it reads.
        const TIMES: usize = 8;
        /// Bytes that wait on the whole shard: beyond it nobody has more than the limit.
        const SPARE: usize = 256 << 20;
        let limit = self.plane.settings.outbox;
        let times = if self.tally.outbox_bytes < SPARE {
            TIMES
        } else {
            1
        };
        Room {
            limit,
            most: limit.saturating_mul(times),
        }
    }

    /// The connection of a key, if it is still that one.
    pub(super) fn connection(&mut self, key: ConnectionKey) -> Option<&mut Connection> {
        connection_of(&mut self.connections, key)
    }

    /// The socket of a key, if it is still that one.
    pub(super) fn socket(&mut self, key: SocketKey) -> Option<&mut Socket> {
        let socket = self.sockets.get_mut(key.index as usize)?;
        (socket.generation == key.generation).then_some(socket)
    }

    /// What a socket has of recoverable rooms, if it is still that one.
    pub(super) fn following(&mut self, key: SocketKey) -> Option<&mut Following> {
        self.socket(key)?.following.as_deref_mut()
    }

    /// The sockets of a connection.
    pub(super) fn sockets_of(&self, key: ConnectionKey) -> impl Iterator<Item = &Socket> {
        let connection = self.connections.get(key as u32 as usize);
        let sockets = connection.into_iter().flat_map(|it| &it.sockets);
        sockets.filter_map(|(_, index)| self.sockets.get(*index as usize))
    }

    /// The keys of the sockets that are wanted.
    pub(super) fn keys(&self, wanted: impl Fn(SocketIndex, &Socket) -> bool) -> Vec<SocketKey> {
        let sockets = self.sockets.iter();
        let sockets = sockets.map(|(index, socket)| (index as SocketIndex, socket));
        let wanted = sockets.filter(|(index, socket)| wanted(*index, socket));
        wanted.map(|(index, _)| self.socket_key(index)).collect()
    }

    /// The key of a socket that exists.
    pub(super) fn socket_key(&self, index: SocketIndex) -> SocketKey {
        SocketKey {
            index,
            generation: self.sockets[index as usize].generation,
        }
    }

    /// A number for a new socket.
    pub(super) fn next_generation(&mut self) -> u32 {
        self.generation = self.generation.wrapping_add(1);
        self.generation
    }

    /// All connections, in a random order: those who came together shall not leave together.
    pub(super) fn connection_keys(&self) -> Vec<ConnectionKey> {
        let mut keys: Vec<(&Arc<str>, ConnectionKey)> =
            self.by_sid.iter().map(|(sid, key)| (sid, *key)).collect();
        keys.sort_unstable();
        keys.into_iter().map(|(_, key)| key).collect()
    }

    /// Whether a client is changing over to WebSocket: it polls no more, and waits for nothing else.
    pub(super) fn is_upgrading(&mut self, key: ConnectionKey) -> bool {
        self.connection(key)
            .is_some_and(|connection| connection.machine.is_upgrading())
    }

    /// Whether any client is.
    pub(super) fn has_upgrades(&self) -> bool {
        let mut connections = self.connections.iter();
        connections.any(|(_, connection)| connection.machine.is_upgrading())
    }

    /// Sets a connection's timer to its machine's next deadline.
    pub(super) fn rearm(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connection(key) else {
            return;
        };
        let (from, to) = (connection.armed, connection.machine.deadline());
        connection.armed = to;
        self.timers.rearm(Due::Connection(key), from, to);
    }

    /// Does what is due; returns when the next is.
    pub(super) fn tick(&mut self, now: Instant) -> Option<Instant> {
        while let Some(due) = self.timers.pop(now) {
            match due {
                Due::Connection(key) => {
                    if let Some(connection) = self.connection(key) {
                        connection.armed = None;
                    }
                    self.tick_connection(key, now);
                }
                Due::Unread(key) => self.read_on(key, now),
                Due::Room(room) => self.conflated_due(room, now),
            }
        }
        self.timers.next()
    }

    pub(super) fn tick_connection(&mut self, key: ConnectionKey, now: Instant) {
        let timing = self.plane.settings.timing;
        let Some(connection) = self.connection(key) else {
            return;
        };
        let mut actions = Vec::new();
        connection.machine.tick(&timing, now, &mut actions);
        self.act(key, actions);
        self.rearm(key);
    }

    /// Whether the loop's turn at a sweep could find anything. If not, it sleeps until somebody wakes it.
    pub(super) fn has_chores(&self) -> bool {
        !self.connections.is_empty()
            || !self.last_words.is_empty()
            || !self.ended.is_empty()
            || !self.leavers.is_empty()
    }

    /// Chores of once a second: expired sessions, polls that nobody fetched.
    pub(super) fn sweep(&mut self, now: Instant, now_ms: u64) {
        self.last_words.retain(|_, words| words.until > now);
        self.ended.retain(|_, (at, _)| now < *at + ADMISSION);
        self.give_up_waiting(now);
        let slow = self.connections.iter().filter(|(_, it)| it.is_slow(now));
        let slow: Vec<_> = slow
            .map(|(slot, it)| connection_key(slot, it.generation))
            .collect();
        for key in slow {
            self.queued(key, Some(Reason::SlowReader));
        }
        for (_, socket) in &mut self.sockets {
            socket.acks.retain(|_, call| !call.reports.is_closed());
        }
        for key in self.keys(|_, socket| socket.expires_ms.is_some_and(|at| at <= now_ms)) {
            self.disconnect(key, false);
        }
    }

    /// Puts a socket into a room.
    pub(super) fn join(&mut self, index: SocketIndex, room: &Arc<str>) -> bool {
        let socket = &self.sockets[index as usize];
        let (namespace, name) = (socket.namespace, &socket.namespace_name);
        let plane = &self.plane;
        let joined = self.rooms.join(namespace, room, index);
        if joined == Joined::TooMany {
            self.refused_joins += 1;
            if self.refused_joins.is_power_of_two() {
                let (socket, limit) = (&*socket.id, MAX_ROOMS_PER_SOCKET);
                tracing::warn!(
                    socket,
                    limit,
                    "a join was refused: the socket is in too many rooms"
                );
            }
        }
        if matches!(joined, Joined::Already | Joined::TooMany) {
            return false;
        }
        let class = plane.handler.class(name, room);
        if joined == Joined::First {
            let announce = || {
                let announced = plane.peers.joined(name, room);
                if announced > 0 && matches!(class, RoomClass::Conflated(_)) {
                    plane.peers.firsts.came(name, room);
                }
                announced
            };
            plane
                .board
                .registry
                .add(namespace, room, self.index, announce);
        }
        if let Some((person, socket)) = self.present(index, room) {
            plane.board.presence.enter(person, socket);
        }
        if class == RoomClass::Recoverable {
            let socket = &mut self.sockets[index as usize];
            // What is emitted next is for it, too, though its record may be being written.
            let is_due = socket.standing.is_told();
            let joining = is_due.then(|| plane.recovery.listen(&socket.namespace_name, room));
            let following = socket.following.get_or_insert_default();
            following.join(room, joining);
        }
        let plane = &self.plane;
        if plane.peers.cluster().is_some() {
            // The room's first member may be about to be announced itself.
            let announced = plane.board.registry.announced(namespace, room);
            self.announced(index, announced);
        }
        if self.sockets[index as usize].held.is_none() {
            self.note_joined(index, room);
            self.catch_up(index, namespace, room);
        }
        true
    }

    /// A socket's user in a room whose members are told who is there.
    pub(super) fn present(
        &self,
        index: SocketIndex,
        room: &Arc<str>,
    ) -> Option<(Person, &Arc<str>)> {
        let socket = self.sockets.get(index as usize)?;
        let (namespace, user) = (&socket.namespace_name, socket.user.as_ref()?);
        let is_told = self.plane.handler.has_presence(namespace, room);
        let person = || Person {
            namespace: namespace.clone(),
            room: room.clone(),
            user: user.clone(),
        };
        is_told.then(|| (person(), &socket.id))
    }

    /// Takes a socket out of a room.
    pub(super) fn leave(&mut self, index: SocketIndex, room: &str) -> bool {
        let namespace = self.sockets[index as usize].namespace;
        match self.rooms.leave(namespace, room, index) {
            Left::Not => return false,
            Left::Member => {}
            Left::Last => self.room_emptied(namespace, room),
        }
        if let Some((person, _)) = self.present(index, &Arc::from(room)) {
            self.plane.board.presence.leave(&person);
        }
        self.note_left(index, room);
        true
    }

    pub(super) fn room_emptied(&mut self, namespace: NamespaceId, room: &str) {
        let plane = &self.plane;
        let withdraw = || {
            if let Some(name) = plane.board.namespaces.name(namespace) {
                plane.peers.left(&name, room);
            }
        };
        plane
            .board
            .registry
            .remove(namespace, room, self.index, withdraw);
        if let Some((number, at)) = self.conflations.forget(namespace, room) {
            self.timers.rearm(Due::Room(number), Some(at), None);
        }
    }

    /// Calls `look` with what can be known of a socket.
    pub(super) fn with_view<T>(
        &self,
        index: SocketIndex,
        look: impl FnOnce(SocketView<'_>) -> T,
    ) -> Option<T> {
        let socket = self.sockets.get(index as usize)?;
        let connection = self.connections.get(socket.connection as u32 as usize)?;
        Some(look(SocketView {
            id: &socket.id,
            namespace: &socket.namespace_name,
            user: socket.user.as_ref(),
            session: socket.session.as_ref(),
            recovered: socket.recovered,
            auth: socket.auth.as_deref(),
            handshake: &connection.handshake,
            connection: &connection.sid,
            transport: connection.machine.transport(),
        }))
    }

    /// Carries out what a connection's machine decided.
    pub(super) fn act(&mut self, key: ConnectionKey, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Ping => self.ping(key),
                Action::SendProbe(frame) => self.send_probe(key, frame),
                Action::ReleasePoll => self.release_poll(key),
                Action::Upgrade => self.upgrade(key),
                Action::CloseProbe => self.close_probe(key),
                Action::Close(reason) => self.close(key, reason),
                Action::Connect { namespace, auth } => self.handle_connect(key, namespace, auth),
                Action::Leave { namespace } => self.handle_leave(key, &namespace),
                Action::Event(incoming) => self.handle_event(key, incoming),
                Action::Ack(incoming) => self.handle_ack(key, incoming),
                Action::Raw(message) => self.handle_raw(key, message),
            }
        }
    }
}

/// The connection of a key, if it is still that one; leaves the rest of the state free.
pub(super) fn connection_of(
    connections: &mut Slab<Connection>,
    key: ConnectionKey,
) -> Option<&mut Connection> {
    let (slot, generation) = (key as u32 as usize, (key >> 32) as u32);
    connections
        .get_mut(slot)
        .filter(|connection| connection.generation == generation)
}

/// The key of a connection in a slot.
fn connection_key(slot: usize, generation: u32) -> ConnectionKey {
    u64::from(generation) << 32 | slot as u64
}
