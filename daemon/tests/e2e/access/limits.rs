//! A request's size and work count, whichever way the client sends it.

use serde_json::{Value, json};
use tidings_harness::NodeBuilder;

use super::{error_code, start_node};

const CHANNEL: &str = "doc = { rooms = ['doc:{id}'], guests = true, class = 'recoverable' }";

fn node_with_one_event_a_minute() -> NodeBuilder {
    NodeBuilder::new()
        .with_setting("limits.events_per_minute_per_user", 1)
        .toml_tables(&format!("[channels]\n{CHANNEL}"))
}

#[tokio::test]
async fn large_requests_use_up_their_batch() {
    let node = node_with_one_event_a_minute().start().await;
    for params in [
        json!({"ids": Vec::from_iter(0..1000)}),
        json!({"id": 1, "padding": "x".repeat(100_000)}),
    ] {
        let mut guest = node
            .client_builder()
            .auth(json!({"withRequests": true}))
            .connect()
            .await
            .expect("connect");
        for expected in [Value::Null, Value::Null, json!("rate_limited")] {
            let reply = guest
                .emit_with_ack("subscribe:doc", json!([params, {"request": 1, "batch": 1}]))
                .await;
            assert_eq!(reply[0]["error"]["code"], expected);
        }
    }
}

#[tokio::test]
async fn waiting_requests_are_limited_in_bytes() {
    let (node, _hook) = start_node(CHANNEL, "subscribe:doc").await;
    let mut guest = node
        .client_builder()
        .auth(json!({"withRequests": true}))
        .connect()
        .await
        .expect("connect");
    for _ in 0..10 {
        guest
            .emit(
                "subscribe:doc",
                json!([{"id": 1}, {"offsets": {"doc:1": "x".repeat(900_000)}}]),
            )
            .await;
    }
    assert_eq!(
        error_code(&mut guest, "subscribe:doc", json!({"id": 1})).await,
        "unavailable"
    );
}

#[tokio::test]
async fn guest_keeps_its_limit_in_a_new_socket_and_after_a_recovery() {
    let node = node_with_one_event_a_minute().start().await;
    let mut guest = node.client_builder().connect().await.expect("connect");
    guest.subscribe("doc", json!({"id": 1})).await;
    let pid = json!({"pid": guest.recovery_id()});
    let mut engine = node
        .client_builder()
        .open_engine_connection()
        .await
        .expect("connect");
    for auth in [pid, json!({})] {
        engine.send(format!("40{auth}")).await;
        engine.recv_text().await;
        engine.send(r#"421["subscribe:doc",{"id":1}]"#).await;
        assert!(engine.recv_text().await.contains("rate_limited"));
        engine.send("41").await;
    }
}
