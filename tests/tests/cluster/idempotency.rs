//! Tests that an emit retried on another node with the same idempotency key is not delivered twice.

use serde_json::json;
use tidings_tests::{Cluster, SILENCE_PERIOD};

const CHANNELS_CONFIG: &str = "
[channels.kept]
rooms = ['kept']
class = 'recoverable'
[channels.chat]
rooms = ['chat']
";

#[tokio::test]
async fn emit_retried_on_other_nodes_is_delivered_once() {
    let cluster = Cluster::of(["a", "b", "c"])
        .tables(CHANNELS_CONFIG)
        .start()
        .await;
    cluster.wait_for_slot_owners(&cluster.names()).await;
    let mut clients = Vec::new();
    for name in cluster.names() {
        for channel in ["kept", "chat"] {
            let mut client = cluster[name].connect_as(&format!("{name}-{channel}")).await;
            let subscribe = format!("subscribe:{channel}");
            assert_eq!(client.call(&subscribe, json!({})).await["ok"], true);
            clients.push(client);
        }
    }
    for name in ["a", "b", "a", "c"] {
        let emit = json!({"rooms": ["chat", "kept"], "event": "e", "id": "one"});
        cluster[name].emit(emit).await;
    }
    for client in &mut clients {
        client.expect("e").await;
    }
    for client in &mut clients {
        client.assert_silent_for(SILENCE_PERIOD).await;
    }
}
