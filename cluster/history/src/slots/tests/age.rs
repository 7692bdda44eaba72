//! Tests of logs that have forgotten rooms or epochs.

use std::collections::BTreeSet;

use super::cluster::{TestCluster, expect_committed_position, test_slot_settings};
use crate::slots::*;

const NODE: NodeId = NodeId(1);
const CHAT: Room = Room::from_static(b"chat:0");

/// Starts nodes, and returns the positions of ten events in `CHAT`.
fn start(count: u64) -> (TestCluster, Vec<Position>) {
    let mut settings = SlotSettings {
        max_chunk_entries: 3,
        room_limits: RoomLimitsFn::new(|room| RoomLimits {
            retention_ms: if *room == CHAT { 1 << 40 } else { 100 },
            ..RoomLimits::UNLIMITED
        }),
        ..test_slot_settings()
    };
    settings.log_limits.max_trim_watermarks = 2;
    let mut cluster = TestCluster::new(count, &settings);
    let emit = |id| expect_committed_position(cluster.emit_event(NODE, "chat:0", id, "!".into()));
    let events = (0..10).map(emit).collect();
    (cluster, events)
}

fn forget_rooms(cluster: &mut TestCluster) {
    for id in cluster.now_ms..cluster.now_ms + 10 {
        cluster.emit_event(NODE, &format!("job:{id}"), id, "!".into());
    }
    cluster.run_for(1000);
    assert!(owner(cluster).replica_snapshot(0).complete_above_seq > 10);
}

fn forget_epochs(cluster: &mut TestCluster) {
    for _ in 0..MAX_CHAIN_EPOCHS + 2 {
        owner(cluster).start_opening_slot(0);
        cluster.run_for(100);
    }
}

fn owner(cluster: &mut TestCluster) -> &mut SlotProtocol {
    cluster.node(cluster.slot_owner(0).unwrap())
}

/// Moves the slot to the other nodes. The owner keeps its copy.
fn leave_owner_behind(cluster: &mut TestCluster) {
    let others = cluster
        .nodes
        .keys()
        .copied()
        .filter(|it| Some(*it) != cluster.slot_owner(0))
        .collect();
    cluster.set_ready_nodes(&others);
    cluster.run_for(5000);
}

fn served(cluster: &mut TestCluster) -> Vec<Position> {
    owner(cluster).read_all_pages(0, &CHAT).unwrap()
}

fn node_without_copy(cluster: &TestCluster) -> NodeId {
    let mut nodes = cluster.nodes.iter();
    *nodes
        .find(|it| it.1.servable_events(0, &CHAT).is_empty())
        .unwrap()
        .0
}

fn is_proven_after(cluster: &mut TestCluster, position: Position) -> bool {
    let request = SlotRequest::ReadMissedEntries {
        room_start_positions: vec![(CHAT, position)],
        required_positions: vec![position],
        up_to: None,
    };
    matches!(
        cluster.request_and_wait(NODE, 0, request),
        SlotResponse::Entries { .. }
    )
}

fn plan_deletion(cluster: &mut TestCluster, up_to: Position) -> Deletion {
    let request = SlotRequest::PlanDeletion {
        room: CHAT,
        up_to: Some(up_to),
    };
    match cluster.request_and_wait(NODE, 0, request) {
        SlotResponse::DeletionPlanned { deletion } => deletion,
        other => panic!("{other:?}"),
    }
}

#[test]
fn positions_of_events_outlast_the_chain() {
    let (mut cluster, events) = start(1);
    forget_epochs(&mut cluster);
    cluster.emit_event(NODE, "job:0", 0, "!".into());
    assert_eq!(served(&mut cluster), events);
    assert!(is_proven_after(
        &mut cluster,
        Position {
            seq: 0,
            ..events[0]
        }
    ));
    assert!(is_proven_after(&mut cluster, events[9]));
    let (mut beyond_epoch, mut other_branch) = (events[9], events[3]);
    beyond_epoch.seq += 1;
    other_branch.epoch.random_tiebreaker -= 1;
    assert!(!is_proven_after(&mut cluster, beyond_epoch));
    assert!(!is_proven_after(&mut cluster, other_branch));
    let deletion = plan_deletion(&mut cluster, events[3]);
    cluster.node(NODE).apply_deletion(0, CHAT, deletion);
    assert_eq!(served(&mut cluster), events[4..]);
}

#[test]
fn events_before_a_forgotten_loss_are_served_without_proof() {
    let (mut cluster, events) = start(1);
    forget_rooms(&mut cluster);
    let node = cluster.node(NODE);
    node.replicas
        .iter_mut()
        .for_each(|it| it.give_up_role(&mut node.node_context));
    node.salvage_logs(5000);
    node.start_opening_slot(0);
    cluster.run_actions();
    for _ in 0..MAX_CHAIN_EPOCHS + 2 {
        owner(&mut cluster).start_opening_slot(0);
        cluster.run_actions();
        assert!(!is_proven_after(&mut cluster, events[9]));
    }
    assert_eq!(served(&mut cluster), events);
}

#[test]
fn old_events_are_copied_unless_they_were_deleted() {
    let (mut cluster, events) = start(3);
    forget_rooms(&mut cluster);
    let (deletion, next) = (
        plan_deletion(&mut cluster, events[1]),
        node_without_copy(&cluster),
    );
    forget_epochs(&mut cluster);
    // The sources have missed the deletion.
    cluster.node(next).apply_deletion(0, CHAT, deletion);
    cluster.set_ready_nodes(&[next].into());
    cluster.run_for(5000);
    assert_eq!(served(&mut cluster), events[2..]);
}

#[test]
fn proofs_are_copied_from_a_source_that_had_none_at_first() {
    let (mut cluster, events) = start(3);
    let next = node_without_copy(&cluster);
    cluster.should_hold_message = |it| matches!(it, SlotMessage::BackfillResponse { .. });
    cluster.set_ready_nodes(&[next].into());
    let mut answered = BTreeSet::new();
    for _ in 0..50 {
        cluster.run_for(100);
        for (to, from, slot, mut response) in std::mem::take(&mut cluster.held_messages) {
            // This is how a source responds while it is backfilling itself.
            if let SlotMessage::BackfillResponse {
                after_seq,
                up_to_seq,
                entries,
                ..
            } = &mut response
                && !entries.is_empty()
                && answered.insert((to, from))
            {
                (*after_seq, *entries) = (*up_to_seq, Vec::new());
            }
            let now = cluster.now();
            cluster.node(to).on_message(from, slot, response, now);
        }
    }
    assert_eq!(answered.iter().filter(|it| it.0 == next).count(), 2);
    assert!(is_proven_after(&mut cluster, events[0]));
}

#[test]
fn backfill_does_not_trim_an_event_that_is_not_delivered_yet() {
    let (mut cluster, _) = start(3);
    let next = node_without_copy(&cluster);
    cluster.should_hold_message =
        |it| matches!(it, SlotMessage::BackfillResponse { entries, .. } if !entries.is_empty());
    cluster.set_ready_nodes(&[next].into());
    cluster.run_for(1500);
    cluster.join_room(next, 0, "chat:0");
    let (_, source, _, mut response) = cluster.held_messages.pop().unwrap();
    if let SlotMessage::BackfillResponse {
        trim_watermarks, ..
    } = &mut response
    {
        *trim_watermarks = vec![(CHAT, 11)];
    }
    let emit = SlotRequest::Emit {
        room: CHAT,
        emit_id: "new".into(),
        payload: "!".into(),
    };
    let now = cluster.now();
    let node = cluster.node(next);
    node.submit_request(99, 0, emit, now);
    node.process_local_work();
    node.on_message(source, 0, response, now);
    assert_ne!(node.room_trim_watermark(0, &CHAT), 0);
    cluster.run_actions();
    let is_delivery = |it: &Action| matches!(it, Action::DeliverEntries { entries, .. } if entries[0].position.seq == 11);
    assert!(cluster.unhandled_actions[&next].iter().any(is_delivery));
}

#[test]
fn failover_does_not_send_old_events_to_a_node_that_has_them() {
    let (mut cluster, events) = start(3);
    let first_owner = cluster.slot_owner(0);
    forget_rooms(&mut cluster);
    leave_owner_behind(&mut cluster);
    forget_rooms(&mut cluster);
    cluster.should_hold_message = |it| matches!(it, SlotMessage::UnprovenEventsResponse { diff, .. } if !diff.missing.is_empty());
    cluster.mark_all_nodes_ready();
    cluster.run_for(5000);
    assert_eq!(cluster.slot_owner(0), first_owner);
    assert!(cluster.held_messages.is_empty());
    assert_eq!(served(&mut cluster), events);
}

#[test]
fn former_replica_does_not_bring_back_events_whose_trim_is_forgotten() {
    for trimmed_count in [6, 10] {
        let (mut cluster, events) = start(3);
        let former = cluster.slot_owner(0).unwrap();
        leave_owner_behind(&mut cluster);
        for (_, node) in cluster.nodes.iter_mut().filter(|it| *it.0 != former) {
            node.replicas[0]
                .log
                .trim_room(&CHAT, events[trimmed_count - 1].seq, &mut Vec::new());
        }
        forget_rooms(&mut cluster);
        assert_eq!(owner(&mut cluster).room_trim_watermark(0, &CHAT), 0);
        cluster.mark_all_nodes_ready();
        cluster.run_for(5000);
        for node in cluster.nodes.values() {
            assert_eq!(node.servable_events(0, &CHAT), events[trimmed_count..]);
        }
    }
}

#[test]
fn full_chain_does_not_spare_a_dropped_branch_from_a_deletion() {
    let (mut cluster, _) = start(1);
    forget_epochs(&mut cluster);
    let epoch = EpochId {
        counter: 999,
        random_tiebreaker: 0,
    };
    let deletion = Deletion {
        up_to: Position { epoch, seq: 1 },
        cutoff_ms: cluster.now_ms,
        is_whole_room: true,
        expires_ms: u64::MAX,
    };
    cluster.node(NODE).apply_deletion(0, CHAT, deletion);
    assert_eq!(served(&mut cluster), []);
}

#[test]
fn event_of_a_forgotten_epoch_is_confirmed_without_a_gap() {
    let (mut cluster, events) = start(2);
    forget_epochs(&mut cluster);
    let (message, now) = (
        SlotMessage::ConfirmEvents {
            events: vec![(CHAT, events[9])],
        },
        cluster.now(),
    );
    owner(&mut cluster).on_message(NODE, 0, message, now);
    cluster.run_for(500);
    assert!(is_proven_after(&mut cluster, events[0]));
}
