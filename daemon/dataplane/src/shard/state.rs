//! The state that one shard owns: connections, sockets and room memberships.
//!
//! It needs no locks, because only one thread has it at a time: the shard's own, or an emitter's
//! during `inline_delivery`.
//!
//! **Invariant:** only `ShardState::close` removes a connection, and only `ShardState::end_socket`
//! removes a socket.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Instant,
};

use bytes::Bytes;
use serde_json::value::RawValue;
use slab::Slab;

use super::{
    admin_events::AdminWatch,
    app_admission::ConnectPhase,
    closing_handshake::ClosingWebSockets,
    coalesce::EmitBatch,
    command::{ConnectionKey, LocalCounters, QueuedJob, ShardMetrics, SocketKey},
    conflate::Conflator,
    connection::{Connection, OutboxLimits, RateLimitClass},
    context::DataPlane,
    interest_barrier::BarrierWaiter,
    linked_clients::LinkedSocket,
    rooms::{JoinOutcome, LeaveOutcome, MAX_ROOMS_PER_SOCKET, Rooms, SocketIndex},
    snapshot_buffer::SnapshotBuffer,
    state_machine::{Action, ConnectionMachine},
    timers::{TimerKey, Timers},
};
use crate::{
    event::{AckRequest, Emit, NamespaceId, RoomClass},
    handler::{Handshake, SocketView},
    linked_servers::message::ClientNumber,
    protocol::{
        engine,
        frame::Frame,
        poll_response::PollResponse,
        reason::{Reason, Transport},
    },
    recovery::{
        copies::CopyTracker,
        socket_state::{OwnedRecord, RecordRelease, RecoveryState},
    },
    room_index::RoomUser,
    transport::{
        outbox::{DropPolicy, Outbox},
        reader::DecoderPool,
    },
};

/// Maximum bytes of events buffered for a socket during its CONNECT or a snapshot.
pub(super) const MAX_BUFFERED_BYTES: usize = 4 << 20;

/// How long an ended session is remembered; longer than any admission takes after its session
/// lookup.
const ENDED_SESSION_TTL: std::time::Duration = std::time::Duration::from_secs(60);

/// A client's membership of one namespace.
pub(crate) struct Socket {
    /// Distinguishes this socket from earlier ones at the same slab index.
    pub(super) generation: u32,
    pub(super) id: Arc<str>,
    pub(super) namespace: NamespaceId,
    pub(super) namespace_name: Arc<str>,
    pub(super) connection: ConnectionKey,
    pub(super) user: Option<Arc<str>>,
    pub(super) session: Option<Arc<str>>,
    pub(super) expires_ms: Option<u64>,
    pub(super) recovered: bool,
    /// Present if the socket has a `pid` or is in recoverable rooms.
    pub(super) recovery: Option<Box<RecoveryState>>,
    /// Highest interest sequence number among the socket's joins; 0 without a cluster.
    pub(super) interest_seq: u64,
    /// Present until the CONNECT is answered; buffers emits that arrive before that.
    pub(super) connect_buffer: Option<ConnectBuffer>,
    /// Present while snapshots are pending.
    pub(super) snapshot_buffer: Option<Box<SnapshotBuffer>>,
    /// Emits that await this client's acknowledgement, by packet id.
    pub(super) acks: HashMap<u64, Arc<AckRequest>>,
    /// The CONNECT payload, if the handler retains it.
    pub(super) auth: Option<Box<RawValue>>,
    /// Progress of the socket's admission.
    pub(super) phase: ConnectPhase,
    /// Present in a linked namespace.
    pub(super) linked: Option<Box<LinkedSocket>>,
}

impl Socket {
    /// Returns the socket's recovery record, if it has a `pid`.
    pub(super) fn record(&self) -> Option<&OwnedRecord> {
        self.recovery.as_ref()?.record.as_ref()
    }

    /// Returns whether the socket has a `pid`, so that its events carry a cursor.
    pub(super) fn has_record(&self) -> bool {
        self.record().is_some()
    }

    /// Returns whether the socket is approved but its CONNECT is not answered yet.
    pub(super) fn awaits_connect_reply(&self) -> bool {
        self.connect_buffer.is_some() && self.phase.is_admitted()
    }

    /// Returns whether a record write or a replay read is in flight.
    pub(super) fn is_writing(&self) -> bool {
        let recovery = self.recovery.as_ref();
        recovery.is_some_and(|recovery| recovery.is_writing())
    }
}

/// Output buffered for a socket until its CONNECT is answered, in order.
#[derive(Default)]
pub(super) struct ConnectBuffer {
    pub(super) items: Vec<BufferedItem>,
    pub(super) bytes: usize,
    /// A DISCONNECT from the linked server, to be sent after `items`.
    pub(super) disconnect: Option<Frame>,
}

/// An entry of a `ConnectBuffer`.
pub(super) enum BufferedItem {
    /// An emit to one of the socket's rooms.
    Emit(Arc<Emit>),
    /// A packet that the linked server sent directly to the socket.
    Frames(Vec<Frame>),
}

/// The responses that a closed polling connection can still fetch, one per poll.
pub(super) struct FinalResponses {
    pub(super) responses: VecDeque<PollResponse>,
    pub(super) expires_at: Instant,
}

/// Everything a shard owns.
pub struct ShardState {
    pub(crate) plane: Arc<DataPlane>,
    /// This shard's index.
    pub(crate) index: usize,
    /// Metrics that the rest of the node can read.
    pub metrics: Arc<ShardMetrics>,
    /// Counters since startup; published to `metrics` at the end of each turn.
    pub(super) counters: LocalCounters,
    pub(super) connections: Slab<Connection>,
    pub(super) by_sid: HashMap<Arc<str>, ConnectionKey>,
    /// Connections that have or await a linked server, by their number on the link.
    pub(super) by_client_number: HashMap<ClientNumber, ConnectionKey>,
    pub(super) sockets: Slab<Socket>,
    pub(super) by_id: HashMap<Arc<str>, SocketIndex>,
    /// Sockets that own a recovery record, by the owner's connection number.
    pub(super) by_record_owner: HashMap<u64, SocketIndex>,
    pub(super) rooms: Rooms,
    /// Number of joins refused at a socket's room limit; logged at each power of two.
    rejected_joins: u64,
    pub(super) conflator: Conflator<Arc<Emit>>,
    pub(super) copies: CopyTracker,
    pub(super) timers: Timers,
    /// Connections with output to flush.
    pub(super) dirty: Vec<ConnectionKey>,
    /// Start times of the emits that the next flush writes, for the latency metric.
    pub(super) unflushed_emit_times: Vec<Instant>,
    /// Whether a flush is in progress and has yielded between slices.
    pub(super) flushing: bool,
    /// The delivery count when the last flush began.
    pub(super) deliveries_at_flush: u64,
    /// Per-socket marks for deduplicating recipients. A socket is already selected if its entry
    /// equals `mark`.
    pub(super) marks: Vec<u32>,
    pub(super) mark: u32,
    /// Scratch buffer for an emit's recipients.
    pub(super) targets: Vec<SocketIndex>,
    /// Sockets waiting at the interest barrier, in join order.
    pub(super) barrier_waiters: VecDeque<BarrierWaiter>,
    /// Jobs that wait for space in the control plane's queue.
    pub(super) job_backlog: VecDeque<QueuedJob>,
    /// Pool of WebSocket decoders.
    pub(super) readers: DecoderPool,
    /// Emits of this turn that may be coalesced with the next one.
    pub(super) emit_batch: EmitBatch,
    generation: u32,
    pub(super) final_responses: HashMap<Arc<str>, FinalResponses>,
    /// Recently ended sessions, each with its end time and new user, if any. A client whose
    /// admission was in flight may use one only if it is that user.
    pub(super) ended_sessions: HashMap<String, (Instant, Option<String>)>,
    /// Present while an Admin UI is connected.
    pub(super) admin_watch: Option<Box<AdminWatch>>,
    /// Records of closed sockets, to be released by the control plane.
    pub(super) record_releases: Vec<RecordRelease>,
    /// WebSockets in their closing handshake.
    pub(super) closing_websockets: ClosingWebSockets,
    /// Wakes the loop when work appears outside a turn.
    pub(super) wake: Arc<tokio::sync::Notify>,
    /// Whether `step` is running, which flushes its own output.
    pub(super) in_step: bool,
    /// Whether the loop has dequeued commands that it has not run yet.
    pub(super) holds_commands: bool,
    /// Whether the shard's thread is parked, so that another thread may be using this state.
    pub(super) is_parked: bool,
    /// The time at which the loop wakes by itself.
    pub(super) sleeps_until: Instant,
}

impl ShardState {
    /// Creates the state. Must be called on the shard's thread, inside its runtime.
    pub(super) fn new(
        plane: Arc<DataPlane>,
        index: usize,
        metrics: Arc<ShardMetrics>,
        wake: Arc<tokio::sync::Notify>,
    ) -> Self {
        Self {
            readers: DecoderPool::new(plane.settings.max_payload_bytes),
            plane,
            index,
            metrics,
            counters: LocalCounters::default(),
            connections: Slab::new(),
            by_sid: HashMap::new(),
            by_client_number: HashMap::new(),
            sockets: Slab::new(),
            by_id: HashMap::new(),
            by_record_owner: HashMap::new(),
            rooms: Rooms::default(),
            rejected_joins: 0,
            conflator: Conflator::new(Instant::now()),
            copies: CopyTracker::default(),
            timers: Timers::default(),
            dirty: Vec::new(),
            unflushed_emit_times: Vec::new(),
            flushing: false,
            deliveries_at_flush: 0,
            marks: Vec::new(),
            mark: 0,
            targets: Vec::new(),
            barrier_waiters: VecDeque::new(),
            job_backlog: VecDeque::new(),
            emit_batch: EmitBatch::default(),
            generation: 0,
            final_responses: HashMap::new(),
            ended_sessions: HashMap::new(),
            admin_watch: None,
            record_releases: Vec::new(),
            closing_websockets: ClosingWebSockets::on_current_runtime(),
            wake,
            in_step: false,
            holds_commands: false,
            is_parked: false,
            sleeps_until: Instant::now(),
        }
    }

    /// Returns whether earlier commands are still waiting to run.
    pub(crate) fn has_commands(&self) -> bool {
        let mailbox = &self.plane.shards[self.index].mailbox;
        self.holds_commands || mailbox.capacity() < mailbox.max_capacity()
    }

    /// Runs `act` outside the loop and flushes its output at once. Wakes the loop only if work
    /// remains.
    pub fn step<T>(&mut self, act: impl FnOnce(&mut Self) -> T) -> T {
        self.in_step = true;
        let done = act(self);
        self.flush_replies();
        self.in_step = false;
        let is_due = |at: Instant| at < self.sleeps_until;
        if !self.dirty.is_empty()
            || !self.record_releases.is_empty()
            || self.timers.next().is_some_and(is_due)
        {
            self.wake.notify_one();
        }
        self.metrics.publish(&self.counters);
        done
    }

    /// Opens a connection, and queues `preface` followed by the handshake packet.
    pub fn open(
        &mut self,
        transport: Transport,
        raw: bool,
        handshake: Arc<Handshake>,
        rate_limit_class: RateLimitClass,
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
            max_payload: plane.settings.max_payload_bytes,
        };
        let mut outbox = Outbox::default();
        if let Some(preface) = preface {
            outbox.push_control(preface);
        }
        outbox.push(hello.packet(), DropPolicy::Never, 0);
        self.counters.update_outbox_bytes(0, outbox.bytes());
        self.counters.polling += usize::from(transport == Transport::Polling);
        self.generation = self.generation.wrapping_add(1);
        let mut machine = ConnectionMachine::new(transport, raw, &plane.settings.timing, now);
        if rate_limit_class == RateLimitClass::RecoveryOnly {
            machine.shorten_connect_timeout(now);
        }
        if !self.needs_sweep() {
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
            unwritten_post: None,
            sockets: Vec::new(),
            joining: Vec::new(),
            server_binding: None,
            pause: None,
            timer_at: None,
            dirty: false,
            handshake,
            rate_limit_class,
            opened_at: now,
            bytes_written_early: 0,
            over_limit_since: None,
        });
        let key = connection_key(slot, self.generation);
        self.by_sid.insert(sid, key);
        self.metrics.connections.fetch_add(1, Relaxed);
        self.rearm(key);
        key
    }

    /// Returns the current limits for one client's outbox.
    pub(super) fn outbox_limits(&self) -> OutboxLimits {
        /// The hard limit as a multiple of the soft limit.
        const HARD_LIMIT_FACTOR: usize = 8;
        /// Total bytes in the shard's outboxes above which the hard limit drops to the soft limit.
        const SHARD_OUTBOX_BUDGET_BYTES: usize = 256 << 20;
        let soft = self.plane.settings.max_outbox_bytes;
        let factor = if self.counters.outbox_bytes < SHARD_OUTBOX_BUDGET_BYTES {
            HARD_LIMIT_FACTOR
        } else {
            1
        };
        OutboxLimits {
            soft,
            hard: soft.saturating_mul(factor),
        }
    }

    /// Returns the connection for `key`, unless it has closed.
    pub(super) fn connection(&mut self, key: ConnectionKey) -> Option<&mut Connection> {
        connection_of(&mut self.connections, key)
    }

    /// Returns the socket for `key`, unless it has been removed.
    pub(super) fn socket(&mut self, key: SocketKey) -> Option<&mut Socket> {
        let socket = self.sockets.get_mut(key.index as usize)?;
        (socket.generation == key.generation).then_some(socket)
    }

    /// Returns a socket's recovery state, if the socket exists and has any.
    pub(super) fn recovery_state(&mut self, key: SocketKey) -> Option<&mut RecoveryState> {
        self.socket(key)?.recovery.as_deref_mut()
    }

    /// Iterates over the sockets of a connection.
    pub(super) fn sockets_of(&self, key: ConnectionKey) -> impl Iterator<Item = &Socket> {
        let connection = self.connections.get(key as u32 as usize);
        let sockets = connection.into_iter().flat_map(|it| &it.sockets);
        sockets.filter_map(|(_, index)| self.sockets.get(*index as usize))
    }

    /// Returns the keys of the sockets that match `predicate`.
    pub(super) fn socket_keys_where(
        &self,
        predicate: impl Fn(SocketIndex, &Socket) -> bool,
    ) -> Vec<SocketKey> {
        let sockets = self.sockets.iter();
        let sockets = sockets.map(|(index, socket)| (index as SocketIndex, socket));
        let predicate = sockets.filter(|(index, socket)| predicate(*index, socket));
        predicate.map(|(index, _)| self.socket_key(index)).collect()
    }

    /// Returns the key of an existing socket.
    pub(super) fn socket_key(&self, index: SocketIndex) -> SocketKey {
        SocketKey {
            index,
            generation: self.sockets[index as usize].generation,
        }
    }

    /// Returns a new generation number, also used as an id for WebSockets and snapshots.
    pub(super) fn next_generation(&mut self) -> u32 {
        self.generation = self.generation.wrapping_add(1);
        self.generation
    }

    /// Returns all connection keys in random order, so that clients that connected together are not
    /// drained together.
    pub(super) fn connection_keys(&self) -> Vec<ConnectionKey> {
        let mut keys: Vec<(&Arc<str>, ConnectionKey)> =
            self.by_sid.iter().map(|(sid, key)| (sid, *key)).collect();
        keys.sort_unstable();
        keys.into_iter().map(|(_, key)| key).collect()
    }

    /// Returns whether a client is upgrading to WebSocket and has stopped polling.
    pub(super) fn is_upgrading(&mut self, key: ConnectionKey) -> bool {
        self.connection(key)
            .is_some_and(|connection| connection.machine.is_upgrading())
    }

    /// Returns whether any client is upgrading.
    pub(super) fn has_upgrades(&self) -> bool {
        let mut connections = self.connections.iter();
        connections.any(|(_, connection)| connection.machine.is_upgrading())
    }

    /// Sets a connection's timer to its state machine's next deadline.
    pub(super) fn rearm(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connection(key) else {
            return;
        };
        let (from, to) = (connection.timer_at, connection.machine.deadline());
        connection.timer_at = to;
        self.timers.rearm(TimerKey::Connection(key), from, to);
    }

    /// Handles all expired timers, and returns the next deadline.
    pub(super) fn tick(&mut self, now: Instant) -> Option<Instant> {
        while let Some(due) = self.timers.pop(now) {
            match due {
                TimerKey::Connection(key) => {
                    if let Some(connection) = self.connection(key) {
                        connection.timer_at = None;
                    }
                    self.tick_connection(key, now);
                }
                TimerKey::ResumeReading(key) => self.try_resume(key, now),
                TimerKey::Room(room) => self.deliver_due_value(room, now),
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
        self.apply_machine_actions(key, actions);
        self.rearm(key);
    }

    /// Returns whether `sweep` could have work. If not, the loop sleeps until it is woken.
    pub(super) fn needs_sweep(&self) -> bool {
        !self.connections.is_empty()
            || !self.final_responses.is_empty()
            || !self.ended_sessions.is_empty()
            || !self.record_releases.is_empty()
    }

    /// Housekeeping, once a second: expires sessions, final responses and waits for servers, and
    /// closes slow readers.
    pub(super) fn sweep(&mut self, now: Instant, now_ms: u64) {
        self.final_responses
            .retain(|_, pending| pending.expires_at > now);
        self.ended_sessions
            .retain(|_, (at, _)| now < *at + ENDED_SESSION_TTL);
        self.close_expired_waiters(now);
        let slow = self.connections.iter().filter(|(_, it)| it.is_slow(now));
        let slow: Vec<_> = slow
            .map(|(slot, it)| connection_key(slot, it.generation))
            .collect();
        for key in slow {
            self.after_enqueue(key, Some(Reason::SlowReader));
        }
        for (_, socket) in &mut self.sockets {
            socket.acks.retain(|_, call| !call.reports.is_closed());
        }
        for key in
            self.socket_keys_where(|_, socket| socket.expires_ms.is_some_and(|at| at <= now_ms))
        {
            self.disconnect(key, false);
        }
    }

    /// Adds a socket to a room. Returns `false` if it was already a member or is in too many rooms.
    pub(super) fn join(&mut self, index: SocketIndex, room: &Arc<str>) -> bool {
        let socket = &self.sockets[index as usize];
        let (namespace, name) = (socket.namespace, &socket.namespace_name);
        let plane = &self.plane;
        let joined = self.rooms.join(namespace, room, index);
        if joined == JoinOutcome::TooManyRooms {
            self.rejected_joins += 1;
            if self.rejected_joins.is_power_of_two() {
                let (socket, limit) = (&*socket.id, MAX_ROOMS_PER_SOCKET);
                tracing::warn!(
                    socket,
                    limit,
                    "a join was refused: the socket is in too many rooms"
                );
            }
        }
        if matches!(
            joined,
            JoinOutcome::AlreadyMember | JoinOutcome::TooManyRooms
        ) {
            return false;
        }
        let class = plane.handler.class(name, room);
        if joined == JoinOutcome::FirstMember {
            let announce = || {
                let interest_seq = plane.peers.announce_interest(name, room);
                if interest_seq > 0 && matches!(class, RoomClass::Conflated(_)) {
                    plane.peers.first_members.push(name, room);
                }
                interest_seq
            };
            plane
                .room_index
                .registry
                .add(namespace, room, self.index, announce);
        }
        if let Some((room_user, socket)) = self.presence_entry(index, room) {
            plane.room_index.presence.enter(room_user, socket);
        }
        if class == RoomClass::Recoverable {
            let socket = &mut self.sockets[index as usize];
            // Subscribe now, even during a record write, so that the socket gets the very next
            // emit.
            let is_due = socket.phase.is_known_to_app();
            let joining = is_due.then(|| plane.recovery.listen(&socket.namespace_name, room));
            let recovery = socket.recovery.get_or_insert_default();
            recovery.join(room, joining);
        }
        let plane = &self.plane;
        if plane.peers.cluster().is_some() {
            // Wait for the room's announcement even if another socket caused it; it may still be
            // unacknowledged.
            let interest_seq = plane.room_index.registry.interest_seq(namespace, room);
            self.required_interest_seq(index, interest_seq);
        }
        if self.sockets[index as usize].connect_buffer.is_none() {
            self.report_joined(index, room);
            self.send_latest_value(index, namespace, room);
        }
        true
    }

    /// Returns a socket's presence key and id, if it has a user and the room has presence enabled.
    pub(super) fn presence_entry(
        &self,
        index: SocketIndex,
        room: &Arc<str>,
    ) -> Option<(RoomUser, &Arc<str>)> {
        let socket = self.sockets.get(index as usize)?;
        let (namespace, user) = (&socket.namespace_name, socket.user.as_ref()?);
        let has_presence = self.plane.handler.has_presence(namespace, room);
        let room_user = || RoomUser {
            namespace: namespace.clone(),
            room: room.clone(),
            user: user.clone(),
        };
        has_presence.then(|| (room_user(), &socket.id))
    }

    /// Removes a socket from a room. Returns `false` if it was not a member.
    pub(super) fn leave(&mut self, index: SocketIndex, room: &str) -> bool {
        let namespace = self.sockets[index as usize].namespace;
        match self.rooms.leave(namespace, room, index) {
            LeaveOutcome::NotMember => return false,
            LeaveOutcome::Removed => {}
            LeaveOutcome::LastMember => self.on_room_emptied(namespace, room),
        }
        if let Some((room_user, _)) = self.presence_entry(index, &Arc::from(room)) {
            self.plane.room_index.presence.leave(&room_user);
        }
        self.report_left(index, room);
        true
    }

    pub(super) fn on_room_emptied(&mut self, namespace: NamespaceId, room: &str) {
        let plane = &self.plane;
        let withdraw = || {
            if let Some(name) = plane.room_index.namespaces.name(namespace) {
                plane.peers.withdraw_interest(&name, room);
            }
        };
        plane
            .room_index
            .registry
            .remove(namespace, room, self.index, withdraw);
        if let Some((number, at)) = self.conflator.remove_room(namespace, room) {
            self.timers.rearm(TimerKey::Room(number), Some(at), None);
        }
    }

    /// Calls `inspect` with a view of a socket, if it exists.
    pub(super) fn with_view<T>(
        &self,
        index: SocketIndex,
        inspect: impl FnOnce(SocketView<'_>) -> T,
    ) -> Option<T> {
        let socket = self.sockets.get(index as usize)?;
        let connection = self.connections.get(socket.connection as u32 as usize)?;
        Some(inspect(SocketView {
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

    /// Performs the actions that a connection's state machine returned.
    pub(super) fn apply_machine_actions(&mut self, key: ConnectionKey, actions: Vec<Action>) {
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

/// Like `ShardState::connection`, but borrows only the slab.
pub(super) fn connection_of(
    connections: &mut Slab<Connection>,
    key: ConnectionKey,
) -> Option<&mut Connection> {
    let (slot, generation) = (key as u32 as usize, (key >> 32) as u32);
    connections
        .get_mut(slot)
        .filter(|connection| connection.generation == generation)
}

/// Packs a slab index and a generation into a connection key.
fn connection_key(slot: usize, generation: u32) -> ConnectionKey {
    u64::from(generation) << 32 | slot as u64
}
