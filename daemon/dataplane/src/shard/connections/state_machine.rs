//! PURE: the Engine.IO and Socket.IO state machine of one connection.
//!
//! It takes packets and the current time, and returns actions for the shard to perform. Sources:
//! Engine.IO protocol 4 and Socket.IO protocol 5.

use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::protocol::{
    engine::{self, Packet},
    frame::Frame,
    socket::{self, Kind},
};

pub use crate::protocol::{
    engine::RawMessage,
    reason::{Reason, Transport},
};

/// Configured intervals and timeouts of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Time from a pong to the next ping.
    pub ping_interval: Duration,
    /// Time allowed for a pong after a ping.
    pub ping_timeout: Duration,
    /// Time allowed from opening a probe to completing the upgrade.
    pub upgrade_timeout: Duration,
    /// Time allowed from the handshake to the first CONNECT.
    pub connect_timeout: Duration,
}

/// The stream on which a packet arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PacketSource {
    /// The connection's current transport.
    Transport,
    /// A WebSocket that is probing for an upgrade.
    Probe,
}

/// An action for the shard to perform.
#[derive(Debug)]
pub(crate) enum Action {
    /// Send a heartbeat ping.
    Ping,
    /// Send a packet on the probing WebSocket.
    SendProbe(Frame),
    /// Answer a pending poll now, so that the client can upgrade.
    ReleasePoll,
    /// Make the probing WebSocket the transport.
    Upgrade,
    /// Drop the probing WebSocket.
    CloseProbe,
    /// Close the connection.
    Close(Reason),
    /// Handle a CONNECT to a namespace.
    Connect {
        /// Namespace name.
        namespace: String,
        /// The CONNECT payload: a JSON object.
        auth: Option<String>,
    },
    /// Handle a DISCONNECT from a namespace.
    Leave {
        /// Namespace name.
        namespace: String,
    },
    /// Handle an event from the client.
    Event(IncomingPacket),
    /// Handle an acknowledgement from the client.
    Ack(IncomingPacket),
    /// Handle a message on a raw Engine.IO endpoint.
    Raw(RawMessage),
}

/// A complete EVENT or ACK packet with its attachments.
#[derive(Debug)]
pub(crate) struct IncomingPacket {
    /// Namespace name.
    pub(crate) namespace: String,
    /// The acknowledgement id that the packet requests or answers.
    pub(crate) id: Option<u64>,
    /// The raw JSON array.
    pub(crate) data: String,
    /// The binary attachments in order.
    pub(crate) attachments: Vec<Bytes>,
}

#[derive(Debug)]
enum Heartbeat {
    PingAt(Instant),
    PongBy(Instant),
}

#[derive(Debug, PartialEq, Eq)]
enum ProbeState {
    None,
    /// The WebSocket is open and has not sent `2probe` yet.
    Open(Instant),
    /// `3probe` was sent; `5` is awaited.
    Answered(Instant),
}

/// A binary packet that is waiting for its attachments.
#[derive(Debug)]
struct PartialPacket {
    is_ack: bool,
    incoming: IncomingPacket,
    expected: usize,
}

/// Maximum CONNECT packets per connection. A normal client joins a few namespaces once or twice
/// each.
const MAX_CONNECTS: u32 = 256;

/// The protocol state of one connection.
#[derive(Debug)]
pub(crate) struct ConnectionMachine {
    transport: Transport,
    probe: ProbeState,
    heartbeat: Heartbeat,
    connect_by: Option<Instant>,
    pending: Option<Box<PartialPacket>>,
    raw: bool,
    closed: bool,
    /// Whether the client sent a close packet.
    closed_by_client: bool,
    /// Whether reading is paused, so that pongs go unseen too.
    paused: bool,
    /// CONNECT packets so far. Limited, because each costs a lookup on the control plane.
    connects: u32,
}

impl ConnectionMachine {
    /// Creates the state of a newly opened connection.
    pub(crate) fn new(transport: Transport, raw: bool, timing: &Timing, now: Instant) -> Self {
        Self {
            transport,
            probe: ProbeState::None,
            heartbeat: Heartbeat::PingAt(now + timing.ping_interval),
            connect_by: (!raw).then(|| now + timing.connect_timeout),
            pending: None,
            raw,
            closed: false,
            closed_by_client: false,
            paused: false,
            connects: 0,
        }
    }

    /// Shortens the connect timeout for a client that is admitted only if it recovers.
    pub(crate) fn shorten_connect_timeout(&mut self, now: Instant) {
        const RECOVERY_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
        self.connect_by = self
            .connect_by
            .map(|by| by.min(now + RECOVERY_CONNECT_TIMEOUT));
    }

    /// Returns the current transport.
    pub(crate) fn transport(&self) -> Transport {
        self.transport
    }

    /// Returns whether an upgrade is in progress, so that polls must be released at once.
    pub(crate) fn is_upgrading(&self) -> bool {
        matches!(self.probe, ProbeState::Answered(_))
    }

    /// Returns whether the client sent a close packet.
    pub(crate) fn is_closed_by_client(&self) -> bool {
        self.closed_by_client
    }

    /// Marks the connection as closed by the shard.
    pub(crate) fn close(&mut self) {
        self.closed = true;
    }

    /// Cancels the connect timeout while the node decides on a CONNECT.
    pub(crate) fn on_admission_started(&mut self) {
        self.connect_by = None;
    }

    /// Cancels the connect timeout once a namespace is joined.
    pub(crate) fn on_joined(&mut self) {
        self.connect_by = None;
    }

    /// Gives a rejected client without any namespace a moment to read the error before it is
    /// closed.
    pub(crate) fn on_rejected(&mut self, timing: &Timing, now: Instant) {
        const REJECTION_LINGER: Duration = Duration::from_secs(2);
        let by = now + REJECTION_LINGER.min(timing.connect_timeout);
        self.connect_by = Some(self.connect_by.map_or(by, |old| old.min(by)));
    }

    /// Starts an upgrade probe. Returns `false` if the connection is closed, already probing or
    /// already upgraded.
    pub(crate) fn open_probe(&mut self, timing: &Timing, now: Instant) -> bool {
        let free =
            self.transport == Transport::Polling && self.probe == ProbeState::None && !self.closed;
        if free {
            self.probe = ProbeState::Open(now + timing.upgrade_timeout);
        }
        free
    }

    /// Resets the probe state after its WebSocket has closed.
    pub(crate) fn on_probe_lost(&mut self) {
        self.probe = ProbeState::None;
    }

    /// Suspends the pong and upgrade timeouts while reading is paused.
    pub(crate) fn pause(&mut self) {
        self.paused = true;
    }

    /// Restarts the pong and upgrade timeouts, because the client's reply may still be behind
    /// unread input.
    pub(crate) fn resume(&mut self, timing: &Timing, now: Instant) {
        self.paused = false;
        if let Heartbeat::PongBy(at) = &mut self.heartbeat {
            *at = now + timing.ping_timeout;
        }
        if let ProbeState::Open(until) | ProbeState::Answered(until) = &mut self.probe {
            *until = now + timing.upgrade_timeout;
        }
    }

    /// Returns when `tick` must be called next.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        if self.closed {
            return None;
        }
        let mut at = match self.heartbeat {
            Heartbeat::PingAt(at) | Heartbeat::PongBy(at) => at,
        };
        if let Some(connect_by) = self.connect_by {
            at = at.min(connect_by);
        }
        if let ProbeState::Open(until) | ProbeState::Answered(until) = self.probe
            && !self.paused
        {
            at = at.min(until);
        }
        Some(at)
    }

    /// Handles the timers that have expired.
    pub(crate) fn tick(&mut self, timing: &Timing, now: Instant, out: &mut Vec<Action>) {
        if self.closed {
            return;
        }
        if let ProbeState::Open(until) | ProbeState::Answered(until) = self.probe
            && until <= now
            && !self.paused
        {
            self.probe = ProbeState::None;
            out.push(Action::CloseProbe);
        }
        match self.heartbeat {
            Heartbeat::PingAt(at) if at <= now => {
                // Count from the scheduled time, so that a late timer does not extend the timeout.
                self.heartbeat = Heartbeat::PongBy(at + timing.ping_timeout);
                out.push(Action::Ping);
            }
            Heartbeat::PongBy(at) if at <= now && self.paused => {
                // Keep pinging a paused client, which would otherwise time out itself.
                self.heartbeat = Heartbeat::PongBy(now + timing.ping_timeout);
                out.push(Action::Ping);
            }
            Heartbeat::PongBy(at) if at <= now => return self.end(Reason::PingTimeout, out),
            Heartbeat::PingAt(_) | Heartbeat::PongBy(_) => {}
        }
        if self.connect_by.is_some_and(|at| at <= now) {
            self.end(Reason::ConnectTimeout, out);
        }
    }

    /// Handles one Engine.IO packet.
    pub(crate) fn engine_packet(
        &mut self,
        packet: Packet<'_>,
        via: PacketSource,
        timing: &Timing,
        now: Instant,
        out: &mut Vec<Action>,
    ) {
        if self.closed {
            return;
        }
        if via == PacketSource::Probe {
            return self.on_probe_packet(&packet, out);
        }
        match packet {
            Packet::Message(text) => self.on_text(text, out),
            Packet::Binary(bytes) => self.on_binary(bytes, out),
            Packet::Pong(_) => self.heartbeat = Heartbeat::PingAt(now + timing.ping_interval),
            Packet::Close => {
                self.closed_by_client = true;
                self.end(Reason::TransportClose, out);
            }
            // Only servers ping in Engine.IO 4.
            Packet::Ping(_) => self.end(Reason::TransportError, out),
            Packet::Open(_) | Packet::Upgrade | Packet::Noop => {}
        }
    }

    /// Handles a packet that failed to decode.
    pub(crate) fn on_malformed(&mut self, via: PacketSource, out: &mut Vec<Action>) {
        match via {
            PacketSource::Probe => {
                self.probe = ProbeState::None;
                out.push(Action::CloseProbe);
            }
            PacketSource::Transport => self.end(Reason::ParseError, out),
        }
    }

    fn on_probe_packet(&mut self, packet: &Packet<'_>, out: &mut Vec<Action>) {
        match (packet, &self.probe) {
            (Packet::Ping("probe"), ProbeState::Open(until)) => {
                self.probe = ProbeState::Answered(*until);
                out.push(Action::SendProbe(engine::pong("probe")));
                out.push(Action::ReleasePoll);
            }
            // The .NET client upgrades without probing first.
            (Packet::Upgrade, ProbeState::Open(_) | ProbeState::Answered(_)) => {
                self.probe = ProbeState::None;
                self.transport = Transport::WebSocket;
                out.push(Action::Upgrade);
            }
            _ => {
                self.probe = ProbeState::None;
                out.push(Action::CloseProbe);
            }
        }
    }

    fn on_text(&mut self, text: &str, out: &mut Vec<Action>) {
        if self.raw {
            return out.push(Action::Raw(RawMessage::Text(text.to_owned())));
        }
        if self.pending.is_some() {
            return self.end(Reason::ParseError, out);
        }
        let Ok(packet) = socket::decode(text) else {
            return self.end(Reason::ParseError, out);
        };
        let namespace = packet.namespace.to_owned();
        let data = packet.data.map(str::to_owned);
        match packet.kind {
            Kind::Connect => {
                self.connects += 1;
                if self.connects > MAX_CONNECTS {
                    return self.end(Reason::ParseError, out);
                }
                out.push(Action::Connect {
                    namespace,
                    auth: data,
                });
            }
            Kind::Disconnect => out.push(Action::Leave { namespace }),
            // Only servers send CONNECT_ERROR.
            Kind::ConnectError => self.end(Reason::ParseError, out),
            Kind::Event | Kind::Ack | Kind::BinaryEvent | Kind::BinaryAck => {
                let incoming = IncomingPacket {
                    namespace,
                    id: packet.id,
                    data: data.unwrap_or_default(),
                    attachments: Vec::new(),
                };
                let packet = PartialPacket {
                    is_ack: matches!(packet.kind, Kind::Ack | Kind::BinaryAck),
                    incoming,
                    expected: packet.attachments,
                };
                self.incoming_packet(packet, out);
            }
        }
    }

    fn on_binary(&mut self, bytes: Bytes, out: &mut Vec<Action>) {
        if self.raw {
            return out.push(Action::Raw(RawMessage::Binary(bytes)));
        }
        let Some(mut pending) = self.pending.take() else {
            return self.end(Reason::ParseError, out);
        };
        pending.incoming.attachments.push(bytes);
        self.incoming_packet(*pending, out);
    }

    fn incoming_packet(&mut self, packet: PartialPacket, out: &mut Vec<Action>) {
        let (incoming, expected) = (&packet.incoming, packet.expected);
        if incoming.attachments.len() < expected {
            self.pending = Some(Box::new(packet));
            return;
        }
        if expected > 0 && socket::check_placeholders(&incoming.data, expected).is_err() {
            return self.end(Reason::ParseError, out);
        }
        out.push(match packet.is_ack {
            true => Action::Ack(packet.incoming),
            false => Action::Event(packet.incoming),
        });
    }

    fn end(&mut self, reason: Reason, out: &mut Vec<Action>) {
        self.closed = true;
        out.push(Action::Close(reason));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMING: Timing = Timing {
        ping_interval: Duration::from_secs(25),
        ping_timeout: Duration::from_secs(20),
        upgrade_timeout: Duration::from_secs(10),
        connect_timeout: Duration::from_secs(10),
    };

    /// Advances to the machine's next deadline, and returns it with the resulting actions.
    fn next(machine: &mut ConnectionMachine) -> (Instant, Vec<Action>) {
        let due = machine.deadline().expect("something is due");
        let mut actions = Vec::new();
        machine.tick(&TIMING, due, &mut actions);
        (due, actions)
    }

    #[test]
    fn paused_client_is_pinged_and_never_times_out() {
        let start = Instant::now();
        let mut machine = ConnectionMachine::new(Transport::Polling, false, &TIMING, start);
        machine.on_joined();
        assert!(machine.open_probe(&TIMING, start));
        machine.pause();
        for seconds in [25, 45, 65] {
            let (due, actions) = next(&mut machine);
            assert_eq!(due - start, Duration::from_secs(seconds));
            assert!(matches!(actions[..], [Action::Ping]), "{actions:?}");
        }
        // Resuming restarts the timeouts.
        machine.resume(&TIMING, start + Duration::from_secs(80));
        let (due, actions) = next(&mut machine);
        assert_eq!(due - start, Duration::from_secs(90));
        assert!(matches!(actions[..], [Action::CloseProbe]), "{actions:?}");
        let (due, actions) = next(&mut machine);
        assert_eq!(due - start, Duration::from_secs(100));
        let is_over = matches!(actions[..], [Action::Close(Reason::PingTimeout)]);
        assert!(is_over, "{actions:?}");
    }
}
