//! Emits to many rooms, whose copies come one by one: a client in several of them has each once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::cluster::{Group, place, settings};
use super::settings_of;
use crate::slots::*;
use tidings_bounds::sim::Random;

const ROOMS: [TestRoom; 4] = [
    TestRoom::new("a:0", 0),
    TestRoom::new("b:0", 0),
    TestRoom::new("c:1", 1),
    TestRoom::new("d:1", 1),
];

#[derive(Clone, Copy)]
struct TestRoom {
    name: &'static str,
    slot: SlotNo,
}

impl TestRoom {
    const fn new(name: &'static str, slot: SlotNo) -> Self {
        Self { name, slot }
    }
}

/// A client and its socket, as a gateway keeps it.
struct Client {
    at: NodeId,
    record: Record,
    cursor: Cursor,
    /// The cursor that came with the last event.
    offset: Cursor,
    /// The emits of which the socket has a copy.
    had: BTreeSet<Bytes>,
    /// What the client has, in order.
    got: Vec<Bytes>,
}

impl Client {
    fn new(at: NodeId) -> Self {
        Self {
            at,
            record: Record::default(),
            cursor: Cursor::new(),
            offset: Cursor::new(),
            had: BTreeSet::new(),
            got: Vec::new(),
        }
    }

    fn join(&mut self, group: &mut Group, room: TestRoom) {
        let TestRoom { name, slot } = room;
        let start = group.join(self.at, slot, name);
        let room = Bytes::copy_from_slice(name.as_bytes());
        self.record.rooms.entry(room).or_insert((slot, start));
    }

    /// Takes what its node was fed.
    fn take(&mut self, group: &mut Group) {
        let rest = group.rest.remove(&self.at).unwrap_or_default();
        for action in rest {
            let Action::Deliver { slot, entries } = action else {
                continue;
            };
            for entry in entries {
                let Some((room, id)) = entry.copy() else {
                    continue;
                };
                let start = self.record.rooms.get(room);
                if start.is_some_and(|(_, start)| *start < entry.position) {
                    self.cursor.insert(slot, entry.position);
                    if self.had.insert(id.clone()) {
                        self.got.push(id.clone());
                        self.offset.clone_from(&self.cursor);
                    }
                }
            }
        }
    }

    /// Its connection broke; it comes back to another node, or the same.
    fn come_back(&mut self, group: &mut Group, at: NodeId) {
        self.at = at;
        let text = Bytes::from_static(b"offset");
        let presented = Presented::Offset(&text, &self.offset);
        let mut way = Recovery::with_rules(&self.record, presented, Rules::default()).unwrap();
        let mut step = way.end();
        for (slot, room) in way.rooms() {
            group.join(at, slot, std::str::from_utf8(&room).unwrap());
            step = way.joined(slot, &room);
            while let Step::Read(slot) = step {
                let upto = group.nodes[&at].fed_upto(slot, &room).unwrap();
                let request = way.request(slot, upto);
                let answer = group.ask(at, slot, request);
                step = way.read(slot, answer);
            }
        }
        let Step::Recovered {
            entries,
            had,
            before,
            after,
            rooms,
            ..
        } = step
        else {
            panic!("{step:?}");
        };
        group.rest.clear();
        self.offset = before;
        for entry in &entries {
            let (room, id) = entry.copy().expect("all are copies");
            let (slot, _) = self.record.rooms[room];
            self.offset.insert(slot, entry.position);
            self.got.push(id.clone());
        }
        let had = had.iter().filter_map(|entry| entry.copy());
        self.had = had.map(|(_, id)| id.clone()).collect();
        (self.cursor, self.record.rooms) = (after, rooms);
    }
}

fn copy(group: &mut Group, emit: usize, room: TestRoom) -> Position {
    let TestRoom { name, slot } = room;
    let room = Bytes::copy_from_slice(name.as_bytes());
    let id = Bytes::from(format!("{emit}{MANY}"));
    let payload = Bytes::from_static(b"!");
    place(group.ask(NodeId(1), slot, Request::Emit { room, id, payload }))
}

/// Copies in any order and however late, while the client comes back time and again and joins more
/// rooms: it has each emit that it was owed by any of its rooms, and none twice.
#[test]
fn a_client_in_several_rooms_has_each_emit_once() {
    for seed in 0..300 {
        let mut random = Random::new(seed);
        let mut group = Group::new(2, &settings());
        let mut client = Client::new(NodeId(1));
        client.join(&mut group, ROOMS[random.below(4) as usize]);
        let mut due: Vec<_> = (0..6)
            .flat_map(|emit| ROOMS.map(|room| (emit, room)))
            .collect();
        let mut owed = BTreeSet::new();
        while !due.is_empty() {
            match random.below(10) {
                0 | 1 => client.come_back(&mut group, NodeId(1 + random.below(2))),
                2 => client.join(&mut group, ROOMS[random.below(4) as usize]),
                _ => {
                    // Mostly those of the first emits.
                    let nth = random.below(due.len().min(6) as u64) as usize;
                    let (emit, room) = due.remove(nth);
                    copy(&mut group, emit, room);
                    if client.record.rooms.contains_key(room.name.as_bytes()) {
                        owed.insert(emit);
                    }
                }
            }
            if random.below(3) > 0 {
                client.take(&mut group);
            }
        }
        client.come_back(&mut group, NodeId(2));
        let mut counts = BTreeMap::<_, usize>::new();
        client
            .got
            .iter()
            .for_each(|id| *counts.entry(id.clone()).or_default() += 1);
        let all = owed.iter().map(|emit| format!("{emit}{MANY}"));
        let all: BTreeMap<Bytes, usize> = all.map(|id| (id.into(), 1)).collect();
        assert_eq!(counts, all, "seed {seed}: {:?}", client.got);
    }
}

/// Of a long absence the second piece names what was in the first.
#[test]
fn what_was_just_read_is_not_what_was_had() {
    let mut group = Group::new(2, &settings_of(4));
    let mut client = Client::new(NodeId(1));
    client.join(&mut group, ROOMS[0]);
    for emit in 0..3 {
        copy(&mut group, emit, ROOMS[0]);
    }
    client.take(&mut group);
    for emit in 3..30 {
        copy(&mut group, emit, ROOMS[0]);
    }
    client.come_back(&mut group, NodeId(2));
    let all = (0..30).map(|emit: usize| format!("{emit}{MANY}"));
    assert_eq!(client.got, all.collect::<Vec<_>>());
}

/// An owner names them without their payloads, and only to whoever reads on from behind them.
#[test]
fn those_before_are_named_and_no_more() {
    let mut group = Group::new(1, &settings());
    let first = copy(&mut group, 1, ROOMS[0]);
    group.emit(NodeId(1), "a:0", 7, Bytes::from_static(b"!"));
    let last = copy(&mut group, 2, ROOMS[0]);
    let mut read = |after: Position| {
        let rooms = vec![(Bytes::from_static(b"a:0"), after)];
        let (known, upto) = (Vec::new(), None);
        match group.ask(NodeId(1), 0, Request::Read { rooms, known, upto }) {
            SlotAnswer::Entries { entries, .. } => entries,
            other => panic!("{other:?}"),
        }
    };
    let stubs = |entries: &[Arc<Entry>]| {
        let stubs = entries
            .iter()
            .map(|entry| (entry.position.seq, entry.is_stub()));
        stubs.collect::<Vec<_>>()
    };
    let seq = first.seq;
    let entries = read(first);
    assert_eq!(
        stubs(&entries),
        [(seq, true), (seq + 1, false), (seq + 2, false)]
    );
    assert_eq!(stubs(&read(last)), [(seq, true), (seq + 2, true)]);
}
