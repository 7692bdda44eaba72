//! Tests that an emit retried on another node with the same idempotency key is not delivered twice.

use serde_json::json;
use tidings_harness::{ClusterBuilder, EXPECT_NOTHING_DURATION};

const CHANNELS_CONFIG: &str = "
[channels.kept]
rooms = ['kept']
class = 'recoverable'
[channels.chat]
rooms = ['chat']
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
