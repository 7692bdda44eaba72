//! Tests of roster changes.

use super::cluster::{TestCluster, test_slot_settings};
use crate::slots::*;

/// Each node prunes its own provisional roster, so it must not be idle while that is pending, even
/// if another node is the proposer.
#[test]
fn every_node_stays_active_until_it_has_pruned_a_replaced_voter() {
    let mut cluster = TestCluster::provisional(3, &test_slot_settings());
    let (others, dead) = ([NodeId(2), NodeId(3)], NodeId(4));
    for id in others {
        let node = cluster.node(id);
        let mut membership = node.membership().clone();
        membership.voters.insert(dead);
        node.load_membership(membership);
    }
    cluster.mark_all_nodes_ready();
    // Node 1 is the proposer. Its pings end the others' idleness until their next tick.
    cluster.run_for(1000);
    let now = cluster.now();
    for id in others {
        let node = cluster.node(id);
        node.tick(now);
        assert!(node.membership().voters.contains(&dead));
        assert!(!node.is_idle(), "{id:?}");
    }
    cluster.run_for(2000);
    let now = cluster.now();
    for id in others {
        let node = cluster.node(id);
        node.tick(now);
        assert!(!node.membership().voters.contains(&dead));
        assert!(node.is_idle(), "{id:?}");
    }
}

/// Without the absent voter, the node would be a quorum by itself.
#[test]
fn joining_node_does_not_help_to_prune_a_voter() {
    let mut cluster = TestCluster::new(1, &test_slot_settings());
    let [own, absent, joining] = [1, 2, 3].map(NodeId);
    let view = ClusterView {
        ready_nodes: [own].into(),
        ..ClusterView::with_all_nodes_ready([own, joining])
    };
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
        let mut cluster = TestCluster::provisional(2, &test_slot_settings());
        let now = cluster.now();
        let node = cluster.node(own);
        let view = ClusterView {
            roster_by_node: [(member, existing)].into(),
            ..ClusterView::with_all_nodes_ready([own, proposer, member])
        };
        node.update_cluster_view(view, now);
        let view = ClusterView::with_all_nodes_ready([own, proposer]);
        node.update_cluster_view(view, now);
        cluster.run_for(5000);
        let now = cluster.now();
        let node = cluster.node(own);
        assert!(node.membership().voters.contains(&member));
        if is_forgotten {
            node.forget_node(member);
        }
        let accept = SlotMessage::PaxosAccept {
            ballot: EpochId {
                counter: 1000,
                random_tiebreaker: 0,
            },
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
    let mut cluster = TestCluster::provisional(4, &test_slot_settings());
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
