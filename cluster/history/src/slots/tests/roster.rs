//! Tests of a node's first roster, and of the migration from provisional rosters.

use tidings_cluster::founding::{ClusterId, Standing, StoredRoster};

use super::cluster::{TestCluster, test_slot_settings};
use super::growth::{count_proven_events, start_node};
use crate::slots::*;

const ID: ClusterId = ClusterId(7);
const FIRST: NodeId = NodeId(1);
const SECOND: NodeId = NodeId(2);

fn settings() -> SlotSettings {
    SlotSettings {
        slot_count: 8,
        cluster_size: 3,
        ..test_slot_settings()
    }
}

fn start_blank_nodes(count: u64) -> TestCluster {
    let mut cluster = TestCluster::start(0, &settings(), Default::default(), &Default::default());
    for id in 1..=count {
        start_node(&mut cluster, NodeId(id), EnabledRules::default());
    }
    cluster.mark_all_nodes_ready();
    cluster
}

fn opened_epoch_count(cluster: &TestCluster) -> usize {
    let actions = cluster.unhandled_actions.values().flatten();
    actions
        .filter(|it| matches!(it, Action::SlotOpenStarted { .. }))
        .count()
}

fn provisional(voters: impl IntoIterator<Item = u64>) -> Membership {
    Membership {
        voters: voters.into_iter().map(NodeId).collect(),
        ..Membership::default()
    }
}

#[test]
fn stored_roster_tells_whether_another_node_may_count_on_it() {
    let shared = StoredRoster::Shared(ClusterId(1));
    let mut promoting = Membership::founded(1);
    let next = Membership::founded(2).agreed_roster.unwrap();
    promoting.accepted_proposal = Some((EpochId::default(), next));
    for (membership, own, expected) in [
        (Membership::default(), FIRST, StoredRoster::Alone),
        (provisional([1]), FIRST, StoredRoster::Alone),
        (provisional([1]), SECOND, StoredRoster::Provisional),
        (provisional([1, 2]), FIRST, StoredRoster::Provisional),
        (Membership::founded(1), FIRST, StoredRoster::Alone),
        (Membership::founded(1), SECOND, shared),
        (Membership::founded(2), FIRST, shared),
        (promoting, FIRST, shared),
    ] {
        assert_eq!(membership.stored_roster(own), expected, "{membership:?}");
    }
}

#[test]
fn nodes_without_a_roster_open_no_slot_and_have_no_quorum() {
    let mut cluster = start_blank_nodes(3);
    cluster.run_for(30_000);
    assert_eq!(opened_epoch_count(&cluster), 0);
    for node in cluster.nodes.values() {
        assert!(!node.has_quorum() && node.awaits_promotion_to_voter());
    }
}

#[test]
fn new_cluster_opens_each_slot_once_within_a_second() {
    let mut cluster = start_blank_nodes(3);
    cluster.node(FIRST).found_cluster(ID, false, 0);
    let standing = |is_new| Some(Standing::Member { id: ID, is_new });
    assert_eq!(cluster.node(FIRST).membership().standing(), standing(true));
    cluster.run_for(1000);
    assert!((0..8).all(|slot| cluster.slot_owner(slot).is_some()));
    cluster.run_for(5000);
    assert_eq!(opened_epoch_count(&cluster), 8);
    for node in cluster.nodes.values() {
        assert_eq!(node.membership().standing(), standing(false));
    }
    assert_eq!(count_proven_events(&mut cluster), [Some(1); 8]);
}

#[test]
fn lost_history_is_not_proven_complete_even_if_the_founder_dies_early() {
    let mut cluster = start_blank_nodes(3);
    cluster.node(FIRST).found_cluster(ID, true, 0);
    while cluster.node(SECOND).membership().voter_count() < 3 {
        cluster.run_for(100);
    }
    assert_eq!(opened_epoch_count(&cluster), 0);
    cluster.nodes.remove(&FIRST);
    cluster.mark_all_nodes_ready();
    cluster.run_for(5000);
    assert_eq!(count_proven_events(&mut cluster), [None; 8]);
}

#[test]
fn unused_standalone_node_drops_its_slots_before_it_joins() {
    let mut cluster = TestCluster::new(1, &test_slot_settings());
    let node = cluster.node(FIRST);
    node.start_as(StartMode::Member, 0);
    assert_eq!(*node.membership(), Membership::default());
    for replica in &node.replicas {
        assert_eq!(replica.replica_assignment, None);
        assert_eq!(replica.log.epoch_chain, EpochChain::default());
    }
}

#[test]
fn first_ready_node_succeeds_voters_that_are_all_forgotten() {
    let mut cluster = start_blank_nodes(4);
    cluster.node(FIRST).found_cluster(ID, false, 0);
    cluster.set_ready_nodes(&[].into());
    cluster.run_for(1000);
    cluster.nodes.remove(&FIRST);
    for node in cluster.nodes.values_mut() {
        node.forget_node(FIRST);
    }
    cluster.mark_all_nodes_ready();
    cluster.run_for(10_000);
    for node in cluster.nodes.values() {
        let membership = node.membership();
        assert_eq!(membership.voters, [2, 3, 4].map(NodeId).into());
        assert_eq!(membership.stored_roster(SECOND), StoredRoster::Shared(ID));
    }
    assert_eq!(count_proven_events(&mut cluster), [None; 8]);
}

#[test]
fn roster_of_another_cluster_is_neither_announced_nor_adopted() {
    let mut cluster = start_blank_nodes(2);
    cluster.node(FIRST).found_cluster(ID, false, 0);
    cluster.node(SECOND).found_cluster(ClusterId(8), false, 0);
    cluster.run_for(5000);
    assert_eq!(cluster.message_count, 0);
    let (before, now) = (cluster.node(FIRST).membership().clone(), cluster.now());
    let mut roster = Membership::founded(3).agreed_roster.unwrap();
    roster.id.version = 9;
    let node = cluster.node(FIRST);
    node.on_message(SECOND, 0, SlotMessage::RosterAnnouncement { roster }, now);
    assert_eq!(*node.membership(), before);
}

#[test]
fn provisional_voters_agree_on_a_roster_below_the_configured_size() {
    let mut cluster = start_blank_nodes(2);
    for node in cluster.nodes.values_mut() {
        node.load_membership(provisional([1, 2]));
    }
    cluster.run_for(3000);
    let [first, second] = [FIRST, SECOND].map(|id| cluster.node(id).membership().clone());
    assert_eq!(first.agreed_roster, second.agreed_roster);
    assert_eq!((first.roster_id().version, first.voter_count()), (1, 2));
}

#[test]
fn provisional_voter_keeps_its_history_if_a_roster_lacks_it() {
    let mut cluster = TestCluster::new(1, &test_slot_settings());
    let (now, node) = (cluster.now(), cluster.node(FIRST));
    node.load_membership(provisional([1, 2]));
    let mut roster = Membership::founded(3).agreed_roster.unwrap();
    roster.voters.remove(&FIRST);
    node.on_message(SECOND, 0, SlotMessage::RosterAnnouncement { roster }, now);
    assert_eq!(*node.membership(), provisional([1, 2]));
    assert!(node.replicas.iter().all(|it| it.has_assigned_log()));
}
