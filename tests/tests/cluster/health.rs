//! Tests of readiness, liveness, and the reasons reported by a degraded node.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_tests::cluster::{cluster_node, new_key};
use tidings_tests::netns::Network;
use tidings_tests::{Cluster, FakeSystemd, RawHttp, RunningNode, Script, eventually, port};

/// Returns the status codes of `/health`, `/health/ready` and `/health/live`.
async fn probe_statuses(address: &str) -> Vec<u16> {
    let mut probe_statuses = Vec::new();
    for path in ["/health", "/health/ready", "/health/live"] {
        probe_statuses.push(RawHttp::get(address, path).await.status);
    }
    probe_statuses
}

async fn health(address: &str) -> Value {
    RawHttp::get(address, "/health").await.json()
}

async fn wait_for_health(node: &RunningNode, expected: &Value) {
    eventually(&format!("health is {expected}"), async || {
        health(node.public()).await == *expected
    })
    .await;
}

fn no_quorum_health() -> Value {
    json!({"status": "degraded", "reasons": ["no_quorum", "events_not_kept"]})
}

#[tokio::test]
async fn new_node_is_live_but_not_ready_until_joined() {
    let [public, private, own, other] = [(); 4].map(|()| port::address());
    let key = new_key();
    let replica = |name, listen: &str| {
        cluster_node(name, &key)
            .config("cluster.listen", listen)
            .config("cluster.seeds", json!([own, other]))
            .config("cluster.size", 2)
    };
    let systemd = FakeSystemd::new();
    let mut first = systemd
        .attach(replica("a", &own), Duration::from_secs(10))
        .config("listen.public", public.as_str())
        .config("listen.private", private.as_str())
        .launch();

    // `READY=1` lets `systemctl start` return, and keeps systemd from killing the node.
    let notified = systemd.expect("READY=1").await;
    let status = format!("STATUS=waiting for the cluster: {other}: no answer");
    assert!(notified.contains(&status), "{notified}");
    systemd.expect("WATCHDOG=1").await;
    for address in [&public, &private] {
        assert_eq!(probe_statuses(address).await, [503, 503, 200]);
        let expected = json!({"status": "starting", "reasons": ["not_joined"]});
        assert_eq!(health(address).await, expected);
    }
    let handshake = RawHttp::get(&public, "/socket.io/?EIO=4&transport=polling").await;
    assert_eq!(handshake.status, 503);
    let slots = first.run_ok(&["cluster", "slots", "--json"], "");
    let slots: Value = serde_json::from_str(&slots).expect("invalid JSON");
    assert_eq!(slots["figures"]["ownedSlots"], 0.0);

    let _second = replica("b", &other).start().await;
    first.wait_until_listening().await;
    wait_for_health(&first, &json!({"status": "ok"})).await;
    assert_eq!(probe_statuses(&public).await, [200; 3]);
    first.connect_as("ann").await;
}

#[tokio::test]
async fn a_joining_node_whose_storage_hangs_is_not_alive_and_exits() {
    let [private, seed] = [(); 2].map(|()| port::address());
    let mut node = cluster_node("a", &new_key())
        .config("cluster.seeds", json!([seed]))
        .config("listen.private", private.as_str())
        .launch();
    eventually("the node waits for its seed", async || {
        node.log().contains("no answer")
    })
    .await;
    let id = node.id().to_string();
    let holder = Script::python("hold_thread.py").args([&*id, "tidings-store"]);
    let mut holder = holder.start();
    holder.wait_for_line("held").await;
    eventually("liveness fails", async || {
        probe_statuses(&private).await == [503; 3]
    })
    .await;
    let status = node.wait_for_exit(Duration::from_secs(60)).await;
    assert_eq!(status.code(), Some(1), "{}", node.log());
}

#[tokio::test]
async fn a_node_whose_only_seed_is_itself_founds_a_cluster() {
    let own = port::address();
    let founder = cluster_node("a", &new_key())
        .config("cluster.listen", own.as_str())
        .config("cluster.seeds", json!([own]))
        .config("cluster.size", 3);
    wait_for_health(&founder.start().await, &no_quorum_health()).await;
}

#[tokio::test]
async fn a_lone_survivor_restarts_serves_and_reports_the_missing_quorum() {
    let mut cluster = Cluster::of(["a", "b"]).start().await;
    cluster.wait_for_slot_owners(&["a", "b"]).await;
    cluster["b"].kill9();
    cluster["a"].restart().await;
    let survivor = &cluster["a"];
    wait_for_health(survivor, &no_quorum_health()).await;
    assert_eq!(probe_statuses(survivor.private()).await, [200; 3]);
    let printed = survivor.run_ok(&["health"], "");
    assert_eq!(printed, "degraded: no_quorum, events_not_kept\n");
    let metrics = survivor.metrics().await;
    assert!(metrics.contains("tidings_health_reason{reason=\"no_quorum\"} 1"));
    let mut ann = survivor.news_subscriber("ann", "x").await;
    survivor.emit_to_room("news:x", "n", 1).await;
    ann.expect("n").await;

    cluster["b"].start_again().await;
    wait_for_health(&cluster["a"], &json!({"status": "ok"})).await;
}

#[tokio::test]
async fn only_the_minority_of_a_partition_is_degraded() {
    let network = Network::of(3);
    let cluster = Cluster::of(["a", "b", "c"])
        .in_network(&network)
        .start()
        .await;
    cluster.wait_for_slot_owners(&["a", "b", "c"]).await;
    network.isolate(2);
    wait_for_health(&cluster["c"], &no_quorum_health()).await;
    assert_eq!(probe_statuses(cluster["c"].public()).await, [200; 3]);
    cluster.wait_for_peer_liveness("a", "c", false).await;
    wait_for_health(&cluster["a"], &json!({"status": "ok"})).await;
    network.heal();
    wait_for_health(&cluster["c"], &json!({"status": "ok"})).await;
}

#[tokio::test]
async fn a_draining_node_is_alive_but_not_ready() {
    let node = cluster_node("a", &new_key()).config("drain.spread", "14s");
    let mut node = node.start().await;
    // Each client is disconnected at a random time within the spread, and the drain lasts until the
    // last one.
    let mut clients = Vec::new();
    for number in 0..20 {
        clients.push(node.connect_as(&format!("user-{number}")).await);
    }
    node.signal_term();
    wait_for_health(&node, &json!({"status": "draining"})).await;
    assert_eq!(probe_statuses(node.public()).await, [503, 503, 200]);
    node.kill9();
}

#[tokio::test]
#[ignore = "half a minute; tests/run --long runs it"]
async fn a_broken_link_is_reported_until_it_is_repaired() {
    let network = Network::of(4);
    let cluster = Cluster::of(["a", "b", "c", "d"])
        .in_network(&network)
        .start()
        .await;
    // Gossip passes along a, c, d, b, but no node can relay between a and b.
    for (one, other) in [(0, 1), (0, 3), (1, 2)] {
        network.cut(one, other);
    }
    eventually("the link has timed out", async || {
        cluster["a"].peer_status("b").await["linked"] == false
    })
    .await;
    let expected = json!({"status": "degraded", "reasons": ["peer_unreachable"]});
    wait_for_health(&cluster["a"], &expected).await;
    network.heal();
    wait_for_health(&cluster["a"], &json!({"status": "ok"})).await;
}
