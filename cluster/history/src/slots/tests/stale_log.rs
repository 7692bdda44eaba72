//! Tests of a former replica that opens a slot while the assigned replicas are unreachable.

use super::cluster::{TestCluster, expect_committed_position, test_slot_settings};
use crate::slots::*;

const ROOM: Room = Room::from_static(b"a:0");

/// Moves a slot away from its owner, adds an event, and removes all other nodes. Returns the former
/// owner, which has a subscriber, and the position of the event that it has.
fn isolate_former_owner() -> (TestCluster, NodeId, Position) {
    let mut cluster = TestCluster::new(3, &test_slot_settings());
    let former = cluster.slot_owner(0).unwrap();
    let held = expect_committed_position(cluster.emit_event(former, "a:0", 1, "!".into()));
    cluster.join_room(former, 0, "a:0");
    cluster.should_hold_message = |it| matches!(it, SlotMessage::FeedData { .. });
    let others = cluster.nodes.keys().copied().filter(|it| *it != former);
    cluster.set_ready_nodes(&others.collect());
    cluster.run_for(3000);
    expect_committed_position(cluster.emit_event(former, "a:0", 2, "!".into()));
    cluster.nodes.retain(|id, _| *id == former);
    cluster.mark_all_nodes_ready();
    cluster.unhandled_actions.clear();
    cluster.run_for(3000);
    assert_eq!(cluster.slot_owner(0), Some(former));
    (cluster, former, held)
}

#[test]
fn stale_log_keeps_its_events_but_recovers_no_client() {
    let (mut cluster, node, held) = isolate_former_owner();
    assert_eq!(cluster.node(node).servable_events(0, &ROOM), [held]);
    let read = SlotRequest::ReadMissedEntries {
        room_start_positions: vec![(ROOM, held)],
        required_positions: Vec::new(),
        up_to: None,
    };
    let response = cluster.request_and_wait(node, 0, read);
    assert_eq!(response, SlotResponse::InvalidRequest);
}

#[test]
fn stale_log_interrupts_earlier_feeds() {
    let (cluster, node, _) = isolate_former_owner();
    let actions = &cluster.unhandled_actions[&node];
    let interrupts = |it: &Action| matches!(it, Action::InterruptRoomFeed { .. });
    assert!(actions.iter().any(interrupts), "{actions:?}");
}

#[test]
fn stale_log_is_marked_only_once() {
    let (mut cluster, node, _) = isolate_former_owner();
    let mut emit = |id| {
        cluster.node(node).start_opening_slot(0);
        expect_committed_position(cluster.emit_event(node, "a:0", id, "!".into()))
    };
    let (first, second) = (emit(3), emit(4));
    assert!(first.epoch < second.epoch);
    assert_eq!(second.seq, first.seq + 1);
}
