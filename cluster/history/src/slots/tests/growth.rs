//! Tests of a standalone node that grows into a cluster.

use bytes::Bytes;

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

/// Returns a standalone node with an event in each slot, and new nodes that have no view yet.
fn add_nodes_to_standalone_node(new_count: u64, rules: EnabledRules) -> (TestCluster, Events) {
    let settings = SlotSettings {
        slot_count: 8,
        ..test_slot_settings()
    };
    let mut cluster = TestCluster::with_rules(1, &settings, rules);
    let events = emit_to_each_slot(&mut cluster, OLD_NODE);
    for id in 2..2 + new_count {
        let settings = SlotSettings {
            cluster_size: 3,
            ..settings.clone()
        };
        let node = SlotProtocol::new(NodeId(id), 1, settings, Vec::new(), false, id, rules);
        cluster.nodes.insert(NodeId(id), node);
    }
    (cluster, events)
}

/// Adds two nodes to a standalone one, which falls silent before they get its promises.
fn grow_until_old_node_falls_silent(seems_alive: bool, rules: EnabledRules) -> Growth {
    let (mut cluster, events) = add_nodes_to_standalone_node(2, rules);
    cluster.mark_all_nodes_ready();
    cluster.should_hold_message =
        |it| matches!(it, SlotMessage::SealLogAck { log_report, .. } if log_report.end_seq > 0);
    cluster.run_for(1500);
    let silent = cluster.nodes.remove(&OLD_NODE).unwrap();
    cluster.should_hold_message = |_| false;
    if !seems_alive {
        cluster.mark_all_nodes_ready();
    }
    (cluster, silent, events)
}

/// Returns whether all events of a growing node survive its silence.
fn history_survives_silence(silence_ms: u64, seems_alive: bool, rules: EnabledRules) -> bool {
    let (mut cluster, silent, events) = grow_until_old_node_falls_silent(seems_alive, rules);
    cluster.run_for(silence_ms);
    history_survives_return((cluster, silent, events))
}

fn history_survives_return((mut cluster, old_node, events): Growth) -> bool {
    cluster.nodes.insert(OLD_NODE, old_node);
    cluster.absent_peers_awaited_until_ms = None;
    cluster.mark_all_nodes_ready();
    cluster.run_for(20_000);
    // A new identity discards the node's logs.
    let mut actions = cluster.unhandled_actions.values().flatten();
    if actions.any(|it| matches!(it, Action::ResetNodeIdentity { .. })) {
        return false;
    }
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
    cluster.mark_all_nodes_ready();
    cluster.run_for(20_000);
    assert_eq!(count_proven_events(&mut cluster), [Some(2); 8]);
}

/// Starts new nodes that know of the old one only through gossip, and runs them for `absence_ms`.
fn grow_while_old_node_is_absent(new_count: u64, absence_ms: u64, rules: EnabledRules) -> Growth {
    let (mut cluster, events) = add_nodes_to_standalone_node(new_count, rules);
    let absent = cluster.nodes.remove(&OLD_NODE).unwrap();
    cluster.absent_peers_awaited_until_ms = Some(cluster.now_ms + LAST_REPLICA_GRACE_MS);
    cluster.mark_all_nodes_ready();
    cluster.run_for(absence_ms);
    (cluster, absent, events)
}

/// Two new nodes are a quorum, and three can also agree on the first roster.
#[test]
fn standalone_history_survives_if_its_node_was_never_seen_ready() {
    let mutant = EnabledRules::all_except(Rule::FirstAssignmentAwaitsAllNodes);
    for new_count in [2, 3] {
        let outcomes = [EnabledRules::default(), mutant].map(|rules| {
            history_survives_return(grow_while_old_node_is_absent(new_count, 14_000, rules))
        });
        assert_eq!(outcomes, [true, false], "{new_count} new nodes");
    }
}

#[test]
fn new_nodes_that_gave_up_on_an_absent_node_serve_without_proving_completeness() {
    for new_count in [2, 3] {
        let (mut cluster, ..) =
            grow_while_old_node_is_absent(new_count, 20_000, EnabledRules::default());
        assert_eq!(count_proven_events(&mut cluster), [None; 8]);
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
    assert_eq!(handover_after(&mut cluster, 10_000), (true, 0));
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
