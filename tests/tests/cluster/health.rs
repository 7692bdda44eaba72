//! Readiness, liveness and the reasons of a degraded node.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_tests::cluster::{member, new_key};
use tidings_tests::netns::Network;
use tidings_tests::{Cluster, Manager, RawHttp, RunningNode, Script, eventually, port};

/// The status codes of `/health`, `/health/ready` and `/health/live`.
async fn codes(address: &str) -> Vec<u16> {
    let mut codes = Vec::new();
    for path in ["/health", "/health/ready", "/health/live"] {
        codes.push(RawHttp::get(address, path).await.status);
    }
    codes
}

async fn health(address: &str) -> Value {
    RawHttp::get(address, "/health").await.json()
}

async fn becomes(node: &RunningNode, expected: &Value) {
    eventually(&format!("health is {expected}"), async || {
        health(node.public()).await == *expected
    })
    .await;
}

fn without_quorum() -> Value {
    json!({"status": "degraded", "reasons": ["no_quorum", "events_not_kept"]})
}

#[tokio::test]
async fn a_new_node_is_alive_but_not_ready_until_it_has_met_another() {
    let [public, private, own, other] = [(); 4].map(|()| port::address());
    let key = new_key();
    let replica = |name, listen: &str| {
        member(name, &key)
            .config("cluster.listen", listen)
            .config("cluster.seeds", json!([own, other]))
            .config("cluster.size", 2)
    };
    let manager = Manager::new();
    let mut first = manager
        .of(replica("a", &own), Duration::from_secs(10))
        .config("listen.public", public.as_str())
        .config("listen.private", private.as_str())
        .launch();

    // An operator's `systemctl start` returns, and systemd does not kill the node.
    let notified = manager.expect("READY=1").await;
    let status = format!("STATUS=waiting for the cluster: {other}: no answer");
    assert!(notified.contains(&status), "{notified}");
    manager.expect("WATCHDOG=1").await;
    for address in [&public, &private] {
        assert_eq!(codes(address).await, [503, 503, 200]);
        let expected = json!({"status": "starting", "reasons": ["not_joined"]});
        assert_eq!(health(address).await, expected);
    }
    let handshake = RawHttp::get(&public, "/socket.io/?EIO=4&transport=polling").await;
    assert_eq!(handshake.status, 503);
    let slots = first.does(&["cluster", "slots", "--json"], "");
    let slots: Value = serde_json::from_str(&slots).expect("it is JSON");
    assert_eq!(slots["figures"]["ownedSlots"], 0.0);

    let _second = replica("b", &other).start().await;
    first.wait_until_listening().await;
    becomes(&first, &json!({"status": "ok"})).await;
    assert_eq!(codes(&public).await, [200; 3]);
    first.guest("ann").await;
}

#[tokio::test]
async fn a_joining_node_whose_storage_hangs_is_not_alive_and_exits() {
    let [private, seed] = [(); 2].map(|()| port::address());
    let mut node = member("a", &new_key())
        .config("cluster.seeds", json!([seed]))
        .config("listen.private", private.as_str())
        .launch();
    eventually("it waits", async || node.log().contains("no answer")).await;
    let id = node.id().to_string();
    let holder = Script::python("hold_thread.py").args([&*id, "tidings-store"]);
    let mut holder = holder.start();
    holder.says("held").await;
    eventually("liveness fails", async || codes(&private).await == [503; 3]).await;
    let status = node.ended(Duration::from_secs(60)).await;
    assert_eq!(status.code(), Some(1), "{}", node.log());
}

#[tokio::test]
async fn a_node_whose_only_seed_is_itself_founds_a_cluster() {
    let own = port::address();
    let founder = member("a", &new_key())
        .config("cluster.listen", own.as_str())
        .config("cluster.seeds", json!([own]))
        .config("cluster.size", 3);
    becomes(&founder.start().await, &without_quorum()).await;
}

#[tokio::test]
async fn a_lone_survivor_restarts_serves_and_reports_the_missing_quorum() {
    let mut cluster = Cluster::of(["a", "b"]).start().await;
    cluster.owned_by(&["a", "b"]).await;
    cluster["b"].kill9();
    cluster["a"].restart().await;
    let survivor = &cluster["a"];
    becomes(survivor, &without_quorum()).await;
    assert_eq!(codes(survivor.private()).await, [200; 3]);
    let printed = survivor.does(&["health"], "");
    assert_eq!(printed, "degraded: no_quorum, events_not_kept\n");
    let metrics = survivor.metrics().await;
    assert!(metrics.contains("tidings_health_reason{reason=\"no_quorum\"} 1"));
    let mut ann = survivor.reader("ann", "x").await;
    survivor.tell("news:x", "n", 1).await;
    ann.expect("n").await;

    cluster["b"].start_again().await;
    becomes(&cluster["a"], &json!({"status": "ok"})).await;
}

#[tokio::test]
async fn only_the_minority_of_a_partition_is_degraded() {
    let network = Network::of(3);
    let cluster = Cluster::of(["a", "b", "c"]).on(&network).start().await;
    cluster.owned_by(&["a", "b", "c"]).await;
    network.isolate(2);
    becomes(&cluster["c"], &without_quorum()).await;
    assert_eq!(codes(cluster["c"].public()).await, [200; 3]);
    cluster.seen("a", "c", false).await;
    becomes(&cluster["a"], &json!({"status": "ok"})).await;
    network.heal();
    becomes(&cluster["c"], &json!({"status": "ok"})).await;
}

#[tokio::test]
async fn a_draining_node_is_alive_but_not_ready() {
    let node = member("a", &new_key()).config("drain.spread", "14s");
    let mut node = node.start().await;
    // Each is moved at a random moment of the spread, and the drain lasts until the last one.
    let mut clients = Vec::new();
    for number in 0..20 {
        clients.push(node.guest(&format!("user-{number}")).await);
    }
    node.signal_term();
    becomes(&node, &json!({"status": "draining"})).await;
    assert_eq!(codes(node.public()).await, [503, 503, 200]);
    node.kill9();
}

#[tokio::test]
#[ignore = "half a minute; tests/run --long runs it"]
async fn a_broken_link_is_reported_until_it_is_repaired() {
    let network = Network::of(4);
    let cluster = Cluster::of(["a", "b", "c", "d"]).on(&network).start().await;
    // Gossip passes along a, c, d, b, but no node can relay between a and b.
    for (one, other) in [(0, 1), (0, 3), (1, 2)] {
        network.cut(one, other);
    }
    eventually("the link has timed out", async || {
        cluster["a"].sees("b").await["linked"] == false
    })
    .await;
    let expected = json!({"status": "degraded", "reasons": ["peer_unreachable"]});
    becomes(&cluster["a"], &expected).await;
    network.heal();
    becomes(&cluster["a"], &json!({"status": "ok"})).await;
}
