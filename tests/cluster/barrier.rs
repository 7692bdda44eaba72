//! Tests of the interest barrier: once a subscribe is acknowledged, later emits on any node are
//! delivered.

use std::time::{Duration, Instant};

use serde_json::json;
use tidings_tests::{ClusterBuilder, RunningCluster};

/// Repeatedly subscribes to a new room on one node, and emits on the others as soon as the
/// acknowledgement arrives.
async fn assert_no_loss_after_subscribe(
    cluster: &RunningCluster,
    on: &str,
    from: &[&str],
    times: usize,
) {
    let mut client = cluster[on].connect_as_user("subscriber").await;
    let mut slowest = Duration::ZERO;
    for n in 0..times {
        let topic = format!("{on}-{n}");
        let room = format!("news:{topic}");
        let started_at = Instant::now();
        client.subscribe_news(&topic).await;
        slowest = slowest.max(started_at.elapsed());
        let emits = from.iter().map(|name| {
            cluster[*name].emit(json!({"room": room, "event": "e", "data": [n, name]}))
        });
        futures_util::future::join_all(emits).await;
        let mut got = Vec::new();
        for _ in from {
            let event = client.expect_event("e").await;
            assert_eq!(event.args[0][0], n, "{event:?}");
            got.push(event.args[0][1].as_str().expect("a name").to_owned());
        }
        got.sort();
        assert_eq!(got, from);
    }
    eprintln!("slowest acknowledgement of {times} on {on}: {slowest:?}");
}

#[tokio::test]
async fn emit_right_after_subscribe_ack_is_delivered() {
    let cluster = ClusterBuilder::with_nodes(["a", "b", "c"]).start().await;
    assert_no_loss_after_subscribe(&cluster, "b", &["a", "c"], 300).await;
    for name in cluster.node_names() {
        let status = cluster[name].cluster_status().await;
        assert_eq!(status["node"]["answeredUnacknowledged"], 0, "{status:#}");
    }
}

#[tokio::test]
async fn emit_right_after_connect_is_delivered() {
    let cluster = ClusterBuilder::with_nodes(["a", "b"]).start().await;
    for n in 0..100 {
        let user = format!("user-{n}");
        let mut client = cluster["b"].connect_as_user(&user).await;
        cluster["a"]
            .emit(json!({"user": user, "event": "e", "data": n}))
            .await;
        assert_eq!(client.expect_event("e").await.args[0], n);
    }
}

#[tokio::test]
async fn emit_right_after_subscribe_is_delivered_while_node_joins() {
    tidings_tests::reserve_nodes(3);
    let mut cluster = ClusterBuilder::with_nodes(["a", "b"]).start().await;
    let new_node = cluster.new_member_builder("c").start_without_waiting();
    cluster.add_node("c", new_node);
    let joining = Instant::now();
    while cluster["a"].peer_status("c").await["state"] != "ready" {
        assert!(joining.elapsed() < Duration::from_secs(30));
        assert_no_loss_after_subscribe(&cluster, "b", &["a"], 20).await;
    }
    cluster["c"].wait_until_listening().await;
    assert_no_loss_after_subscribe(&cluster, "b", &["a", "c"], 20).await;
    assert_no_loss_after_subscribe(&cluster, "c", &["a", "b"], 20).await;
}
