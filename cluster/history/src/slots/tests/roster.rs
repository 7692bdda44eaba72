//! Tests of roster changes.

use bytes::Bytes;

use super::cluster::{TestCluster, expect_committed_position, test_slot_settings};
use crate::slots::*;

/// Each node prunes its own provisional roster, so it must not be idle while that is pending, even
/// if another node is the proposer.
#[test]
fn every_node_stays_active_until_it_has_pruned_a_replaced_voter() {
    let mut cluster = TestCluster::new(3, &test_slot_settings());
    let (supporting, dead) = ([NodeId(1), NodeId(2)], NodeId(4));
    // Node 3 lacks agreed rosters, which keeps the roster provisional.
    let mut view = ClusterView {
        roster_by_node: supporting.map(|id| (id, RosterId::default())).into(),
        ..ClusterView::with_all_nodes_ready(cluster.nodes.keys().copied())
    };
    view.capabilities_by_node
        .extend(supporting.map(|id| (id, crate::compat::own_capabilities())));
    let now = cluster.now();
    for id in supporting {
        let node = cluster.node(id);
        let mut membership = node.membership().clone();
        membership.voters.insert(dead);
        node.load_membership(membership);
        node.update_cluster_view(view.clone(), now);
    }
    cluster.run_for(1000);
    for id in supporting {
        let node = cluster.node(id);
        assert!(node.membership().voters.contains(&dead));
        assert!(!node.is_idle(), "{id:?}");
    }
    cluster.run_for(2000);
    for id in supporting {
        let node = cluster.node(id);
        assert!(!node.membership().voters.contains(&dead));
        assert!(node.is_idle(), "{id:?}");
    }
}

/// Without the absent voter, the node would be a quorum by itself.
#[test]
fn joining_node_does_not_help_to_prune_a_voter() {
    let mut cluster = TestCluster::new(1, &test_slot_settings());
    let [own, absent, joining] = [1, 2, 3].map(NodeId);
    let mut view = ClusterView {
        ready_nodes: [own].into(),
        ..ClusterView::with_all_nodes_ready([own, joining])
    };
    view.capabilities_by_node
        .insert(own, crate::compat::own_capabilities());
    let now = cluster.now();
    let node = cluster.node(own);
    let mut membership = node.membership().clone();
    membership.voters.insert(absent);
    node.load_membership(membership);
    node.update_cluster_view(view, now);
    cluster.run_for(5000);
    assert!(cluster.node(own).membership().voters.contains(&absent));
}

/// The proposer may never have seen the silent peer, so each acceptor must check for itself.
#[test]
fn second_cluster_is_refused_until_the_silent_member_is_forgotten() {
    let [own, proposer, member] = [1, 2, 3].map(NodeId);
    let [existing, other] = [7, 8].map(|random_cluster_id| RosterId {
        random_cluster_id,
        version: 1,
    });
    for (id, is_forgotten, is_accepted) in [
        (other, false, false),
        (other, true, true),
        (existing, false, true),
    ] {
        let mut cluster = TestCluster::new(2, &test_slot_settings());
        let now = cluster.now();
        let node = cluster.node(own);
        let view = ClusterView {
            roster_by_node: [(member, existing)].into(),
            ..ClusterView::with_all_nodes_ready([own, proposer, member])
        };
        node.update_cluster_view(view, now);
        let mut view = ClusterView::with_all_nodes_ready([own, proposer]);
        view.capabilities_by_node
            .insert(own, crate::compat::own_capabilities());
        node.update_cluster_view(view, now);
        cluster.run_for(5000);
        let now = cluster.now();
        let node = cluster.node(own);
        assert!(node.membership().voters.contains(&member));
        if is_forgotten {
            node.forget_node(member);
        }
        let accept = SlotMessage::PaxosAccept {
            ballot: EpochId::default(),
            proposal: AgreedRoster {
                id,
                ..AgreedRoster::default()
            },
            replica_assignments: Vec::new(),
        };
        node.on_message(proposer, 0, accept, now);
        assert_eq!(node.membership().accepted_proposal.is_some(), is_accepted);
    }
}

/// The forgotten node may have completed the quorum that stored the assignment.
#[test]
fn slot_is_reopened_when_a_forgotten_provisional_voter_is_replaced() {
    let mut cluster = TestCluster::new(4, &test_slot_settings());
    let [owner, forgotten, new] = [1, 4, 5].map(NodeId);
    let before = cluster.node(owner).replica_snapshot(0);
    cluster.nodes.remove(&forgotten);
    for node in cluster.nodes.values_mut() {
        node.forget_node(forgotten);
    }
    let (settings, rules) = (test_slot_settings(), EnabledRules::default());
    let node = SlotProtocol::new(new, 1, settings, Vec::new(), false, 5, rules);
    cluster.nodes.insert(new, node);
    cluster.mark_all_nodes_ready();
    cluster.run_for(3000);
    let after = cluster.node(owner).replica_snapshot(0);
    assert_eq!(after.replica_set, before.replica_set);
    let (epoch, quorum_committed, _) = after.owned_epoch.unwrap();
    assert!(quorum_committed && epoch > before.promised_epoch);
}

const OLD_NODE: NodeId = NodeId(1);
const ROOM: Bytes = Bytes::from_static(b"a");
const SLOTS: [SlotNo; 8] = [0, 1, 2, 3, 4, 5, 6, 7];

fn emit_to_each_slot(cluster: &mut TestCluster, via: NodeId) -> [(SlotNo, Position); 8] {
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

/// Adds two nodes to a standalone one, which falls silent before they get its promises. Returns the
/// cluster without that node, the node, and the positions of its events.
fn grow_until_old_node_falls_silent(
    seems_alive: bool,
    rules: EnabledRules,
) -> (TestCluster, SlotProtocol, [(SlotNo, Position); 8]) {
    let settings = SlotSettings {
        slot_count: 8,
        ..test_slot_settings()
    };
    let mut cluster = TestCluster::with_rules(1, &settings, rules);
    let events = emit_to_each_slot(&mut cluster, OLD_NODE);
    for id in [2, 3] {
        let settings = SlotSettings {
            cluster_size: 3,
            ..settings.clone()
        };
        let node = SlotProtocol::new(NodeId(id), 1, settings, Vec::new(), false, id, rules);
        cluster.nodes.insert(NodeId(id), node);
    }
    cluster.announce_capabilities();
    cluster.should_hold_message =
        |it| matches!(it, SlotMessage::SealLogAck { log_report, .. } if log_report.end_seq > 0);
    cluster.run_for(1500);
    let silent = cluster.nodes.remove(&OLD_NODE).unwrap();
    cluster.should_hold_message = |_| false;
    if !seems_alive {
        cluster.announce_capabilities();
    }
    (cluster, silent, events)
}

/// Returns whether all events of a growing node survive its silence.
fn history_survives_silence(silence_ms: u64, seems_alive: bool, rules: EnabledRules) -> bool {
    let (mut cluster, silent, events) = grow_until_old_node_falls_silent(seems_alive, rules);
    cluster.run_for(silence_ms);

    cluster.nodes.insert(OLD_NODE, silent);
    cluster.announce_capabilities();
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

/// Two new nodes are a quorum of three, and only the third node's promise tells them of its history.
#[test]
fn standalone_history_survives_growth_while_its_node_is_silent() {
    let mutant = EnabledRules::all_except(Rule::FirstAssignmentAwaitsAllNodes);
    for (silence_ms, seems_alive) in [(40_000, true), (10_000, false)] {
        let survives = |rules| history_survives_silence(silence_ms, seems_alive, rules);
        let outcomes = [survives(EnabledRules::default()), survives(mutant)];
        assert_eq!(outcomes, [true, false], "seems alive: {seems_alive}");
    }
}

/// Emits to each slot, and returns the room's number of events where the log proves it complete.
fn count_proven_events(cluster: &mut TestCluster) -> [Option<usize>; 8] {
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
fn new_nodes_prove_no_completeness_without_the_old_nodes_history() {
    // They still wait for the old node after 8 s, and have given up after 40 s.
    for silence_ms in [8000, 40_000] {
        let (mut cluster, ..) = grow_until_old_node_falls_silent(false, EnabledRules::default());
        cluster.run_for(silence_ms);
        // The old node has copied the slots that it opened itself.
        let counts = count_proven_events(&mut cluster);
        assert!(counts.contains(&None), "{counts:?}");
        assert!(counts.iter().flatten().all(|it| *it == 2), "{counts:?}");
    }
}

#[test]
fn completeness_is_proven_again_once_the_old_node_is_back() {
    let (mut cluster, silent, _) = grow_until_old_node_falls_silent(false, EnabledRules::default());
    cluster.run_for(8000);
    cluster.nodes.insert(OLD_NODE, silent);
    cluster.announce_capabilities();
    cluster.run_for(20_000);
    assert_eq!(count_proven_events(&mut cluster), [Some(2); 8]);
}
