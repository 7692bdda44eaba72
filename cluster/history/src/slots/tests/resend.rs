//! When an owner resends entries, and when it replaces its follower.

use super::cluster::{TestCluster, test_slot_settings};
use crate::slots::*;

/// Emits an event at the owner of slot 0, with the selected messages held back.
fn emit_while_holding(mut cluster: TestCluster, filter: fn(&SlotMessage) -> bool) -> TestCluster {
    cluster.should_hold_message = filter;
    let (owner, now) = (cluster.slot_owner(0).unwrap(), cluster.now());
    let emit = SlotRequest::Emit {
        room: "a:0".into(),
        emit_id: "id".into(),
        payload: "".into(),
    };
    cluster.node(owner).submit_request(1, 0, emit, now);
    cluster.run_actions();
    cluster
}

fn start() -> TestCluster {
    TestCluster::new(2, &test_slot_settings())
}

fn is_replication(message: &SlotMessage) -> bool {
    matches!(message, SlotMessage::ReplicateEntries { .. })
}

fn copy_count(cluster: &TestCluster) -> usize {
    cluster
        .held_messages
        .iter()
        .filter(|it| is_replication(&it.3))
        .count()
}

#[test]
fn delayed_entries_are_sent_once_and_a_silent_follower_is_replaced() {
    let mut cluster = emit_while_holding(start(), |_| true);
    cluster.run_for(2900);
    assert_eq!(copy_count(&cluster), 1);
    assert!(cluster.slot_owner(0).is_some());
    cluster.run_for(100);
    assert_eq!(cluster.slot_owner(0), None);
}

#[test]
fn follower_that_makes_progress_but_keeps_lagging_is_replaced() {
    let mut cluster = emit_while_holding(start(), |_| true);
    let (owner, started_at_ms) = (cluster.slot_owner(0).unwrap(), cluster.now_ms);
    while cluster.slot_owner(0).is_some() && cluster.now_ms < 60_000 {
        let (unrelated, now) = (SlotMessage::FeedClose { stream_id: 0 }, cluster.now());
        cluster
            .node(owner)
            .on_message(NodeId(3 - owner.0), 1, unrelated, now);
        cluster.run_for(500);
    }
    assert_eq!(
        (cluster.now_ms - started_at_ms, copy_count(&cluster)),
        (15_000, 1)
    );
}

#[test]
fn lost_entries_are_resent_as_soon_as_a_ping_has_passed_them() {
    let mut cluster = emit_while_holding(start(), is_replication);
    cluster.run_for(400);
    assert_eq!(copy_count(&cluster), 2);
}

#[test]
fn slow_commit_does_not_hold_back_the_owners_later_emits() {
    let mut cluster = emit_while_holding(start(), |_| true);
    cluster.run_for(2000);
    let (owner, now) = (cluster.slot_owner(0).unwrap(), cluster.now());
    let emit = SlotRequest::Emit {
        room: "a:0".into(),
        emit_id: "later".into(),
        payload: "".into(),
    };
    cluster.node(owner).submit_request(2, 0, emit, now);
    cluster.run_actions();
    assert_eq!(copy_count(&cluster), 2);
}
