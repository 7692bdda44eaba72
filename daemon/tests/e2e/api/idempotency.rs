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
    let twice = json!([emit, emit]);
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

#[tokio::test]
async fn id_conflicts_with_another_target_event_or_arguments() {
    let node = NodeBuilder::new().start().await;
    let mut alice = node.connect_with_new_session("alice").await;
    let emit = json!({"users": ["alice", "bob"], "event": "e", "args": [1, 2], "id": "x"});
    let first = node.emit(emit.clone()).await;
    for (field, value) in [
        ("users", json!(["alice"])),
        ("except", json!("user:bob")),
        ("application", json!("shop")),
        ("event", json!("other")),
        ("args", json!([2, 1])),
        ("args", json!([12])),
    ] {
        let mut other = emit.clone();
        other[field] = value;
        let (status, response) = node.api_request("POST", "/api/v1/emit", other).await;
        assert_eq!(status, 409, "{field}: {response}");
        assert_eq!(response["error"]["code"], "conflict");
    }
    let rooms = ["user:bob", "user:alice"];
    let retry = json!({"rooms": rooms, "namespace": "/", "event": "e", "args": [1, 2], "id": "x"});
    assert_eq!(node.emit(retry).await, first);
    node.emit(json!({"user": "alice", "event": "end"})).await;
    alice.expect_event("e").await;
    alice.expect_event("end").await;
}

#[tokio::test]
async fn every_emit_route_reports_a_conflict() {
    let node = NodeBuilder::new().start().await;
    let emit = |data| json!({"room": "trades:ann", "event": "e", "data": data, "id": "item"});
    let single = |data| json!({"room": "trades:ann", "event": "e", "data": data}).to_string();
    let trade = |data: u8| json!({"n": data}).to_string();
    // The first emit of the batch is still in flight when the second arrives.
    let batch = json!([emit(1), emit(2), emit(1)]).to_string();
    let lines = format!("{}\n{}\n", emit(2), emit(1));
    let authorization = format!("Bearer {API_KEY}");
    for (route, bodies, status) in [
        ("emit", vec![single(3), single(4)], 409),
        ("users/ann/trades/executed", vec![trade(5), trade(6)], 409),
        ("emit/batch", vec![batch], 202),
        ("emit/stream", vec![lines], 200),
    ] {
        let mut http = RawHttpClient::connect(node.private_address()).await;
        let headers = [
            ("Authorization", &*authorization),
            ("Idempotency-Key", route),
        ];
        let (path, mut responses) = (format!("/api/v1/{route}"), Vec::new());
        for body in bodies {
            responses.push(http.request("POST", &path, &headers, body.as_bytes()).await);
        }
        let last = responses.pop().expect("a response");
        let conflict_count = last.text().matches(r#""code":"conflict""#).count();
        assert_eq!((last.status, conflict_count), (status, 1), "{route}");
    }
    let history = node.api_get("/api/v1/rooms/trades:ann/history").await;
    let events = history["events"].as_array().expect("a list");
    let args = Vec::from_iter(events.iter().map(|it| &it["args"][0]));
    assert_eq!(json!(args), json!([3, {"n": 5}, 1]));
}
