//! Tests of automatic roster maintenance with nodes that leave, die, return and are cloned.

use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use tidings_tests::{ClusterBuilder, RunningCluster, RunningNode, eventually};

use super::fleet::ReplicaFleet;

const ROOM_COUNT: usize = 24;

async fn start_and_wait_for_roster(cluster: ClusterBuilder) -> RunningCluster {
    let cluster = cluster.with_config_value("channels.trades.rooms", json!(["trades:{user}"]));
    let cluster = cluster.with_config_value("channels.trades.class", "recoverable");
    let cluster = cluster.start().await;
    cluster.wait_for_slot_owners(&cluster.node_names()).await;
    for name in cluster.node_names() {
        wait_for_roster_size(&cluster[name], cluster.node_names().len()).await;
    }
    cluster
}

async fn node_id(node: &RunningNode) -> Value {
    node.slot_ownership().await["node"].clone()
}

async fn wait_for_roster_size(node: &RunningNode, expected: usize) {
    eventually("the number of counted nodes", async || {
        node.slot_ownership().await["counted"]
            .as_array()
            .map(Vec::len)
            == Some(expected)
    })
    .await;
}

/// Emits one event to each room, and asserts that it is committed by a quorum.
async fn emit_to_each_room_and_assert_committed(node: &RunningNode) {
    for n in 0..ROOM_COUNT {
        let emit = json!({"room": format!("trades:{n}"), "event": "e"});
        assert_eq!(node.emit(emit).await["kept"], true);
    }
}

async fn assert_history_length(node: &RunningNode, events: usize) {
    for n in 0..ROOM_COUNT {
        let history = node
            .api_get(&format!("/api/v1/rooms/trades:{n}/history"))
            .await;
        let found = history["events"].as_array().map(Vec::len);
        assert_eq!(found, Some(events), "{history}");
    }
}

#[tokio::test]
async fn drained_node_leaves_roster_and_rejoins_with_same_id() {
    let names = ["a", "b", "c"];
    let mut cluster = start_and_wait_for_roster(
        ClusterBuilder::with_nodes(names).with_config_value("cluster.size", 2),
    )
    .await;
    emit_to_each_room_and_assert_committed(&cluster["a"]).await;
    let id = node_id(&cluster["c"]).await;
    assert!(cluster["c"].terminate_and_wait().await.success());
    // The node exited only after its removal from the roster.
    assert_eq!(cluster["a"].slot_ownership().await["quorum"], 2);
    assert_eq!(cluster["a"].slot_ownership().await["size"], 2);
    cluster["c"].start_again().await;
    assert_eq!(node_id(&cluster["c"]).await, id);
    cluster.wait_for_slot_owners(&names).await;
    wait_for_roster_size(&cluster["a"], 3).await;
    assert_history_length(&cluster["c"], 1).await;
}

#[tokio::test]
async fn restart_at_configured_cluster_size_keeps_roster() {
    let names = ["a", "b", "c"];
    let mut cluster = start_and_wait_for_roster(
        ClusterBuilder::with_nodes(names).with_config_value("cluster.remove_after", "1s"),
    )
    .await;
    let version = cluster["a"].slot_ownership().await["rosterVersion"].clone();
    assert!(cluster["c"].terminate_and_wait().await.success());
    cluster.wait_for_slot_owners(&["a", "b"]).await;
    cluster["c"].start_again().await;
    cluster.wait_for_slot_owners(&names).await;
    assert_eq!(
        cluster["c"].slot_ownership().await["rosterVersion"],
        version
    );
}

#[tokio::test]
async fn draining_majority_hands_over_all_slots() {
    let cluster =
        ClusterBuilder::with_nodes(["a", "b", "c", "d", "e"]).with_config_value("cluster.size", 2);
    let mut cluster =
        start_and_wait_for_roster(cluster.with_config_value("drain.deadline", "60s")).await;
    emit_to_each_room_and_assert_committed(&cluster["a"]).await;
    let leaving = ["c", "d", "e"];
    leaving.iter().for_each(|name| cluster[name].send_sigterm());
    for name in leaving {
        let status = cluster[name].wait_for_exit(Duration::from_secs(70)).await;
        assert!(status.success(), "{}", cluster[name].log_output());
    }
    cluster.wait_for_slot_owners(&["a", "b"]).await;
    wait_for_roster_size(&cluster["a"], 2).await;
    emit_to_each_room_and_assert_committed(&cluster["b"]).await;
    assert_history_length(&cluster["a"], 2).await;
}

#[tokio::test]
async fn node_that_stops_with_events_that_were_not_kept_exits_with_1() {
    let cluster =
        ClusterBuilder::with_nodes(["a", "b"]).with_config_value("cluster.grace_period", "0s");
    let mut cluster = start_and_wait_for_roster(cluster).await;
    cluster["b"].force_kill();
    eventually("the remaining node owns all slots", async || {
        cluster["a"].slot_ownership().await["figures"]["underCopiedSlots"] == 256.0
    })
    .await;
    let emit = json!({"room": "trades:0", "event": "e"});
    assert_eq!(cluster["a"].emit(emit).await["kept"], false);
    let status = cluster["a"].terminate_and_wait().await;
    let log = cluster["a"].log_output();
    assert_eq!(status.code(), Some(1), "{log}");
    assert!(log.contains("have not reached a majority"), "{log}");
}

#[tokio::test]
async fn incomplete_handover_exits_with_1_and_logs_events_at_risk() {
    let mut cluster = start_and_wait_for_roster(
        ClusterBuilder::with_nodes(["a", "b"]).with_config_value("drain.deadline", "3s"),
    )
    .await;
    emit_to_each_room_and_assert_committed(&cluster["a"]).await;
    cluster["b"].suspend();
    let status = cluster["a"].terminate_and_wait().await;
    // It has no peer left to hand over to, so could not stop cleanly either.
    cluster["b"].force_kill();
    let log = cluster["a"].log_output();
    assert_eq!(status.code(), Some(1), "{log}");
    let line = log.lines().find(|it| it.contains("hand-over incomplete"));
    let line = line.unwrap_or_else(|| panic!("{log}"));
    assert!(
        line.contains(&format!("slots=256 events={ROOM_COUNT}")),
        "{line}"
    );
}

#[tokio::test]
async fn a_forgotten_node_returns_under_a_new_id() {
    let names = ["a", "b", "c"];
    let mut cluster = start_and_wait_for_roster(ClusterBuilder::with_nodes(names)).await;
    emit_to_each_room_and_assert_committed(&cluster["a"]).await;
    let id = node_id(&cluster["c"]).await;
    assert!(cluster["c"].terminate_and_wait().await.success());
    cluster["a"].run_cli_expecting_success(&["cluster", "forget", id.as_str().expect("an id")], "");
    cluster["c"].start_again().await;
    wait_for_roster_size(&cluster["a"], 3).await;
    cluster.wait_for_slot_owners(&names).await;
    let new_id = node_id(&cluster["c"]).await;
    assert_ne!(new_id, id);
    emit_to_each_room_and_assert_committed(&cluster["c"]).await;
    assert_history_length(&cluster["c"], 2).await;
    cluster["c"].restart().await;
    assert_eq!(node_id(&cluster["c"]).await, new_id);
}

#[tokio::test]
async fn cloned_node_joins_with_new_id() {
    let mut fleet = ReplicaFleet::start_with_three_replicas(4).await;
    emit_to_each_room_and_assert_committed(&fleet.replicas[0].node).await;
    let id = node_id(&fleet.replicas[0].node).await;
    let (place, clone) = fleet.next_replica_builder();
    let original = &mut fleet.replicas[0].node;
    assert!(original.terminate_and_wait().await.success());
    let mut copy = Command::new("cp");
    copy.arg("-a")
        .arg(original.data_dir())
        .arg(clone.data_dir());
    assert!(copy.status().expect("failed to run cp").success());
    original.start_again().await;
    fleet.start_replicas(vec![(place, clone)]).await;
    fleet.wait_until_settled().await;
    let (original, clone) = (&fleet.replicas[0].node, &fleet.replicas[3].node);
    assert_eq!(node_id(original).await, id);
    assert_ne!(node_id(clone).await, id);
    emit_to_each_room_and_assert_committed(clone).await;
    assert_history_length(clone, 2).await;
}

#[tokio::test]
async fn new_nodes_wait_for_existing_cluster_instead_of_forming_one() {
    let mut fleet = ReplicaFleet::start_with_three_replicas(5).await;
    let session = fleet.replicas[0].node.create_session("alice").await;
    let nodes = vec![fleet.next_replica_builder(), fleet.next_replica_builder()];
    fleet.isolate_from_running_replicas(&nodes);
    let mut new = fleet.start_replicas_without_waiting(nodes);
    for replica in &new {
        replica
            .node
            .wait_for_log("waiting until every seed answers")
            .await;
    }
    fleet.heal_network();
    for replica in &mut new {
        replica.node.wait_until_listening().await;
        let log = replica.node.log_output();
        let up = |n| log.find(&format!("a peer is up peer=replica-{n}"));
        let met = (0..3).filter_map(up).min();
        assert!(met.is_some() && met < log.find(r#"state="ready""#), "{log}");
        replica.node.connect_client(&session).await;
    }
    fleet.replicas.extend(new);
    fleet.wait_until_settled().await;
}

/// Covers a client that stays connected to the majority side of a partition, and so sees no gap in
/// its own events when the minority loses one.
#[tokio::test]
async fn event_lost_in_partition_fails_recovery_on_majority_side() {
    let mut fleet = ReplicaFleet::new(3);
    let replicas = (0..3).map(|_| {
        let (index, node) = fleet.next_replica_builder();
        (index, node.with_setting("cluster.require_quorum", false))
    });
    let replicas = replicas.collect();
    fleet.start_replicas(replicas).await;
    fleet.wait_until_settled().await;
    let (minority, majority) = (&fleet.replicas[0].node, &fleet.replicas[1].node);
    let (alice, bob) = (
        majority.create_session("alice").await,
        majority.create_session("bob").await,
    );
    let mut clients = Vec::new();
    let laptop = majority.create_session("alice").await;
    for session in [&alice, &laptop, &bob] {
        let mut client = majority.connect_client(session).await;
        client.subscribe("trades", Value::Null).await;
        clients.push(client);
    }
    let trade =
        |user: &str, n: u32| json!({"room": format!("trades:{user}"), "event": "e", "data": n});
    assert_eq!(majority.emit(trade("alice", 0)).await["kept"], true);
    let [mut online, mut offline, mut unaffected] = clients.try_into().ok().expect("three");
    online.expect_event("e").await;
    offline.expect_event("e").await;
    let offline = offline.drop_connection();

    fleet.partition_oldest_replicas(1).await;
    assert_eq!(minority.emit(trade("alice", 1)).await["kept"], false);
    fleet.heal_network();
    let recovery = online.recovery_token();
    online.wait_for_disconnect().await;
    fleet.wait_until_settled().await;
    for (session, recovery) in [(&alice, recovery), (&laptop, offline)] {
        assert!(
            !majority
                .reconnect_client(session, &recovery)
                .await
                .is_recovered()
        );
    }
    // Committed events stay in the history, and other rooms are unaffected.
    let history = majority.api_get("/api/v1/rooms/trades:alice/history").await;
    assert_eq!(history["events"].as_array().map(Vec::len), Some(1));
    majority.emit(trade("bob", 2)).await;
    assert_eq!(unaffected.expect_event("e").await.args[0], 2);
}

#[tokio::test]
async fn a_minority_refuses_emits_if_a_quorum_is_required() {
    let cluster =
        ClusterBuilder::with_nodes(["a", "b"]).with_config_value("cluster.require_quorum", true);
    let mut cluster = start_and_wait_for_roster(cluster).await;
    cluster["b"].force_kill();
    eventually("the remaining node owns all slots", async || {
        cluster["a"].slot_ownership().await["figures"]["underCopiedSlots"] == 256.0
    })
    .await;
    let emit = json!({"room": "trades:0", "event": "refused"});
    let (status, _) = cluster["a"].api_request("POST", "/api/v1/emit", emit).await;
    assert_eq!(status, 503);
    cluster["b"].start_again().await;
    cluster.wait_for_slot_owners(&["a", "b"]).await;
    emit_to_each_room_and_assert_committed(&cluster["a"]).await;
    assert_history_length(&cluster["b"], 1).await;
}
