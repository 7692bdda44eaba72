//! The grace period after the loss of the quorum, and the emits that a node retries meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::cluster::{TestCluster, test_slot_settings};
use crate::slots::requests::{MAX_RETRY_QUEUE_BYTES, RETRY_TIMEOUT_MS};
use crate::slots::*;

const NODE: NodeId = NodeId(1);

fn start(count: u64, grace_period_ms: u64) -> TestCluster {
    TestCluster::new(
        count,
        &SlotSettings {
            grace_period_ms,
            ..test_slot_settings()
        },
    )
}

/// Takes away the nodes from `first` on, and returns them.
fn cut_off(cluster: &mut TestCluster, first: u64) -> BTreeMap<NodeId, SlotProtocol> {
    let others = cluster.nodes.split_off(&NodeId(first));
    cluster.mark_all_nodes_ready();
    others
}

fn heal(cluster: &mut TestCluster, mut others: BTreeMap<NodeId, SlotProtocol>) {
    cluster.nodes.append(&mut others);
    cluster.mark_all_nodes_ready();
    cluster.run_for(8000);
}

fn accepts_emit(cluster: &mut TestCluster) -> bool {
    let response = cluster.emit_event(NODE, "a:0", cluster.now_ms, Bytes::new());
    matches!(response, SlotResponse::Committed { .. })
}

fn retried_emit(id: usize, bytes: usize) -> SlotRequest {
    SlotRequest::Emit {
        room: "a:0".into(),
        emit_id: format!("{RETRIED_ID_PREFIX}{id}").into(),
        payload: vec![0; bytes].into(),
    }
}

/// Emits events that the node retries at a node without peers, and returns after the callers'
/// timeout.
fn emit_during_outage(count: usize, bytes: usize) -> (TestCluster, BTreeMap<NodeId, SlotProtocol>) {
    let mut cluster = start(3, 100_000);
    cluster.join_room(NodeId(2), 0, "a:0");
    let others = cut_off(&mut cluster, 2);
    // The node gives up the slot, so that nothing is appended here.
    cluster.node(NODE).start_opening_slot(0);
    let now = cluster.now();
    for id in 0..count {
        cluster
            .node(NODE)
            .submit_request(0, 0, retried_emit(id, bytes), now);
    }
    cluster.run_for(REQUEST_TIMEOUT_MS);
    (cluster, others)
}

fn was_interrupted(cluster: &TestCluster) -> bool {
    let mut actions = cluster.unhandled_actions[&NodeId(2)].iter();
    actions.any(|it| matches!(it, Action::InterruptRoomFeed { .. }))
}

#[test]
fn minority_accepts_emits_only_after_the_grace_period() {
    let mut cluster = start(3, 10_000);
    cut_off(&mut cluster, 2);
    for _ in 0..3 {
        assert!(!accepts_emit(&mut cluster));
    }
    let mut actions = cluster.unhandled_actions[&NODE].iter();
    assert!(!actions.any(|it| matches!(it, Action::SlotOpenStarted { .. })));
    assert!(accepts_emit(&mut cluster));
}

#[test]
fn no_wait_in_a_majority_or_a_pair_or_without_a_grace_period() {
    for (count, first_lost, grace_period_ms) in [(3, 3, 10_000), (2, 2, 10_000), (3, 2, 0)] {
        let mut cluster = start(count, grace_period_ms);
        cut_off(&mut cluster, first_lost);
        assert!(accepts_emit(&mut cluster), "{count} {first_lost}");
    }
}

#[test]
fn no_wait_for_nodes_that_departed_or_were_forgotten() {
    for dismiss in [SlotProtocol::on_peer_departed, SlotProtocol::forget_node] {
        let mut cluster = start(3, 10_000);
        for node in cut_off(&mut cluster, 2).into_keys() {
            dismiss(cluster.node(NODE), node);
        }
        assert!(accepts_emit(&mut cluster));
    }
}

#[test]
fn required_quorum_is_awaited_for_45_seconds_or_a_longer_grace_period() {
    for (count, grace_period_ms, wait_ms) in [
        (3, 10_000, 45_000),
        (3, 60_000, 59_000),
        (3, 0, 0),
        (2, 10_000, 0),
    ] {
        let settings = SlotSettings {
            grace_period_ms,
            requires_quorum: None,
            ..test_slot_settings()
        };
        let mut cluster = TestCluster::new(count, &settings);
        cut_off(&mut cluster, 2);
        let mut has_opened_after = |ms| {
            cluster.run_for(ms);
            let mut actions = cluster.unhandled_actions.values().flatten();
            actions.any(|it| matches!(it, Action::SlotOpenStarted { .. }))
        };
        assert!(
            !has_opened_after(wait_ms) && has_opened_after(5000),
            "{count} {grace_period_ms}"
        );
    }
}

#[test]
fn event_during_the_drain_of_all_nodes_outlasts_its_owner() {
    for (count, requires_quorum) in [(4, true), (3, true), (3, false)] {
        let settings = SlotSettings {
            grace_period_ms: 10_000,
            requires_quorum: Some(requires_quorum),
            ..test_slot_settings()
        };
        let mut cluster = TestCluster::new(count, &settings);
        let ranked = rank_nodes_for_slot(0, cluster.nodes.keys().copied());
        let (owner, follower, other) = (ranked[0], ranked[1], ranked[2]);
        cluster.join_room(other, 0, "a:0");
        let first_to_stop = cluster.nodes.remove_entry(&follower);
        cluster.set_ready_nodes(&BTreeSet::new());
        let response = cluster.emit_event(other, "a:0", 1, Bytes::new());

        cluster.nodes.remove(&owner);
        heal(&mut cluster, first_to_stop.into_iter().collect());
        let retried = cluster.emit_event(other, "a:0", 1, Bytes::new());
        let actions = &cluster.unhandled_actions[&other];
        let is_interruption = |it: &Action| matches!(it, Action::InterruptRoomFeed { .. });
        assert!(!actions.iter().any(is_interruption), "{actions:?}");
        assert!(matches!(retried, SlotResponse::Committed { .. }));
        assert_eq!(response, retried);
    }
}

/// Submits a batch's emits half a second apart, around the end of an outage. Returns which commit.
fn emit_batch_across_outage(outage_steps: u64, rules: EnabledRules) -> Vec<bool> {
    let settings = SlotSettings {
        grace_period_ms: 10_000,
        ..test_slot_settings()
    };
    let mut cluster = TestCluster::with_rules(3, &settings, rules);
    let mut others = cut_off(&mut cluster, 2);
    cluster.node(NODE).start_opening_slot(0);
    let options = RequestOptions {
        batch: Some(BatchFailures::default()),
        max_read_bytes: None,
    };
    for id in 0..16 {
        if id == outage_steps {
            cluster.nodes.append(&mut others);
            cluster.mark_all_nodes_ready();
        }
        let emit = SlotRequest::Emit {
            room: "a:0".into(),
            emit_id: id.to_string().into(),
            payload: Bytes::new(),
        };
        let now = cluster.now();
        cluster.node(NODE).submit_request_within(
            REQUEST_TIMEOUT_MS,
            options.clone(),
            id,
            0,
            emit,
            now,
        );
        cluster.run_for(500);
    }
    let mut commits = vec![false; 16];
    for action in cluster.unhandled_actions.remove(&NODE).unwrap() {
        if let Action::CompleteRequest {
            request_id,
            response,
        } = action
        {
            commits[request_id as usize] = matches!(response, SlotResponse::Committed { .. });
        }
    }
    assert!(accepts_emit(&mut cluster), "other senders are not affected");
    commits
}

#[test]
fn no_emit_of_a_batch_overtakes_one_that_has_failed() {
    let keeps_order = |rules| {
        (0..10).all(|steps| emit_batch_across_outage(steps, rules).is_sorted_by(|a, b| a >= b))
    };
    assert!(keeps_order(EnabledRules::default()));
    assert!(!keeps_order(EnabledRules::all_except(
        Rule::FailRestOfBatch
    )));
    assert_eq!(
        emit_batch_across_outage(1, EnabledRules::default()),
        [true; 16]
    );
}

#[test]
fn emits_are_retried_until_the_quorum_is_back() {
    let (mut cluster, others) = emit_during_outage(5, 1);
    cluster.run_for(20_000);
    assert_eq!(cluster.node(NODE).retry_status().queued_count, 5);
    heal(&mut cluster, others);
    assert_eq!(cluster.node(NODE).retry_status(), RetryStatus::default());
    assert_eq!(cluster.node(NODE).readable_seqs(0).len(), 5);
    assert!(!was_interrupted(&cluster));
}

#[test]
fn emit_that_is_given_up_becomes_a_gap() {
    let ways: [fn(&mut TestCluster); 2] = [
        |it| it.run_for(RETRY_TIMEOUT_MS),
        |it| it.node(NODE).abandon_retries(),
    ];
    for give_up in ways {
        let (mut cluster, others) = emit_during_outage(2, 1);
        give_up(&mut cluster);
        assert_eq!(cluster.node(NODE).retry_status().abandoned_count, 2);
        heal(&mut cluster, others);
        assert!(was_interrupted(&cluster));
        assert_eq!(cluster.node(NODE).unconfirmed_room_count(), 0);
    }
}

#[test]
fn overflow_of_the_retry_queue_becomes_a_gap() {
    let (mut cluster, others) = emit_during_outage(20, MAX_RETRY_QUEUE_BYTES / 16);
    let status = cluster.node(NODE).retry_status();
    assert_eq!((status.queued_count, status.abandoned_count), (16, 4));
    heal(&mut cluster, others);
    assert!(was_interrupted(&cluster));
}

#[test]
fn handover_without_successors_reports_its_retries_as_unconfirmed() {
    let (mut cluster, _) = emit_during_outage(1, 1);
    cluster.node(NODE).start_handover(100_000);
    while !cluster.node(NODE).handover_progress().unwrap().is_finished {
        cluster.run_for(100);
    }
    assert_eq!(
        cluster
            .node(NODE)
            .handover_progress()
            .unwrap()
            .unconfirmed_room_count,
        1
    );
}

#[test]
fn handover_waits_for_an_emit_that_is_not_overdue_yet() {
    let mut cluster = start(1, 0);
    let now = cluster.now();
    cluster.node(NODE).hold_emits(true);
    cluster
        .node(NODE)
        .submit_request(0, 0, retried_emit(0, 1), now);
    cluster.node(NODE).start_handover(100_000);
    for is_finished in [false, true] {
        cluster.run_for(500);
        assert_eq!(
            cluster.node(NODE).handover_progress().unwrap().is_finished,
            is_finished
        );
        cluster.node(NODE).hold_emits(false);
    }
}

#[test]
fn backfill_outlasts_a_short_outage_of_its_sources() {
    assert_backfill_completes_after_outage(start(5, 10_000), |it| it.run_for(5000), 1);
}

#[test]
fn backfill_resumes_when_its_sources_return_after_the_grace_period() {
    assert_backfill_completes_after_outage(start(5, 10_000), |it| it.run_for(20_000), 0);
}

#[test]
fn backfill_resumes_from_sources_that_missed_a_failover() {
    let reopen_slot = |cluster: &mut TestCluster| {
        cluster.node(NODE).start_opening_slot(0);
        cluster.run_for(5000);
    };
    assert_backfill_completes_after_outage(start(5, 10_000), reopen_slot, 0);
}

/// `backfill_count` is the number of backfills that still wait at the end of the outage.
fn assert_backfill_completes_after_outage(
    mut cluster: TestCluster,
    run_outage: fn(&mut TestCluster),
    backfill_count: usize,
) {
    cluster.set_ready_nodes(&[NodeId(4), NodeId(5)].into());
    cluster.run_for(2000);
    cluster.request_and_wait(NODE, 0, retried_emit(0, 10_000));
    cluster.should_hold_message =
        |it| matches!(it, SlotMessage::BackfillResponse { entries, .. } if !entries.is_empty());
    let successors = [1, 2, 3].map(NodeId).into();
    cluster.set_ready_nodes(&successors);
    cluster.run_for(2000);
    let mut sources = cut_off(&mut cluster, 4);
    run_outage(&mut cluster);
    assert_eq!(cluster.node(NODE).backfilling_slot_count(), backfill_count);
    cluster.should_hold_message = |it| matches!(it, SlotMessage::BackfillResponse { .. });
    cluster.nodes.append(&mut sources);
    cluster.set_ready_nodes(&successors);
    // Readers do not start to wait for a source that only seems alive.
    cluster.run_for(500);
    assert_eq!(cluster.node(NODE).backfilling_slot_count(), backfill_count);
    cluster.should_hold_message = |_| false;
    cluster.run_for(3000);
    assert_eq!(cluster.node(NODE).readable_seqs(0), [1]);
}

#[test]
fn full_history_keeps_an_id_for_as_long_as_it_may_be_retried() {
    let mut cluster = start(3, 0);
    cluster
        .nodes
        .values_mut()
        .for_each(|it| it.set_memory_limit(1));
    let first = cluster.request_and_wait(NODE, 0, retried_emit(1, 100));
    cluster.run_for(REQUEST_TIMEOUT_MS + RETRY_TIMEOUT_MS);
    assert_eq!(
        cluster.request_and_wait(NODE, 0, retried_emit(1, 100)),
        first
    );
    cluster.run_for(2000);
    assert_eq!(cluster.node(NODE).memory_status().evictions.emit_ids, 1);
}
