//! Sans-I/O state machine of one Socket.IO client, from the upgrade request to verifying events.

use anyhow::{Result, bail, ensure};

use crate::{
    frame,
    rooms::EventDigest,
    stats::{FleetStats, find_number, parse_digits},
    target::TargetOptions,
};

/// Fixed `Sec-WebSocket-Key` (16 bytes in base64). The server's `Sec-WebSocket-Accept` is not
/// verified, since only load is measured.
const WEBSOCKET_KEY: &str = "dGlkaW5ncy1sb2FkLWtleQ==";
/// Maximum size of the response to the upgrade request.
const MAX_RESPONSE_HEAD_BYTES: usize = 8 * 1024;

/// Progress of a client through the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnectStage {
    Upgrading,
    Opening,
    Joining,
    Subscribing,
    Ready,
}

/// Protocol state of one client. `Connection` owns the socket.
#[derive(Debug)]
pub(crate) struct Client {
    number: usize,
    /// Time of the first connection attempt, in monotonic nanoseconds.
    pub(crate) first_attempt_at: u64,
    stage: ConnectStage,
    /// Rooms the client subscribes to, sorted.
    rooms: Box<[u32]>,
    /// For each of `rooms`, the latest sequence number received plus one; 0 before the first event.
    next_seq_by_room: Box<[u32]>,
    /// Count and digest of the events received.
    pub(crate) received: EventDigest,
    /// Number of probe events sent; also the ack id of the latest.
    probes_sent: u64,
    /// Time from which the pending probe's latency is measured, if a probe is pending.
    probe_due_at: Option<u64>,
    /// Time of the latest acknowledgement.
    last_ack_at: u64,
}

impl Client {
    /// Creates a client that has not sent anything yet.
    pub(crate) fn new(number: usize, first_attempt_at: u64, options: &TargetOptions) -> Self {
        let rooms = options.rooms.rooms_for_client(number);
        Self {
            number,
            first_attempt_at,
            stage: ConnectStage::Upgrading,
            next_seq_by_room: vec![0; rooms.len()].into(),
            rooms,
            received: EventDigest::default(),
            probes_sent: 0,
            probe_due_at: None,
            last_ack_at: 0,
        }
    }

    /// Returns the HTTP upgrade request that starts a connection.
    pub(crate) fn upgrade_request(options: &TargetOptions) -> Vec<u8> {
        let TargetOptions { target, path, .. } = options;
        format!(
            "GET {path}?EIO=4&transport=websocket HTTP/1.1\r\nHost: {target}\r\n\
             Upgrade: websocket\r\nConnection: Upgrade\r\n\
             Sec-WebSocket-Key: {WEBSOCKET_KEY}\r\nSec-WebSocket-Version: 13\r\n\r\n"
        )
        .into()
    }

    /// Returns whether the client is connected and subscribed.
    pub(crate) fn is_ready(&self) -> bool {
        self.stage == ConnectStage::Ready
    }

    pub(crate) fn rooms(&self) -> &[u32] {
        &self.rooms
    }

    /// Counts the client's rooms whose newest event it has not received. `newest` is indexed by
    /// room, and holds the latest sequence number plus one.
    pub(crate) fn count_stale_rooms(&self, newest: &[u32]) -> usize {
        let own = self.rooms.iter().zip(&self.next_seq_by_room);
        own.filter(|(room, next_seq_by_room)| newest[**room as usize] != **next_seq_by_room)
            .count()
    }

    /// Returns the time of the latest acknowledgement, or `None` while a probe is pending.
    pub(crate) fn last_ack_at(&self) -> Option<u64> {
        self.probe_due_at.is_none().then_some(self.last_ack_at)
    }

    /// Appends a probe event to `out`. Its latency is measured from `due_at`.
    pub(crate) fn encode_probe(&mut self, event: &str, due_at: u64, out: &mut Vec<u8>) {
        self.probes_sent += 1;
        self.probe_due_at = Some(due_at);
        frame::encode(
            frame::TEXT,
            format!("42{}{event}", self.probes_sent).as_bytes(),
            out,
        );
    }

    /// Processes `input`, which was read at `now`, and appends any replies to `out`. Returns the
    /// number of bytes consumed; the rest is an incomplete frame or response head.
    pub(crate) fn receive(
        &mut self,
        input: &[u8],
        now: u64,
        options: &TargetOptions,
        stats: &mut FleetStats,
        out: &mut Vec<u8>,
    ) -> Result<usize> {
        let mut used = 0;
        if self.stage == ConnectStage::Upgrading {
            let Some(end) = input.windows(4).position(|bytes| bytes == b"\r\n\r\n") else {
                ensure!(
                    input.len() < MAX_RESPONSE_HEAD_BYTES,
                    "the answer to the upgrade does not end"
                );
                return Ok(0);
            };
            ensure!(
                input.starts_with(b"HTTP/1.1 101 "),
                "upgrade refused: {}",
                preview(&input[..end])
            );
            (self.stage, used) = (ConnectStage::Opening, end + 4);
        }
        while let Some((kind, payload, length)) = frame::decode(&input[used..])? {
            used += length;
            match kind {
                frame::TEXT => {
                    if let Some(reply) = self.packet(payload, now, options, stats)? {
                        frame::encode(frame::TEXT, reply.as_bytes(), out);
                    }
                }
                frame::PING => frame::encode(frame::PONG, payload, out),
                frame::CLOSE => bail!(
                    "closed by the server: {}",
                    preview(payload.get(2..).unwrap_or_default())
                ),
                _ => {}
            }
        }
        Ok(used)
    }

    /// Handles one Engine.IO packet and returns the reply, if any.
    fn packet(
        &mut self,
        packet: &[u8],
        now: u64,
        options: &TargetOptions,
        stats: &mut FleetStats,
    ) -> Result<Option<String>> {
        match (self.stage, packet) {
            (_, [b'4', b'2', ..]) => self.event(packet, now, stats),
            (_, b"2") => return Ok(Some("3".to_owned())),
            (ConnectStage::Opening, [b'0', ..]) => {
                self.stage = ConnectStage::Joining;
                return Ok(Some(format!("40{}", options.auth.for_client(self.number))));
            }
            (ConnectStage::Joining, [b'4', b'0', ..]) => match &options.subscribe {
                Some(event) => {
                    self.stage = ConnectStage::Subscribing;
                    let names: Vec<String> = self
                        .rooms
                        .iter()
                        .map(|room| format!("\"S{room}\""))
                        .collect();
                    let event = event.replace("{rooms}", &format!("[{}]", names.join(",")));
                    return Ok(Some(format!("420{event}")));
                }
                None => self.mark_ready(now, stats),
            },
            (ConnectStage::Subscribing, [b'4', b'3', ..]) if !is_error_ack(packet) => {
                self.mark_ready(now, stats)
            }
            (ConnectStage::Ready, [b'4', b'3', ack @ ..])
                if parse_digits(ack) == Some(self.probes_sent) =>
            {
                let Some(due_at) = self.probe_due_at.take() else {
                    bail!("acknowledged twice: {}", preview(packet));
                };
                stats.ack_latency.record(now.saturating_sub(due_at));
                stats.error_acks += u64::from(is_error_ack(ack));
                self.last_ack_at = now;
            }
            _ => bail!("the server said: {}", preview(packet)),
        }
        Ok(None)
    }

    fn mark_ready(&mut self, now: u64, stats: &mut FleetStats) {
        self.stage = ConnectStage::Ready;
        stats.ready += 1;
        stats
            .time_to_ready
            .record(now.saturating_sub(self.first_attempt_at));
    }

    fn event(&mut self, packet: &[u8], now: u64, stats: &mut FleetStats) {
        stats.events += 1;
        stats.bytes += packet.len() as u64;
        let [stamp, sequence, room] = &mut stats.field_offsets;
        if let Some(stamp) = find_number(packet, b"\"ts\":", stamp) {
            stats.latency.record(now.saturating_sub(stamp));
        }
        let room_index = match *self.rooms {
            [_] => Some(0),
            _ => find_number(packet, b"\"symbol\":\"S", room)
                .and_then(|room| self.rooms.binary_search(&u32::try_from(room).ok()?).ok()),
        };
        let (Some(room_index), Some(sequence)) =
            (room_index, find_number(packet, b"\"seq\":", sequence))
        else {
            stats.faults.unexpected += 1;
            return;
        };
        let after = u32::try_from(sequence.saturating_add(1)).unwrap_or(u32::MAX);
        stats.faults.out_of_order += u64::from(after < self.next_seq_by_room[room_index]);
        stats.faults.duplicates += u64::from(after == self.next_seq_by_room[room_index]);
        self.next_seq_by_room[room_index] = after;
        self.received.record(sequence);
    }
}

fn is_error_ack(ack: &[u8]) -> bool {
    preview(ack).contains("\"ok\":false")
}

/// Returns the first 200 bytes of a packet, for error messages.
fn preview(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(200)]).into_owned()
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use proptest::{collection::vec, prelude::any, proptest};

    use super::*;
    use crate::stats::DeliveryFaults;

    #[derive(Parser)]
    struct TestArgs {
        #[command(flatten)]
        options: TargetOptions,
    }

    const ONE_OF_EACH_FAULT: DeliveryFaults = DeliveryFaults {
        out_of_order: 1,
        duplicates: 1,
        unexpected: 1,
    };

    const UPGRADE_RESPONSE: &[u8] =
        b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n\r\n";

    fn options(more: &[&str]) -> TargetOptions {
        let base_args = [
            "",
            "--target=127.0.0.1:1",
            "--pid=1",
            r#"--auth={"userId":"u{n}"}"#,
        ];
        let subscribe = [r#"--subscribe=["subscribe",{rooms}]"#];
        TestArgs::parse_from([&base_args[..], &subscribe, more].concat()).options
    }

    fn server_frame(kind: u8, payload: &str) -> Vec<u8> {
        [&[kind, payload.len() as u8][..], payload.as_bytes()].concat()
    }

    fn client_frame(payload: &str) -> Vec<u8> {
        let mut out = Vec::new();
        frame::encode(frame::TEXT, payload.as_bytes(), &mut out);
        out
    }

    /// Feeds `input` to a new client in chunks of `chunk_size` bytes.
    fn feed_client(
        options: &TargetOptions,
        input: &[u8],
        chunk_size: usize,
    ) -> (Client, FleetStats, Result<Vec<u8>>) {
        let (mut client, mut stats) = (Client::new(5, 400, options), FleetStats::default());
        let (mut out, mut pending) = (Vec::new(), Vec::new());
        for bytes in input.chunks(chunk_size) {
            pending.extend_from_slice(bytes);
            match client.receive(&pending, 1_000, options, &mut stats, &mut out) {
                Ok(used) => drop(pending.drain(..used)),
                Err(error) => return (client, stats, Err(error)),
            }
        }
        (client, stats, Ok(out))
    }

    /// Returns the server's side of a successful handshake, followed by `packets`.
    fn handshake_then(packets: &[&str]) -> Vec<u8> {
        let first = [r#"0{"sid":"x"}"#, r#"40{"sid":"y"}"#, r#"430[{"ok":true}]"#];
        let frames = first
            .iter()
            .chain(packets)
            .map(|packet| server_frame(frame::TEXT, packet));
        [UPGRADE_RESPONSE, &frames.collect::<Vec<_>>().concat()].concat()
    }

    #[test]
    fn handshake_and_counts_are_independent_of_chunk_size() {
        let event = |number| format!(r#"42["quote",{{"ts":400,"seq":{number}}}]"#);
        let input = handshake_then(&[&event(3), "2", &event(7), &event(7), &event(6), "42[]"]);
        for chunk_size in 1..input.len() {
            let (client, stats, out) = feed_client(&options(&[]), &input, chunk_size);
            let expected =
                [r#"40{"userId":"u5"}"#, r#"420["subscribe",["S0"]]"#, "3"].map(client_frame);
            assert_eq!(out.unwrap(), expected.concat());
            assert_eq!(
                (stats.ready, stats.events, client.received.count),
                (1, 5, 4)
            );
            assert_eq!((stats.latency.count(), stats.time_to_ready.count()), (4, 1));
            assert_eq!(stats.latency.quantiles()["p50"], 0.6);
            assert_eq!(stats.faults, ONE_OF_EACH_FAULT);
        }
    }

    #[test]
    fn sequence_numbers_must_increase_per_room() {
        let options = options(&["--rooms=12", "--rooms-per-client=2"]);
        let rooms = options.rooms.rooms_for_client(5);
        let feed_events = |events: [(u32, u32); 4]| {
            let packets = events
                .map(|(room, number)| format!(r#"42["q",{{"symbol":"S{room}","seq":{number}}}]"#));
            let input = handshake_then(&packets.each_ref().map(String::as_str));
            feed_client(&options, &input, input.len())
        };
        let [one, other] = [rooms[0], rooms[1]];
        let (client, stats, _) = feed_events([(one, 0), (other, 5), (one, 1), (other, 7)]);
        assert_eq!(stats.faults, DeliveryFaults::default());
        let mut newest = [0; 12];
        (newest[one as usize], newest[other as usize]) = (2, 8);
        assert_eq!(client.count_stale_rooms(&newest), 0);
        newest[other as usize] = 9;
        assert_eq!(client.count_stale_rooms(&newest), 1);
        let foreign = (0..12).find(|room| !rooms.contains(room)).unwrap();
        let bad = [(one, 4), (one, 3), (one, 3), (foreign, 9)];
        assert_eq!(feed_events(bad).1.faults, ONE_OF_EACH_FAULT);
    }

    #[test]
    fn reports_rejection_at_every_stage() {
        let failed = |input: &[u8]| {
            feed_client(&options(&[]), input, input.len())
                .2
                .unwrap_err()
                .to_string()
        };
        let refused = b"HTTP/1.1 429 Too Many Requests\r\nRetry-After: 1\r\n\r\n";
        assert!(failed(refused).starts_with("upgrade refused: HTTP/1.1 429 "));
        let opened = [UPGRADE_RESPONSE, &server_frame(frame::TEXT, "0{}")].concat();
        let connect = [
            &opened[..],
            &server_frame(frame::TEXT, r#"44{"message":"no"}"#),
        ]
        .concat();
        assert_eq!(failed(&connect), r#"the server said: 44{"message":"no"}"#);
        let subscribe = [
            &opened[..],
            &server_frame(frame::TEXT, "40"),
            &server_frame(frame::TEXT, r#"430[{"ok":false}]"#),
        ];
        assert_eq!(
            failed(&subscribe.concat()),
            r#"the server said: 430[{"ok":false}]"#
        );
        assert_eq!(failed(&handshake_then(&["41"])), "the server said: 41");
        let closed = [
            handshake_then(&[]),
            server_frame(frame::CLOSE, "\u{3}\u{4}why"),
        ]
        .concat();
        assert_eq!(failed(&closed), "closed by the server: why");
    }

    #[test]
    fn probe_latency_runs_from_due_time_to_ack() {
        let options = options(&[]);
        let (mut client, mut stats, _) = feed_client(&options, &handshake_then(&[]), 64);
        let mut out = Vec::new();
        assert_eq!(client.last_ack_at(), Some(0));
        client.encode_probe(r#"["probe"]"#, 300, &mut out);
        assert_eq!(out, client_frame(r#"421["probe"]"#));
        assert_eq!(client.last_ack_at(), None);
        let ack = server_frame(frame::TEXT, r#"431[{"ok":false}]"#);
        let mut receive_ack =
            |client: &mut Client| client.receive(&ack, 1_000, &options, &mut stats, &mut out);
        receive_ack(&mut client).unwrap();
        assert_eq!(client.last_ack_at(), Some(1_000));
        assert!(
            receive_ack(&mut client).is_err(),
            "a second ack for the same probe must be rejected"
        );
        assert_eq!((stats.ack_latency.count(), stats.error_acks), (1, 1));
        assert_eq!(stats.ack_latency.quantiles()["max"], 0.7);
    }

    proptest! {
        #[test]
        fn never_panics_on_arbitrary_input(bytes in vec(any::<u8>(), 0..200)) {
            let _ = feed_client(&options(&[]), &[UPGRADE_RESPONSE, &bytes].concat(), 64);
        }
    }
}
