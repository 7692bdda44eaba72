//! Tests of an id that is used for two events (rule *id*).

use super::cluster::{TestCluster, expect_committed_position, test_slot_settings};
use crate::slots::*;

const ROOM: Room = Room::from_static(b"a:0");

fn emit(cluster: &mut TestCluster, at: NodeId, id: &str, payload: &'static str) -> SlotResponse {
    let request = SlotRequest::Emit {
        room: ROOM,
        emit_id: id.to_owned().into(),
        payload: payload.into(),
    };
    cluster.request_and_wait(at, 0, request)
}

#[test]
fn other_event_is_refused_at_every_node_before_and_after_a_failover() {
    let mut cluster = TestCluster::new(3, &test_slot_settings());
    let position = expect_committed_position(emit(&mut cluster, NodeId(1), "x", "paid"));
    for _ in 0..2 {
        for node in Vec::from_iter(cluster.nodes.keys().copied()) {
            let other = emit(&mut cluster, node, "x", "shipped");
            assert_eq!(other, SlotResponse::IdConflict);
            let retry = emit(&mut cluster, node, "x", "paid");
            assert_eq!(expect_committed_position(retry), position);
        }
        let owner = cluster.slot_owner(0).unwrap();
        assert_eq!(cluster.node(owner).servable_events(0, &ROOM), [position]);
        cluster.nodes.remove(&owner);
        cluster.mark_all_nodes_ready();
        cluster.run_for(3000);
    }
}

#[test]
fn node_that_skips_the_conflict_gets_the_first_position() {
    let mut cluster = TestCluster::new(3, &test_slot_settings());
    cluster.should_hold_message = |it| matches!(it, SlotMessage::EmitIdConflict { .. });
    let owner = cluster.slot_owner(0).unwrap();
    let node = *cluster.nodes.keys().find(|it| **it != owner).unwrap();
    let first = emit(&mut cluster, owner, "x", "paid");
    assert_eq!(emit(&mut cluster, node, "x", "shipped"), first);
    assert_eq!(cluster.held_messages.len(), 1);
}

#[test]
fn emit_that_the_node_retries_is_not_compared() {
    let mut cluster = TestCluster::new(1, &test_slot_settings());
    let id = format!("{RETRIED_ID_PREFIX}x");
    let first = emit(&mut cluster, NodeId(1), &id, "paid");
    assert_eq!(emit(&mut cluster, NodeId(1), &id, "shipped"), first);
}
