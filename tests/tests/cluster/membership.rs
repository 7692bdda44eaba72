//! Tests of automatic roster maintenance with nodes that leave, die, return and are cloned.

use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use tidings_tests::{Cluster, RunningCluster, RunningNode, eventually};

use super::fleet::Fleet;

const ROOM_COUNT: usize = 24;

async fn start_with_roster(cluster: Cluster) -> RunningCluster {
    let cluster = cluster.config("channels.trades.rooms", json!(["trades:{user}"]));
    let cluster = cluster.config("channels.trades.class", "recoverable");
    let cluster = cluster.start().await;
    cluster.wait_for_slot_owners(&cluster.names()).await;
    for name in cluster.names() {
        eventually("the roster is agreed", async || {
            cluster[name].slots().await["rosterVersion"] != 0
        })
        .await;
    }
    cluster
}

async fn node_id(node: &RunningNode) -> Value {
    node.slots().await["node"].clone()
}

async fn wait_for_roster_size(node: &RunningNode, expected: usize) {
    eventually("the number of counted nodes", async || {
        node.slots().await["counted"].as_array().map(Vec::len) == Some(expected)
    })
    .await;
}

/// Emits one event to each room, and asserts that it is committed by a quorum.
async fn emit_committed(node: &RunningNode) {
    for n in 0..ROOM_COUNT {
        let emit = json!({"room": format!("trades:{n}"), "event": "e"});
        assert_eq!(node.emit(emit).await["kept"], true);
    }
}

async fn assert_history(node: &RunningNode, events: usize) {
    for n in 0..ROOM_COUNT {
        let history = node.get(&format!("/api/v1/rooms/trades:{n}/history")).await;
        let found = history["events"].as_array().map(Vec::len);
        assert_eq!(found, Some(events), "{history}");
    }
}

#[tokio::test]
async fn a_drained_node_leaves_the_roster_and_returns_under_its_id() {
    let names = ["a", "b", "c"];
    let mut cluster = start_with_roster(Cluster::of(names).config("cluster.size", 2)).await;
    emit_committed(&cluster["a"]).await;
    let id = node_id(&cluster["c"]).await;
    assert!(cluster["c"].term().await.success());
    // The node exited only after its removal from the roster.
    assert_eq!(cluster["a"].slots().await["quorum"], 2);
    assert_eq!(cluster["a"].slots().await["size"], 2);
    cluster["c"].start_again().await;
    assert_eq!(node_id(&cluster["c"]).await, id);
    cluster.wait_for_slot_owners(&names).await;
    wait_for_roster_size(&cluster["a"], 3).await;
    assert_history(&cluster["c"], 1).await;
}

#[tokio::test]
async fn a_restart_at_the_configured_size_does_not_change_the_roster() {
    let names = ["a", "b", "c"];
    let mut cluster =
        start_with_roster(Cluster::of(names).config("cluster.remove_after", "1s")).await;
    let version = cluster["a"].slots().await["rosterVersion"].clone();
    assert!(cluster["c"].term().await.success());
    cluster.wait_for_slot_owners(&["a", "b"]).await;
    cluster["c"].start_again().await;
    cluster.wait_for_slot_owners(&names).await;
    assert_eq!(cluster["c"].slots().await["rosterVersion"], version);
}

#[tokio::test]
async fn draining_majority_hands_over_all_slots() {
    let cluster = Cluster::of(["a", "b", "c", "d", "e"]).config("cluster.size", 2);
    let mut cluster = start_with_roster(cluster.config("drain.deadline", "60s")).await;
    emit_committed(&cluster["a"]).await;
    let leaving = ["c", "d", "e"];
    leaving.iter().for_each(|name| cluster[name].signal_term());
    for name in leaving {
        let status = cluster[name].wait_for_exit(Duration::from_secs(70)).await;
        assert!(status.success(), "{}", cluster[name].log());
    }
    cluster.wait_for_slot_owners(&["a", "b"]).await;
    wait_for_roster_size(&cluster["a"], 2).await;
    emit_committed(&cluster["b"]).await;
    assert_history(&cluster["a"], 2).await;
}

#[tokio::test]
async fn incomplete_handover_exits_with_1_and_logs_events_at_risk() {
    let mut cluster =
        start_with_roster(Cluster::of(["a", "b"]).config("drain.deadline", "3s")).await;
    emit_committed(&cluster["a"]).await;
    cluster["b"].freeze();
    let status = cluster["a"].term().await;
    cluster["b"].thaw();
    let log = cluster["a"].log();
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
    let mut cluster = start_with_roster(Cluster::of(names)).await;
    emit_committed(&cluster["a"]).await;
    let id = node_id(&cluster["c"]).await;
    assert!(cluster["c"].term().await.success());
    cluster["a"].run_ok(&["cluster", "forget", id.as_str().expect("an id")], "");
    cluster["c"].start_again().await;
    wait_for_roster_size(&cluster["a"], 3).await;
    cluster.wait_for_slot_owners(&names).await;
    let new_id = node_id(&cluster["c"]).await;
    assert_ne!(new_id, id);
    emit_committed(&cluster["c"]).await;
    assert_history(&cluster["c"], 2).await;
    cluster["c"].restart().await;
    assert_eq!(node_id(&cluster["c"]).await, new_id);
}

#[tokio::test]
async fn a_clone_joins_under_a_new_id() {
    let mut fleet = Fleet::with_three_replicas(4).await;
    emit_committed(&fleet.replicas[0].node).await;
    let id = node_id(&fleet.replicas[0].node).await;
    let (place, clone) = fleet.next_node();
    let original = &mut fleet.replicas[0].node;
    assert!(original.term().await.success());
    let mut copy = Command::new("cp");
    copy.arg("-a")
        .arg(original.data_dir())
        .arg(clone.data_dir());
    assert!(copy.status().expect("failed to run cp").success());
    original.start_again().await;
    fleet.start(vec![(place, clone)]).await;
    fleet.wait_until_settled().await;
    let (original, clone) = (&fleet.replicas[0].node, &fleet.replicas[3].node);
    assert_eq!(node_id(original).await, id);
    assert_ne!(node_id(clone).await, id);
    emit_committed(clone).await;
    assert_history(clone, 2).await;
}

#[tokio::test]
async fn new_nodes_that_meet_each_other_first_wait_for_the_cluster() {
    let mut fleet = Fleet::with_three_replicas(5).await;
    let session = fleet.replicas[0].node.session("alice").await;
    let nodes = vec![fleet.next_node(), fleet.next_node()];
    fleet.cut_off_from_replicas(&nodes);
    let mut new = fleet.launch(nodes);
    for replica in &new {
        eventually("the new nodes have met", async || {
            replica.node.log().contains("a peer is up")
        })
        .await;
    }
    // Long enough for them to become ready, if they did not wait.
    tokio::time::sleep(Duration::from_secs(2)).await;
    fleet.heal();
    for replica in &mut new {
        replica.node.wait_until_listening().await;
        let log = replica.node.log();
        let up = |n| log.find(&format!("a peer is up peer=replica-{n}"));
        let met = (0..3).filter_map(up).min();
        assert!(met.is_some() && met < log.find(r#"state="ready""#), "{log}");
        replica.node.connect(&session).await;
    }
    fleet.replicas.extend(new);
    fleet.wait_until_settled().await;
}

/// The client stays on the majority's side, so its own feed never shows that anything is missing.
#[tokio::test]
async fn event_lost_in_partition_fails_recovery_on_majority_side() {
    let fleet = Fleet::with_three_replicas(3).await;
    let (minority, majority) = (&fleet.replicas[0].node, &fleet.replicas[1].node);
    let (alice, bob) = (
        majority.session("alice").await,
        majority.session("bob").await,
    );
    let mut clients = Vec::new();
    let laptop = majority.session("alice").await;
    for session in [&alice, &laptop, &bob] {
        let mut client = majority.connect(session).await;
        client.subscribe("trades", Value::Null).await;
        clients.push(client);
    }
    let trade =
        |user: &str, n: u32| json!({"room": format!("trades:{user}"), "event": "e", "data": n});
    assert_eq!(majority.emit(trade("alice", 0)).await["kept"], true);
    let [mut online, mut offline, mut unaffected] = clients.try_into().ok().expect("three");
    online.expect("e").await;
    offline.expect("e").await;
    let offline = offline.drop_connection();

    fleet.partition(1).await;
    assert_eq!(minority.emit(trade("alice", 1)).await["kept"], false);
    fleet.heal();
    let recovery = online.recovery();
    online.wait_for_end().await;
    fleet.wait_until_settled().await;
    for (session, recovery) in [(&alice, recovery), (&laptop, offline)] {
        assert!(!majority.reconnect(session, &recovery).await.recovered());
    }
    // Committed events stay in the history, and other rooms are unaffected.
    let history = majority.get("/api/v1/rooms/trades:alice/history").await;
    assert_eq!(history["events"].as_array().map(Vec::len), Some(1));
    majority.emit(trade("bob", 2)).await;
    assert_eq!(unaffected.expect("e").await.args[0], 2);
}

#[tokio::test]
async fn a_minority_refuses_emits_if_a_quorum_is_required() {
    let cluster = Cluster::of(["a", "b"]).config("cluster.require_quorum", true);
    let mut cluster = start_with_roster(cluster).await;
    cluster["b"].kill9();
    eventually("the remaining node owns all slots", async || {
        cluster["a"].slots().await["figures"]["underCopiedSlots"] == 256.0
    })
    .await;
    let emit = json!({"room": "trades:0", "event": "refused"});
    let (status, _) = cluster["a"].api("POST", "/api/v1/emit", emit).await;
    assert_eq!(status, 503);
    cluster["b"].start_again().await;
    cluster.wait_for_slot_owners(&["a", "b"]).await;
    emit_committed(&cluster["a"]).await;
    assert_history(&cluster["b"], 1).await;
}

/// New nodes that met only each other have founded a separate cluster.
#[tokio::test]
async fn separately_founded_clusters_merge_into_older() {
    let cluster = Cluster::of(["a", "b"]);
    let mut cluster = start_with_roster(cluster).await;
    emit_committed(&cluster["a"]).await;
    let separate_node = |name: &str, seeds: Value| {
        let node = cluster.new_member(name).config("cluster.seeds", seeds);
        node.config("channels.trades.rooms", json!(["trades:{user}"]))
            .config("channels.trades.class", "recoverable")
    };
    let c = separate_node("c", json!([])).start().await;
    let d = separate_node("d", json!([c.cluster_address()]))
        .start()
        .await;
    eventually("the separate nodes agree on a roster", async || {
        d.slots().await["rosterVersion"] != 0
    })
    .await;
    let seeds = json!([cluster["a"].cluster_address(), c.cluster_address()]);
    let mut d = d;
    d.reconfigure("cluster.seeds", seeds);
    d.restart().await;
    cluster.add("c", c);
    cluster.add("d", d);
    for name in cluster.names() {
        wait_for_roster_size(&cluster[name], 4).await;
    }
    cluster.wait_for_slot_owners(&cluster.names()).await;
    emit_committed(&cluster["c"]).await;
    assert_history(&cluster["d"], 2).await;
}
