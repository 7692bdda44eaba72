//! Tests of rule *absence*.

use super::cluster::{TestCluster, expect_committed_position, test_slot_settings};
use crate::slots::*;

const ROOM: Room = Room::from_static(b"a:0");

/// Returns a cluster with one event, the slot's owner and follower, and the event's position.
fn start_with_event(rules: EnabledRules) -> (TestCluster, [NodeId; 2], Position) {
    let mut cluster = TestCluster::with_rules(3, &test_slot_settings(), rules);
    let owner = cluster.slot_owner(0).unwrap();
    let follower = cluster.node(owner).replica_snapshot(0).replica_set[1];
    let position = expect_committed_position(cluster.emit_event(owner, "a:0", 1, "!".into()));
    (cluster, [owner, follower], position)
}

fn reopen_slot(cluster: &mut TestCluster, node: NodeId) {
    cluster.node(node).start_opening_slot(0);
    cluster.run_actions();
    cluster.run_for(5000);
}

/// Returns whether a client can recover from `position`. The event must be readable in any case.
fn is_recoverable(cluster: &mut TestCluster, position: Position) -> bool {
    let owner = cluster.slot_owner(0).unwrap();
    assert_eq!(cluster.node(owner).servable_events(0, &ROOM), [position]);
    let read = SlotRequest::ReadMissedEntries {
        room_start_positions: vec![(ROOM, position)],
        required_positions: Vec::new(),
        up_to: None,
    };
    cluster.request_and_wait(owner, 0, read) != SlotResponse::InvalidRequest
}

#[test]
fn log_is_marked_only_if_both_replicas_were_absent() {
    for absent in [&[0][..], &[1], &[0, 1]] {
        let (mut cluster, replicas, position) = start_with_event(EnabledRules::default());
        for index in absent {
            cluster.node(replicas[*index]).flag_logs_after_absence();
            assert!(!cluster.node(replicas[*index]).is_absence_settled());
        }
        reopen_slot(&mut cluster, replicas[0]);
        assert_eq!(is_recoverable(&mut cluster, position), absent.len() == 1);
    }
}

/// The flagged log wins with an epoch from before the absence, which had no quorum either.
#[test]
fn replica_that_has_returned_alone_does_not_vouch_for_the_other() {
    let recovers = |rules| {
        let (mut cluster, [owner, follower], position) = start_with_event(rules);
        let mut stopped = std::mem::take(&mut cluster.nodes);
        for (node, epoch_count) in [(owner, 5), (follower, 1)] {
            let mut core = stopped.remove(&node).unwrap();
            if node == follower {
                core.flag_logs_after_absence();
            }
            cluster.nodes.insert(node, core);
            cluster.mark_all_nodes_ready();
            (0..epoch_count).for_each(|_| reopen_slot(&mut cluster, node));
            stopped.append(&mut cluster.nodes);
        }
        cluster.nodes = stopped;
        cluster.node(owner).flag_logs_after_absence();
        cluster.mark_all_nodes_ready();
        reopen_slot(&mut cluster, owner);
        is_recoverable(&mut cluster, position)
    };
    assert!(!recovers(EnabledRules::default()));
    assert!(recovers(EnabledRules::all_except(
        Rule::MarkedLogIsNoWitness
    )));
}
