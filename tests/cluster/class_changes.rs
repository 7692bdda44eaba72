//! Tests of nodes that give the same rooms different classes, as during a rollout.

use serde_json::{Value, json};
use tidings_tests::{
    ClusterBuilder, EXPECT_NOTHING_DURATION, NodeBuilder, RunningCluster, RunningNode, SioClient,
};

/// Each node is named after the class that it gives the channel `x`.
const CLASSES: [&str; 3] = ["live", "conflated", "recoverable"];

/// Returns channels in which `x` and `y` are never recoverable together, and `z` always is.
fn channels(class: &str) -> String {
    let opposite = if class == "recoverable" {
        "live"
    } else {
        "recoverable"
    };
    let table =
        |(name, class)| format!("[channels.{name}]\nrooms = ['{name}']\nclass = '{class}'\n");
    [("x", class), ("y", opposite), ("z", "recoverable")]
        .map(table)
        .concat()
}

async fn subscribe(cluster: &RunningCluster, node: &str, channels: &[&str]) -> SioClient {
    let mut client = cluster[node].connect_as_user("ann").await;
    for channel in channels {
        client.subscribe(channel, Value::Null).await;
    }
    client
}

#[tokio::test]
async fn no_event_is_missed_silently_while_classes_differ() {
    tidings_tests::reserve_nodes(3);
    let first = ClusterBuilder::with_nodes(["live"]).with_toml_tables(&channels("live"));
    let mut cluster = first.start().await;
    for class in &CLASSES[1..] {
        let node = cluster
            .new_member_builder(class)
            .toml_tables(&channels(class));
        cluster.add_node(class, node.start().await);
    }
    cluster.wait_until_nodes_synced().await;
    cluster.wait_for_slot_owners(&CLASSES).await;
    assert_events_arrive_once(&cluster).await;
    assert_recovery_is_complete_or_fails(&cluster).await;
}

/// `x` is recoverable only on the silent node, and `y` only on the others.
#[tokio::test]
async fn events_arrive_once_after_an_outage_while_classes_differ() {
    let nodes = ["a", "b", "silent"];
    let builder = ClusterBuilder::with_nodes(nodes)
        .with_config_value("cluster.grace_period", "60s")
        .with_toml_tables(&channels("live"));
    let (mut cluster, network) = builder.start_on_emulated_network().await;
    cluster["silent"].replace_toml_tables(&channels("recoverable"));
    cluster["silent"].restart().await;
    cluster.wait_until_nodes_synced().await;
    cluster.wait_for_slot_owners(&nodes).await;
    let mut clients = [
        subscribe(&cluster, "silent", &["x"]).await,
        subscribe(&cluster, "silent", &["y"]).await,
    ];
    network.disconnect("silent");
    cluster.wait_for_peer_liveness("a", "silent", false).await;
    cluster.wait_for_slot_owners(&["a", "b"]).await;
    let events = ["first", "second", "third"];
    for event in events {
        for room in ["x", "y"] {
            cluster["a"].emit_to_room(room, event, 0).await;
        }
    }
    network.reconnect("silent");
    cluster.wait_for_slot_owners(&nodes).await;
    for client in &mut clients {
        for event in events {
            client.expect_event(event).await;
        }
        client.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
    }
}

#[tokio::test]
async fn client_does_not_recover_across_a_change_that_was_rolled_back() {
    let node = NodeBuilder::new().toml_tables(&channels("recoverable"));
    assert_rollback_fails_recovery(node.start().await).await;
}

#[tokio::test]
async fn rollback_is_detected_for_a_channel_that_a_reload_added() {
    let without_x = "[channels]
        y = { rooms = ['y'], class = 'live' }
        z = { rooms = ['z'], class = 'recoverable' }";
    let mut node = NodeBuilder::new().toml_tables(without_x).start().await;
    node.replace_toml_tables(&channels("recoverable"));
    assert!(node.reload_config().0.success());
    assert_rollback_fails_recovery(node).await;
}

async fn assert_rollback_fails_recovery(mut node: RunningNode) {
    let session = node.create_session("ann").await;
    let mut tokens = Vec::new();
    for room in ["x", "z"] {
        let mut client = node.connect_client(&session).await;
        client.subscribe(room, Value::Null).await;
        tokens.push(client.drop_connection());
    }
    for class in ["live", "recoverable"] {
        node.replace_toml_tables(&channels(class));
        node.restart().await;
    }
    assert!(
        !node
            .reconnect_client(&session, &tokens[0])
            .await
            .is_recovered()
    );
    assert!(
        node.reconnect_client(&session, &tokens[1])
            .await
            .is_recovered()
    );
}

async fn assert_events_arrive_once(cluster: &RunningCluster) {
    let mut clients = Vec::new();
    for node in CLASSES {
        for channels in [&["x"][..], &["x", "y"], &["x", "y", "z"]] {
            clients.push(subscribe(cluster, node, channels).await);
        }
    }
    for node in CLASSES {
        for rooms in [json!(["x"]), json!(["x", "y", "z"])] {
            let id = format!("{node}-{}", rooms.to_string().len());
            let emit = json!({"rooms": rooms, "event": id, "id": id});
            assert_eq!(cluster[node].emit(emit.clone()).await["kept"], true);
            for client in &mut clients {
                client.expect_event(&id).await;
            }
            for retried_at in CLASSES {
                cluster[retried_at].emit(emit.clone()).await;
            }
        }
    }
    let silent = clients
        .iter_mut()
        .map(|it| it.assert_no_event_for(EXPECT_NOTHING_DURATION));
    futures_util::future::join_all(silent).await;
}

async fn assert_recovery_is_complete_or_fails(cluster: &RunningCluster) {
    for (from, to) in CLASSES
        .into_iter()
        .flat_map(|from| CLASSES.map(|to| (from, to)))
    {
        for room in ["x", "z"] {
            let token = subscribe(cluster, from, &[room]).await.drop_connection();
            cluster["live"].emit_to_room(room, "missed", 1).await;
            let client = cluster[to].client_builder().auth(json!({"userId": "ann"}));
            let client = client.with_recovery_token(&token).connect().await;
            let mut client = client.expect("failed to reconnect");
            let can_recover = room == "z" || [from, to] == ["recoverable"; 2];
            assert_eq!(client.is_recovered(), can_recover, "{room}: {from} to {to}");
            if can_recover {
                client.expect_event("missed").await;
            }
        }
    }
    let metrics = cluster["recoverable"].fetch_metrics_page().await;
    for sample in [
        r#"tidings_recoveries_total{outcome="recovered",reason="none"} 4"#,
        r#"tidings_recoveries_total{outcome="failed",reason="class_changed"} 2"#,
    ] {
        assert!(metrics.contains(sample), "{sample} is not in {metrics}");
    }
}
