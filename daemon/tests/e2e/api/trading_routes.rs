//! Tests for the trading profile's emit routes (portfolio, trades and quotes).

use super::*;

#[tokio::test]
async fn trading_routes_emit_to_their_rooms() {
    let node = NodeBuilder::new().start().await;
    let mut alice = node.connect_with_new_session("alice").await;
    let mut bob = node.connect_with_new_session("bob").await;
    for channel in ["portfolio", "trades"] {
        let response = alice
            .emit_with_ack(&format!("subscribe:{channel}"), json!([]))
            .await;
        assert_eq!(response[0]["ok"], true, "{response:?}");
    }
    let params = json!({"symbols": ["EUR/USD"]});
    bob.subscribe("watchlist", params).await;
    for (path, body, event, argument) in [
        (
            "users/alice/portfolio",
            json!([1]),
            "portfolio:updated",
            json!([1]),
        ),
        (
            "users/alice/trades/executed",
            json!({"a": 1}),
            "trade:executed",
            json!({"a": 1}),
        ),
        (
            "users/alice/trades/failed",
            json!(null),
            "trade:failed",
            json!(null),
        ),
        (
            "users/alice/quotes/eur%2Fusd",
            json!({"symbol": "x", "bid": 2}),
            "watchlist:quote",
            json!({"symbol": "EUR/USD", "bid": 2}),
        ),
    ] {
        let path = format!("/api/v1/{path}");
        let response = node
            .request_with_api_key(API_KEY, "POST", &path, &body.to_string())
            .await;
        assert_eq!(response.status, 202, "{path}: {}", response.text());
        assert!(response.json()["offset"].is_string(), "{path}");
        assert_eq!(alice.expect_event(event).await.args[0], argument, "{path}");
    }
    let quote =
        node.request_with_api_key(API_KEY, "POST", "/api/v1/quotes/eur%2fusd", r#"{"bid":3}"#);
    assert_eq!(quote.await.status, 202);
    let received = bob.expect_event("watchlist:quote").await;
    assert_eq!(received.args[0], json!({"symbol": "EUR/USD", "bid": 3}));
    alice.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
}

#[tokio::test]
async fn trading_routes_reject_missing_channels_and_invalid_input() {
    tidings_harness::reserve_nodes(2);
    let node = NodeBuilder::new()
        .toml_tables("[channels.news]\nrooms = [\"news\"]\nclass = \"live\"")
        .start()
        .await;
    for (path, body, status) in [
        ("users/alice/portfolio", "{}", 404),
        ("quotes/A", "{}", 404),
        ("users/a%0Ab/portfolio", "{}", 400),
    ] {
        let path = format!("/api/v1/{path}");
        let response = node
            .request_with_api_key(API_KEY, "POST", &path, body)
            .await;
        assert_eq!(response.status, status, "{path}: {}", response.text());
    }
    let node = NodeBuilder::new().start().await;
    for (path, body) in [
        ("quotes/A", "[]"),
        ("quotes/A", ""),
        ("quotes/A%20B", "{}"),
        ("users/alice/quotes/A", "{"),
        ("users/alice/portfolio", "nothing"),
    ] {
        let path = format!("/api/v1/{path}");
        let response = node
            .request_with_api_key(API_KEY, "POST", &path, body)
            .await;
        assert_eq!(response.status, 400, "{path} {body}: {}", response.text());
    }
}
