//! Tests of cluster admission: a node needs the cluster's key and name, and a unique node name.

use serde_json::{Value, json};
use tidings_tests::cluster::{cluster_node_builder, generate_cluster_key};
use tidings_tests::{ClusterBuilder, EXPECT_NOTHING_DURATION, RunningCluster, RunningNode};

async fn start_single_node() -> RunningCluster {
    ClusterBuilder::with_nodes(["a"]).start().await
}

/// Asserts that node `a` has no peers, has forwarded nothing, and has counted a rejection.
async fn assert_no_peer_admitted(cluster: &RunningCluster) {
    cluster["a"]
        .emit(json!({"broadcast": true, "event": "secret", "data": 1}))
        .await;
    tokio::time::sleep(EXPECT_NOTHING_DURATION).await;
    let status = cluster["a"].cluster_status().await;
    assert_eq!(status["peers"], json!([]), "{status:#}");
    assert_eq!(status["totals"]["forwarded"], 0, "{status:#}");
    assert!(status["totals"]["refused"].as_u64() > Some(0), "{status:#}");
}

/// Waits until a node logs a key mismatch, asserts that it has no peers, and returns its status.
async fn expect_key_rejected(node: &RunningNode) -> Value {
    node.wait_for_log("all nodes need the same cluster.key")
        .await;
    let status = node.run_cli_expecting_success(&["cluster", "status", "--json"], "");
    let status: Value = serde_json::from_str(&status).expect("invalid JSON");
    assert_eq!(status["peers"], json!([]), "{status:#}");
    assert_eq!(status["node"]["state"], "joining", "{status:#}");
    status
}

#[tokio::test]
async fn node_with_wrong_key_receives_nothing() {
    tidings_tests::reserve_nodes(2);
    let cluster = start_single_node().await;
    let seed = json!([cluster["a"].cluster_address()]);
    let outsider =
        cluster_node_builder("b", &generate_cluster_key()).with_setting("cluster.seeds", seed);
    let outsider = outsider.start_without_waiting();
    cluster["a"].wait_for_log("a node was refused").await;
    assert_no_peer_admitted(&cluster).await;
    let status = expect_key_rejected(&outsider).await;
    assert_eq!(status["totals"]["received"], 0, "{status:#}");
}

#[tokio::test]
async fn node_with_wrong_cluster_name_is_rejected() {
    tidings_tests::reserve_nodes(2);
    let cluster = start_single_node().await;
    let other = cluster
        .new_member_builder("b")
        .with_setting("cluster.name", "elsewhere");
    let other = other.start_without_waiting();
    cluster["a"].wait_for_log("a node was refused").await;
    other.wait_for_log("rejected this one").await;
    assert_no_peer_admitted(&cluster).await;
}

#[tokio::test]
async fn duplicate_node_name_is_rejected_and_logged() {
    tidings_tests::reserve_nodes(3);
    let cluster = ClusterBuilder::with_nodes(["a", "b"]).start().await;
    let mut bob = cluster["b"].connect_news_subscriber("bob", "x").await;
    let second = cluster.new_member_builder("b").start_without_waiting();
    second.wait_for_log("rejected this one").await;
    cluster["a"].wait_for_log("a node was refused").await;
    assert!(
        !second.log_output().contains("version="),
        "a node whose name is taken serves clients:\n{}",
        second.log_output()
    );
    // The original node with that name is unaffected.
    cluster.wait_until_nodes_synced().await;
    for n in 0..20 {
        cluster["a"].emit_to_room("news:x", "n", n).await;
        assert_eq!(bob.expect_event("n").await.args[0], n);
    }
}

#[tokio::test]
#[ignore = "half a minute; tests/run --long runs it"]
async fn node_name_is_reusable_after_owner_dies() {
    tidings_tests::reserve_nodes(3);
    let mut cluster = ClusterBuilder::with_nodes(["a", "b"]).start().await;
    let mut second = cluster.new_member_builder("b").start_without_waiting();
    second.wait_for_log("rejected this one").await;
    cluster["b"].force_kill();
    second.wait_until_listening().await;
    let mut ben = second.connect_news_subscriber("ben", "x").await;
    cluster["a"]
        .emit(json!({"room": "news:x", "event": "n", "data": "again"}))
        .await;
    assert_eq!(ben.expect_event("n").await.args[0], "again");
}

#[tokio::test]
async fn cluster_key_rotates_without_downtime() {
    tidings_tests::reserve_nodes(3);
    let mut cluster = ClusterBuilder::with_nodes(["a", "b"]).start().await;
    let old = cluster.cluster_key().to_owned();
    let new = generate_cluster_key();
    // Trust both and sign with the old one, then sign with the new one, then drop the old one.
    for key in [format!("{old}{new}"), format!("{new}{old}"), new.clone()] {
        for name in ["a", "b"] {
            cluster.replace_key_file(name, &key);
            cluster[name].restart().await;
        }
        cluster.wait_until_nodes_synced().await;
    }
    let outsider = cluster_node_builder("c", &old).with_setting(
        "cluster.seeds",
        json!([
            cluster["a"].cluster_address(),
            cluster["b"].cluster_address()
        ]),
    );
    expect_key_rejected(&outsider.start_without_waiting()).await;
}
