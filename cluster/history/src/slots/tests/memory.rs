//! Tests of what counts against the memory limit, of the order of eviction, and of checkpoints.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::cluster::{
    TestCluster, expect_committed_position, new_recovery_record_owner, test_slot_settings,
};
use crate::slots::*;

const LIMIT_BYTES: u64 = 64 << 10;
const NODE: NodeId = NodeId(1);

/// Starts nodes on which `job:` rooms expire at once, and `capped:` rooms retain ten events.
fn start(node_count: u64) -> TestCluster {
    let mut settings = test_slot_settings();
    settings.log_limits.max_memory_bytes = LIMIT_BYTES;
    settings.room_limits = RoomLimitsFn::new(|room| RoomLimits {
        retention_ms: if room.starts_with(b"job:") {
            0
        } else {
            u64::MAX
        },
        max_entries: if room.starts_with(b"capped:") {
            10
        } else {
            usize::MAX
        },
        ..RoomLimits::UNLIMITED
    });
    TestCluster::new(node_count, &settings)
}

fn emit(cluster: &mut TestCluster, room: &str, id: u64) -> Position {
    expect_committed_position(cluster.emit_event(NODE, room, id, vec![0; 100].into()))
}

/// Emits ten events per second, and checks the limit after each tick.
fn emit_many(cluster: &mut TestCluster, count: u64, room_of: impl Fn(u64) -> String) {
    for id in 0..count {
        emit(cluster, &room_of(id), id);
        cluster.run_for(100);
        for node in cluster.nodes.values() {
            assert!(node.slot_view(0).log_memory_bytes <= LIMIT_BYTES);
        }
    }
}

/// Returns the number of events after a position, or `None` if the history is incomplete.
fn count_after(cluster: &mut TestCluster, room: &str, position: Position) -> Option<usize> {
    let request = SlotRequest::ReadMissedEntries {
        room_start_positions: vec![(room.to_owned().into(), position)],
        required_positions: Vec::new(),
        up_to: None,
    };
    match cluster.request_and_wait(NODE, 0, request) {
        SlotResponse::Entries { entries, .. } => Some(entries.len()),
        SlotResponse::InvalidRequest => None,
        other => panic!("{other:?}"),
    }
}

fn put_record(
    cluster: &mut TestCluster,
    id: u64,
    is_connected: bool,
    room: Option<(&str, Position)>,
) {
    let rooms = room.map(|(room, position)| (room.to_owned().into(), (0, position)));
    let request = SlotRequest::PutRecoveryRecord {
        private_session_id: id.to_string().into(),
        record: Box::new(RecoveryRecord {
            owning_connection: new_recovery_record_owner(NODE, id),
            disconnected_at_ms: (!is_connected).then_some(cluster.now().wall_clock_ms),
            room_positions: BTreeMap::from_iter(rooms),
            opaque_session_data: vec![0; 500].into(),
            ..RecoveryRecord::default()
        }),
        takeover_position: None,
        last_write_position: None,
    };
    expect_committed_position(cluster.request_and_wait(NODE, 0, request));
}

/// Checks that the owner and the follower both have `count` events of a room.
#[track_caller]
fn assert_retained(cluster: &TestCluster, room: &str, count: usize) {
    for node in cluster.nodes.values() {
        assert!(node.memory_status().evictions.events > 0);
        assert_eq!(
            node.servable_events(0, &room.to_owned().into()).len(),
            count,
            "{room}"
        );
    }
}

#[test]
fn finished_answers_are_evicted_before_a_larger_running_one() {
    for node_count in [1, 2] {
        let mut cluster = start(node_count);
        emit(&mut cluster, "quiet:0", 0);
        emit_many(&mut cluster, 190, |id| format!("finished:{}", id / 24));
        cluster.run_for(121_000);
        emit_many(&mut cluster, 50, |_| "running:0".to_owned());
        assert_retained(&cluster, "running:0", 50);
        assert_retained(&cluster, "quiet:0", 1);
    }
}

#[test]
fn flood_is_evicted_before_hour_old_quiet_rooms() {
    for node_count in [1, 2] {
        let mut cluster = start(node_count);
        emit_many(&mut cluster, 100, |id| format!("quiet:{}", id % 20));
        cluster.run_for(3_600_000);
        for id in 0..2000 {
            emit(&mut cluster, "flood:0", id);
            if id % 100 == 0 {
                cluster.run_for(100);
            }
        }
        cluster.run_for(5000);
        (0..20).for_each(|n| assert_retained(&cluster, &format!("quiet:{n}"), 5));
    }
}

#[test]
fn busy_room_is_evicted_before_older_quiet_rooms() {
    for (busy_room, evicts_events) in [("import:0", true), ("capped:0", false)] {
        let mut cluster = start(2);
        let before = emit(&mut cluster, "quiet:0", 0);
        emit(&mut cluster, "quiet:0", 1);
        put_record(&mut cluster, 1, false, None);
        emit_many(&mut cluster, 1000, |_| busy_room.to_owned());
        assert_eq!(count_after(&mut cluster, "quiet:0", before), Some(1));
        assert_eq!(count_after(&mut cluster, busy_room, before), None);
        for node in cluster.nodes.values() {
            assert_eq!(node.recovery_records(0).len(), 1);
            let expected = evicts_events.then(|| Bytes::from(busy_room));
            assert_eq!(node.memory_status().largest_room, expected);
        }
    }
}

#[test]
fn retry_is_recognized_just_after_its_event_was_evicted() {
    let mut cluster = start(1);
    let emit_large = |cluster: &mut TestCluster| {
        let payload = vec![0; 2 * LIMIT_BYTES as usize].into();
        expect_committed_position(cluster.emit_event(NODE, "a:0", 0, payload))
    };
    let first = emit_large(&mut cluster);
    cluster.run_for(500);
    assert_eq!(cluster.node(NODE).memory_status().evictions.events, 1);
    assert_eq!(emit_large(&mut cluster), first);
}

#[test]
fn trimmed_data_in_the_store_is_limited_to_a_quarter() {
    let mut cluster = start(1);
    for id in 0..100 {
        cluster.emit_event(NODE, "capped:0", id, vec![0; 1000].into());
    }
    cluster.run_for(500);
    let stale_bytes = cluster
        .node(NODE)
        .memory_status()
        .memory
        .stale_payload_bytes;
    assert!(
        (LIMIT_BYTES / 5..=LIMIT_BYTES / 4).contains(&stale_bytes),
        "{stale_bytes}"
    );
}

#[test]
fn recent_ids_of_a_burst_stay_in_a_cluster_without_displacing_events() {
    let mut cluster = start(2);
    let before = emit(&mut cluster, "quiet:0", 0);
    emit(&mut cluster, "quiet:0", 1);
    let positions: Vec<_> = (0..2000)
        .map(|id| emit(&mut cluster, "import:0", id))
        .collect();
    cluster.run_for(3000);
    assert_eq!(emit(&mut cluster, "import:0", 0), positions[0]);
    cluster.run_for(2000);
    assert!(cluster.node(NODE).slot_view(0).log_memory_bytes <= LIMIT_BYTES);
    assert_eq!(count_after(&mut cluster, "quiet:0", before), Some(1));
}

#[test]
fn oldest_records_of_disconnected_clients_are_evicted_on_both_replicas() {
    let mut cluster = start(2);
    let before = emit(&mut cluster, "quiet:0", 0);
    emit(&mut cluster, "quiet:0", 1);
    for id in 0..500 {
        // The connected clients alone take more than the limit.
        put_record(&mut cluster, id, id < 200, None);
        cluster.run_for(100);
    }
    for node in cluster.nodes.values() {
        let records = node.recovery_records(0);
        let has = |id: u64| records.iter().any(|(pid, _)| *pid == id.to_string());
        assert!((0..200).all(has) && !(200..400).any(has) && (450..500).all(has));
    }
    assert_eq!(count_after(&mut cluster, "quiet:0", before), Some(1));
}

#[test]
fn records_within_their_allowance_neither_go_nor_displace_events() {
    let mut cluster = start(1);
    let set_allowance = |cluster: &mut TestCluster, bytes| {
        cluster
            .nodes
            .values_mut()
            .for_each(|it| it.set_record_allowance(bytes))
    };
    set_allowance(&mut cluster, 4 * LIMIT_BYTES);
    for id in 0..200 {
        put_record(&mut cluster, id, false, None);
    }
    for id in 0..300 {
        emit(&mut cluster, &format!("room-{id}:0"), id);
    }
    cluster.run_for(500);
    let evictions = cluster.node(NODE).memory_status().evictions;
    assert!(
        evictions.records == 0 && (1..280).contains(&evictions.events),
        "{evictions:?}"
    );
    set_allowance(&mut cluster, 0);
    cluster.run_for(500);
    assert!(cluster.node(NODE).recovery_records(0).len() < 50);
}

#[test]
fn finished_rooms_are_forgotten_but_rooms_in_use_stay_recoverable() {
    let mut cluster = start(2);
    let joined = cluster.join_room(NODE, 0, "idle:0");
    cluster.join_room(NODE, 0, "job:watched");
    put_record(&mut cluster, 1, false, Some(("away:0", joined)));
    let received = emit(&mut cluster, "job:watched", 0);
    emit(&mut cluster, "inbox:0", 0);
    emit_many(&mut cluster, 1000, |id| format!("job:{id}"));
    // A room stays in use for the recovery window after its last subscriber has left.
    let now = cluster.now();
    cluster.node(NODE).leave_room(0, &"idle:0".into(), now);
    emit_many(&mut cluster, 100, |id| format!("job:later-{id}"));
    let check = |cluster: &mut TestCluster| {
        assert_eq!(
            cluster.node(NODE).room_trim_watermark(0, &"job:0".into()),
            0
        );
        assert_eq!(count_after(cluster, "job:0", joined), None);
        assert_eq!(count_after(cluster, "job:watched", joined), None);
        assert_eq!(count_after(cluster, "job:watched", received), Some(0));
        assert_eq!(count_after(cluster, "idle:0", joined), Some(0));
        assert_eq!(count_after(cluster, "away:0", joined), Some(0));
        assert_eq!(count_after(cluster, "inbox:0", joined), Some(1));
    };
    check(&mut cluster);
    let owner = cluster.slot_owner(0);
    let follower = *cluster.nodes.keys().find(|id| Some(**id) != owner).unwrap();
    cluster.set_ready_nodes(&[follower].into());
    cluster.run_for(5000);
    assert_eq!(cluster.slot_owner(0), Some(follower));
    check(&mut cluster);
}

#[test]
fn checkpoint_does_not_hide_an_event_that_was_trimmed_later() {
    let mut cluster = start(1);
    let joined = cluster.join_room(NODE, 0, "capped:0");
    let first = emit(&mut cluster, "capped:0", 100);
    emit_many(&mut cluster, 500, |id| format!("job:{id}"));
    assert_eq!(count_after(&mut cluster, "capped:0", joined), Some(1));
    emit_many(&mut cluster, 10, |_| "capped:0".to_owned());
    for id in 500..700 {
        emit(&mut cluster, &format!("job:{id}"), id);
        cluster.run_for(100);
        assert_eq!(count_after(&mut cluster, "capped:0", joined), None);
        assert_eq!(count_after(&mut cluster, "capped:0", first), Some(10));
    }
}

#[test]
fn decoded_fields_do_not_keep_their_message_alive() {
    let message = SlotMessage::FeedRoomChange {
        stream_id: 1,
        change_index: 0,
        room: "job:1".into(),
        is_subscribe: true,
    };
    let buffer = message.encode(0);
    let decoded = SlotMessage::decode(buffer.clone());
    assert!(buffer.is_unique());
    assert_eq!(decoded, Ok(Some((0, message))));
}
