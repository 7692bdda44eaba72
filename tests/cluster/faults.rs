//! Tests with killed, frozen and restarted nodes: failure detection time, the effect on clients,
//! and convergence afterwards.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tidings_tests::{
    BackgroundTraffic, ClusterBuilder, DEFAULT_TIMEOUT, RunningCluster, RunningNode, SioClient,
    cases, check_latency,
};

/// Maximum time until peers stop routing to a dead node.
const MAX_FAILURE_DETECTION_TIME: Duration = Duration::from_secs(3);

/// Maximum time until the nodes are in sync after a fault ends.
const MAX_CONVERGENCE_TIME: Duration = Duration::from_secs(5);

async fn start_three_nodes() -> RunningCluster {
    ClusterBuilder::with_nodes(["a", "b", "c"]).start().await
}

/// Broadcasts from `node` and asserts that `client` receives the event.
async fn assert_broadcast_reaches(node: &RunningNode, client: &mut SioClient, data: Value) {
    node.emit(json!({"broadcast": true, "event": "e", "data": data}))
        .await;
    assert_eq!(client.expect_event("e").await.args[0], data);
}

#[tokio::test]
async fn peers_keep_delivering_without_waiting_for_killed_node() {
    let mut cluster = start_three_nodes().await;
    let mut alice = cluster["a"].connect_as_user("alice").await;
    let mut bob = cluster["b"].connect_as_user("bob").await;
    let _carol = cluster["c"].connect_as_user("carol").await;
    cluster["c"].force_kill();
    let killed_at = Instant::now();
    // Clients of the other nodes are unaffected meanwhile.
    let mut slowest = Duration::ZERO;
    while cluster["a"].peer_status("c").await["alive"] == true {
        assert!(
            killed_at.elapsed() < DEFAULT_TIMEOUT,
            "still routed to after {DEFAULT_TIMEOUT:?}"
        );
        let started_at = Instant::now();
        assert_broadcast_reaches(&cluster["a"], &mut bob, json!(0)).await;
        slowest = slowest.max(started_at.elapsed());
        alice.expect_event("e").await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    eprintln!(
        "noticed after {:?}, slowest emit {slowest:?}",
        killed_at.elapsed()
    );
    check_latency(slowest, Duration::from_secs(1));
    cluster.wait_for_peer_liveness("b", "c", false).await;
    check_latency(killed_at.elapsed(), MAX_FAILURE_DETECTION_TIME);
    let message = "a peer is down peer=c";
    cluster["a"].wait_for_log(message).await;
    let log = cluster["a"].log_output();
    let is_warning = |line: &str| line.contains(message) && line.contains("WARN");
    assert!(log.lines().any(is_warning), "{log}");
    let started_at = Instant::now();
    let (status, rooms) = cluster["a"]
        .api_request("GET", "/api/v1/rooms", Value::Null)
        .await;
    assert_eq!(status, 200, "{rooms}");
    assert_eq!(rooms.get("unreachable"), None, "{rooms}");
    check_latency(started_at.elapsed(), Duration::from_millis(500));
}

#[tokio::test]
async fn responses_list_unresponsive_node_as_unreachable() {
    let cluster = start_three_nodes().await;
    let mut alice = cluster["a"].connect_as_user("alice").await;
    cluster["b"].suspend();
    // The node is not yet considered dead, so it is queried, with a timeout.
    let started_at = Instant::now();
    let request = json!({"user": "alice", "event": "q", "data": 1, "ack": {"timeoutMs": 10_000}});
    let (sockets, ended, ()) = tokio::join!(
        cluster["a"].api_request("GET", "/api/v1/sockets", Value::Null),
        cluster["c"].api_request("DELETE", "/api/v1/users/bob/sessions", Value::Null),
        async {
            let emitting = cluster["c"].api_request("POST", "/api/v1/emit", request);
            let acking = async {
                let id = alice
                    .expect_event("q")
                    .await
                    .ack_id
                    .expect("event has no ack id");
                alice.send_ack(id, json!(["yes"])).await;
            };
            let ((status, response), ()) = tokio::join!(emitting, acking);
            assert_eq!((status, &response["responses"]), (200, &json!(["yes"])));
        }
    );
    assert_eq!(sockets.0, 200, "{}", sockets.1);
    assert_eq!(sockets.1["unreachable"], json!(["b"]), "{}", sockets.1);
    assert_eq!(ended, (200, json!({"unreachable": ["b"]})));
    assert_eq!(sockets.1["sockets"].as_array().map(Vec::len), Some(1));
    check_latency(started_at.elapsed(), Duration::from_secs(4));
    cluster["b"].resume();
    cluster.wait_until_nodes_synced().await;
}

cases! {
    frozen_node_resyncs: assert_resyncs_after_freeze(Duration::from_secs(5)),
    #[ignore = "half a minute; tests/run --long runs it"]
    frozen_node_resyncs_after_30_seconds: assert_resyncs_after_freeze(Duration::from_secs(30)),
}

async fn assert_resyncs_after_freeze(time: Duration) {
    let cluster = start_three_nodes().await;
    let mut carol = cluster["c"]
        .connect_news_subscriber("carol", "before")
        .await;
    let traffic = BackgroundTraffic::start(&cluster, &["a", "b"], &["a", "b"], 100).await;
    let frozen_at = Instant::now();
    cluster["c"].suspend();
    for name in ["a", "b"] {
        cluster.wait_for_peer_liveness(name, "c", false).await;
    }
    check_latency(frozen_at.elapsed(), MAX_FAILURE_DETECTION_TIME);
    // Create state that the frozen node must learn later.
    let mut late = cluster["b"]
        .connect_news_subscriber("late", "meanwhile")
        .await;
    let acked = Instant::now();
    late.subscribe_news("meanwhile-2").await;
    check_latency(acked.elapsed(), Duration::from_secs(1));
    tokio::time::sleep(time.saturating_sub(frozen_at.elapsed())).await;
    cluster["c"].resume();
    let elapsed = cluster.wait_until_nodes_synced().await;
    eprintln!("in sync {elapsed:?} after resuming");
    check_latency(elapsed, MAX_CONVERGENCE_TIME);
    cluster["c"].emit_to_room("news:meanwhile", "e", 1).await;
    late.expect_event("e").await;
    cluster["b"].emit_to_room("news:before", "e", 2).await;
    // Events queued before the freeze was detected may arrive first, but none twice.
    assert_eq!(carol.expect_event("e").await.args[0], 2);
    traffic.stop().await.assert_exactly_once();
}

#[tokio::test]
async fn restarted_node_gets_new_generation() {
    let mut cluster = start_three_nodes().await;
    let mut alice = cluster["a"].connect_news_subscriber("alice", "x").await;
    let old = cluster["b"].peer_status("c").await["generation"].clone();
    cluster["c"].force_kill();
    // Restart before the others have detected the crash.
    cluster["c"].start_again().await;
    let elapsed = cluster.wait_until_nodes_synced().await;
    check_latency(elapsed, MAX_CONVERGENCE_TIME);
    for name in ["a", "b"] {
        let new = cluster[name].peer_status("c").await["generation"].clone();
        assert!(new.as_u64() > old.as_u64(), "{old} then {new}");
        let status = cluster[name].cluster_status().await;
        let peers = status["peers"].as_array().expect("a list");
        let alive = peers.iter().filter(|peer| peer["alive"] == true).count();
        assert_eq!(alive, 2, "{status:#}");
    }
    let mut carol = cluster["c"].connect_news_subscriber("carol", "x").await;
    for name in cluster.node_names() {
        cluster[name].emit_to_room("news:x", "e", name).await;
        assert_eq!(alice.expect_event("e").await.args[0], name);
        assert_eq!(carol.expect_event("e").await.args[0], name);
    }
}

#[tokio::test]
async fn graceful_leave_is_detected_immediately() {
    let mut cluster = start_three_nodes().await;
    let mut bob = cluster["b"].connect_news_subscriber("bob", "x").await;
    let term_sent_at = Instant::now();
    assert!(cluster["c"].terminate_and_wait().await.success());
    let ended = term_sent_at.elapsed();
    for name in ["a", "b"] {
        cluster.wait_for_peer_liveness(name, "c", false).await;
    }
    eprintln!(
        "exited after {ended:?}, detected after {:?}",
        term_sent_at.elapsed()
    );
    check_latency(term_sent_at.elapsed(), MAX_FAILURE_DETECTION_TIME + ended);
    cluster["a"].emit_to_room("news:x", "e", 1).await;
    bob.expect_event("e").await;
}
