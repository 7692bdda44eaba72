//! The acknowledgement of an event between clients tells what became of the event.

use serde_json::{Value, json};
use tidings_harness::{EngineWsClient, NodeBuilder, RunningNode};

/// A shard serves each connection for a few milliseconds at a time, so it takes many to fill the
/// node's queue.
const SENDER_COUNT: usize = 50;
const EVENTS_PER_SENDER: usize = 100;

async fn connect_sender(node: &RunningNode, id: usize) -> EngineWsClient {
    let auth = node
        .create_session(&format!("user{id}"))
        .await
        .auth_payload();
    let mut client = node
        .client_builder()
        .open_engine_connection()
        .await
        .expect("connect");
    client.send(format!("40{auth}")).await;
    client.recv_text_skipping_pings().await;
    client
        .send(format!(r#"420["subscribe:chat",{{"id":"{id}"}}]"#))
        .await;
    assert_eq!(next_ack(&mut client).await["ok"], true);
    client
}

async fn next_ack(client: &mut EngineWsClient) -> Value {
    loop {
        if let Some(ack) = client.recv_text_skipping_pings().await.strip_prefix("43") {
            let args = ack.trim_start_matches(char::is_numeric);
            let [reply]: [Value; 1] = serde_json::from_str(args).expect("one argument");
            return reply;
        }
    }
}

#[tokio::test]
async fn acknowledged_events_precede_later_emits_and_others_are_refused() {
    let node = NodeBuilder::new()
        .with_setting("node.shards", 1)
        .toml_tables(
            "[channels]\nchat = { rooms = ['chat:{id}'], class = 'live', open = true, client_events = ['typing'] }",
        )
        .start()
        .await;
    let mut receiver = node.connect_with_new_session("eve").await;
    receiver
        .subscribe("chat", json!({"ids": Vec::from_iter(0..SENDER_COUNT)}))
        .await;
    let mut senders = Vec::new();
    for id in 0..SENDER_COUNT {
        senders.push(connect_sender(&node, id).await);
    }

    // The events then arrive together.
    node.suspend();
    for (id, sender) in senders.iter_mut().enumerate() {
        let event = |ack_id| format!(r#"42{ack_id}["typing",{{"room":"chat:{id}"}}]"#);
        sender
            .send_together((0..EVENTS_PER_SENDER).map(event))
            .await;
    }
    node.resume();

    let mut sent_count = 0;
    for sender in &mut senders {
        for _ in 0..EVENTS_PER_SENDER {
            let reply = next_ack(sender).await;
            if reply["ok"] == true {
                sent_count += 1;
            } else {
                assert_eq!(reply["error"]["code"], "unavailable");
            }
        }
    }
    assert!(sent_count >= EVENTS_PER_SENDER);
    node.emit_to_room("chat:0", "last", 0).await;
    for _ in 0..sent_count {
        receiver.expect_event("typing").await;
    }
    receiver.expect_event("last").await;
}
