//! Tests of a standalone node that grows into a cluster.

use bytes::Bytes;
use tidings_cluster::founding::ClusterId;

use super::cluster::{TestCluster, expect_committed_position, test_slot_settings};
use crate::slots::*;

const OLD_NODE: NodeId = NodeId(1);
const ROOM: Bytes = Bytes::from_static(b"a");
const SLOTS: [SlotNo; 8] = [0, 1, 2, 3, 4, 5, 6, 7];

type Events = [(SlotNo, Position); 8];
/// The cluster without the old node, that node, and its events.
type Growth = (TestCluster, SlotProtocol, Events);

fn emit_to_each_slot(cluster: &mut TestCluster, via: NodeId) -> Events {
    SLOTS.map(|slot| {
        let emit = SlotRequest::Emit {
            room: ROOM,
            emit_id: format!("{via:?}").into(),
            payload: "event".into(),
        };
        let response = cluster.request_and_wait(via, slot, emit);
        (slot, expect_committed_position(response))
    })
}

/// Adds a node that has no roster and no view yet, in a cluster of size 3.
pub(super) fn start_node(cluster: &mut TestCluster, id: NodeId, rules: EnabledRules) {
    let settings = SlotSettings {
        slot_count: 8,
        cluster_size: 3,
        ..test_slot_settings()
    };
    let node = SlotProtocol::new(id, 1, settings, Vec::new(), false, id.0, rules);
    cluster.nodes.insert(id, node);
}

/// Lets a standalone node with an event in each slot found a cluster of size 3, and adds new nodes.
fn add_nodes_to_standalone_node(new_count: u64, rules: EnabledRules) -> (TestCluster, Events) {
    let settings = SlotSettings {
        slot_count: 8,
        ..test_slot_settings()
    };
    let mut cluster = TestCluster::with_rules(1, &settings, rules);
    let events = emit_to_each_slot(&mut cluster, OLD_NODE);
    let founder = cluster.node(OLD_NODE);
    founder.node_context.settings.cluster_size = 3;
    founder.node_context.is_standalone = false;
    founder.found_cluster(ClusterId(1), false, 0);
    (2..2 + new_count).for_each(|id| start_node(&mut cluster, NodeId(id), rules));
    (cluster, events)
}

/// Grows a standalone node, which dies as soon as the new nodes have this version of the roster.
fn grow_until_old_node_dies(new_count: u64, version: u32, rules: EnabledRules) -> Growth {
    let (mut cluster, events) = add_nodes_to_standalone_node(new_count, rules);
    cluster.mark_all_nodes_ready();
    while cluster.node(NodeId(2)).membership().roster_id().version < version {
        cluster.run_for(100);
    }
    let dead = cluster.nodes.remove(&OLD_NODE).unwrap();
    cluster.mark_all_nodes_ready();
    (cluster, dead, events)
}

fn history_survives_return((mut cluster, old_node, events): Growth) -> bool {
    cluster.nodes.insert(OLD_NODE, old_node);
    cluster.mark_all_nodes_ready();
    cluster.run_for(20_000);
    events.into_iter().all(|(slot, position)| {
        let read = SlotRequest::ReadRoomHistory {
            room: ROOM,
            after_position: None,
            limit: 10,
        };
        match cluster.request_and_wait(OLD_NODE, slot, read) {
            SlotResponse::Entries { entries, .. } => {
                entries.iter().map(|it| it.position).eq([position])
            }
            other => panic!("{other:?}"),
        }
    })
}

#[test]
fn standalone_history_survives_the_death_of_its_node_at_any_step_of_the_growth() {
    for (new_count, version) in [(2, 1), (2, 2), (2, 3), (3, 1), (3, 2), (3, 3)] {
        let mut growth = grow_until_old_node_dies(new_count, version, EnabledRules::default());
        growth.0.run_for(40_000);
        assert!(history_survives_return(growth), "{new_count} {version}");
    }
}

/// Emits to each slot, and returns the room's number of events where the log proves it complete.
pub(super) fn count_proven_events(cluster: &mut TestCluster) -> [Option<usize>; 8] {
    emit_to_each_slot(cluster, NodeId(2)).map(|(slot, position)| {
        let read = SlotRequest::ReadMissedEntries {
            room_start_positions: vec![(ROOM, Position { seq: 0, ..position })],
            required_positions: Vec::new(),
            up_to: None,
        };
        match cluster.request_and_wait(NodeId(2), slot, read) {
            SlotResponse::Entries { entries, .. } => Some(entries.len()),
            SlotResponse::InvalidRequest => None,
            other => panic!("{other:?}"),
        }
    })
}

#[test]
fn new_nodes_start_no_log_without_a_majority_of_the_voters() {
    let mutant = EnabledRules::all_except(Rule::FirstLogAwaitsMajority);
    for version in [1, 2] {
        let has_owner = [EnabledRules::default(), mutant].map(|rules| {
            let (mut cluster, ..) = grow_until_old_node_dies(2, version, rules);
            cluster.run_for(40_000);
            SLOTS.iter().any(|it| cluster.slot_owner(*it).is_some())
        });
        assert_eq!(has_owner, [false, true], "version {version}");
    }
}

#[test]
fn node_that_joined_late_serves_all_slots_alone_and_displaces_no_history() {
    let (mut cluster, _) = add_nodes_to_standalone_node(1, EnabledRules::default());
    cluster.mark_all_nodes_ready();
    cluster.run_for(20_000);
    start_node(&mut cluster, NodeId(3), EnabledRules::default());
    for slot in SLOTS {
        let owner = cluster.slot_owner(slot).unwrap();
        let replica = cluster.node(owner).replica_snapshot(slot);
        let claim = replica
            .owned_epoch
            .map(|(epoch, quorum_committed, _)| OwnershipClaim {
                quorum_committed,
                epoch,
            });
        cluster
            .node(NodeId(3))
            .on_ownership_claim(owner, slot, claim);
    }
    cluster.mark_all_nodes_ready();
    cluster.run_for(20_000);
    let lacks_assignment = |it: &replica::SlotReplica| it.replica_assignment.is_none();
    assert!(
        cluster
            .node(NodeId(3))
            .replicas
            .iter()
            .any(lacks_assignment)
    );
    let others = [OLD_NODE, NodeId(2)].map(|id| (id, cluster.nodes.remove(&id).unwrap()));
    cluster.mark_all_nodes_ready();
    cluster.run_for(60_000);
    assert_eq!(SLOTS.map(|it| cluster.slot_owner(it)), [Some(NodeId(3)); 8]);
    cluster.nodes.extend(others);
    cluster.mark_all_nodes_ready();
    cluster.run_for(20_000);
    assert_eq!(count_proven_events(&mut cluster), [Some(2); 8]);
}

/// The second voter has no assignments yet.
#[test]
fn new_nodes_prove_no_completeness_once_the_old_node_is_forgotten() {
    for version in 1..=3 {
        let (mut cluster, ..) = grow_until_old_node_dies(2, version, EnabledRules::default());
        for node in cluster.nodes.values_mut() {
            node.forget_node(OLD_NODE);
        }
        cluster.run_for(10_000);
        assert_eq!(count_proven_events(&mut cluster), [None; 8], "{version}");
    }
}

#[test]
fn completeness_is_proven_only_once_the_old_node_is_back() {
    let (mut cluster, dead, _) = grow_until_old_node_dies(2, 3, EnabledRules::default());
    cluster.run_for(40_000);
    assert_eq!(count_proven_events(&mut cluster), [None; 8]);
    cluster.nodes.insert(OLD_NODE, dead);
    cluster.mark_all_nodes_ready();
    cluster.run_for(20_000);
    for slot in SLOTS {
        let owner = cluster.slot_owner(slot).unwrap();
        let replica = cluster.node(owner).replica_snapshot(slot);
        assert_eq!(replica.complete_above_seq, 0);
    }
}

/// Starts to drain a standalone node whose new peers are alive, but not ready yet.
fn drain_while_new_nodes_start() -> (TestCluster, Events) {
    let (mut cluster, events) = add_nodes_to_standalone_node(2, EnabledRules::default());
    cluster.set_ready_nodes(&[].into());
    cluster.node(OLD_NODE).start_handover(100_000);
    (cluster, events)
}

/// Runs the cluster, and returns whether the handover is over, and how many events it has left.
fn handover_after(cluster: &mut TestCluster, duration_ms: u64) -> (bool, usize) {
    cluster.run_for(duration_ms);
    let progress = cluster.node(OLD_NODE).handover_progress().unwrap();
    (progress.is_finished, progress.pending_event_count)
}

#[test]
fn growing_node_hands_its_history_to_new_nodes_that_are_still_starting() {
    let (mut cluster, events) = drain_while_new_nodes_start();
    assert_eq!(handover_after(&mut cluster, 12_000), (false, events.len()));
    cluster.set_ready_nodes(&[NodeId(2), NodeId(3)].into());
    while !handover_after(&mut cluster, 100).0 {}
    cluster.nodes.remove(&OLD_NODE);
    cluster.mark_all_nodes_ready();
    assert!(cluster.node(NodeId(2)).has_quorum());
    assert_eq!(count_proven_events(&mut cluster), [Some(2); 8]);
}

#[test]
fn handover_is_incomplete_if_the_new_nodes_fall_silent_before_they_are_ready() {
    let (mut cluster, events) = drain_while_new_nodes_start();
    cluster.run_for(1000);
    cluster.nodes.retain(|id, _| *id == OLD_NODE);
    cluster.set_ready_nodes(&[].into());
    assert_eq!(handover_after(&mut cluster, 11_000), (true, events.len()));
}

/// A restarted voter can wait for a quorum for longer than a drain lasts.
#[test]
fn draining_node_does_not_wait_for_restarting_voters() {
    let (mut cluster, _) = add_nodes_to_standalone_node(2, EnabledRules::default());
    cluster.mark_all_nodes_ready();
    cluster.run_for(5000);
    cluster.set_ready_nodes(&[].into());
    cluster.node(OLD_NODE).start_handover(100_000);
    assert_eq!(handover_after(&mut cluster, 1000), (true, 0));
}

#[test]
fn growing_node_does_not_wait_for_new_nodes_that_stop_too() {
    let (mut cluster, _) = drain_while_new_nodes_start();
    for id in [2, 3] {
        cluster.node(NodeId(id)).start_handover(100_000);
    }
    assert_eq!(handover_after(&mut cluster, 1000), (true, 0));
}
