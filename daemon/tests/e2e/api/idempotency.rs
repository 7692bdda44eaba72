//! Tests for the idempotency cache, which deduplicates emits by id.

use super::*;

#[tokio::test]
async fn concurrent_emits_with_same_id_are_delivered_once() {
    let node = NodeBuilder::new().start().await;
    let mut alice = node.connect_with_new_session("alice").await;
    let emit = json!({"user": "alice", "event": "e", "id": "same"});
    let (a, b, c) = tokio::join!(
        node.emit(emit.clone()),
        node.emit(emit.clone()),
        node.emit(emit.clone())
    );
    assert!(a == b && b == c, "{a} {b} {c}");
    let twice = json!([emit, {"user": "alice", "event": "other", "id": "same"}]);
    let (_, response) = node.api_request("POST", "/api/v1/emit/batch", twice).await;
    assert_eq!(response["results"], json!([a, a]));
    alice.expect_event("e").await;
    alice.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
}

#[tokio::test]
async fn duplicate_of_emit_with_ack_waits_for_original() {
    let node = NodeBuilder::new().start().await;
    let mut alice = node.connect_with_new_session("alice").await;
    let ask = json!({
        "user": "alice", "event": "ask", "id": "q", "ack": {"timeoutMs": 20_000}
    });
    let send_ack = async {
        let event = alice.expect_event("ask").await;
        // Give the duplicate request time to arrive.
        tokio::time::sleep(Duration::from_millis(200)).await;
        alice
            .send_ack(event.ack_id.expect("event has an ack id"), json!([7]))
            .await;
    };
    let (first, second, ()) = tokio::join!(
        node.api_request("POST", "/api/v1/emit", ask.clone()),
        node.api_request("POST", "/api/v1/emit", ask.clone()),
        send_ack
    );
    assert_eq!(first, (200, json!({"responses": [7], "missing": []})));
    assert_eq!(first, second);
    alice.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
}

#[tokio::test]
async fn failed_emit_is_not_stored_in_idempotency_cache() {
    let node = NodeBuilder::new().start().await;
    let emit = |event: &str| json!({"user": "a", "event": event, "id": "x"});
    let (status, _) = node
        .api_request("POST", "/api/v1/emit", emit("disconnect"))
        .await;
    assert_eq!(status, 400);
    assert_eq!(node.emit(emit("e")).await["id"], "x");
}
