//! Tests a node that lost its disk and is restored from a backup. It rejoins under a new id,
//! receives replicas, and takes its sessions from the other nodes.

use std::fs;

use serde_json::{Value, json};
use tidings_tests::{ClusterBuilder, eventually};

#[tokio::test]
async fn restored_node_rejoins_with_new_id() {
    let dir = tempfile::tempdir().expect("failed to create a temporary directory");
    let file = dir.path().join("backup");
    let file = file.to_str().expect("a path in UTF-8");
    let names = ["a", "b", "c"];
    let cluster = ClusterBuilder::with_nodes(names).with_config_value("auth.mode", "session");
    let cluster = cluster.with_config_value("channels.trades.rooms", json!(["trades:{user}"]));
    let cluster = cluster.with_config_value("channels.trades.class", "recoverable");
    let mut cluster = cluster.start().await;
    cluster.wait_for_slot_owners(&names).await;
    let (valid, revoked) = (
        cluster["a"].create_session("alice").await,
        cluster["a"].create_session("bob").await,
    );
    let mut client = cluster["c"].connect_client(&valid).await;
    client.subscribe("trades", Value::Null).await;
    let trade =
        |number: u32| json!({"room": "trades:alice", "event": "trade:executed", "data": number});
    cluster["a"].emit(trade(1)).await;
    client.expect_event("trade:executed").await;
    cluster["c"].run_cli_expecting_success(&["backup", file], "");
    let former_id = cluster["c"].slot_ownership().await["node"].clone();

    // Changes made after the backup.
    cluster["a"].delete_session(&revoked).await;
    cluster["a"].emit(trade(2)).await;
    client.expect_event("trade:executed").await;
    let recovery = client.drop_connection();
    cluster["c"].force_kill();
    fs::remove_dir_all(cluster["c"].data_dir()).expect("failed to remove the data directory");
    let out = cluster["c"].run_cli_expecting_success(&["restore", file, "--json"], "");
    let summary: Value = serde_json::from_str(&out).expect("invalid JSON");
    assert_eq!(
        (&summary["sessionsKept"], &summary["formerId"]),
        (&json!(false), &former_id)
    );
    cluster.wait_for_slot_owners(&["a", "b"]).await;
    // Two of three nodes are enough to commit.
    assert_eq!(cluster["a"].emit(trade(3)).await["kept"], true);
    cluster["c"].start_again().await;
    cluster.wait_for_slot_owners(&names).await;
    assert_ne!(cluster["c"].slot_ownership().await["node"], former_id);

    // The restored node has the cluster's history, valid sessions and revocations.
    let mut reconnected = cluster["c"].reconnect_client(&valid, &recovery).await;
    assert!(
        reconnected.is_recovered(),
        "the other nodes must still have the history"
    );
    assert_eq!(
        reconnected.expect_event("trade:executed").await.args[0],
        json!(3)
    );
    let refused = cluster["c"]
        .client_builder()
        .auth(revoked.auth_payload())
        .expect_connect_error()
        .await;
    assert_eq!(refused["data"]["code"], "invalid_session", "{refused}");

    // The new id replaces the old one in the roster.
    for name in names {
        eventually("three nodes are counted", async || {
            let counted = cluster[name].slot_ownership().await["counted"].clone();
            counted.as_array().is_some_and(|nodes| nodes.len() == 3)
        })
        .await;
    }
    assert_eq!(cluster["b"].emit(trade(4)).await["kept"], true);
    assert_eq!(
        reconnected.expect_event("trade:executed").await.args[0],
        json!(4)
    );
}
