//! Tests of room presence with users on several nodes, one of which dies.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tidings_tests::{ClusterBuilder, SioClient, check_latency};

const CHAT_CHANNEL_CONFIG: &str =
    "[channels.chat]\nrooms = ['chat']\nclass = 'live'\npresence = true\n";

async fn expect_presence_user(client: &mut SioClient, event: &str) -> Value {
    client.expect_event(event).await.args[0]["user"].clone()
}

#[tokio::test]
async fn join_and_leave_fire_once_across_node_crash() {
    let mut cluster = ClusterBuilder::with_nodes(["a", "b", "c"])
        .with_toml_tables(CHAT_CHANNEL_CONFIG)
        .start()
        .await;
    let mut clients = Vec::new();
    let join = async |node: &str, user| {
        let mut client = cluster[node].connect_with_new_session(user).await;
        client.subscribe("chat", json!({})).await;
        client
    };
    for (node, user) in [("a", "ann"), ("b", "bob"), ("c", "cleo")] {
        clients.push(join(node, user).await);
        let ann = &mut clients[0];
        assert_eq!(expect_presence_user(ann, "presence:join").await, user);
        if user == "ann" {
            ann.expect_event("presence:here").await;
        }
    }
    clients.push(join("b", "ann").await);
    let cleo = &mut clients[2];
    while cleo.next_event().await.name != "presence:here" {}
    let path = "/api/v1/rooms/chat/presence";
    let response = cluster["c"].api_get(path).await;
    assert_eq!(response["count"], 3);
    assert_eq!(
        response["users"][0]["connections"].as_array().map(Vec::len),
        Some(2)
    );

    cluster["b"].force_kill();
    let started_at = Instant::now();
    for client in [0, 2] {
        assert_eq!(
            expect_presence_user(&mut clients[client], "presence:leave").await,
            "bob"
        );
        let elapsed = started_at.elapsed();
        check_latency(elapsed, Duration::from_secs(10));
    }
    // No leave for ann, who has another connection.
    clients[2].assert_no_event_for(Duration::from_secs(2)).await;
    cluster["b"].start_again().await;
    let node = &cluster["b"];
    let mut bob = node.connect_with_new_session("bob").await;
    bob.emit_and_await_reply("subscribe:chat", json!({})).await;
    assert_eq!(
        expect_presence_user(&mut clients[0], "presence:join").await,
        "bob"
    );
    assert_eq!(
        expect_presence_user(&mut clients[2], "presence:join").await,
        "bob"
    );
    clients[0]
        .assert_no_event_for(Duration::from_millis(500))
        .await;
}
