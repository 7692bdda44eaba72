//! Tests of failover, paused owners and idle detection.

use bytes::Bytes;

use super::cluster::{
    TestCluster, expect_committed_position, new_recovery_record_owner, test_slot_settings,
};
use crate::slots::*;

fn has_join_completed(cluster: &TestCluster, at: NodeId, of: u64) -> bool {
    let actions = cluster.unhandled_actions.get(&at).into_iter().flatten();
    let mut actions = actions
        .filter(|it| matches!(it, Action::RoomJoined { request_id, .. } if *request_id == of));
    actions.next().is_some()
}

#[test]
fn join_completes_immediately_on_any_node() {
    let mut cluster = TestCluster::new(3, &test_slot_settings());
    let room = Bytes::from_static(b"a:0");
    for id in 1..=3 {
        let now = cluster.now();
        let node = cluster.nodes.get_mut(&NodeId(id)).unwrap();
        node.join_room(77, 0, &room, now);
        cluster.run_actions();
        assert!(has_join_completed(&cluster, NodeId(id), 77), "{id}");
    }
}

#[test]
fn pending_requests_resume_when_owner_is_known() {
    let mut cluster = TestCluster::new(3, &test_slot_settings());
    let owner = cluster.slot_owner(0).unwrap();
    let at = *cluster.nodes.keys().find(|id| **id != owner).unwrap();
    let room = Bytes::from_static(b"a:0");
    cluster.nodes.remove(&owner);
    cluster.mark_all_nodes_ready();
    let (now, response) = (cluster.now(), |it: &Action| {
        matches!(
            it,
            Action::CompleteRequest {
                request_id: 78,
                response: SlotResponse::Committed { .. }
            }
        )
    });
    let node = cluster.nodes.get_mut(&at).unwrap();
    node.join_room(77, 0, &room, now);
    let emit_id = Bytes::from_static(b"id");
    let payload = Bytes::new();
    let emit = SlotRequest::Emit {
        room,
        emit_id,
        payload,
    };
    node.submit_request(78, 0, emit, now);
    while cluster.slot_owner(0).is_none() {
        assert!(!has_join_completed(&cluster, at, 77));
        cluster.run_for(100);
    }
    // Both completed within the tick in which the slot was opened.
    assert!(has_join_completed(&cluster, at, 77));
    assert!(cluster.unhandled_actions[&at].iter().any(response));
}

/// Builds a cluster whose owner of slot 0 was paused with an event in flight to the follower.
/// Meanwhile another node opened the slot and stored a client's record.
///
/// Returns the cluster without the paused node, that node, and the takeover request of the client
/// reconnecting to it.
fn start_cluster_with_paused_owner() -> (TestCluster, (NodeId, SlotProtocol), SlotRequest) {
    let mut cluster = TestCluster::new(3, &test_slot_settings());
    let owner = cluster.slot_owner(0).unwrap();
    let mut paused_owner = cluster.nodes.remove(&owner).unwrap();
    let emit = SlotRequest::Emit {
        room: Bytes::from_static(b"a:0"),
        emit_id: Bytes::from_static(b"id"),
        payload: Bytes::new(),
    };
    paused_owner.submit_request(77, 0, emit, cluster.now());
    for action in paused_owner.take_actions() {
        if let Action::StoreLogWrites {
            write_token: Some(token),
            ..
        } = action
        {
            paused_owner.on_write_persisted(token, cluster.now());
        }
    }
    cluster.mark_all_nodes_ready();
    cluster.run_for(8000);
    let other = cluster.slot_owner(0).unwrap();
    let private_session_id = Bytes::from_static(b"pid");
    let put = SlotRequest::PutRecoveryRecord {
        private_session_id: private_session_id.clone(),
        record: Box::new(RecoveryRecord {
            owning_connection: new_recovery_record_owner(other, 1),
            ..RecoveryRecord::default()
        }),
        takeover_position: None,
        last_write_position: None,
    };
    assert!(matches!(
        cluster.request_and_wait(other, 0, put),
        SlotResponse::Committed {
            quorum_committed: true,
            ..
        }
    ));
    let take = SlotRequest::TakeOverRecoveryRecord {
        private_session_id,
        new_owner: new_recovery_record_owner(owner, 1),
        reconnect_offset: None,
    };
    (cluster, (owner, paused_owner), take)
}

#[test]
fn resumed_stale_owner_does_not_report_recovery_record_lost() {
    let (mut cluster, (owner, paused), take) = start_cluster_with_paused_owner();
    cluster.nodes.insert(owner, paused);
    let response = cluster.request_and_wait(owner, 0, take);
    assert!(
        matches!(response, SlotResponse::RecoveryRecordTakenOver { .. }),
        "{response:?}"
    );
}

/// After the pause, the node's gossip considers all peers dead until it hears from them again.
#[test]
fn resumed_owner_without_peers_does_not_report_recovery_record_lost() {
    let (mut cluster, (owner, mut paused), take) = start_cluster_with_paused_owner();
    paused.update_cluster_view(ClusterView::with_all_nodes_ready([owner]), cluster.now());
    paused.tick(cluster.now());
    paused.submit_request(78, 0, take, cluster.now());
    cluster.nodes.insert(owner, paused);
    cluster.run_actions();
    cluster.run_for(1000);
    cluster.mark_all_nodes_ready();
    cluster.run_for(2000);
    let mut actions = cluster
        .unhandled_actions
        .remove(&owner)
        .unwrap()
        .into_iter();
    let response = actions.find_map(|action| match action {
        Action::CompleteRequest {
            request_id: 78,
            response,
        } => Some(response),
        _ => None,
    });
    assert!(
        matches!(response, Some(SlotResponse::RecoveryRecordTakenOver { .. })),
        "{response:?}"
    );
}

/// A resumed node that sees no peers beyond the grace period behaves like any isolated node.
#[test]
fn paused_node_that_stays_isolated_continues_without_quorum() {
    let (mut cluster, (owner, mut paused), _) = start_cluster_with_paused_owner();
    cluster.nodes.clear();
    paused.update_cluster_view(ClusterView::with_all_nodes_ready([owner]), cluster.now());
    cluster.nodes.insert(owner, paused);
    cluster.run_for(5000);
    assert_eq!(cluster.slot_owner(0), Some(owner));
    let response = cluster.emit_event(owner, "a:0", 1, Bytes::new());
    let quorum_committed = matches!(
        response,
        SlotResponse::Committed {
            quorum_committed: true,
            ..
        }
    );
    assert!(
        matches!(response, SlotResponse::Committed { .. }) && !quorum_committed,
        "{response:?}"
    );
}

/// A paused former owner is asked to read from a position in a newer epoch. The read must be
/// retried at the new owner instead of failing as invalid.
#[test]
fn paused_owner_does_not_reject_unknown_position() {
    let room = Bytes::from_static(b"a:0");
    let read = |after| SlotRequest::ReadMissedEntries {
        room_start_positions: vec![(room.clone(), after)],
        required_positions: vec![after],
        up_to: None,
    };
    let history = |after| SlotRequest::ReadRoomHistory {
        room: room.clone(),
        after_position: Some(after),
        limit: 10,
    };
    for request in [&read as &dyn Fn(Position) -> SlotRequest, &history] {
        let (mut cluster, (owner, paused), _) = start_cluster_with_paused_owner();
        let other = cluster.slot_owner(0).unwrap();
        let position = expect_committed_position(cluster.emit_event(other, "a:0", 1, Bytes::new()));
        cluster.emit_event(other, "a:0", 2, Bytes::new());
        cluster.nodes.insert(owner, paused);
        let response = cluster.request_and_wait(owner, 0, request(position));
        let found =
            matches!(&response, SlotResponse::Entries { entries, .. } if entries.len() == 1);
        assert!(found, "{response:?}");
    }
}

/// A node that was paused while opening a slot must not finish alone, using responses from before
/// the pause.
#[test]
fn paused_node_aborts_opening_an_epoch() {
    let mut cluster = TestCluster::new(3, &test_slot_settings());
    let owner = cluster.slot_owner(0).unwrap();
    let away = cluster.nodes.remove(&owner).unwrap();
    cluster.mark_all_nodes_ready();
    cluster.run_for(3000);
    let other = cluster.slot_owner(0).unwrap();
    cluster.emit_event(other, "a:0", 1, Bytes::new());
    cluster.nodes.insert(owner, away);
    cluster.mark_all_nodes_ready();
    // The node returns and starts fetching the log.
    cluster.should_hold_message = |message| matches!(message, SlotMessage::FetchLogResponse { .. });
    let is_of_0 = |it: &(NodeId, NodeId, SlotNo, SlotMessage)| (it.0, it.2) == (owner, 0);
    while !cluster.held_messages.iter().any(is_of_0) {
        cluster.run_for(100);
    }
    let mut paused = cluster.nodes.remove(&owner).unwrap();
    cluster.should_hold_message = |_| false;
    cluster.mark_all_nodes_ready();
    cluster.run_for(8000);
    assert!(cluster.slot_owner(0).is_some());
    let held = std::mem::take(&mut cluster.held_messages).into_iter();
    for (_, from, slot, fetched) in held.filter(is_of_0) {
        paused.on_message(from, slot, fetched, cluster.now());
    }
    paused.update_cluster_view(ClusterView::with_all_nodes_ready([owner]), cluster.now());
    cluster.nodes.insert(owner, paused);
    cluster.run_for(2000);
    assert!(
        cluster.nodes[&owner]
            .replica_snapshot(0)
            .owned_epoch
            .is_none()
    );
}

/// The number of barrier entries does not grow with the number of denied requests.
#[test]
fn denied_requests_append_only_one_barrier_entry() {
    let mut cluster = TestCluster::new(3, &test_slot_settings());
    let owner = cluster.slot_owner(0).unwrap();
    let entries = |cluster: &TestCluster| {
        cluster.nodes[&owner]
            .slot_view(0)
            .owner_status
            .unwrap()
            .readable_entry_count
    };
    let (before, now) = (entries(&cluster), cluster.now());
    let node = cluster.nodes.get_mut(&owner).unwrap();
    for request_id in 100..200 {
        let take = SlotRequest::TakeOverRecoveryRecord {
            private_session_id: Bytes::from(format!("pid {request_id}")),
            new_owner: new_recovery_record_owner(owner, request_id),
            reconnect_offset: None,
        };
        node.submit_request(request_id, 0, take, now);
    }
    cluster.run_actions();
    let actions = cluster
        .unhandled_actions
        .remove(&owner)
        .unwrap()
        .into_iter();
    let is_lost = |action: &Action| {
        let response = SlotResponse::RecoveryRecordLost;
        matches!(action, Action::CompleteRequest { response: it, .. } if *it == response)
    };
    assert_eq!(actions.filter(is_lost).count(), 100);
    assert!(entries(&cluster) <= before + 2, "{before}");
}

#[test]
fn node_is_idle_only_without_pending_work() {
    let mut cluster = TestCluster::new(3, &test_slot_settings());
    let is_idle = |cluster: &TestCluster| cluster.nodes.values().all(SlotProtocol::is_idle);
    cluster.run_for(100);
    // A node that has received a message counts as busy until its next tick.
    assert!((0..5).any(|_| {
        cluster.run_for(100);
        is_idle(&cluster)
    }));
    let (owner, now) = (cluster.slot_owner(0).unwrap(), cluster.now());
    let room = Bytes::from_static(b"a:0");
    let (emit_id, payload) = (Bytes::from_static(b"id"), Bytes::new());
    let node = cluster.nodes.get_mut(&owner).unwrap();
    node.submit_request(
        78,
        0,
        SlotRequest::Emit {
            room,
            emit_id,
            payload,
        },
        now,
    );
    assert!(!node.is_idle());
    // The disk and the follower have not responded yet.
    node.tick(now);
    assert!(!node.is_idle());
    cluster.nodes.remove(&owner);
    cluster.mark_all_nodes_ready();
    while cluster.slot_owner(0).is_none() {
        assert!(!is_idle(&cluster));
        cluster.run_for(100);
    }
}

/// After a partition heals, the side without a quorum may claim a higher epoch than the side with
/// one.
#[test]
fn higher_epoch_displaces_owner_only_with_quorum() {
    for quorum_committed in [false, true] {
        let mut cluster = TestCluster::new(3, &test_slot_settings());
        let owner = cluster.slot_owner(0).unwrap();
        let other = *cluster.nodes.keys().find(|id| **id != owner).unwrap();
        let epoch = EpochId {
            counter: 1000,
            random_tiebreaker: 1,
        };
        let node = cluster.node(owner);
        node.on_ownership_claim(
            other,
            0,
            Some(OwnershipClaim {
                quorum_committed,
                epoch,
            }),
        );
        cluster.run_for(200);
        assert_eq!(cluster.slot_owner(0), (!quorum_committed).then_some(owner));
    }
}

#[test]
fn return_from_an_owner_that_got_a_request_between_ticks_is_announced() {
    let mut cluster = TestCluster::new(3, &test_slot_settings());
    let owner = cluster.slot_owner(0).unwrap();
    let others = Vec::from_iter(cluster.nodes.keys().copied().filter(|it| *it != owner));
    let (requester, rival, now) = (others[0], others[1], cluster.now());
    let node = cluster.node(requester);
    let (epoch, _) = node.slot_view(0).owner_epoch_and_id.unwrap();
    let claim = OwnershipClaim {
        quorum_committed: false,
        epoch: EpochId {
            counter: 1000,
            random_tiebreaker: 1,
        },
    };
    node.on_ownership_claim(rival, 0, Some(claim));

    node.update_cluster_view(
        ClusterView::with_all_nodes_ready(others.iter().copied()),
        now,
    );
    let request = SlotRequest::MarkClientDisconnected {
        private_session_id: Bytes::from_static(b"pid"),
        record_owner: new_recovery_record_owner(requester, 1),
    };
    node.submit_request(1, 0, request, now);
    let is_request = |it: &Action| matches!(it, Action::SendMessage { to, .. } if *to == rival);
    assert!(node.take_actions().iter().any(is_request));

    cluster.mark_all_nodes_ready();
    cluster.run_for(100);
    let is_announcement =
        |it: &Action| matches!(it, Action::EpochChanged { slot: 0, epoch: of } if *of == epoch);
    assert!(
        cluster.unhandled_actions[&requester]
            .iter()
            .any(is_announcement)
    );
}
