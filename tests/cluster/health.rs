//! Tests of readiness, liveness, and the reasons reported by a degraded node.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_tests::cluster::{cluster_node_builder, generate_cluster_key};
use tidings_tests::netns::VirtualNetwork;
use tidings_tests::{
    ClientScript, ClusterBuilder, FakeSystemd, RawHttpClient, RunningNode, eventually, port,
};

/// Returns the status codes of `/health`, `/health/ready` and `/health/live`.
async fn fetch_health_status_codes(address: &str) -> Vec<u16> {
    let mut probe_statuses = Vec::new();
    for path in ["/health", "/health/ready", "/health/live"] {
        probe_statuses.push(RawHttpClient::get(address, path).await.status);
    }
    probe_statuses
}

async fn fetch_health(address: &str) -> Value {
    RawHttpClient::get(address, "/health").await.json()
}

async fn wait_for_health(node: &RunningNode, expected: &Value) {
    eventually(&format!("health is {expected}"), async || {
        fetch_health(node.public_address()).await == *expected
    })
    .await;
}

fn no_quorum_health_body() -> Value {
    json!({"status": "degraded", "reasons": ["no_quorum", "events_not_kept"]})
}

#[tokio::test]
async fn new_node_is_live_but_not_ready_until_joined() {
    tidings_tests::reserve_nodes(2);
    let [public, private, own, other] = [(); 4].map(|()| port::free_loopback_address());
    let key = generate_cluster_key();
    let replica = |name, listen: &str| {
        cluster_node_builder(name, &key)
            .with_setting("cluster.listen", listen)
            .with_setting("cluster.seeds", json!([own, other]))
            .with_setting("cluster.size", 2)
    };
    let systemd = FakeSystemd::new();
    let mut first = systemd
        .attach_to_node(replica("a", &own), Duration::from_secs(10))
        .with_setting("listen.public", public.as_str())
        .with_setting("listen.private", private.as_str())
        .start_without_waiting();

    // `READY=1` lets `systemctl start` return, and keeps systemd from killing the node.
    let notified = systemd.wait_for_notification("READY=1").await;
    let status = format!("STATUS=waiting for the cluster: {other}: no answer");
    assert!(notified.contains(&status), "{notified}");
    systemd.wait_for_notification("WATCHDOG=1").await;
    for address in [&public, &private] {
        assert_eq!(fetch_health_status_codes(address).await, [503, 503, 200]);
        let expected = json!({"status": "starting", "reasons": ["not_joined"]});
        assert_eq!(fetch_health(address).await, expected);
    }
    let handshake = RawHttpClient::get(&public, "/socket.io/?EIO=4&transport=polling").await;
    assert_eq!(handshake.status, 503);
    let slots = first.run_cli_expecting_success(&["cluster", "slots", "--json"], "");
    let slots: Value = serde_json::from_str(&slots).expect("invalid JSON");
    assert_eq!(slots["figures"]["ownedSlots"], 0.0);

    let _second = replica("b", &other).start().await;
    first.wait_until_listening().await;
    wait_for_health(&first, &json!({"status": "ok"})).await;
    assert_eq!(fetch_health_status_codes(&public).await, [200; 3]);
    first.connect_as_user("ann").await;
}

#[tokio::test]
async fn joining_node_with_hung_storage_fails_liveness_and_exits() {
    let [private, seed] = [(); 2].map(|()| port::free_loopback_address());
    let mut node = cluster_node_builder("a", &generate_cluster_key())
        .with_setting("cluster.seeds", json!([seed]))
        .with_setting("listen.private", private.as_str())
        .start_without_waiting();
    eventually("the node waits for its seed", async || {
        node.log_output().contains("no answer")
    })
    .await;
    let id = node.pid().to_string();
    let holder = ClientScript::python("hold_thread.py").args([&*id, "tidings-store"]);
    let mut holder = holder.start();
    holder.wait_for_line("held").await;
    eventually("liveness fails", async || {
        fetch_health_status_codes(&private).await == [503; 3]
    })
    .await;
    let status = node.wait_for_exit(Duration::from_secs(60)).await;
    assert_eq!(status.code(), Some(1), "{}", node.log_output());
}

#[tokio::test]
async fn used_node_whose_only_seed_is_itself_serves_without_a_quorum() {
    let own = port::free_loopback_address();
    let founder = cluster_node_builder("a", &generate_cluster_key())
        .with_setting("cluster.listen", own.as_str())
        .with_setting("cluster.seeds", json!([own]));
    let mut founder = founder.start().await;
    founder.set_config_value("cluster.size", 3);
    founder.restart().await;
    wait_for_health(&founder, &no_quorum_health_body()).await;
}

#[tokio::test]
async fn last_node_serves_after_restart_and_reports_no_quorum() {
    let mut cluster = ClusterBuilder::with_nodes(["a", "b"]).start().await;
    cluster.wait_for_slot_owners(&["a", "b"]).await;
    cluster["b"].force_kill();
    cluster["a"].restart().await;
    let survivor = &cluster["a"];
    wait_for_health(survivor, &no_quorum_health_body()).await;
    assert_eq!(
        fetch_health_status_codes(survivor.private_address()).await,
        [200; 3]
    );
    let printed = survivor.run_cli_expecting_success(&["health"], "");
    assert_eq!(printed, "degraded: no_quorum, events_not_kept\n");
    let metrics = survivor.fetch_metrics_page().await;
    assert!(metrics.contains("tidings_health_reason{reason=\"no_quorum\"} 1"));
    let mut ann = survivor.connect_news_subscriber("ann", "x").await;
    survivor.emit_to_room("news:x", "n", 1).await;
    ann.expect_event("n").await;

    cluster["b"].start_again().await;
    wait_for_health(&cluster["a"], &json!({"status": "ok"})).await;
}

#[tokio::test]
async fn only_the_minority_of_a_partition_is_degraded() {
    let network = VirtualNetwork::with_namespaces(3);
    let cluster = ClusterBuilder::with_nodes(["a", "b", "c"])
        .in_network_namespaces(&network)
        .start()
        .await;
    cluster.wait_for_slot_owners(&["a", "b", "c"]).await;
    network.isolate_namespace(2);
    wait_for_health(&cluster["c"], &no_quorum_health_body()).await;
    assert_eq!(
        fetch_health_status_codes(cluster["c"].public_address()).await,
        [200; 3]
    );
    cluster.wait_for_peer_liveness("a", "c", false).await;
    wait_for_health(&cluster["a"], &json!({"status": "ok"})).await;
    network.clear_faults();
    wait_for_health(&cluster["c"], &json!({"status": "ok"})).await;
}

#[tokio::test]
async fn a_draining_node_is_alive_but_not_ready() {
    let node =
        cluster_node_builder("a", &generate_cluster_key()).with_setting("drain.spread", "14s");
    let mut node = node.start().await;
    // Each client is disconnected at a random time within the spread, and the drain lasts until the
    // last one.
    let mut clients = Vec::new();
    for number in 0..20 {
        clients.push(node.connect_as_user(&format!("user-{number}")).await);
    }
    node.send_sigterm();
    wait_for_health(&node, &json!({"status": "draining"})).await;
    assert_eq!(
        fetch_health_status_codes(node.public_address()).await,
        [503, 503, 200]
    );
    node.force_kill();
}

#[tokio::test]
#[ignore = "half a minute; tests/run --long runs it"]
async fn a_broken_link_is_reported_until_it_is_repaired() {
    let network = VirtualNetwork::with_namespaces(4);
    let cluster = ClusterBuilder::with_nodes(["a", "b", "c", "d"])
        .in_network_namespaces(&network)
        .start()
        .await;
    // Gossip passes along a, c, d, b, but no node can relay between a and b.
    for (one, other) in [(0, 1), (0, 3), (1, 2)] {
        network.cut_link(one, other);
    }
    eventually("the link has timed out", async || {
        cluster["a"].peer_status("b").await["linked"] == false
    })
    .await;
    let expected = json!({"status": "degraded", "reasons": ["peer_unreachable"]});
    wait_for_health(&cluster["a"], &expected).await;
    network.clear_faults();
    wait_for_health(&cluster["a"], &json!({"status": "ok"})).await;
}
