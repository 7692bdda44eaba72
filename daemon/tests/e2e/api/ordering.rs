//! Tests for the ordering of streamed emits.

use super::*;

/// Emits to one room and emits to two rooms keep a single order in the room that they share.
#[tokio::test]
async fn stream_keeps_order_across_overlapping_room_sets() {
    let node = NodeBuilder::new().start().await;
    let mut alice = node.connect_with_new_session("alice").await;
    alice.subscribe("trades", json!({})).await;
    let mut body = String::new();
    for n in 0..300 {
        let rooms = match n % 3 {
            0 => json!(["trades:other", "trades:alice"]),
            1 => json!(["trades:alice"]),
            _ => json!(["news", "trades:alice"]),
        };
        body.push_str(&json!({"rooms": rooms, "event": "e", "data": n}).to_string());
        body.push('\n');
    }
    let response = node
        .request_with_api_key(API_KEY, "POST", "/api/v1/emit/stream", &body)
        .await;
    assert_eq!(response.text().lines().count(), 300);
    for n in 0..300 {
        assert_eq!(alice.expect_event("e").await.args[0], n);
    }
}
