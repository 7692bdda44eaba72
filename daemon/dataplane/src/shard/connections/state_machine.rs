//! PURE: the Engine.IO and Socket.IO state machine of one connection.
//!
//! The machine takes packets and the current time, and returns actions for the shard to perform.
//! Sources: Engine.IO protocol 4 and Socket.IO protocol 5.

use std::time::{Duration, Instant};

use bytes::Bytes;
use tidings_common::memory::{MemoryCharge, MemoryUse};
use tidings_protocol::{
    engine::{self, Packet},
    frame::Frame,
    socket::{self, PacketKind},
};

use crate::connection_options::ConnectionTimeouts;

pub use tidings_protocol::{
    engine::RawMessage,
    reason::{Reason, Transport},
};

/// The stream on which a packet arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PacketSource {
    /// The connection's current transport.
    CurrentTransport,
    /// A WebSocket that is probing for an upgrade.
    UpgradeProbe,
}

/// An action for the shard to perform.
#[derive(Debug)]
pub(crate) enum Action {
    /// Send a heartbeat ping.
    SendPing,
    /// Count a pong as progress with the output.
    RecordPong,
    /// Send a packet on the probing WebSocket.
    SendOnUpgradeProbe(Frame),
    /// Answer a pending poll now, so that the client can upgrade.
    AnswerPendingPoll,
    /// Make the probing WebSocket the transport.
    CompleteUpgrade,
    /// Drop the probing WebSocket.
    CloseUpgradeProbe,
    /// Close the connection.
    Close(Reason),
    /// Handle a CONNECT to a namespace.
    JoinNamespace {
        /// Namespace name.
        namespace: String,
        /// The CONNECT payload: a JSON object.
        auth: Option<String>,
    },
    /// Handle a DISCONNECT from a namespace.
    LeaveNamespace {
        /// Namespace name.
        namespace: String,
    },
    /// Handle an event from the client.
    HandleEvent(IncomingPacket),
    /// Handle an acknowledgement from the client.
    HandleAck(IncomingPacket),
    /// Handle a message on a raw Engine.IO endpoint.
    HandleRawMessage(RawMessage),
}

/// A complete EVENT or ACK packet with its attachments.
#[derive(Debug)]
pub(crate) struct IncomingPacket {
    /// Namespace name.
    pub(crate) namespace: String,
    /// The acknowledgement id that the packet requests or answers.
    pub(crate) ack_id: Option<u64>,
    /// The raw JSON array.
    pub(crate) json_payload: String,
    /// The binary attachments in order.
    pub(crate) attachments: Vec<Bytes>,
}

#[derive(Debug)]
enum HeartbeatState {
    NextPingAt(Instant),
    AwaitingPongUntil(Instant),
}

#[derive(Debug, PartialEq, Eq)]
enum UpgradeProbeState {
    None,
    /// The WebSocket is open and has not sent `2probe` yet.
    AwaitingProbePing(Instant),
    /// The `3probe` reply was sent; the client's upgrade packet (`5`) is awaited.
    AwaitingUpgradePacket(Instant),
}

/// A binary packet that is waiting for its attachments.
#[derive(Debug)]
struct PartialBinaryPacket {
    is_ack: bool,
    packet: IncomingPacket,
    expected_attachment_count: usize,
    /// Counts the parts that have arrived, once the packet has to wait.
    charge: MemoryCharge,
}

/// Maximum CONNECT packets per connection. A normal client joins a few namespaces once or twice
/// each.
const MAX_CONNECT_PACKETS: u32 = 256;

/// The protocol state of one connection.
#[derive(Debug)]
pub(crate) struct ConnectionStateMachine {
    transport: Transport,
    /// The transport that the upgrade probe stands for.
    probed_transport: Transport,
    upgrade_probe_state: UpgradeProbeState,
    heartbeat: HeartbeatState,
    /// Whether no packet has followed the last ping.
    is_silent_since_ping: bool,
    connect_deadline: Option<Instant>,
    /// Whether `connect_deadline` holds until a CONNECT has been accepted.
    connect_deadline_includes_approval: bool,
    /// The reason for a close that is due at `connect_deadline`. Messages are ignored until then.
    delayed_close_reason: Option<Reason>,
    partial_packet: Option<Box<PartialBinaryPacket>>,
    is_raw_engine_io: bool,
    is_closed: bool,
    /// Whether the client sent a close packet.
    closed_by_client: bool,
    /// Whether reading is paused, so that pongs go unseen too.
    is_reading_paused: bool,
    /// Number of CONNECT packets received. Limited, because each costs a lookup on the control
    /// plane.
    connect_packet_count: u32,
}

impl ConnectionStateMachine {
    /// Creates the state of a newly opened connection.
    pub(crate) fn new(
        transport: Transport,
        is_raw_engine_io: bool,
        timing: &ConnectionTimeouts,
        now: Instant,
    ) -> Self {
        Self {
            transport,
            probed_transport: Transport::WebSocket,
            upgrade_probe_state: UpgradeProbeState::None,
            heartbeat: HeartbeatState::NextPingAt(now + timing.ping_interval),
            is_silent_since_ping: false,
            connect_deadline: (!is_raw_engine_io).then(|| now + timing.connect_timeout),
            connect_deadline_includes_approval: timing.connect_timeout_includes_approval,
            delayed_close_reason: None,
            partial_packet: None,
            is_raw_engine_io,
            is_closed: false,
            closed_by_client: false,
            is_reading_paused: false,
            connect_packet_count: 0,
        }
    }

    /// Shortens the connect timeout for a client that is admitted only if it recovers.
    pub(crate) fn shorten_connect_timeout(&mut self, now: Instant) {
        const RECOVERY_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
        self.connect_deadline = self
            .connect_deadline
            .map(|by| by.min(now + RECOVERY_CONNECT_TIMEOUT));
    }

    /// Returns the size of the binary packet that is waiting for attachments, or 0.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.partial_packet
            .as_ref()
            .map_or(0, |it| it.charge.bytes())
    }

    /// Returns the current transport.
    pub(crate) fn transport(&self) -> Transport {
        self.transport
    }

    /// Returns whether the current transport is one from which clients upgrade.
    pub(crate) fn can_upgrade(&self) -> bool {
        self.transport == Transport::Polling
    }

    /// Returns whether an upgrade is in progress, so that polls must be released at once.
    pub(crate) fn is_upgrading(&self) -> bool {
        matches!(
            self.upgrade_probe_state,
            UpgradeProbeState::AwaitingUpgradePacket(_)
        )
    }

    /// Returns whether the client sent a close packet.
    pub(crate) fn is_closed_by_client(&self) -> bool {
        self.closed_by_client
    }

    /// Marks the connection as closed by the shard.
    pub(crate) fn mark_closed(&mut self) {
        self.is_closed = true;
    }

    /// Cancels the connect timeout while the node decides on a CONNECT.
    pub(crate) fn on_admission_started(&mut self) {
        if !self.connect_deadline_includes_approval && !self.is_close_delayed() {
            self.connect_deadline = None;
        }
    }

    /// Cancels the connect timeout once the node has admitted the client to a namespace. A linked
    /// server may still have to approve it.
    pub(crate) fn on_namespace_joined(&mut self) {
        self.on_admission_started();
    }

    /// Cancels the connect timeout once a CONNECT has been accepted.
    pub(crate) fn on_connect_accepted(&mut self) {
        self.connect_deadline = None;
    }

    /// Moves the connect timeout of a client without any namespace, unless its linked server has
    /// set it.
    pub(crate) fn restart_connect_timeout(&mut self, deadline: Instant) {
        if !self.connect_deadline_includes_approval || self.connect_deadline.is_none() {
            self.connect_deadline = Some(deadline);
        }
    }

    /// Returns whether the client is expected to send a CONNECT, and has sent none.
    pub(crate) fn awaits_first_connect(&self) -> bool {
        !self.is_raw_engine_io && self.connect_packet_count == 0
    }

    pub(crate) fn has_connect_timed_out(&self, now: Instant) -> bool {
        self.connect_deadline.is_some_and(|at| at <= now)
    }

    /// Ignores the client's messages from now on, and closes the connection at `deadline`.
    pub(crate) fn delay_close(&mut self, reason: Reason, deadline: Instant) {
        self.delayed_close_reason = Some(reason);
        self.connect_deadline = Some(deadline);
        self.partial_packet = None;
    }

    pub(crate) fn is_close_delayed(&self) -> bool {
        self.delayed_close_reason.is_some()
    }

    /// Starts an upgrade probe. Returns `false` if the connection is closed, already probing or
    /// already upgraded.
    pub(crate) fn try_start_upgrade_probe(
        &mut self,
        transport: Transport,
        timing: &ConnectionTimeouts,
        now: Instant,
    ) -> bool {
        let free = self.can_upgrade()
            && self.upgrade_probe_state == UpgradeProbeState::None
            && !self.is_closed;
        if free {
            self.probed_transport = transport;
            self.upgrade_probe_state =
                UpgradeProbeState::AwaitingProbePing(now + timing.upgrade_timeout);
        }
        free
    }

    /// Waits for the upgrade packet until at least `deadline`.
    pub(crate) fn extend_upgrade(&mut self, deadline: Instant) {
        if let UpgradeProbeState::AwaitingUpgradePacket(until) = &mut self.upgrade_probe_state {
            *until = deadline.max(*until);
        }
    }

    /// Resets the probe state after its WebSocket has closed.
    pub(crate) fn on_upgrade_probe_closed(&mut self) {
        self.upgrade_probe_state = UpgradeProbeState::None;
    }

    /// Suspends the pong and upgrade timeouts while reading is paused.
    pub(crate) fn pause_timeouts(&mut self) {
        self.is_reading_paused = true;
    }

    /// Restarts the pong and upgrade timeouts, because the client's reply may still be behind
    /// unread input.
    pub(crate) fn resume_timeouts(&mut self, timing: &ConnectionTimeouts, now: Instant) {
        self.is_reading_paused = false;
        if let HeartbeatState::AwaitingPongUntil(at) = &mut self.heartbeat {
            *at = now + timing.ping_timeout;
        }
        if let UpgradeProbeState::AwaitingProbePing(until)
        | UpgradeProbeState::AwaitingUpgradePacket(until) = &mut self.upgrade_probe_state
        {
            *until = now + timing.upgrade_timeout;
        }
    }

    /// Returns when `handle_expired_timers` must be called next; `None` once closed.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        if self.is_closed {
            return None;
        }
        let mut at = match self.heartbeat {
            HeartbeatState::NextPingAt(at) | HeartbeatState::AwaitingPongUntil(at) => at,
        };
        if let Some(connect_by) = self.connect_deadline {
            at = at.min(connect_by);
        }
        if let UpgradeProbeState::AwaitingProbePing(until)
        | UpgradeProbeState::AwaitingUpgradePacket(until) = self.upgrade_probe_state
            && !self.is_reading_paused
        {
            at = at.min(until);
        }
        Some(at)
    }

    /// Handles the timers that have expired.
    pub(crate) fn handle_expired_timers(
        &mut self,
        timing: &ConnectionTimeouts,
        now: Instant,
        out: &mut Vec<Action>,
    ) {
        if self.is_closed {
            return;
        }
        if let UpgradeProbeState::AwaitingProbePing(until)
        | UpgradeProbeState::AwaitingUpgradePacket(until) = self.upgrade_probe_state
            && until <= now
            && !self.is_reading_paused
        {
            self.upgrade_probe_state = UpgradeProbeState::None;
            out.push(Action::CloseUpgradeProbe);
        }
        match self.heartbeat {
            HeartbeatState::NextPingAt(at) if at <= now && self.transport == Transport::Sse => {
                // The client cannot answer. If it is gone, TCP fails to deliver the ping.
                self.heartbeat = HeartbeatState::NextPingAt(now + timing.ping_interval);
                out.push(Action::SendPing);
            }
            HeartbeatState::NextPingAt(at) if at <= now => {
                // Count from the scheduled time, so that a late timer does not extend the timeout.
                self.heartbeat = HeartbeatState::AwaitingPongUntil(at + timing.ping_timeout);
                self.is_silent_since_ping = true;
                out.push(Action::SendPing);
            }
            HeartbeatState::AwaitingPongUntil(at) if at <= now && self.is_reading_paused => {
                // Keep pinging a paused client, which would otherwise time out itself.
                self.heartbeat = HeartbeatState::AwaitingPongUntil(now + timing.ping_timeout);
                out.push(Action::SendPing);
            }
            HeartbeatState::AwaitingPongUntil(at) if at <= now => {
                return self.close_with_reason(Reason::PingTimeout, out);
            }
            HeartbeatState::NextPingAt(_) | HeartbeatState::AwaitingPongUntil(_) => {}
        }
        if self.has_connect_timed_out(now) {
            let reason = self.delayed_close_reason.unwrap_or(Reason::ConnectTimeout);
            self.close_with_reason(reason, out);
        }
    }

    /// Handles one Engine.IO packet.
    pub(crate) fn on_engine_packet(
        &mut self,
        packet: Packet<'_>,
        via: PacketSource,
        timing: &ConnectionTimeouts,
        now: Instant,
        out: &mut Vec<Action>,
    ) {
        if self.is_closed {
            return;
        }
        if via == PacketSource::UpgradeProbe {
            return self.on_upgrade_probe_packet(&packet, out);
        }
        // The pong may be queued behind an upload. Like Engine.IO, wait for it anew, but only once.
        if std::mem::take(&mut self.is_silent_since_ping)
            && let HeartbeatState::AwaitingPongUntil(at) = &mut self.heartbeat
        {
            *at = now + timing.ping_timeout;
        }
        match packet {
            Packet::Message(_) | Packet::Binary(_) if self.is_close_delayed() => {}
            Packet::Message(text) => self.on_text_message(text, out),
            Packet::Binary(bytes) => self.on_binary_message(bytes, out),
            Packet::Pong(_) => {
                self.heartbeat = HeartbeatState::NextPingAt(now + timing.ping_interval);
                out.push(Action::RecordPong);
            }
            Packet::Close => {
                self.closed_by_client = true;
                self.close_with_reason(Reason::TransportClose, out);
            }
            // Only servers ping in Engine.IO 4.
            Packet::Ping(_) => self.close_with_reason(Reason::TransportError, out),
            Packet::Open(_) | Packet::Upgrade | Packet::Noop => {}
        }
    }

    /// Handles a packet that failed to decode.
    pub(crate) fn on_malformed_packet(&mut self, via: PacketSource, out: &mut Vec<Action>) {
        match via {
            PacketSource::UpgradeProbe => {
                self.upgrade_probe_state = UpgradeProbeState::None;
                out.push(Action::CloseUpgradeProbe);
            }
            PacketSource::CurrentTransport => self.close_with_reason(Reason::ParseError, out),
        }
    }

    fn on_upgrade_probe_packet(&mut self, packet: &Packet<'_>, out: &mut Vec<Action>) {
        match (packet, &self.upgrade_probe_state) {
            (Packet::Ping("probe"), UpgradeProbeState::AwaitingProbePing(until)) => {
                self.upgrade_probe_state = UpgradeProbeState::AwaitingUpgradePacket(*until);
                out.push(Action::SendOnUpgradeProbe(engine::encode_pong("probe")));
                out.push(Action::AnswerPendingPoll);
            }
            // The .NET client upgrades without probing first.
            (
                Packet::Upgrade,
                UpgradeProbeState::AwaitingProbePing(_)
                | UpgradeProbeState::AwaitingUpgradePacket(_),
            ) => {
                self.upgrade_probe_state = UpgradeProbeState::None;
                self.transport = self.probed_transport;
                out.push(Action::CompleteUpgrade);
            }
            _ => {
                self.upgrade_probe_state = UpgradeProbeState::None;
                out.push(Action::CloseUpgradeProbe);
            }
        }
    }

    fn on_text_message(&mut self, text: &str, out: &mut Vec<Action>) {
        if self.is_raw_engine_io {
            return out.push(Action::HandleRawMessage(RawMessage::Text(text.to_owned())));
        }
        if self.partial_packet.is_some() {
            return self.close_with_reason(Reason::ParseError, out);
        }
        let Ok(packet) = socket::decode(text) else {
            return self.close_with_reason(Reason::ParseError, out);
        };
        let namespace = packet.namespace.to_owned();
        let data = packet.json_payload.map(str::to_owned);
        match packet.kind {
            PacketKind::Connect => {
                self.connect_packet_count += 1;
                if self.connect_packet_count > MAX_CONNECT_PACKETS {
                    return self.close_with_reason(Reason::ParseError, out);
                }
                out.push(Action::JoinNamespace {
                    namespace,
                    auth: data,
                });
            }
            PacketKind::Disconnect => out.push(Action::LeaveNamespace { namespace }),
            // Only servers send CONNECT_ERROR.
            PacketKind::ConnectError => self.close_with_reason(Reason::ParseError, out),
            PacketKind::Event
            | PacketKind::Ack
            | PacketKind::BinaryEvent
            | PacketKind::BinaryAck => {
                let incoming = IncomingPacket {
                    namespace,
                    ack_id: packet.ack_id,
                    json_payload: data.unwrap_or_default(),
                    attachments: Vec::new(),
                };
                let packet = PartialBinaryPacket {
                    is_ack: matches!(packet.kind, PacketKind::Ack | PacketKind::BinaryAck),
                    packet: incoming,
                    expected_attachment_count: packet.attachment_count,
                    charge: MemoryUse::RequestBodies.charge(0),
                };
                self.dispatch_packet_if_complete(packet, out);
            }
        }
    }

    fn on_binary_message(&mut self, bytes: Bytes, out: &mut Vec<Action>) {
        if self.is_raw_engine_io {
            return out.push(Action::HandleRawMessage(RawMessage::Binary(bytes)));
        }
        let Some(mut pending) = self.partial_packet.take() else {
            return self.close_with_reason(Reason::ParseError, out);
        };
        // A slice would keep the whole read buffer alive for as long as the event is queued.
        let attachment = Bytes::copy_from_slice(&bytes);
        pending.packet.attachments.push(attachment);
        self.dispatch_packet_if_complete(*pending, out);
    }

    fn dispatch_packet_if_complete(
        &mut self,
        mut packet: PartialBinaryPacket,
        out: &mut Vec<Action>,
    ) {
        let (incoming, expected) = (&packet.packet, packet.expected_attachment_count);
        if incoming.attachments.len() < expected {
            let text_bytes = incoming.namespace.len() + incoming.json_payload.len();
            let attachment_bytes: usize = incoming.attachments.iter().map(Bytes::len).sum();
            packet.charge.set(text_bytes + attachment_bytes);
            self.partial_packet = Some(Box::new(packet));
            return;
        }
        if expected > 0
            && socket::check_attachment_placeholders(&incoming.json_payload, expected).is_err()
        {
            return self.close_with_reason(Reason::ParseError, out);
        }
        out.push(match packet.is_ack {
            true => Action::HandleAck(packet.packet),
            false => Action::HandleEvent(packet.packet),
        });
    }

    fn close_with_reason(&mut self, reason: Reason, out: &mut Vec<Action>) {
        self.is_closed = true;
        out.push(Action::Close(reason));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEST_TIMEOUTS: ConnectionTimeouts = ConnectionTimeouts {
        ping_interval: Duration::from_secs(25),
        ping_timeout: Duration::from_secs(20),
        upgrade_timeout: Duration::from_secs(10),
        connect_timeout: Duration::from_secs(10),
        connect_timeout_includes_approval: false,
    };

    /// Advances to the machine's next deadline, and returns it with the resulting actions.
    fn advance_to_next_deadline(machine: &mut ConnectionStateMachine) -> (Instant, Vec<Action>) {
        let due = machine.next_deadline().expect("something is due");
        let mut actions = Vec::new();
        machine.handle_expired_timers(&TEST_TIMEOUTS, due, &mut actions);
        (due, actions)
    }

    #[test]
    fn paused_client_is_pinged_and_never_times_out() {
        let start = Instant::now();
        let mut machine =
            ConnectionStateMachine::new(Transport::Polling, false, &TEST_TIMEOUTS, start);
        machine.on_namespace_joined();
        assert!(machine.try_start_upgrade_probe(Transport::WebSocket, &TEST_TIMEOUTS, start));
        machine.pause_timeouts();
        for seconds in [25, 45, 65] {
            let (due, actions) = advance_to_next_deadline(&mut machine);
            assert_eq!(due - start, Duration::from_secs(seconds));
            assert!(matches!(actions[..], [Action::SendPing]), "{actions:?}");
        }
        // Resuming restarts the timeouts.
        machine.resume_timeouts(&TEST_TIMEOUTS, start + Duration::from_secs(80));
        let (due, actions) = advance_to_next_deadline(&mut machine);
        assert_eq!(due - start, Duration::from_secs(90));
        assert!(
            matches!(actions[..], [Action::CloseUpgradeProbe]),
            "{actions:?}"
        );
        let (due, actions) = advance_to_next_deadline(&mut machine);
        assert_eq!(due - start, Duration::from_secs(100));
        let is_over = matches!(actions[..], [Action::Close(Reason::PingTimeout)]);
        assert!(is_over, "{actions:?}");
    }

    #[test]
    fn first_packet_after_each_ping_restarts_the_wait_for_the_pong() {
        let start = Instant::now();
        let mut machine =
            ConnectionStateMachine::new(Transport::WebSocket, true, &TEST_TIMEOUTS, start);
        let receive = |machine: &mut ConnectionStateMachine, packet, seconds| {
            let (via, now) = (
                PacketSource::CurrentTransport,
                start + Duration::from_secs(seconds),
            );
            machine.on_engine_packet(packet, via, &TEST_TIMEOUTS, now, &mut Vec::new());
            (machine.next_deadline().unwrap() - start).as_secs()
        };
        assert_eq!(receive(&mut machine, Packet::Message("a"), 10), 25);
        advance_to_next_deadline(&mut machine);
        assert_eq!(receive(&mut machine, Packet::Message("a"), 40), 60);
        assert_eq!(receive(&mut machine, Packet::Message("a"), 50), 60);
        assert_eq!(receive(&mut machine, Packet::Pong(""), 55), 80);
        advance_to_next_deadline(&mut machine);
        assert_eq!(receive(&mut machine, Packet::Message("a"), 90), 110);
        let (_, actions) = advance_to_next_deadline(&mut machine);
        assert!(matches!(actions[..], [Action::Close(Reason::PingTimeout)]));
    }

    #[test]
    fn attachments_are_copied_and_counted_until_the_packet_is_complete() {
        let mut machine = ConnectionStateMachine::new(
            Transport::WebSocket,
            false,
            &TEST_TIMEOUTS,
            Instant::now(),
        );
        let (read_buffer, mut actions) = (Bytes::from(vec![0; 10_000]), Vec::new());
        let text = r#"52-["a",{"_placeholder":true,"num":0},{"_placeholder":true,"num":1}]"#;
        machine.on_text_message(text, &mut actions);
        machine.on_binary_message(read_buffer.slice(..1000), &mut actions);
        assert!((1000..1100).contains(&machine.buffered_bytes()));
        machine.on_binary_message(read_buffer.slice(..1), &mut actions);
        assert!(matches!(actions[..], [Action::HandleEvent(_)]));
        assert_eq!(machine.buffered_bytes(), 0);
        assert!(read_buffer.is_unique());
    }
}
