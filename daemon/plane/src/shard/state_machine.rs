//! PURE: one connection's protocol state, Engine.IO below and Socket.IO above.
//!
//! Packets and the time go in, actions come out; the shard carries them out. Sources:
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

/// The timers of every connection, from the configuration.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// From a pong to the next ping.
    pub ping_interval: Duration,
    /// From a ping to the latest pong.
    pub ping_timeout: Duration,
    /// From the opening of a probe to its upgrade.
    pub upgrade_timeout: Duration,
    /// From the handshake to the first namespace.
    pub connect_timeout: Duration,
}

/// Which way a packet came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PacketSource {
    /// The connection's transport.
    Transport,
    /// A WebSocket that wants to become the transport.
    Probe,
}

/// What the shard shall do.
#[derive(Debug)]
pub(crate) enum Action {
    /// Ask the client whether it is there.
    Ping,
    /// Write a packet on the probing WebSocket.
    SendProbe(Frame),
    /// Answer a waiting poll now, so that the client can move.
    ReleasePoll,
    /// The probing WebSocket is the transport from here on.
    Upgrade,
    /// Drop the probing WebSocket.
    CloseProbe,
    /// The connection ends.
    Close(Reason),
    /// The client asks for a namespace.
    Connect {
        /// Its name.
        namespace: String,
        /// Its credentials: a JSON object.
        auth: Option<String>,
    },
    /// The client leaves a namespace.
    Leave {
        /// Its name.
        namespace: String,
    },
    /// The client emits.
    Event(IncomingPacket),
    /// The client acknowledges.
    Ack(IncomingPacket),
    /// A message on a raw Engine.IO endpoint.
    Raw(RawMessage),
}

/// An EVENT or ACK packet, whole with its attachments.
#[derive(Debug)]
pub(crate) struct IncomingPacket {
    /// Where it goes.
    pub(crate) namespace: String,
    /// The acknowledgement it asks for, or answers.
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
    /// A WebSocket is open and has not said `2probe`.
    Open(Instant),
    /// `3probe` was sent; `5` is awaited.
    Answered(Instant),
}

/// A binary packet whose attachments are still coming.
#[derive(Debug)]
struct PartialPacket {
    is_ack: bool,
    incoming: IncomingPacket,
    expected: usize,
}

/// CONNECT packets on one connection; a client has a few namespaces and joins each once or twice.
const MAX_CONNECTS: u32 = 256;

/// One connection.
#[derive(Debug)]
pub(crate) struct ConnectionMachine {
    transport: Transport,
    probe: ProbeState,
    heartbeat: Heartbeat,
    connect_by: Option<Instant>,
    pending: Option<Box<PartialPacket>>,
    raw: bool,
    closed: bool,
    /// The client has said goodbye.
    closed_by_client: bool,
    /// What the client says is left unread for now, its pongs too.
    paused: bool,
    /// CONNECT packets so far: each costs the control plane a look-up.
    connects: u32,
}

impl ConnectionMachine {
    /// A connection just opened.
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

    /// The client is let in only if it shows at once that it comes back.
    pub(crate) fn shorten_connect_timeout(&mut self, now: Instant) {
        const RECOVERY_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
        self.connect_by = self
            .connect_by
            .map(|by| by.min(now + RECOVERY_CONNECT_TIMEOUT));
    }

    /// The transport in use.
    pub(crate) fn transport(&self) -> Transport {
        self.transport
    }

    /// Whether a poll should be released at once because the client is changing over.
    pub(crate) fn is_upgrading(&self) -> bool {
        matches!(self.probe, ProbeState::Answered(_))
    }

    /// Whether the client itself has ended the connection.
    pub(crate) fn is_closed_by_client(&self) -> bool {
        self.closed_by_client
    }

    /// The connection ended for a reason of the shard's.
    pub(crate) fn close(&mut self) {
        self.closed = true;
    }

    /// The client has asked for a namespace: from here on the time is the node's.
    pub(crate) fn on_admission_started(&mut self) {
        self.connect_by = None;
    }

    /// A namespace was joined: the client is somebody.
    pub(crate) fn on_joined(&mut self) {
        self.connect_by = None;
    }

    /// The client was refused and has joined nothing: it has a moment to read why.
    pub(crate) fn on_rejected(&mut self, timing: &Timing, now: Instant) {
        const REJECTION_LINGER: Duration = Duration::from_secs(2);
        let by = now + REJECTION_LINGER.min(timing.connect_timeout);
        self.connect_by = Some(self.connect_by.map_or(by, |old| old.min(by)));
    }

    /// A WebSocket with this connection's id arrived; false if there is no place for it.
    pub(crate) fn open_probe(&mut self, timing: &Timing, now: Instant) -> bool {
        let free =
            self.transport == Transport::Polling && self.probe == ProbeState::None && !self.closed;
        if free {
            self.probe = ProbeState::Open(now + timing.upgrade_timeout);
        }
        free
    }

    /// The probing WebSocket is gone.
    pub(crate) fn on_probe_lost(&mut self) {
        self.probe = ProbeState::None;
    }

    /// What the client says waits: its silence means nothing.
    pub(crate) fn pause(&mut self) {
        self.paused = true;
    }

    /// The client is heard again. What it has said before its pong is still on the way.
    pub(crate) fn resume(&mut self, timing: &Timing, now: Instant) {
        self.paused = false;
        if let Heartbeat::PongBy(at) = &mut self.heartbeat {
            *at = now + timing.ping_timeout;
        }
        if let ProbeState::Open(until) | ProbeState::Answered(until) = &mut self.probe {
            *until = now + timing.upgrade_timeout;
        }
    }

    /// When something is due.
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

    /// Does what is due.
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
                // From when it was due: a timer that fires late must not give the client more time.
                self.heartbeat = Heartbeat::PongBy(at + timing.ping_timeout);
                out.push(Action::Ping);
            }
            Heartbeat::PongBy(at) if at <= now && self.paused => {
                // It would leave if it heard no pings.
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

    /// Takes in one Engine.IO packet.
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

    /// A packet could not be read.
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
            // .NET's client does not probe first.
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
            // Only servers refuse.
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

    /// What a machine does when it is due next, and when that is.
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
        // From here on it has its time again.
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
