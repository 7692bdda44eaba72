//! One Socket.IO client, from the upgrade request to checking events. Pure: bytes in, bytes out.

use anyhow::{Result, bail, ensure};

use crate::{
    frame,
    rooms::Events,
    stats::{Tally, digits, number},
    target::Subject,
};

/// 16 bytes in base64. The server's answer to it is not checked: what is measured is load.
const KEY: &str = "dGlkaW5ncy1sb2FkLWtleQ==";
/// An answer to the upgrade request may be as long as this.
const LONGEST_HEAD: usize = 8 * 1024;

/// How far a client is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Upgrading,
    Opening,
    Joining,
    Subscribing,
    Ready,
}

/// One client; its socket is elsewhere.
#[derive(Debug)]
pub(crate) struct Client {
    number: usize,
    /// When it first tried to connect.
    pub(crate) since: u64,
    stage: Stage,
    /// The rooms that it is in, in order.
    rooms: Box<[u32]>,
    /// For each of them one more than the number of the latest event; 0 if there was none.
    next: Box<[u32]>,
    /// The events that it got.
    pub(crate) got: Events,
    /// Events that it has sent as a probe.
    asked: u64,
    /// From when on the acknowledgement of the latest is waited for.
    asking: Option<u64>,
    /// When it got its latest acknowledgement.
    answered: u64,
}

impl Client {
    /// A client that has yet to say something and first tried to connect at `since`.
    pub(crate) fn new(number: usize, since: u64, subject: &Subject) -> Self {
        let rooms = subject.rooms.of_client(number);
        Self {
            number,
            since,
            stage: Stage::Upgrading,
            next: vec![0; rooms.len()].into(),
            rooms,
            got: Events::default(),
            asked: 0,
            asking: None,
            answered: 0,
        }
    }

    /// The first request, with which everything starts.
    pub(crate) fn upgrade(subject: &Subject) -> Vec<u8> {
        let Subject { target, path, .. } = subject;
        format!(
            "GET {path}?EIO=4&transport=websocket HTTP/1.1\r\nHost: {target}\r\n\
             Upgrade: websocket\r\nConnection: Upgrade\r\n\
             Sec-WebSocket-Key: {KEY}\r\nSec-WebSocket-Version: 13\r\n\r\n"
        )
        .into()
    }

    /// Whether it is connected and has subscribed.
    pub(crate) fn is_ready(&self) -> bool {
        self.stage == Stage::Ready
    }

    /// The rooms that it is in.
    pub(crate) fn rooms(&self) -> &[u32] {
        &self.rooms
    }

    /// Of how many rooms it lacks the newest event. `newest` holds for each room what [`Client`] holds for its own.
    pub(crate) fn newest_missing(&self, newest: &[u32]) -> usize {
        let own = self.rooms.iter().zip(&self.next);
        own.filter(|(room, next)| newest[**room as usize] != **next)
            .count()
    }

    /// When a probe got its latest acknowledgement, or none while it waits for one.
    pub(crate) fn answered(&self) -> Option<u64> {
        self.asking.is_none().then_some(self.answered)
    }

    /// Appends a probe's event, whose acknowledgement is waited for from `since` on.
    pub(crate) fn ask(&mut self, event: &str, since: u64, out: &mut Vec<u8>) {
        self.asked += 1;
        self.asking = Some(since);
        frame::encode(
            frame::TEXT,
            format!("42{}{event}", self.asked).as_bytes(),
            out,
        );
    }

    /// Takes what was read up to `now`, appends answers to `out`, and tells how many bytes it is
    /// done with; the rest is the start of something that has not arrived whole.
    pub(crate) fn receive(
        &mut self,
        input: &[u8],
        now: u64,
        subject: &Subject,
        tally: &mut Tally,
        out: &mut Vec<u8>,
    ) -> Result<usize> {
        let mut used = 0;
        if self.stage == Stage::Upgrading {
            let Some(end) = input.windows(4).position(|bytes| bytes == b"\r\n\r\n") else {
                ensure!(
                    input.len() < LONGEST_HEAD,
                    "the answer to the upgrade does not end"
                );
                return Ok(0);
            };
            ensure!(
                input.starts_with(b"HTTP/1.1 101 "),
                "upgrade refused: {}",
                text(&input[..end])
            );
            (self.stage, used) = (Stage::Opening, end + 4);
        }
        while let Some((kind, payload, length)) = frame::decode(&input[used..])? {
            used += length;
            match kind {
                frame::TEXT => {
                    if let Some(reply) = self.packet(payload, now, subject, tally)? {
                        frame::encode(frame::TEXT, reply.as_bytes(), out);
                    }
                }
                frame::PING => frame::encode(frame::PONG, payload, out),
                frame::CLOSE => bail!(
                    "closed by the server: {}",
                    text(payload.get(2..).unwrap_or_default())
                ),
                _ => {}
            }
        }
        Ok(used)
    }

    /// Takes one packet; the packet that answers it, if any.
    fn packet(
        &mut self,
        packet: &[u8],
        now: u64,
        subject: &Subject,
        tally: &mut Tally,
    ) -> Result<Option<String>> {
        match (self.stage, packet) {
            (_, [b'4', b'2', ..]) => self.event(packet, now, tally),
            (_, b"2") => return Ok(Some("3".to_owned())),
            (Stage::Opening, [b'0', ..]) => {
                self.stage = Stage::Joining;
                return Ok(Some(format!("40{}", subject.auth.of(self.number))));
            }
            (Stage::Joining, [b'4', b'0', ..]) => match &subject.subscribe {
                Some(event) => {
                    self.stage = Stage::Subscribing;
                    let names: Vec<String> = self
                        .rooms
                        .iter()
                        .map(|room| format!("\"S{room}\""))
                        .collect();
                    let event = event.replace("{rooms}", &format!("[{}]", names.join(",")));
                    return Ok(Some(format!("420{event}")));
                }
                None => self.ready(now, tally),
            },
            (Stage::Subscribing, [b'4', b'3', ..]) if !is_refusal(packet) => self.ready(now, tally),
            (Stage::Ready, [b'4', b'3', answer @ ..]) if digits(answer) == Some(self.asked) => {
                let Some(since) = self.asking.take() else {
                    bail!("acknowledged twice: {}", text(packet));
                };
                tally.acks.record(now.saturating_sub(since));
                tally.refused_acks += u64::from(is_refusal(answer));
                self.answered = now;
            }
            _ => bail!("the server said: {}", text(packet)),
        }
        Ok(None)
    }

    fn ready(&mut self, now: u64, tally: &mut Tally) {
        self.stage = Stage::Ready;
        tally.ready += 1;
        tally.ready_after.record(now.saturating_sub(self.since));
    }

    fn event(&mut self, packet: &[u8], now: u64, tally: &mut Tally) {
        tally.events += 1;
        tally.bytes += packet.len() as u64;
        let [stamp, sequence, room] = &mut tally.places;
        if let Some(stamp) = number(packet, b"\"ts\":", stamp) {
            tally.latency.record(now.saturating_sub(stamp));
        }
        let place = match *self.rooms {
            [_] => Some(0),
            _ => number(packet, b"\"symbol\":\"S", room)
                .and_then(|room| self.rooms.binary_search(&u32::try_from(room).ok()?).ok()),
        };
        let (Some(place), Some(sequence)) = (place, number(packet, b"\"seq\":", sequence)) else {
            tally.faults.foreign += 1;
            return;
        };
        let after = u32::try_from(sequence.saturating_add(1)).unwrap_or(u32::MAX);
        tally.faults.out_of_order += u64::from(after < self.next[place]);
        tally.faults.repeated += u64::from(after == self.next[place]);
        self.next[place] = after;
        self.got.note(sequence);
    }
}

fn is_refusal(answer: &[u8]) -> bool {
    text(answer).contains("\"ok\":false")
}

/// Enough of a packet to recognise it in a message.
fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(200)]).into_owned()
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use proptest::{collection::vec, prelude::any, proptest};

    use super::*;
    use crate::stats::Faults;

    #[derive(Parser)]
    struct Given {
        #[command(flatten)]
        subject: Subject,
    }

    const ONE_OF_EACH: Faults = Faults {
        out_of_order: 1,
        repeated: 1,
        foreign: 1,
    };

    const HEAD: &[u8] = b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n\r\n";

    fn subject(more: &[&str]) -> Subject {
        let given = [
            "",
            "--target=127.0.0.1:1",
            "--pid=1",
            r#"--auth={"userId":"u{n}"}"#,
        ];
        let subscribe = [r#"--subscribe=["subscribe",{rooms}]"#];
        Given::parse_from([&given[..], &subscribe, more].concat()).subject
    }

    fn server(kind: u8, payload: &str) -> Vec<u8> {
        [&[kind, payload.len() as u8][..], payload.as_bytes()].concat()
    }

    fn masked(payload: &str) -> Vec<u8> {
        let mut out = Vec::new();
        frame::encode(frame::TEXT, payload.as_bytes(), &mut out);
        out
    }

    /// A client that has been told all of `input` in pieces of `piece` bytes.
    fn told(subject: &Subject, input: &[u8], piece: usize) -> (Client, Tally, Result<Vec<u8>>) {
        let (mut client, mut tally) = (Client::new(5, 400, subject), Tally::default());
        let (mut out, mut pending) = (Vec::new(), Vec::new());
        for bytes in input.chunks(piece) {
            pending.extend_from_slice(bytes);
            match client.receive(&pending, 1_000, subject, &mut tally, &mut out) {
                Ok(used) => drop(pending.drain(..used)),
                Err(error) => return (client, tally, Err(error)),
            }
        }
        (client, tally, Ok(out))
    }

    /// All that a client is told that gets through, and these packets.
    fn session(packets: &[&str]) -> Vec<u8> {
        let first = [r#"0{"sid":"x"}"#, r#"40{"sid":"y"}"#, r#"430[{"ok":true}]"#];
        let frames = first
            .iter()
            .chain(packets)
            .map(|packet| server(frame::TEXT, packet));
        [HEAD, &frames.collect::<Vec<_>>().concat()].concat()
    }

    #[test]
    fn connects_subscribes_counts_in_pieces_of_any_size() {
        let event = |number| format!(r#"42["quote",{{"ts":400,"seq":{number}}}]"#);
        let input = session(&[&event(3), "2", &event(7), &event(7), &event(6), "42[]"]);
        for piece in 1..input.len() {
            let (client, tally, out) = told(&subject(&[]), &input, piece);
            let said = [r#"40{"userId":"u5"}"#, r#"420["subscribe",["S0"]]"#, "3"].map(masked);
            assert_eq!(out.unwrap(), said.concat());
            assert_eq!((tally.ready, tally.events, client.got.count), (1, 5, 4));
            assert_eq!((tally.latency.count(), tally.ready_after.count()), (4, 1));
            assert_eq!(tally.latency.quantiles()["p50"], 0.6);
            assert_eq!(tally.faults, ONE_OF_EACH);
        }
    }

    #[test]
    fn events_must_grow_for_each_room() {
        let subject = subject(&["--rooms=12", "--rooms-per-client=2"]);
        let rooms = subject.rooms.of_client(5);
        let told_of = |events: [(u32, u32); 4]| {
            let packets = events
                .map(|(room, number)| format!(r#"42["q",{{"symbol":"S{room}","seq":{number}}}]"#));
            let input = session(&packets.each_ref().map(String::as_str));
            told(&subject, &input, input.len())
        };
        let [one, other] = [rooms[0], rooms[1]];
        let (client, tally, _) = told_of([(one, 0), (other, 5), (one, 1), (other, 7)]);
        assert_eq!(tally.faults, Faults::default());
        let mut newest = [0; 12];
        (newest[one as usize], newest[other as usize]) = (2, 8);
        assert_eq!(client.newest_missing(&newest), 0);
        newest[other as usize] = 9;
        assert_eq!(client.newest_missing(&newest), 1);
        let foreign = (0..12).find(|room| !rooms.contains(room)).unwrap();
        let bad = [(one, 4), (one, 3), (one, 3), (foreign, 9)];
        assert_eq!(told_of(bad).1.faults, ONE_OF_EACH);
    }

    #[test]
    fn each_refusal_is_told() {
        let failed = |input: &[u8]| {
            told(&subject(&[]), input, input.len())
                .2
                .unwrap_err()
                .to_string()
        };
        let refused = b"HTTP/1.1 429 Too Many Requests\r\nRetry-After: 1\r\n\r\n";
        assert!(failed(refused).starts_with("upgrade refused: HTTP/1.1 429 "));
        let opened = [HEAD, &server(frame::TEXT, "0{}")].concat();
        let connect = [&opened[..], &server(frame::TEXT, r#"44{"message":"no"}"#)].concat();
        assert_eq!(failed(&connect), r#"the server said: 44{"message":"no"}"#);
        let subscribe = [
            &opened[..],
            &server(frame::TEXT, "40"),
            &server(frame::TEXT, r#"430[{"ok":false}]"#),
        ];
        assert_eq!(
            failed(&subscribe.concat()),
            r#"the server said: 430[{"ok":false}]"#
        );
        assert_eq!(failed(&session(&["41"])), "the server said: 41");
        let closed = [session(&[]), server(frame::CLOSE, "\u{3}\u{4}why")].concat();
        assert_eq!(failed(&closed), "closed by the server: why");
    }

    #[test]
    fn a_probe_counts_from_when_it_was_due_to_its_acknowledgement() {
        let subject = subject(&[]);
        let (mut client, mut tally, _) = told(&subject, &session(&[]), 64);
        let mut out = Vec::new();
        assert_eq!(client.answered(), Some(0));
        client.ask(r#"["probe"]"#, 300, &mut out);
        assert_eq!(out, masked(r#"421["probe"]"#));
        assert_eq!(client.answered(), None);
        let answer = server(frame::TEXT, r#"431[{"ok":false}]"#);
        let mut hear =
            |client: &mut Client| client.receive(&answer, 1_000, &subject, &mut tally, &mut out);
        hear(&mut client).unwrap();
        assert_eq!(client.answered(), Some(1_000));
        assert!(hear(&mut client).is_err(), "nothing was asked any more");
        assert_eq!((tally.acks.count(), tally.refused_acks), (1, 1));
        assert_eq!(tally.acks.quantiles()["max"], 0.7);
    }

    proptest! {
        #[test]
        fn never_panics_on_what_a_server_sends(bytes in vec(any::<u8>(), 0..200)) {
            let _ = told(&subject(&[]), &[HEAD, &bytes].concat(), 64);
        }
    }
}
