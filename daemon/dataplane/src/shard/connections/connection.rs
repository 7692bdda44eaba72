//! A shard's state for one Engine.IO connection. The fields are private to this module.

mod backlog;
mod input;
mod linked;
mod namespaces;
mod output;
mod pause;
mod refusal;
mod upgrade;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use tidings_common::clock::now_ms;
use tidings_common::memory::{MemoryCharge, MemoryUse};
use tidings_protocol::{
    DecodeError, engine,
    reason::{Reason, Transport},
};

use super::{
    pace::ReadPace,
    quota::ConnectionQuota,
    read_pause::ReadPause,
    server_binding::ServerBinding,
    state_machine::{Action, ConnectionStateMachine, PacketSource},
    transport::{ClientTransport, ClosedConnection, ClosingTransports, ResponseLimits},
};
use crate::{
    connection_options::ConnectionOptions,
    event::NamespaceId,
    handler::Handshake,
    limits::{HandshakeQuota, RateLimiter},
    shard::{
        keys::{ConnectionKey, SocketIndex},
        timers::{TimerKey, Timers},
    },
    transport::outbox::{DropPolicy, Outbox},
};

pub(crate) use self::backlog::{OutboxLimits, QueueError};
pub(super) use self::refusal::Refusal;
pub use crate::limits::HandshakeLimitStatus;

/// An Engine.IO connection.
pub(crate) struct Connection {
    /// Distinguishes this connection from earlier ones at the same slab index. Assigned by
    /// `ConnectionTable::insert`.
    generation: u32,
    sid: Arc<str>,
    state_machine: ConnectionStateMachine,
    outbox: Outbox,
    transport: ClientTransport,
    /// The connection's sockets, one per namespace.
    sockets: Vec<(NamespaceId, SocketIndex)>,
    /// Namespaces whose CONNECT is still being decided.
    connecting_namespaces: Vec<Arc<str>>,
    pub(crate) quota: ConnectionQuota,
    /// The assigned linked server, once the client has requested a linked namespace.
    linked_server_binding: Option<Box<ServerBinding>>,
    /// Reasons for pausing reads from the client, and the buffered input; `None` while reading
    /// normally.
    read_pause: Option<Box<ReadPause>>,
    /// The deadline for which the connection's timer is armed.
    timer_deadline: Option<Instant>,
    /// Whether the connection is in the shard's list to flush.
    needs_flush: bool,
    handshake: Arc<Handshake>,
    /// Counts the handshake's cookies and headers, whose size the client chooses.
    _handshake_charge: MemoryCharge,
    options: Arc<ConnectionOptions>,
    /// Whether the handshake counts against the address's limit.
    handshake_limit_status: HandshakeLimitStatus,
    /// Whether the connection has been refused before.
    was_refused: bool,
    opened_at: Instant,
    pace: ReadPace,
    /// Time by which a client with a backlog must read something; `None` without a backlog.
    slow_reader_deadline: Option<Instant>,
    /// Bytes of WebSocket pongs that were queued beyond the soft limit.
    excess_pong_bytes: u16,
}

impl Connection {
    /// Creates a connection without sockets or a stream, and queues `preface` followed by the
    /// handshake packet.
    pub(crate) fn new(
        sid: Arc<str>,
        transport: Transport,
        is_raw_engine_io: bool,
        handshake: Arc<Handshake>,
        options: Arc<ConnectionOptions>,
        handshake_limit_status: HandshakeLimitStatus,
        preface: Option<Bytes>,
    ) -> Self {
        let now = Instant::now();
        let mut state_machine =
            ConnectionStateMachine::new(transport, is_raw_engine_io, &options.timeouts, now);
        if handshake_limit_status == HandshakeLimitStatus::OverLimitUnlessRecovering {
            state_machine.shorten_connect_timeout(now);
        }
        let upgrades: &[&str] = match state_machine.can_upgrade() {
            true => &options.upgrades(),
            false => &[],
        };
        let hello = engine::Handshake {
            sid: &sid,
            upgrades,
            ping_interval: options.timeouts.ping_interval,
            ping_timeout: options.timeouts.ping_timeout,
            max_payload: options.transport.max_payload_bytes,
        };
        let mut outbox = Outbox::default();
        if let Some(preface) = preface {
            outbox.push_control_frame(preface);
        }
        outbox.push(hello.encode_open_packet(), DropPolicy::Never, 0);
        Self {
            generation: 0,
            sid,
            state_machine,
            outbox,
            transport: ClientTransport::default(),
            sockets: Vec::new(),
            connecting_namespaces: Vec::new(),
            quota: ConnectionQuota::default(),
            linked_server_binding: None,
            read_pause: None,
            timer_deadline: None,
            needs_flush: false,
            _handshake_charge: MemoryUse::Connections
                .charge(handshake.texts().map(String::capacity).sum()),
            handshake,
            options,
            handshake_limit_status,
            was_refused: false,
            opened_at: now,
            pace: ReadPace::default(),
            slow_reader_deadline: None,
            excess_pong_bytes: 0,
        }
    }

    #[inline]
    pub(super) fn generation(&self) -> u32 {
        self.generation
    }

    pub(super) fn set_generation(&mut self, generation: u32) {
        self.generation = generation;
    }

    pub(crate) fn sid(&self) -> &Arc<str> {
        &self.sid
    }

    pub(crate) fn handshake(&self) -> &Arc<Handshake> {
        &self.handshake
    }

    pub(crate) fn options(&self) -> &Arc<ConnectionOptions> {
        &self.options
    }

    /// Returns the kind of the current transport.
    pub(crate) fn transport(&self) -> Transport {
        self.state_machine.transport()
    }

    /// Returns the time since the connection was opened.
    pub(crate) fn age(&self) -> Duration {
        self.opened_at.elapsed()
    }

    /// Feeds a packet to the state machine, and returns the actions to perform.
    pub(crate) fn handle_packet(
        &mut self,
        packet: Result<engine::Packet<'_>, DecodeError>,
        via: PacketSource,
    ) -> Vec<Action> {
        let (machine, timeouts) = (&mut self.state_machine, &self.options.timeouts);
        let mut actions = Vec::new();
        match packet {
            Ok(packet) => {
                machine.on_engine_packet(packet, via, timeouts, Instant::now(), &mut actions)
            }
            Err(_) => machine.on_malformed_packet(via, &mut actions),
        }
        actions
    }

    /// Handles the deadlines that have passed, and returns the actions to perform.
    pub(crate) fn handle_expired_timers(&mut self, now: Instant) -> Vec<Action> {
        let mut actions = Vec::new();
        self.state_machine
            .handle_expired_timers(&self.options.timeouts, now, &mut actions);
        actions
    }

    /// Records that the connection's timer has left the timer queue.
    pub(crate) fn on_timer_fired(&mut self) {
        self.timer_deadline = None;
    }

    /// Sets the timer to the state machine's next deadline. A closed connection has none.
    pub(crate) fn rearm_timer(&mut self, key: ConnectionKey, timers: &mut Timers) {
        let to = self.state_machine.next_deadline();
        let from = std::mem::replace(&mut self.timer_deadline, to);
        timers.rearm(TimerKey::ConnectionDeadline(key), from, to);
    }

    /// Stops the state machine, and takes the sockets for their teardown.
    pub(crate) fn begin_close(&mut self) -> impl Iterator<Item = SocketIndex> + use<> {
        self.state_machine.mark_closed();
        self.take_sockets()
    }

    /// Hands the transport and the remaining output to `closing`.
    pub(super) fn shut_down(
        self,
        reason: Reason,
        max_payload_bytes: usize,
        closing: &mut ClosingTransports,
    ) {
        let closed = ClosedConnection {
            sid: self.sid,
            outbox: self.outbox,
            response_limits: ResponseLimits::for_client(&self.handshake, max_payload_bytes),
            library: self.handshake.library,
            is_upgrading: self.state_machine.is_upgrading(),
            is_closed_by_client: self.state_machine.is_closed_by_client(),
        };
        closing.shut_down(self.transport, closed, reason);
    }

    pub(crate) fn is_exempt_from_handshake_limit(&self) -> bool {
        self.handshake_limit_status == HandshakeLimitStatus::Exempt
    }

    /// Takes this handshake off its address's rate limit, after a successful recovery or a failure
    /// of this node.
    pub(crate) fn refund_handshake_quota(&mut self, limits: &RateLimiter) {
        self.handshake_quota(limits).refund();
    }

    /// Returns a handle that moves this connection's handshake between the rate limits.
    pub(crate) fn handshake_quota<'a>(&'a mut self, limits: &'a RateLimiter) -> HandshakeQuota<'a> {
        HandshakeQuota {
            limits,
            ip: self.handshake.ip,
            age_ms: self.age().as_millis() as u64,
            now_ms: now_ms(),
            status: &mut self.handshake_limit_status,
        }
    }

    /// Returns the memory of the messages and packets that have partly arrived.
    pub(crate) fn partial_input_bytes(&self) -> usize {
        self.transport.partial_input_bytes() + self.state_machine.buffered_bytes()
    }
}
