//! Tests that messages stay small however much data is transferred.

use super::cluster::{
    TestCluster, expect_committed_position, new_recovery_record_owner, test_slot_settings,
};
use crate::slots::*;
use std::collections::BTreeSet;

use bytes::Bytes;

const ENTRY_COUNT: u64 = 3000;
const RECOVERY_RECORD_COUNT: u64 = 600;

fn small_chunk_settings() -> SlotSettings {
    SlotSettings {
        max_chunk_entries: 100,
        max_chunk_bytes: 20_000,
        ..test_slot_settings()
    }
}

/// Appends 1,000-byte events to two rooms, then 2,000-byte records. Returns the last event's
/// position.
fn fill_log(cluster: &mut TestCluster, at: NodeId) -> Position {
    let mut last = Position::default();
    for id in 0..ENTRY_COUNT {
        let room = ["a:0", "b:0"][(id % 2) as usize];
        last =
            expect_committed_position(cluster.emit_event(at, room, id, Bytes::from(vec![7; 1000])));
    }
    for number in 0..RECOVERY_RECORD_COUNT {
        let record = RecoveryRecord {
            owning_connection: new_recovery_record_owner(at, number),
            opaque_session_data: Bytes::from(vec![1; 2000]),
            ..RecoveryRecord::default()
        };
        let request = SlotRequest::PutRecoveryRecord {
            private_session_id: Bytes::from(format!("pid{number}")),
            record: Box::new(record),
            takeover_position: None,
            last_write_position: None,
        };
        expect_committed_position(cluster.request_and_wait(at, 0, request));
    }
    last
}

#[test]
fn new_node_fetches_log_in_chunks() {
    let mut cluster = TestCluster::new(1, &small_chunk_settings());
    let at = NodeId(1);
    fill_log(&mut cluster, at);
    cluster.node(at).load_membership(Membership::founded(1));
    for id in [NodeId(2), NodeId(3)] {
        let node = SlotProtocol::new(
            id,
            1,
            small_chunk_settings(),
            Vec::new(),
            false,
            id.0,
            EnabledRules::default(),
        );
        cluster.nodes.insert(id, node);
    }
    cluster.mark_all_nodes_ready();
    cluster.run_for(10_000);
    assert!(
        cluster.largest_message_bytes < 30_000,
        "{} bytes",
        cluster.largest_message_bytes
    );
    let holds = |node: &&SlotProtocol| node.readable_seqs(0).len() as u64 == ENTRY_COUNT;
    assert_eq!(
        cluster.nodes.values().filter(holds).count(),
        3 - 1 + usize::from(cluster.slot_owner(0) != Some(at))
    );
    let has_records =
        |node: &&SlotProtocol| node.recovery_records(0).len() as u64 == RECOVERY_RECORD_COUNT;
    assert!(cluster.nodes.values().filter(has_records).count() >= 2);
}

/// A slot's owner stores 100 events of 1,000 bytes, misses 20, and returns.
#[test]
fn returning_replica_fetches_only_what_it_missed() {
    let mut cluster = TestCluster::new(3, &test_slot_settings());
    let owner = cluster.slot_owner(0).unwrap();
    let emit = |cluster: &mut TestCluster, ids: std::ops::Range<u64>| {
        for id in ids {
            let payload = Bytes::from(vec![7; 1000]);
            expect_committed_position(cluster.emit_event(owner, "a:0", id, payload));
        }
    };
    emit(&mut cluster, 0..100);
    let mut others = cluster.nodes.keys().copied().collect::<BTreeSet<_>>();
    others.remove(&owner);
    cluster.set_ready_nodes(&others);
    cluster.run_for(5000);
    emit(&mut cluster, 100..120);
    assert_eq!(cluster.node(owner).readable_seqs(0).len(), 100);

    cluster.largest_message_bytes = 0;
    cluster.mark_all_nodes_ready();
    cluster.run_for(5000);
    let events = cluster
        .node(owner)
        .servable_events(0, &Bytes::from_static(b"a:0"));
    assert_eq!(events.len(), 120);
    assert_eq!(cluster.node(owner).readable_seqs(0).len(), 120);
    let bytes = cluster.largest_message_bytes;
    assert!(bytes < 20_000, "{bytes} bytes");
}

#[test]
fn long_recovery_is_read_in_chunks() {
    let mut cluster = TestCluster::new(3, &small_chunk_settings());
    let at = NodeId(1);
    let position = expect_committed_position(cluster.emit_event(at, "a:0", u64::MAX, Bytes::new()));
    let last = fill_log(&mut cluster, at);
    cluster.largest_message_bytes = 0;
    let rooms = [Bytes::from_static(b"a:0"), Bytes::from_static(b"b:0")];
    let record = RecoveryRecord {
        room_positions: rooms
            .iter()
            .map(|room| (room.clone(), (0, position)))
            .collect(),
        ..RecoveryRecord::default()
    };
    let mut recovery = ClientRecovery::from_recovery_record(
        &record,
        ReconnectOffset::Absent,
        EnabledRules::default(),
    )
    .unwrap();
    let mut steps = rooms
        .iter()
        .map(|room| recovery.on_room_joined(0, room))
        .collect::<Vec<_>>();
    let mut reads = 0;
    loop {
        match steps.pop().unwrap() {
            RecoveryStep::ReadMissedEntries(0) => {
                let request = recovery.build_read_request(0, last);
                let response = cluster.request_and_wait(at, 0, request);
                reads += 1;
                steps.push(recovery.on_read_response(0, response));
            }
            RecoveryStep::Recovered {
                missed_entries,
                replayed_up_to,
                cursor_after_replay,
                ..
            } => {
                let seqs: Vec<u64> = missed_entries.iter().map(|it| it.position.seq).collect();
                let all = position.seq + 1..=position.seq + ENTRY_COUNT;
                assert_eq!(seqs, all.collect::<Vec<_>>());
                assert!(
                    replayed_up_to.values().all(|it| *it == last)
                        && cursor_after_replay[&0] == last
                );
                break;
            }
            other => panic!("{other:?}"),
        }
    }
    assert!(
        reads > 100 && cluster.largest_message_bytes < 30_000,
        "{reads} {}",
        cluster.largest_message_bytes
    );
}

#[test]
fn lagging_subscriber_is_fed_in_chunks() {
    let mut cluster = TestCluster::new(3, &small_chunk_settings());
    let owner = cluster.slot_owner(0).unwrap();
    let listener = *cluster.nodes.keys().find(|id| **id != owner).unwrap();
    let room = Bytes::from_static(b"a:0");
    let now = cluster.now();
    cluster.node(listener).join_room(9, 0, &room, now);
    cluster.run_for(1000);
    // The subscriber is offline for a while.
    let away = cluster.nodes.remove(&listener).unwrap();
    fill_log(&mut cluster, owner);
    cluster.largest_message_bytes = 0;
    cluster.nodes.insert(listener, away);
    let other = Bytes::from_static(b"b:0");
    let now = cluster.now();
    cluster.node(listener).join_room(10, 0, &other, now);
    cluster.run_for(5000);
    let actions = &cluster.unhandled_actions[&listener];
    let of = |action: &Action| match action {
        Action::DeliverEntries { entries, .. } => entries.clone(),
        _ => Vec::new(),
    };
    let delivered: Vec<_> = actions.iter().flat_map(of).collect();
    let of_room = |entry: &&std::sync::Arc<Entry>| matches!(&entry.body, EntryBody::Event { room: of, .. } if *of == room);
    let seqs: Vec<u64> = delivered
        .iter()
        .filter(of_room)
        .map(|it| it.position.seq)
        .collect();
    assert_eq!(seqs.len() as u64, ENTRY_COUNT / 2);
    assert!(seqs.is_sorted());
    assert!(
        !actions
            .iter()
            .any(|it| matches!(it, Action::InterruptRoomFeed { .. }))
    );
    assert!(
        actions
            .iter()
            .any(|it| matches!(it, Action::RoomJoined { request_id: 10, .. }))
    );
    assert!(
        cluster.largest_message_bytes < 30_000,
        "{}",
        cluster.largest_message_bytes
    );
}

#[test]
fn oversized_requests_are_rejected() {
    let mut cluster = TestCluster::new(3, &test_slot_settings());
    let long = "r".repeat(MAX_ROOM_KEY_BYTES + 1);
    let emit = |cluster: &mut TestCluster, room: &str, bytes: usize| {
        let payload = Bytes::from(vec![0; bytes]);
        cluster.emit_event(NodeId(1), room, 1, payload)
    };
    assert_eq!(emit(&mut cluster, &long, 1), SlotResponse::InvalidRequest);
    assert_eq!(
        emit(&mut cluster, "a:0", MAX_EVENT_BYTES),
        SlotResponse::InvalidRequest
    );
    let (private_session_id, new_owner) =
        (Bytes::from(long.clone()), RecoveryRecordOwner::default());
    let take = SlotRequest::TakeOverRecoveryRecord {
        private_session_id,
        new_owner,
        reconnect_offset: None,
    };
    assert_eq!(
        cluster.request_and_wait(NodeId(1), 0, take),
        SlotResponse::InvalidRequest
    );
    expect_committed_position(emit(&mut cluster, &long[1..], MAX_EVENT_BYTES - 1));
}
