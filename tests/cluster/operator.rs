//! Tests of growing from one node, returning to one, and disks that fill up or are lost.

use serde_json::{Value, json};
use tidings_tests::{ClusterBuilder, NodeBuilder, RunningNode, eventually, port};

async fn emit_trade(node: &RunningNode, number: usize) -> Value {
    let emit =
        json!({"room": "trades:ann", "event": "e", "data": number, "id": number.to_string()});
    node.api_request("POST", "/api/v1/emit", emit).await.1
}

async fn wait_until_events_are_kept(node: &RunningNode) {
    eventually("events are kept", async || {
        let emit = json!({"room": "trades:bob", "event": "e"});
        node.api_request("POST", "/api/v1/emit", emit).await.1["kept"] == true
    })
    .await;
}

#[tokio::test]
async fn standalone_node_grows_to_three_with_one_restart() {
    tidings_tests::reserve_nodes(3);
    let mut first = NodeBuilder::new().start().await;
    let session = first.create_session("ann").await;
    let mut ann = first.connect_client(&session).await;
    ann.emit_and_await_reply("subscribe:trades", Value::Null)
        .await;
    let token = ann.drop_connection();

    let seed = port::free_loopback_address();
    let settings = [
        (
            "cluster.key",
            json!("a0random0secret0of0more0than032letters"),
        ),
        ("cluster.seeds", json!([seed])),
        ("cluster.size", json!(3)),
    ];
    let mut added = ["b", "c"].map(|name| {
        let node = NodeBuilder::new()
            .with_setting("node.name", name)
            .with_setting("cluster.listen", port::free_loopback_address());
        let node = settings.iter().fold(node, |node, (key, value)| {
            node.with_setting(key, value.clone())
        });
        node.start_without_waiting()
    });
    assert_eq!(emit_trade(&first, 0).await["kept"], true);
    for (key, value) in settings {
        first.set_config_value(key, value);
    }
    first.set_config_value("cluster.listen", seed);
    first.restart().await;
    eventually("the emit is accepted", async || {
        emit_trade(&first, 1).await["kept"].is_boolean()
    })
    .await;
    for node in &mut added {
        node.wait_until_listening().await;
    }
    wait_until_events_are_kept(&added[0]).await;
    eventually("the emit is accepted", async || {
        emit_trade(&added[0], 2).await["kept"].is_boolean()
    })
    .await;

    let mut ann = added[1].reconnect_client(&session, &token).await;
    assert!(ann.is_recovered());
    for number in 0..3 {
        assert_eq!(ann.expect_event("e").await.args[0], number);
    }
}

/// Stops a member of a cluster, and starts a standalone node with its data.
async fn restart_standalone(member: &mut RunningNode) -> RunningNode {
    assert!(member.terminate_and_wait().await.success());
    let node = NodeBuilder::new();
    std::fs::rename(member.data_dir(), node.data_dir()).expect("failed to move the data");
    node.start().await
}

#[tokio::test]
async fn last_member_keeps_events_standalone_and_another_names_the_remedy() {
    let mut cluster = ClusterBuilder::with_nodes(["a", "b", "c"]).start().await;
    cluster.wait_for_slot_owners(&["a", "b", "c"]).await;
    let first = restart_standalone(&mut cluster["a"]).await;
    assert!(cluster["b"].terminate_and_wait().await.success());
    let last = restart_standalone(&mut cluster["c"]).await;
    assert_eq!(emit_trade(&last, 0).await["kept"], true);

    first.wait_for_log("tidings cluster forget").await;
    assert!(
        first
            .run_cli_expecting_success(&["health"], "")
            .contains("events_not_kept")
    );
    let slots = first.slot_ownership().await;
    let voters = slots["counted"].as_array().expect("a roster");
    for id in voters
        .iter()
        .map(|it| &it["id"])
        .filter(|id| **id != slots["node"])
    {
        first.run_cli_expecting_success(&["cluster", "forget", id.as_str().expect("an id")], "");
    }
    wait_until_events_are_kept(&first).await;
}

#[tokio::test]
async fn node_with_a_full_disk_is_not_ready_but_keeps_its_clients() {
    tidings_tests::reserve_nodes(3);
    let trades = "[channels.trades]\nrooms = ['trades:{user}']\nclass = 'recoverable'\n";
    let mut cluster = ClusterBuilder::with_nodes(["a", "b"])
        .with_toml_tables(trades)
        .start()
        .await;
    let small = cluster
        .new_member_builder("c")
        .toml_tables(trades)
        .on_small_disk()
        .start()
        .await;
    cluster.add_node("c", small);
    cluster.wait_until_nodes_synced().await;
    cluster.wait_for_slot_owners(&["a", "b", "c"]).await;
    let node = &cluster["c"];
    let session = node.create_session("ann").await;
    let mut ann = node.connect_client(&session).await;
    ann.emit_and_await_reply("subscribe:trades", Value::Null)
        .await;

    node.fill_disk();
    eventually("`tidings health` fails", async || {
        let (status, _, error) = node.run_cli(&["health"], "");
        !status.success() && error.contains("withdrawn")
    })
    .await;
    cluster.wait_for_slot_owners(&["a", "b"]).await;
    wait_until_events_are_kept(node).await;
    assert_eq!(emit_trade(node, 0).await["kept"], true);
    assert_eq!(ann.expect_event("e").await.args[0], 0);
    let token = ann.drop_connection();
    assert_eq!(emit_trade(&cluster["a"], 1).await["kept"], true);
    let mut ann = cluster["b"].reconnect_client(&session, &token).await;
    assert!(ann.is_recovered());
    assert_eq!(ann.expect_event("e").await.args[0], 1);

    node.free_disk_space();
    eventually("`tidings health` succeeds", async || {
        node.run_cli(&["health"], "").0.success()
    })
    .await;
}
