//! Tests that a client in several rooms receives each multi-room emit once, although its copies are
//! appended separately.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::cluster::{TestCluster, expect_committed_position, test_slot_settings};
use super::settings_with_max_chunk_entries;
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
    recovery_record: RecoveryRecord,
    cursor: DeliveryCursor,
    /// The cursor that came with the client's last event.
    last_event_cursor: DeliveryCursor,
    /// Ids of the emits of which the socket has received a copy.
    seen_emit_ids: BTreeSet<Bytes>,
    /// Ids of the events that the client has received, in order.
    received_event_ids: Vec<Bytes>,
}

impl Client {
    fn new(at: NodeId) -> Self {
        Self {
            node: at,
            recovery_record: RecoveryRecord::default(),
            cursor: DeliveryCursor::new(),
            last_event_cursor: DeliveryCursor::new(),
            seen_emit_ids: BTreeSet::new(),
            received_event_ids: Vec::new(),
        }
    }

    fn join_room(&mut self, cluster: &mut TestCluster, room: TestRoom) {
        let TestRoom { name, slot } = room;
        let start = cluster.join_room(self.node, slot, name);
        let room = Bytes::copy_from_slice(name.as_bytes());
        self.recovery_record
            .room_positions
            .entry(room)
            .or_insert((slot, start));
    }

    /// Processes the entries delivered to the client's node.
    fn receive_delivered_entries(&mut self, cluster: &mut TestCluster) {
        let actions = cluster
            .unhandled_actions
            .remove(&self.node)
            .unwrap_or_default();
        for action in actions {
            let Action::DeliverEntries { slot, entries } = action else {
                continue;
            };
            for entry in entries {
                let Some((room, id)) = entry.as_multi_room_event() else {
                    continue;
                };
                let start = self.recovery_record.room_positions.get(room);
                if start.is_some_and(|(_, start)| *start < entry.position) {
                    self.cursor.insert(slot, entry.position);
                    if self.seen_emit_ids.insert(id.clone()) {
                        self.received_event_ids.push(id.clone());
                        self.last_event_cursor.clone_from(&self.cursor);
                    }
                }
            }
        }
    }

    /// Reconnects to the given node and recovers.
    fn reconnect(&mut self, cluster: &mut TestCluster, at: NodeId) {
        self.node = at;
        let text = Bytes::from_static(b"offset");
        let presented = ReconnectOffset::Valid(&text, &self.last_event_cursor);
        let mut recovery = ClientRecovery::from_recovery_record(
            &self.recovery_record,
            presented,
            EnabledRules::default(),
        )
        .unwrap();
        let mut step = recovery.try_finish();
        for (slot, room) in recovery.rooms_to_join() {
            cluster.join_room(at, slot, std::str::from_utf8(&room).unwrap());
            step = recovery.on_room_joined(slot, &room);
            while let RecoveryStep::ReadMissedEntries(slot) = step {
                let up_to = cluster.nodes[&at].room_feed_position(slot, &room).unwrap();
                let request = recovery.build_read_request(slot, up_to);
                let response = cluster.request_and_wait(at, slot, request);
                step = recovery.on_read_response(slot, response);
            }
        }
        let RecoveryStep::Recovered {
            missed_entries,
            received_multi_room_events: received_ids,
            cursor_before_replay,
            cursor_after_replay,
            room_positions,
            ..
        } = step
        else {
            panic!("{step:?}");
        };
        cluster.unhandled_actions.clear();
        self.last_event_cursor = cursor_before_replay;
        for entry in &missed_entries {
            let (room, id) = entry
                .as_multi_room_event()
                .expect("every entry is a multi-room copy");
            let (slot, _) = self.recovery_record.room_positions[room];
            self.last_event_cursor.insert(slot, entry.position);
            self.received_event_ids.push(id.clone());
        }
        let received_ids = received_ids
            .iter()
            .filter_map(|entry| entry.as_multi_room_event());
        self.seen_emit_ids = received_ids.map(|(_, id)| id.clone()).collect();
        (self.cursor, self.recovery_record.room_positions) = (cursor_after_replay, room_positions);
    }
}

fn append_multi_room_event(cluster: &mut TestCluster, emit: usize, room: TestRoom) -> Position {
    let TestRoom { name, slot } = room;
    let room = Bytes::copy_from_slice(name.as_bytes());
    let emit_id = Bytes::from(format!("{emit}{MULTI_ROOM_ID_SUFFIX}"));
    let payload = Bytes::from_static(b"!");
    expect_committed_position(cluster.request_and_wait(
        NodeId(1),
        slot,
        SlotRequest::Emit {
            room,
            emit_id,
            payload,
        },
    ))
}

/// Copies arrive in any order and arbitrarily late, while the client keeps reconnecting and joining
/// rooms. It must receive every emit to any of its rooms exactly once.
#[test]
fn client_in_several_rooms_receives_each_emit_once() {
    for seed in 0..300 {
        let mut rng = SimRng::new(seed);
        let mut cluster = TestCluster::new(2, &test_slot_settings());
        let mut client = Client::new(NodeId(1));
        client.join_room(&mut cluster, ROOMS[rng.next_below(4) as usize]);
        let mut pending: Vec<_> = (0..6)
            .flat_map(|emit| ROOMS.map(|room| (emit, room)))
            .collect();
        let mut expected = BTreeSet::new();
        while !pending.is_empty() {
            match rng.next_below(10) {
                0 | 1 => client.reconnect(&mut cluster, NodeId(1 + rng.next_below(2))),
                2 => client.join_room(&mut cluster, ROOMS[rng.next_below(4) as usize]),
                _ => {
                    // Prefer copies of the earliest emits.
                    let nth = rng.next_below(pending.len().min(6) as u64) as usize;
                    let (emit, room) = pending.remove(nth);
                    append_multi_room_event(&mut cluster, emit, room);
                    if client
                        .recovery_record
                        .room_positions
                        .contains_key(room.name.as_bytes())
                    {
                        expected.insert(emit);
                    }
                }
            }
            if rng.next_below(3) > 0 {
                client.receive_delivered_entries(&mut cluster);
            }
        }
        client.reconnect(&mut cluster, NodeId(2));
        let mut counts = BTreeMap::<_, usize>::new();
        client
            .received_event_ids
            .iter()
            .for_each(|id| *counts.entry(id.clone()).or_default() += 1);
        let all = expected
            .iter()
            .map(|emit| format!("{emit}{MULTI_ROOM_ID_SUFFIX}"));
        let all: BTreeMap<Bytes, usize> = all.map(|id| (id.into(), 1)).collect();
        assert_eq!(counts, all, "seed {seed}: {:?}", client.received_event_ids);
    }
}

/// In a long recovery, the second chunk lists the first chunk's entries as earlier copies. They
/// must not count as received.
#[test]
fn chunked_recovery_replays_every_multi_room_event() {
    let mut cluster = TestCluster::new(2, &settings_with_max_chunk_entries(4));
    let mut client = Client::new(NodeId(1));
    client.join_room(&mut cluster, ROOMS[0]);
    for emit in 0..3 {
        append_multi_room_event(&mut cluster, emit, ROOMS[0]);
    }
    client.receive_delivered_entries(&mut cluster);
    for emit in 3..30 {
        append_multi_room_event(&mut cluster, emit, ROOMS[0]);
    }
    client.reconnect(&mut cluster, NodeId(2));
    let all = (0..30).map(|emit: usize| format!("{emit}{MULTI_ROOM_ID_SUFFIX}"));
    assert_eq!(client.received_event_ids, all.collect::<Vec<_>>());
}

/// The owner returns copies between the join and the read position without payloads, and omits
/// other earlier events.
#[test]
fn multi_room_events_before_read_position_have_no_payload() {
    let mut cluster = TestCluster::new(1, &test_slot_settings());
    let first = append_multi_room_event(&mut cluster, 1, ROOMS[0]);
    cluster.emit_event(NodeId(1), "a:0", 7, Bytes::from_static(b"!"));
    let last = append_multi_room_event(&mut cluster, 2, ROOMS[0]);
    let mut read = |after: Position| {
        let room_start_positions = vec![(Bytes::from_static(b"a:0"), after)];
        let (required_positions, up_to) = (vec![Position { seq: 0, ..first }], None);
        match cluster.request_and_wait(
            NodeId(1),
            0,
            SlotRequest::ReadMissedEntries {
                room_start_positions,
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
            .map(|entry| (entry.position.seq, entry.is_payload_trimmed()));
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
