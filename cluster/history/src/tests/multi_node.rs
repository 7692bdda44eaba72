//! Tests of several nodes connected over loopback links.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::harness::{Host, ThreeNodeCluster, bytes_from_str, payload_text};
use crate::slots::{
    DeliveryCursor, ReconnectOffset, RecoveryRecord, RecoveryRecordOwner, slot_of_room,
};
use crate::{HistoryError, RecoveryOutcome};
use tidings_cluster::ClusterKey;

#[tokio::test]
async fn appends_reach_all_nodes_in_same_order() {
    let mut cluster = ThreeNodeCluster::start(3).await;
    let mut subscriptions = Vec::new();
    for node in &cluster.nodes {
        subscriptions.push(node.join_room("trades:u1").await);
    }
    for at in 0..30 {
        let receipt = cluster.nodes[at % 3]
            .emit("trades:u1", &format!("e{at}"))
            .await;
        assert!(
            receipt.quorum_committed && receipt.replica_count == 2,
            "{receipt:?}"
        );
    }
    let expected: Vec<String> = (0..30).map(|at| format!("e{at}")).collect();
    for node in &mut cluster.nodes {
        assert_eq!(node.recv_payloads(30).await, expected);
    }
    let status = cluster.nodes[0].history.slot_statuses().await;
    assert!(
        status
            .iter()
            .all(|it| matches!(&it.owner, Some((_, Some(_)))))
    );
    let names: Vec<_> = status.iter().filter_map(|it| it.owner.clone()?.1).collect();
    for name in ["node1", "node2", "node3"] {
        assert!(
            names.iter().filter(|it| ***it == *name).count() > 40,
            "{names:?}"
        );
    }
}

#[tokio::test]
async fn owner_failover_loses_no_events() {
    let mut cluster = ThreeNodeCluster::start(3).await;
    let (room, slot) = (bytes_from_str("trades:u1"), slot_of_room("trades:u1"));
    let at = cluster.slot_owner_index(slot).await;
    // The client is connected to the slot's owner.
    let owner = &cluster.nodes[at];
    let subscription = owner.join_room("trades:u1").await;
    let owning_connection = RecoveryRecordOwner {
        node: cluster.hosts[at].id,
        boot_number: owner.boot_number,
        connection_id: 1,
    };
    let record = RecoveryRecord {
        owning_connection,
        room_positions: BTreeMap::from([(room.clone(), (slot, subscription.start_position()))]),
        ..RecoveryRecord::default()
    };
    let pid = bytes_from_str("pid");
    let put = owner
        .history
        .write_recovery_record(slot, pid.clone(), record, None, None);
    let written = put.await.unwrap();
    assert!(written.quorum_committed);
    let seen = owner.emit("trades:u1", "a").await;
    let missed = owner.emit("trades:u1", "b").await;
    assert!(missed.quorum_committed);

    drop(subscription);
    cluster.kill_node(at);
    let killed = Instant::now();
    let again = cluster.nodes[0].emit("trades:u1", "b").await;
    println!("failover completed after {:?}", killed.elapsed());
    assert_eq!(again.position, missed.position);
    let roster = cluster.nodes[0].history.roster_status().await;
    assert_eq!((roster.cluster_size, roster.quorum_size), (3, 2));
    let dead = roster
        .voters
        .iter()
        .filter(|it| !it.is_alive && !it.is_ready);
    let dead: Vec<_> = dead.map(|it| (it.id, it.name.clone())).collect();
    let name = format!("node{}", owning_connection.node.0);
    assert_eq!(dead, [(owning_connection.node, Some(name.into()))]);
    let later = cluster.nodes[1].emit("trades:u1", "c").await;
    assert!(later.position > missed.position);

    let node = &cluster.nodes[0];
    let new = RecoveryRecordOwner {
        node: cluster.hosts[0].id,
        boot_number: node.boot_number,
        connection_id: 5,
    };
    let offset = bytes_from_str("offset");
    let presented = Some((offset.clone(), written.log_position));
    let taken = node
        .history
        .take_over_recovery_record(slot, pid, new, presented)
        .await
        .unwrap();
    assert_eq!(taken.recovery_record.owning_connection, new);
    let cursor = DeliveryCursor::from([(slot, seen.position)]);
    let presented = ReconnectOffset::Valid(&offset, &cursor);
    let RecoveryOutcome::Recovered(recovered) = node
        .history
        .recover_client(&taken.recovery_record, presented, false, &mut |_, entry| {
            Ok(entry.clone().into())
        })
        .await
    else {
        panic!("not recovered")
    };
    let missed: Vec<String> = recovered
        .missed_entries
        .iter()
        .map(|it| payload_text(it))
        .collect();
    assert_eq!(missed, ["b", "c"]);
    let read = node
        .history
        .read_room_page(room.clone(), None, 2)
        .await
        .unwrap();
    let first: Vec<String> = read.entries.iter().map(|it| payload_text(it)).collect();
    assert_eq!(first, ["a", "b"]);
    let read = node
        .history
        .read_room_page(room, Some(read.read_up_to), 9)
        .await
        .unwrap();
    assert_eq!(payload_text(&read.entries[0]), "c");
    cluster.wait_until_slots_balanced(2).await;
    let receipt = cluster.nodes[1].emit("trades:u1", "d").await;
    assert!(
        receipt.quorum_committed && receipt.replica_count == 2,
        "{receipt:?}"
    );
}

#[tokio::test]
async fn drained_node_hands_over_slots() {
    let cluster = ThreeNodeCluster::start(3).await;
    let node = &cluster.nodes[2];
    assert!(node.history.stats().owned_slots > 40);
    let started_at = Instant::now();
    let progress = node.history.hand_over_slots(Duration::from_secs(10)).await;
    assert!(
        progress.is_finished && progress.pending_slots.is_empty(),
        "{progress:?}"
    );
    println!("handed over in {:?}", started_at.elapsed());
    let receipt = node.emit("trades:u1", "a").await;
    assert!(
        receipt.quorum_committed && receipt.replica_count == 2,
        "{receipt:?}"
    );
    node.history.close().await;
    cluster.wait_until_slots_balanced(2).await;
    // The last node has no quorum, but still opens each slot only once.
    let last = &cluster.nodes[1].history;
    let opens_before = last.stats().slots_opened;
    let second = &cluster.nodes[0].history;
    let progress = second.hand_over_slots(Duration::from_secs(10)).await;
    assert!(progress.is_finished, "{progress:?}");
    assert!(
        last.stats().slots_opened - opens_before <= 256,
        "{:?}",
        last.stats()
    );
    // The last node has no successor to wait for.
    let history = &cluster.nodes[1].history;
    let handover = history.hand_over_slots(Duration::from_secs(3600));
    let left = tokio::time::timeout(Duration::from_secs(60), handover).await;
    assert!(left.as_ref().is_ok_and(|it| it.is_finished), "{left:?}");
}

/// Starts three nodes, and the handover of the first, which holds events.
async fn cluster_in_handover() -> ThreeNodeCluster {
    let cluster = ThreeNodeCluster::start(3).await;
    let node = &cluster.nodes[0];
    for user in 0..20 {
        node.emit(&format!("trades:u{user}"), "a").await;
    }
    let progress = node.history.hand_over_slots(Duration::ZERO).await;
    assert!(progress.pending_event_count > 0, "{progress:?}");
    cluster
}

/// A peer without slots stops so quickly that only its shutdown is seen, and not its drain.
#[tokio::test]
async fn handover_does_not_wait_for_peers_that_have_shut_down() {
    let cluster = cluster_in_handover().await;
    let [second, third] = [1, 2].map(|at| cluster.nodes[at].cluster.as_ref().unwrap());
    tokio::join!(second.stop(), third.stop());
    let history = &cluster.nodes[0].history;
    let progress = history.hand_over_slots(Duration::from_secs(60)).await;
    assert!(
        progress.is_finished && progress.pending_event_count == 0,
        "{progress:?}"
    );
}

#[tokio::test]
async fn handover_is_incomplete_if_peers_crash() {
    let mut cluster = cluster_in_handover().await;
    cluster.nodes.truncate(1);
    let history = &cluster.nodes[0].history;
    let progress = history.hand_over_slots(Duration::from_secs(60)).await;
    assert!(progress.pending_event_count > 0, "{progress:?}");
}

#[tokio::test]
async fn forgotten_node_leaves_roster_and_returns_with_new_id() {
    let mut cluster = ThreeNodeCluster::start(1).await;
    // With two of three nodes left, no further node may fail.
    let mut gone = cluster.hosts.remove(2);
    drop(cluster.nodes.remove(2));
    cluster.wait_until_slots_balanced(2).await;
    let own = cluster.nodes[0]
        .history
        .remove_node_permanently(cluster.hosts[0].id);
    assert_eq!(own.await, Err(HistoryError::InvalidRequest));
    cluster.nodes[0]
        .history
        .remove_node_permanently(gone.id)
        .await
        .unwrap();
    let seeds = [cluster.hosts[0].address()];
    let mut late = Host::new(4, 1);
    let late_node = late
        .start_in_cluster(&cluster.cluster_key_pem, &seeds)
        .await;
    cluster.hosts.push(late);
    cluster.nodes.push(late_node);
    cluster.wait_until_slots_balanced(3).await;
    // `gone.id` may already be the new id when the start returns.
    let old_id = gone.id;
    let back = gone
        .start_in_cluster(&cluster.cluster_key_pem, &seeds)
        .await;
    back.wait_for_stats("slots", |it| {
        it.owned_slots > 0 && it.under_replicated_slots == 0
    })
    .await;
    let nodes = || cluster.nodes.iter().chain([&back]);
    let expected = || {
        (
            nodes().map(|it| it.history.node_id()).collect(),
            [old_id].into(),
        )
    };
    for (host, node) in cluster.hosts.iter().zip(&cluster.nodes) {
        node.wait_for_stats("the roster", |_| {
            host.stored_voters_and_forgotten_ids() == expected()
        })
        .await;
    }
    let new_id = back.history.node_id();
    assert_ne!(new_id, old_id);
    // The new id survives a restart.
    back.history.close().await;
    assert_eq!(gone.start(None).history.node_id(), new_id);
}

#[tokio::test]
async fn single_node_cluster_commits_and_grows() {
    let key = ClusterKey::generate().unwrap();
    let mut lone = Host::new(1, 1);
    let node = lone
        .start_in_cluster(&key, &[([127, 0, 0, 1], 9).into()])
        .await;
    let receipt = node.emit("trades:u1", "a").await;
    assert!(
        receipt.quorum_committed && receipt.replica_count == 1,
        "{receipt:?}"
    );
    // Once the node has met another, both count towards the quorum.
    let mut other = Host::new(2, 1);
    let other = other.start_in_cluster(&key, &[lone.address()]).await;
    for node in [&other, &node] {
        node.wait_for_stats("two copies", |it| {
            it.owned_slots > 0 && it.under_replicated_slots == 0
        })
        .await;
    }
    let receipt = other.emit("trades:u1", "b").await;
    assert!(
        receipt.quorum_committed && receipt.replica_count == 2,
        "{receipt:?}"
    );
}

#[tokio::test]
async fn former_cluster_member_does_not_salvage_its_copy() {
    let mut trio = ThreeNodeCluster::start(3).await;
    let receipt = trio.nodes[0].emit("chat:x", "old").await;
    let owner = trio.slot_owner_index(receipt.slot).await;
    trio.nodes.clear();
    let host = &mut trio.hosts[owner];
    (host.had_unclean_shutdown, host.may_salvage_logs) = (true, true);
    host.cluster_size = 1;
    let node = host.start(None);
    let receipt = node.emit("chat:x", "new").await;
    let page = node.history.read_room_page("chat:x".into(), None, 10).await;
    assert_eq!(page.unwrap().entries[0].position, receipt.position);
}
