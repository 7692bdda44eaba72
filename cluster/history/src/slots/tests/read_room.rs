//! Tests of reading a room's history, and of the memory limit.

use bytes::Bytes;

use super::cluster::{TestCluster, expect_committed_position, test_slot_settings};
use crate::slots::*;

fn settings_with_memory_limit(memory: u64) -> SlotSettings {
    let mut settings = test_slot_settings();
    settings.log_limits.max_memory_bytes = memory;
    settings
}

fn read_room(
    cluster: &mut TestCluster,
    after_position: Option<Position>,
    limit: u32,
) -> SlotResponse {
    let room = Bytes::from_static(b"a:0");
    cluster.request_and_wait(
        NodeId(1),
        0,
        SlotRequest::ReadRoomHistory {
            room,
            after_position,
            limit,
        },
    )
}

/// Returns the ids of the entries in a response, and the position up to which it read.
fn entry_ids_and_end_position(response: SlotResponse) -> (Vec<Bytes>, Position) {
    let SlotResponse::Entries {
        entries,
        read_up_to,
    } = response
    else {
        panic!("{response:?}");
    };
    let id = |entry: &std::sync::Arc<Entry>| match &entry.body {
        EntryBody::Event { emit_id, .. } => emit_id.clone(),
        EntryBody::RecoveryRecordChange { .. } => panic!("expected an event, found a record"),
    };
    (entries.iter().map(id).collect(), read_up_to)
}

#[test]
fn room_history_is_paginated() {
    let mut cluster = TestCluster::new(3, &test_slot_settings());
    for id in 0..7 {
        let room = if id == 3 { "b:0" } else { "a:0" };
        cluster.emit_event(NodeId(2), room, id, Bytes::from_static(b"!"));
    }
    let (first, up_to) = entry_ids_and_end_position(read_room(&mut cluster, None, 4));
    assert_eq!(first, ["0", "1", "2", "4"]);
    let (rest, end) = entry_ids_and_end_position(read_room(&mut cluster, Some(up_to), 4));
    assert_eq!(rest, ["5", "6"]);
    let (none, same) = entry_ids_and_end_position(read_room(&mut cluster, Some(end), 4));
    assert!(none.is_empty() && same == end);
    let wrong = Position {
        seq: end.seq + 1,
        ..end
    };
    assert_eq!(
        read_room(&mut cluster, Some(wrong), 4),
        SlotResponse::InvalidRequest
    );
    let unknown = Position {
        epoch: EpochId {
            counter: 99,
            random_tiebreaker: 1,
        },
        seq: 1,
    };
    assert_eq!(
        read_room(&mut cluster, Some(unknown), 4),
        SlotResponse::InvalidRequest
    );
}

#[test]
fn read_after_trimmed_position_is_invalid() {
    let mut cluster = TestCluster::new(
        1,
        &SlotSettings {
            room_limits: RoomLimitsFn::from(RoomLimits {
                max_entries: 2,
                ..RoomLimits::UNLIMITED
            }),
            ..test_slot_settings()
        },
    );
    let position = expect_committed_position(cluster.emit_event(NodeId(1), "a:0", 0, Bytes::new()));
    for id in 1..5 {
        cluster.emit_event(NodeId(1), "a:0", id, Bytes::new());
    }
    cluster.run_for(100);
    assert_eq!(
        read_room(&mut cluster, Some(position), 9),
        SlotResponse::InvalidRequest
    );
    assert_eq!(
        entry_ids_and_end_position(read_room(&mut cluster, None, 9)).0,
        ["3", "4"]
    );
}

#[test]
fn memory_limit_evicts_oldest_entries_across_rooms() {
    let mut cluster = TestCluster::new(1, &settings_with_memory_limit(6000));
    let emit = |cluster: &mut TestCluster, id| {
        let room = if id % 2 == 0 { "a:0" } else { "b:0" };
        let response = cluster.emit_event(NodeId(1), room, id, Bytes::from(vec![0; 1000]));
        cluster.run_for(100);
        expect_committed_position(response)
    };
    let first = emit(&mut cluster, 0);
    for id in 1..10 {
        emit(&mut cluster, id);
    }
    let retained = entry_ids_and_end_position(read_room(&mut cluster, None, 9)).0;
    assert_eq!(retained.last().map(|id| &id[..]), Some(&b"8"[..]));
    assert!((1..4).contains(&retained.len()), "{retained:?}");
    assert_eq!(
        read_room(&mut cluster, Some(first), 9),
        SlotResponse::InvalidRequest
    );
    // Appends still succeed.
    emit(&mut cluster, 10);
}

/// Uses small events, whose memory is mostly overhead, and checks both the owner and the follower.
#[test]
fn reported_memory_nears_limit_before_eviction() {
    const MEMORY_LIMIT_BYTES: u64 = 30_000;
    let mut cluster = TestCluster::new(2, &settings_with_memory_limit(MEMORY_LIMIT_BYTES));
    let memory = |cluster: &TestCluster| {
        let nodes = cluster.nodes.values();
        let all = |node: &SlotProtocol| {
            (0..2)
                .map(|slot| node.slot_view(slot).log_memory_bytes)
                .sum::<u64>()
        };
        nodes.map(all).collect::<Vec<_>>()
    };
    assert!(
        memory(&cluster)
            .iter()
            .all(|bytes| *bytes < MEMORY_LIMIT_BYTES / 10)
    );
    let mut before = Vec::new();
    for id in 0..200 {
        cluster.emit_event(NodeId(1), "a:0", id, Bytes::from_static(b"!"));
        cluster.run_for(100);
        if entry_ids_and_end_position(read_room(&mut cluster, None, 999)).0[0] != "0" {
            assert!(id > 50, "eviction started after only {id} events");
            let is_near =
                |bytes: &u64| (MEMORY_LIMIT_BYTES * 9 / 10..=MEMORY_LIMIT_BYTES).contains(bytes);
            assert!(before.iter().all(is_near), "{before:?}");
            assert!(
                memory(&cluster).iter().all(is_near),
                "{:?}",
                memory(&cluster)
            );
            return;
        }
        before = memory(&cluster);
    }
    panic!("nothing was evicted: {before:?}");
}
