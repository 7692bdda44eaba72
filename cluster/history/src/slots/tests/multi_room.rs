//! Tests that a client in several rooms receives each multi-room emit once, although its copies are
//! appended separately.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::cluster::{TestCluster, committed_position, settings};
use super::settings_with_chunk_entries;
use crate::slots::*;
use tidings_test_support::sim::SimRng;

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

/// A client together with its socket's state in the gateway.
struct Client {
    node: NodeId,
    record: RecoveryRecord,
    cursor: Cursor,
    /// The cursor that came with the client's last event.
    offset: Cursor,
    /// Ids of the emits of which the socket has received a copy.
    received_ids: BTreeSet<Bytes>,
    /// Ids of the events that the client has received, in order.
    received: Vec<Bytes>,
}

impl Client {
    fn new(at: NodeId) -> Self {
        Self {
            node: at,
            record: RecoveryRecord::default(),
            cursor: Cursor::new(),
            offset: Cursor::new(),
            received_ids: BTreeSet::new(),
            received: Vec::new(),
        }
    }

    fn join(&mut self, cluster: &mut TestCluster, room: TestRoom) {
        let TestRoom { name, slot } = room;
        let start = cluster.join(self.node, slot, name);
        let room = Bytes::copy_from_slice(name.as_bytes());
        self.record.rooms.entry(room).or_insert((slot, start));
    }

    /// Processes the entries delivered to the client's node.
    fn receive(&mut self, cluster: &mut TestCluster) {
        let actions = cluster.other_actions.remove(&self.node).unwrap_or_default();
        for action in actions {
            let Action::Deliver { slot, entries } = action else {
                continue;
            };
            for entry in entries {
                let Some((room, id)) = entry.multi_room_copy() else {
                    continue;
                };
                let start = self.record.rooms.get(room);
                if start.is_some_and(|(_, start)| *start < entry.position) {
                    self.cursor.insert(slot, entry.position);
                    if self.received_ids.insert(id.clone()) {
                        self.received.push(id.clone());
                        self.offset.clone_from(&self.cursor);
                    }
                }
            }
        }
    }

    /// Reconnects to the given node and recovers.
    fn reconnect(&mut self, cluster: &mut TestCluster, at: NodeId) {
        self.node = at;
        let text = Bytes::from_static(b"offset");
        let presented = PresentedOffset::Valid(&text, &self.offset);
        let mut recovery = Recovery::with_rules(&self.record, presented, Rules::default()).unwrap();
        let mut step = recovery.try_finish();
        for (slot, room) in recovery.rooms_to_join() {
            cluster.join(at, slot, std::str::from_utf8(&room).unwrap());
            step = recovery.on_joined(slot, &room);
            while let RecoveryStep::Read(slot) = step {
                let up_to = cluster.nodes[&at].feed_position(slot, &room).unwrap();
                let request = recovery.read_request(slot, up_to);
                let response = cluster.request(at, slot, request);
                step = recovery.on_read_response(slot, response);
            }
        }
        let RecoveryStep::Recovered {
            missed,
            received_copies: received_ids,
            cursor_before,
            cursor_after,
            rooms,
            ..
        } = step
        else {
            panic!("{step:?}");
        };
        cluster.other_actions.clear();
        self.offset = cursor_before;
        for entry in &missed {
            let (room, id) = entry
                .multi_room_copy()
                .expect("every entry is a multi-room copy");
            let (slot, _) = self.record.rooms[room];
            self.offset.insert(slot, entry.position);
            self.received.push(id.clone());
        }
        let received_ids = received_ids
            .iter()
            .filter_map(|entry| entry.multi_room_copy());
        self.received_ids = received_ids.map(|(_, id)| id.clone()).collect();
        (self.cursor, self.record.rooms) = (cursor_after, rooms);
    }
}

fn emit_copy(cluster: &mut TestCluster, emit: usize, room: TestRoom) -> Position {
    let TestRoom { name, slot } = room;
    let room = Bytes::copy_from_slice(name.as_bytes());
    let id = Bytes::from(format!("{emit}{MULTI_ROOM_SUFFIX}"));
    let payload = Bytes::from_static(b"!");
    committed_position(cluster.request(NodeId(1), slot, SlotRequest::Emit { room, id, payload }))
}

/// Copies arrive in any order and arbitrarily late, while the client keeps reconnecting and joining
/// rooms. It must receive every emit to any of its rooms exactly once.
#[test]
fn client_in_several_rooms_receives_each_emit_once() {
    for seed in 0..300 {
        let mut rng = SimRng::new(seed);
        let mut cluster = TestCluster::new(2, &settings());
        let mut client = Client::new(NodeId(1));
        client.join(&mut cluster, ROOMS[rng.below(4) as usize]);
        let mut pending: Vec<_> = (0..6)
            .flat_map(|emit| ROOMS.map(|room| (emit, room)))
            .collect();
        let mut expected = BTreeSet::new();
        while !pending.is_empty() {
            match rng.below(10) {
                0 | 1 => client.reconnect(&mut cluster, NodeId(1 + rng.below(2))),
                2 => client.join(&mut cluster, ROOMS[rng.below(4) as usize]),
                _ => {
                    // Prefer copies of the earliest emits.
                    let nth = rng.below(pending.len().min(6) as u64) as usize;
                    let (emit, room) = pending.remove(nth);
                    emit_copy(&mut cluster, emit, room);
                    if client.record.rooms.contains_key(room.name.as_bytes()) {
                        expected.insert(emit);
                    }
                }
            }
            if rng.below(3) > 0 {
                client.receive(&mut cluster);
            }
        }
        client.reconnect(&mut cluster, NodeId(2));
        let mut counts = BTreeMap::<_, usize>::new();
        client
            .received
            .iter()
            .for_each(|id| *counts.entry(id.clone()).or_default() += 1);
        let all = expected
            .iter()
            .map(|emit| format!("{emit}{MULTI_ROOM_SUFFIX}"));
        let all: BTreeMap<Bytes, usize> = all.map(|id| (id.into(), 1)).collect();
        assert_eq!(counts, all, "seed {seed}: {:?}", client.received);
    }
}

/// In a long recovery, the second chunk lists the first chunk's entries as earlier copies. They
/// must not count as received.
#[test]
fn copies_from_previous_chunk_are_still_replayed() {
    let mut cluster = TestCluster::new(2, &settings_with_chunk_entries(4));
    let mut client = Client::new(NodeId(1));
    client.join(&mut cluster, ROOMS[0]);
    for emit in 0..3 {
        emit_copy(&mut cluster, emit, ROOMS[0]);
    }
    client.receive(&mut cluster);
    for emit in 3..30 {
        emit_copy(&mut cluster, emit, ROOMS[0]);
    }
    client.reconnect(&mut cluster, NodeId(2));
    let all = (0..30).map(|emit: usize| format!("{emit}{MULTI_ROOM_SUFFIX}"));
    assert_eq!(client.received, all.collect::<Vec<_>>());
}

/// The owner returns copies at or before the read position without payloads, and omits other
/// earlier events.
#[test]
fn earlier_copies_are_returned_as_stubs() {
    let mut cluster = TestCluster::new(1, &settings());
    let first = emit_copy(&mut cluster, 1, ROOMS[0]);
    cluster.emit(NodeId(1), "a:0", 7, Bytes::from_static(b"!"));
    let last = emit_copy(&mut cluster, 2, ROOMS[0]);
    let mut read = |after: Position| {
        let rooms = vec![(Bytes::from_static(b"a:0"), after)];
        let (required_positions, up_to) = (Vec::new(), None);
        match cluster.request(
            NodeId(1),
            0,
            SlotRequest::ReadMissed {
                rooms,
                required_positions,
                up_to,
            },
        ) {
            SlotResponse::Entries { entries, .. } => entries,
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
