//! Sans-I/O state machine of one Socket.IO or SSE client, from its request to verifying events.

use anyhow::{Result, bail, ensure};

use crate::{
    event_stream::EventStream,
    frame,
    inflate::inflate,
    rooms::EventDigest,
    stats::{FleetStats, find_number_after_key, parse_digits},
    target::TargetOptions,
};

/// Fixed `Sec-WebSocket-Key` (16 bytes in base64). The server's `Sec-WebSocket-Accept` is not
/// verified, since only load is measured.
const WEBSOCKET_KEY: &str = "dGlkaW5ncy1sb2FkLWtleQ==";
/// Header line that offers compression. All clients share a decompressor, so the server must keep no
/// context.
const DEFLATE_OFFER: &str =
    "Sec-WebSocket-Extensions: permessage-deflate; server_no_context_takeover\r\n";
/// Maximum size of the response to the upgrade request.
const MAX_RESPONSE_HEAD_BYTES: usize = 8 * 1024;
/// How the events start that Tidings itself adds to a stream.
const SSE_CONTROL_EVENTS: [&[u8]; 2] = [br#"{"event":"connect""#, br#"{"event":"ping""#];

/// Progress of a client through the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnectStage {
    AwaitingResponse,
    AwaitingOpenPacket,
    JoiningNamespace,
    Subscribing,
    Ready,
}

/// Protocol state of one client. `Connection` owns the socket.
#[derive(Debug)]
pub(crate) struct Client {
    client_number: usize,
    /// Time of the first connection attempt, in monotonic nanoseconds.
    pub(crate) first_attempt_at: u64,
    stage: ConnectStage,
    /// The response body, with `--sse`.
    event_stream: Option<EventStream>,
    /// Rooms the client subscribes to, sorted.
    rooms: Box<[u32]>,
    /// For each room in `rooms`, the latest sequence number received plus one; 0 before the first
    /// event.
    next_seq_by_room: Box<[u32]>,
    /// Count and digest of the events received.
    pub(crate) received_events_digest: EventDigest,
    /// Number of latency probes sent, which is also the ack id of the latest probe.
    probes_sent: u64,
    /// Time from which the pending probe's latency is measured, if a probe is pending.
    probe_due_at: Option<u64>,
    /// Time at which the latest probe was acknowledged, in monotonic nanoseconds.
    last_ack_at: u64,
}

impl Client {
    /// Creates a client that has not sent anything yet.
    pub(crate) fn new(
        client_number: usize,
        first_attempt_at: u64,
        options: &TargetOptions,
    ) -> Self {
        let rooms = options.rooms.rooms_for_client(client_number);
        Self {
            client_number,
            first_attempt_at,
            stage: ConnectStage::AwaitingResponse,
            next_seq_by_room: vec![0; rooms.len()].into(),
            rooms,
            event_stream: None,
            received_events_digest: EventDigest::default(),
            probes_sent: 0,
            probe_due_at: None,
            last_ack_at: 0,
        }
    }

    /// Returns the HTTP request that starts a connection.
    pub(crate) fn encode_request(&self, options: &TargetOptions) -> Vec<u8> {
        let TargetOptions { target, path, .. } = options;
        if let Some(path) = &options.sse {
            let path = path.for_client(self.client_number);
            return format!(
                "GET {path} HTTP/1.1\r\nHost: {target}\r\nAccept: text/event-stream\r\n\r\n"
            )
            .into();
        }
        let offer = if options.deflate { DEFLATE_OFFER } else { "" };
        format!(
            "GET {path}?EIO=4&transport=websocket HTTP/1.1\r\nHost: {target}\r\n\
             Upgrade: websocket\r\nConnection: Upgrade\r\n{offer}\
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
    pub(crate) fn count_rooms_missing_newest_event(&self, newest: &[u32]) -> usize {
        let own = self.rooms.iter().zip(&self.next_seq_by_room);
        own.filter(|(room, next_seq_by_room)| newest[**room as usize] != **next_seq_by_room)
            .count()
    }

    /// Returns the time of the latest acknowledgement, or `None` while a probe is pending.
    pub(crate) fn last_ack_at(&self) -> Option<u64> {
        self.probe_due_at.is_none().then_some(self.last_ack_at)
    }

    /// Appends a probe event to `out`. Its latency is measured from `due_at`.
    pub(crate) fn encode_latency_probe(&mut self, event: &str, due_at: u64, out: &mut Vec<u8>) {
        self.probes_sent += 1;
        self.probe_due_at = Some(due_at);
        frame::encode(
            frame::TEXT_FRAME_TYPE,
            format!("42{}{event}", self.probes_sent).as_bytes(),
            out,
        );
    }

    /// Processes `input`, which was read at `now`, and appends any replies to `out`. Returns the
    /// number of bytes consumed; the rest is an incomplete frame or response head.
    pub(crate) fn process_input(
        &mut self,
        input: &[u8],
        now: u64,
        options: &TargetOptions,
        stats: &mut FleetStats,
        out: &mut Vec<u8>,
    ) -> Result<usize> {
        if let Some(mut stream) = self.event_stream.take() {
            let used = stream.read(input, |data| {
                if !SSE_CONTROL_EVENTS.iter().any(|it| data.starts_with(it)) {
                    self.record_event(data, now, stats);
                }
            });
            self.event_stream = Some(stream);
            return used.inspect(|used| stats.wire_bytes += *used as u64);
        }
        let mut used = 0;
        if self.stage == ConnectStage::AwaitingResponse {
            let Some(end) = input.windows(4).position(|bytes| bytes == b"\r\n\r\n") else {
                ensure!(
                    input.len() < MAX_RESPONSE_HEAD_BYTES,
                    "the answer to the upgrade does not end"
                );
                return Ok(0);
            };
            if options.sse.is_some() {
                self.event_stream = Some(EventStream::open(&input[..end])?);
                self.mark_ready(now, stats);
                return Ok(end
                    + 4
                    + self.process_input(&input[end + 4..], now, options, stats, out)?);
            }
            ensure!(
                input.starts_with(b"HTTP/1.1 101 "),
                "upgrade refused: {}",
                packet_preview(&input[..end])
            );
            ensure!(
                !options.deflate
                    || String::from_utf8_lossy(&input[..end]).contains("permessage-deflate"),
                "the server declined permessage-deflate"
            );
            (self.stage, used) = (ConnectStage::AwaitingOpenPacket, end + 4);
        }
        while let Some((kind, payload, length)) = frame::decode(&input[used..], options.deflate)? {
            used += length;
            stats.wire_bytes += length as u64;
            let inflated;
            let (kind, payload) = match kind {
                frame::COMPRESSED_TEXT_FRAME_TYPE => {
                    inflated = inflate(payload)?;
                    (frame::TEXT_FRAME_TYPE, &inflated[..])
                }
                _ => (kind, payload),
            };
            match kind {
                frame::TEXT_FRAME_TYPE => {
                    if let Some(reply) = self.handle_packet(payload, now, options, stats)? {
                        frame::encode(frame::TEXT_FRAME_TYPE, reply.as_bytes(), out);
                    }
                }
                frame::PING_FRAME_TYPE => frame::encode(frame::PONG_FRAME_TYPE, payload, out),
                frame::CLOSE_FRAME_TYPE => bail!(
                    "closed by the server: {}",
                    packet_preview(payload.get(2..).unwrap_or_default())
                ),
                _ => {}
            }
        }
        Ok(used)
    }

    /// Handles one Engine.IO packet and returns the reply, if any.
    fn handle_packet(
        &mut self,
        packet: &[u8],
        now: u64,
        options: &TargetOptions,
        stats: &mut FleetStats,
    ) -> Result<Option<String>> {
        match (self.stage, packet) {
            (_, [b'4', b'2', ..]) => self.record_event(packet, now, stats),
            (_, b"2") => return Ok(Some("3".to_owned())),
            (ConnectStage::AwaitingOpenPacket, [b'0', ..]) => {
                self.stage = ConnectStage::JoiningNamespace;
                return Ok(Some(format!(
                    "40{}",
                    options.auth.for_client(self.client_number)
                )));
            }
            (ConnectStage::JoiningNamespace, [b'4', b'0', ..]) => match &options.subscribe {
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
                    bail!("acknowledged twice: {}", packet_preview(packet));
                };
                stats.probe_ack_latency.record(now.saturating_sub(due_at));
                stats.error_ack_count += u64::from(is_error_ack(ack));
                self.last_ack_at = now;
            }
            _ => bail!("the server said: {}", packet_preview(packet)),
        }
        Ok(None)
    }

    fn mark_ready(&mut self, now: u64, stats: &mut FleetStats) {
        self.stage = ConnectStage::Ready;
        stats.ready_clients += 1;
        stats
            .time_to_ready
            .record(now.saturating_sub(self.first_attempt_at));
    }

    fn record_event(&mut self, packet: &[u8], now: u64, stats: &mut FleetStats) {
        stats.received_events += 1;
        stats.received_bytes += packet.len() as u64;
        let [stamp, sequence, room] = &mut stats.json_key_offset_hints;
        if let Some(stamp) = find_number_after_key(packet, b"\"ts\":", stamp) {
            stats.delivery_latency.record(now.saturating_sub(stamp));
        }
        let room_index = match *self.rooms {
            [_] => Some(0),
            _ => find_number_after_key(packet, b"\"symbol\":\"S", room)
                .and_then(|room| self.rooms.binary_search(&u32::try_from(room).ok()?).ok()),
        };
        let (Some(room_index), Some(sequence)) = (
            room_index,
            find_number_after_key(packet, b"\"seq\":", sequence),
        ) else {
            stats.delivery_faults.unexpected_events += 1;
            return;
        };
        let after = u32::try_from(sequence.saturating_add(1)).unwrap_or(u32::MAX);
        stats.delivery_faults.out_of_order_events +=
            u64::from(after < self.next_seq_by_room[room_index]);
        stats.delivery_faults.duplicates += u64::from(after == self.next_seq_by_room[room_index]);
        self.next_seq_by_room[room_index] = after;
        self.received_events_digest.add_event(sequence);
    }
}

fn is_error_ack(ack: &[u8]) -> bool {
    packet_preview(ack).contains("\"ok\":false")
}

/// Returns the first 200 bytes of a packet, for error messages.
fn packet_preview(bytes: &[u8]) -> String {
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
        target_options: TargetOptions,
    }

    const ONE_OF_EACH_FAULT: DeliveryFaults = DeliveryFaults {
        out_of_order_events: 1,
        duplicates: 1,
        unexpected_events: 1,
    };

    const UPGRADE_RESPONSE: &[u8] =
        b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n\r\n";

    fn parse_target_options(more: &[&str]) -> TargetOptions {
        let base_args = [
            "",
            "--target=127.0.0.1:1",
            "--pid=1",
            r#"--auth={"userId":"u{n}"}"#,
        ];
        let subscribe = [r#"--subscribe=["subscribe",{rooms}]"#];
        TestArgs::parse_from([&base_args[..], &subscribe, more].concat()).target_options
    }

    fn encode_server_frame(kind: u8, payload: &str) -> Vec<u8> {
        [&[kind, payload.len() as u8][..], payload.as_bytes()].concat()
    }

    fn encode_client_frame(payload: &str) -> Vec<u8> {
        let mut out = Vec::new();
        frame::encode(frame::TEXT_FRAME_TYPE, payload.as_bytes(), &mut out);
        out
    }

    /// Feeds `input` to a new client in chunks of `chunk_size` bytes.
    fn run_client_on_input(
        options: &TargetOptions,
        input: &[u8],
        chunk_size: usize,
    ) -> (Client, FleetStats, Result<Vec<u8>>) {
        let (mut client, mut stats) = (Client::new(5, 400, options), FleetStats::default());
        let (mut out, mut pending) = (Vec::new(), Vec::new());
        for bytes in input.chunks(chunk_size) {
            pending.extend_from_slice(bytes);
            match client.process_input(&pending, 1_000, options, &mut stats, &mut out) {
                Ok(used) => drop(pending.drain(..used)),
                Err(error) => return (client, stats, Err(error)),
            }
        }
        (client, stats, Ok(out))
    }

    /// Returns the server's side of a successful handshake, followed by `packets`.
    fn encode_handshake_and_packets(packets: &[&str]) -> Vec<u8> {
        let first = [r#"0{"sid":"x"}"#, r#"40{"sid":"y"}"#, r#"430[{"ok":true}]"#];
        let frames = first
            .iter()
            .chain(packets)
            .map(|packet| encode_server_frame(frame::TEXT_FRAME_TYPE, packet));
        [UPGRADE_RESPONSE, &frames.collect::<Vec<_>>().concat()].concat()
    }

    #[test]
    fn client_parses_input_in_any_chunk_size() {
        let event = |number| format!(r#"42["quote",{{"ts":400,"seq":{number}}}]"#);
        let input = encode_handshake_and_packets(&[
            &event(3),
            "2",
            &event(7),
            &event(7),
            &event(6),
            "42[]",
        ]);
        for chunk_size in 1..input.len() {
            let (client, stats, out) =
                run_client_on_input(&parse_target_options(&[]), &input, chunk_size);
            let expected = [r#"40{"userId":"u5"}"#, r#"420["subscribe",["S0"]]"#, "3"]
                .map(encode_client_frame);
            assert_eq!(out.unwrap(), expected.concat());
            assert_eq!(
                (
                    stats.ready_clients,
                    stats.received_events,
                    client.received_events_digest.count
                ),
                (1, 5, 4)
            );
            assert_eq!(
                (stats.delivery_latency.count(), stats.time_to_ready.count()),
                (4, 1)
            );
            assert_eq!(stats.delivery_latency.quantiles()["p50"], 0.6);
            assert_eq!(stats.delivery_faults, ONE_OF_EACH_FAULT);
        }
    }

    #[test]
    fn compressed_events_are_inflated_and_counted_by_their_wire_size() {
        let options = parse_target_options(&["--deflate"]);
        let handshake = encode_handshake_and_packets(&[]);
        let declined = run_client_on_input(&options, &handshake, 64).2.unwrap_err();
        assert_eq!(
            declined.to_string(),
            "the server declined permessage-deflate"
        );

        let head = b"HTTP/1.1 101 OK\r\nSec-WebSocket-Extensions: permessage-deflate\r\n\r\n";
        let mut frames = handshake[UPGRADE_RESPONSE.len()..].to_vec();
        for seq in 0..2 {
            let event = format!(
                r#"42["q",{{"seq":{seq},"padding":"{}"}}]"#,
                "x".repeat(5000)
            );
            let mut payload = Vec::with_capacity(125);
            flate2::Compress::new(flate2::Compression::default(), false)
                .compress_vec(event.as_bytes(), &mut payload, flate2::FlushCompress::Sync)
                .unwrap();
            payload.truncate(payload.len() - 4);
            frames.extend([frame::COMPRESSED_TEXT_FRAME_TYPE, payload.len() as u8]);
            frames.extend(payload);
        }
        let (client, stats, out) =
            run_client_on_input(&options, &[&head[..], &frames].concat(), 64);
        out.unwrap();
        assert_eq!(client.received_events_digest.count, 2);
        assert_eq!(stats.delivery_faults, DeliveryFaults::default());
        assert_eq!(stats.wire_bytes, frames.len() as u64);
        assert!(stats.received_bytes > 10_000);
    }

    #[test]
    fn sequence_numbers_must_increase_per_room() {
        let options = parse_target_options(&["--rooms=12", "--rooms-per-client=2"]);
        let rooms = options.rooms.rooms_for_client(5);
        let feed_events = |events: [(u32, u32); 4]| {
            let packets = events
                .map(|(room, number)| format!(r#"42["q",{{"symbol":"S{room}","seq":{number}}}]"#));
            let input = encode_handshake_and_packets(&packets.each_ref().map(String::as_str));
            run_client_on_input(&options, &input, input.len())
        };
        let [one, other] = [rooms[0], rooms[1]];
        let (client, stats, _) = feed_events([(one, 0), (other, 5), (one, 1), (other, 7)]);
        assert_eq!(stats.delivery_faults, DeliveryFaults::default());
        let mut newest = [0; 12];
        (newest[one as usize], newest[other as usize]) = (2, 8);
        assert_eq!(client.count_rooms_missing_newest_event(&newest), 0);
        newest[other as usize] = 9;
        assert_eq!(client.count_rooms_missing_newest_event(&newest), 1);
        let foreign = (0..12).find(|room| !rooms.contains(room)).unwrap();
        let bad = [(one, 4), (one, 3), (one, 3), (foreign, 9)];
        assert_eq!(feed_events(bad).1.delivery_faults, ONE_OF_EACH_FAULT);
    }

    #[test]
    fn reports_server_rejection_at_each_handshake_stage() {
        let failed = |input: &[u8]| {
            run_client_on_input(&parse_target_options(&[]), input, input.len())
                .2
                .unwrap_err()
                .to_string()
        };
        let refused = b"HTTP/1.1 429 Too Many Requests\r\nRetry-After: 1\r\n\r\n";
        assert!(failed(refused).starts_with("upgrade refused: HTTP/1.1 429 "));
        let opened = [
            UPGRADE_RESPONSE,
            &encode_server_frame(frame::TEXT_FRAME_TYPE, "0{}"),
        ]
        .concat();
        let connect = [
            &opened[..],
            &encode_server_frame(frame::TEXT_FRAME_TYPE, r#"44{"message":"no"}"#),
        ]
        .concat();
        assert_eq!(failed(&connect), r#"the server said: 44{"message":"no"}"#);
        let subscribe = [
            &opened[..],
            &encode_server_frame(frame::TEXT_FRAME_TYPE, "40"),
            &encode_server_frame(frame::TEXT_FRAME_TYPE, r#"430[{"ok":false}]"#),
        ];
        assert_eq!(
            failed(&subscribe.concat()),
            r#"the server said: 430[{"ok":false}]"#
        );
        assert_eq!(
            failed(&encode_handshake_and_packets(&["41"])),
            "the server said: 41"
        );
        let closed = [
            encode_handshake_and_packets(&[]),
            encode_server_frame(frame::CLOSE_FRAME_TYPE, "\u{3}\u{4}why"),
        ]
        .concat();
        assert_eq!(failed(&closed), "closed by the server: why");
    }

    #[test]
    fn probe_latency_runs_from_due_time_to_ack() {
        let options = parse_target_options(&[]);
        let (mut client, mut stats, _) =
            run_client_on_input(&options, &encode_handshake_and_packets(&[]), 64);
        let mut out = Vec::new();
        assert_eq!(client.last_ack_at(), Some(0));
        client.encode_latency_probe(r#"["probe"]"#, 300, &mut out);
        assert_eq!(out, encode_client_frame(r#"421["probe"]"#));
        assert_eq!(client.last_ack_at(), None);
        let ack = encode_server_frame(frame::TEXT_FRAME_TYPE, r#"431[{"ok":false}]"#);
        let mut receive_ack =
            |client: &mut Client| client.process_input(&ack, 1_000, &options, &mut stats, &mut out);
        receive_ack(&mut client).unwrap();
        assert_eq!(client.last_ack_at(), Some(1_000));
        assert!(
            receive_ack(&mut client).is_err(),
            "a second ack for the same probe must be rejected"
        );
        assert_eq!(
            (stats.probe_ack_latency.count(), stats.error_ack_count),
            (1, 1)
        );
        assert_eq!(stats.probe_ack_latency.quantiles()["max"], 0.7);
    }

    proptest! {
        #[test]
        fn never_panics_on_arbitrary_input(bytes in vec(any::<u8>(), 0..200)) {
            let _ = run_client_on_input(&parse_target_options(&[]), &[UPGRADE_RESPONSE, &bytes].concat(), 64);
        }
    }
}
