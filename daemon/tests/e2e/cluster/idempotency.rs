//! Tests that an emit retried on another node with the same idempotency key is not delivered twice,
//! and that no other emit can use that key.

use serde_json::json;
use tidings_harness::{ClusterBuilder, EXPECT_NOTHING_DURATION};

const CHANNELS_CONFIG: &str = "
[channels.kept]
rooms = ['kept', 'also-kept']
class = 'recoverable'
[channels.chat]
rooms = ['chat']
class = 'live'
";

#[tokio::test]
async fn emit_retried_on_other_nodes_is_delivered_once() {
    let cluster = ClusterBuilder::with_nodes(["a", "b", "c"])
        .with_toml_tables(CHANNELS_CONFIG)
        .start()
        .await;
    cluster.wait_for_slot_owners(&cluster.node_names()).await;
    let mut clients = Vec::new();
    for name in cluster.node_names() {
        for channel in ["kept", "chat"] {
            let mut client = cluster[name]
                .connect_as_user(&format!("{name}-{channel}"))
                .await;
            let subscribe = format!("subscribe:{channel}");
            assert_eq!(
                client.emit_and_await_reply(&subscribe, json!({})).await["ok"],
                true
            );
            clients.push(client);
        }
    }
    for name in ["a", "b", "a", "c"] {
        let emit = json!({"rooms": ["chat", "kept"], "event": "e", "id": "one"});
        cluster[name].emit(emit).await;
    }
    for client in &mut clients {
        client.expect_event("e").await;
    }
    for client in &mut clients {
        client.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
    }
}

#[tokio::test]
async fn id_of_another_event_gets_a_conflict_at_every_node_and_after_a_restart() {
    let mut cluster = ClusterBuilder::with_nodes(["a", "b", "c"])
        .with_toml_tables(CHANNELS_CONFIG)
        .start_settled()
        .await;
    let emit = |data| json!({"room": "kept", "event": "e", "data": data, "id": "one"});
    let offset = cluster["a"].emit(emit("paid")).await["offset"].clone();
    for is_restarted in [false, true] {
        if is_restarted {
            let names = cluster.node_names();
            names.iter().for_each(|name| cluster[*name].force_kill());
            cluster.start_again(&names).await;
            cluster.wait_until_slots_settled().await;
        }
        for name in cluster.node_names() {
            let other = cluster[name].api_request("POST", "/api/v1/emit", emit("shipped"));
            assert_eq!(other.await.0, 409, "{name}");
            assert_eq!(cluster[name].emit(emit("paid")).await["offset"], offset);
        }
    }
}

/// Only the live room's deduplication knows the id, because the recoverable rooms differ.
#[tokio::test]
async fn emit_whose_live_part_would_be_dropped_gets_a_conflict() {
    let cluster = ClusterBuilder::with_nodes(["a", "b", "c"])
        .with_toml_tables(CHANNELS_CONFIG)
        .start_settled()
        .await;
    let mut client = cluster["b"].connect_as_user("ann").await;
    client.subscribe("chat", json!({})).await;
    cluster.wait_until_nodes_synced().await;
    let emit = |room, event| json!({"rooms": ["chat", room], "event": event, "id": "one"});
    cluster["a"].emit(emit("kept", "paid")).await;
    client.expect_event("paid").await;
    let other = cluster["b"].api_request("POST", "/api/v1/emit", emit("also-kept", "shipped"));
    assert_eq!(other.await.0, 409);
    let history = cluster["b"]
        .api_get("/api/v1/rooms/also-kept/history")
        .await;
    assert_eq!(history["events"], json!([]));
}
