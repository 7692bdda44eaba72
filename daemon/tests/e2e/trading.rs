//! Tests for the default channels: portfolio, trades and watchlist.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tidings_harness::{EXPECT_NOTHING_DURATION, NodeBuilder, SioClient};

#[tokio::test]
async fn portfolio_update_reaches_subscribed_user() {
    let node = NodeBuilder::new().start().await;
    let mut alice = node.connect_with_new_session("alice").await;
    let mut bob = node.connect_with_new_session("bob").await;
    node.api_post("users/alice/portfolio", json!({"too": "early"}))
        .await;
    alice.subscribe("portfolio", Value::Null).await;
    bob.subscribe("portfolio", json!({})).await;
    node.api_post(
        "users/alice/portfolio",
        json!({"cash": 12.5, "positions": []}),
    )
    .await;
    let event = alice.expect_event("portfolio:updated").await;
    assert_eq!(event.args[0], json!({"cash": 12.5, "positions": []}));
    bob.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
    let left = alice
        .emit_and_await_reply("unsubscribe:portfolio", Value::Null)
        .await;
    assert_eq!(left["ok"], true);
    node.api_post("users/alice/portfolio", json!({"too": "late"}))
        .await;
    alice.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
}

#[tokio::test]
async fn executed_and_failed_trades_are_delivered() {
    let node = NodeBuilder::new().start().await;
    let mut alice = node.connect_with_new_session("alice").await;
    alice.subscribe("trades", Value::Null).await;
    node.report_executed_trade("alice", json!({"id": 1, "symbol": "AAPL"}))
        .await;
    node.api_post(
        "users/alice/trades/failed",
        json!({"id": 2, "reason": "funds"}),
    )
    .await;
    let executed = alice.expect_event("trade:executed").await;
    assert_eq!(executed.args[0], json!({"id": 1, "symbol": "AAPL"}));
    let failed = alice.expect_event("trade:failed").await;
    assert_eq!(failed.args[0], json!({"id": 2, "reason": "funds"}));
}

#[tokio::test]
async fn cannot_subscribe_to_another_users_portfolio() {
    let node = NodeBuilder::new().start().await;
    let mut mallory = node.connect_with_new_session("mallory").await;
    for params in [json!({"user": "alice"}), json!({"userId": "alice"})] {
        let ack = mallory
            .emit_and_await_reply("subscribe:portfolio", params)
            .await;
        assert_eq!(ack["ok"], false, "{ack}");
        assert_eq!(ack["error"]["code"], "forbidden", "{ack}");
    }
    node.api_post("users/alice/portfolio", json!({"secret": 1}))
        .await;
    mallory.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
}

mod watchlist {
    use super::*;

    async fn subscribe_to_watchlist(client: &mut SioClient, symbols: Value) -> Value {
        client
            .subscribe("watchlist", json!({"symbols": symbols}))
            .await
    }

    #[tokio::test]
    async fn delivers_quotes_for_subscribed_symbols() {
        let node = NodeBuilder::new().start().await;
        let mut alice = node.connect_with_new_session("alice").await;
        let ack =
            subscribe_to_watchlist(&mut alice, json!(["AAPL", "brk.b", "^GSPC", "EURUSD=X"])).await;
        assert_eq!(ack["joined"], json!(["AAPL", "BRK.B", "^GSPC", "EURUSD=X"]));
        assert_eq!(ack["rejected"], json!([]));
        node.api_post("quotes/AAPL", json!({"price": 1})).await;
        node.api_post("quotes/MSFT", json!({"price": 2})).await;
        node.api_post("quotes/brk.b", json!({"price": 3})).await;
        let first = alice.expect_event("watchlist:quote").await;
        assert_eq!(first.args[0], json!({"symbol": "AAPL", "price": 1}));
        let second = alice.expect_event("watchlist:quote").await;
        assert_eq!(second.args[0]["symbol"], "BRK.B");
        alice.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
    }

    #[tokio::test]
    async fn unsubscribe_stops_quotes() {
        let node = NodeBuilder::new().start().await;
        let mut alice = node.connect_with_new_session("alice").await;
        subscribe_to_watchlist(&mut alice, json!(["AAPL", "MSFT"])).await;
        let left = alice
            .emit_and_await_reply("unsubscribe:watchlist", json!({"symbols": ["aapl"]}))
            .await;
        assert_eq!(left["ok"], true, "{left}");
        node.api_post("quotes/AAPL", json!({"price": 1})).await;
        node.api_post("quotes/MSFT", json!({"price": 2})).await;
        let quote = alice.expect_event("watchlist:quote").await;
        assert_eq!(quote.args[0]["symbol"], "MSFT");
        alice.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
    }

    #[tokio::test]
    async fn rejects_invalid_symbols() {
        let node = NodeBuilder::new().start().await;
        let mut alice = node.connect_with_new_session("alice").await;
        let long = "A".repeat(33);
        let symbols = json!(["AAPL", "", "A B", long, "É", 7.5]);
        let ack = subscribe_to_watchlist(&mut alice, symbols).await;
        assert_eq!(ack["joined"], json!(["AAPL"]));
        let rejected = ack["rejected"].as_array().expect("JSON array");
        assert_eq!(rejected.len(), 5, "{ack}");
        assert!(
            rejected.iter().all(|one| one["code"] == "invalid_params"),
            "{ack}"
        );
        assert_eq!(rejected[1]["value"], "A B");
        for params in [
            json!({}),
            json!({"symbols": "AAPL"}),
            json!({"symbols": []}),
            json!([1]),
        ] {
            let ack = alice
                .emit_and_await_reply("subscribe:watchlist", params.clone())
                .await;
            assert_eq!(ack["error"]["code"], "invalid_params", "{params}: {ack}");
        }
    }

    #[tokio::test]
    async fn new_subscriber_gets_last_quote() {
        let node = NodeBuilder::new().start().await;
        node.api_post("quotes/AAPL", json!({"price": 41})).await;
        node.api_post("quotes/AAPL", json!({"price": 42})).await;
        tokio::time::sleep(Duration::from_millis(400)).await;
        let mut alice = node.connect_with_new_session("alice").await;
        subscribe_to_watchlist(&mut alice, json!(["AAPL"])).await;
        let quote = alice.expect_event("watchlist:quote").await;
        assert_eq!(quote.args[0], json!({"symbol": "AAPL", "price": 42}));
    }

    #[tokio::test]
    async fn quotes_are_conflated_per_interval() {
        let node = NodeBuilder::new().start().await;
        let mut alice = node.connect_with_new_session("alice").await;
        subscribe_to_watchlist(&mut alice, json!(["AAPL"])).await;
        let start = Instant::now();
        let mut batch = Vec::new();
        for n in 0..200 {
            batch.push(json!({
                "room": "quote:AAPL", "event": "watchlist:quote",
                "data": {"symbol": "AAPL", "price": n}
            }));
        }
        let (status, ack) = node
            .api_request("POST", "/api/v1/emit/batch", json!(batch))
            .await;
        assert!(matches!(status, 200 | 202), "{ack}");
        let first = alice.expect_event("watchlist:quote").await;
        assert!(
            first.args[0]["price"].as_u64() < Some(199),
            "the first value comes at once"
        );
        let mut prices = vec![first.args[0]["price"].as_u64().expect("a number")];
        while prices.last() != Some(&199) {
            let quote = alice.expect_event("watchlist:quote").await;
            prices.push(quote.args[0]["price"].as_u64().expect("a number"));
        }
        assert!(
            prices.is_sorted(),
            "an older value came after a newer: {prices:?}"
        );
        let intervals = start.elapsed().as_millis() / 250 + 2;
        assert!(
            prices.len() as u128 <= intervals,
            "{prices:?} in {:?}",
            start.elapsed()
        );
        alice.assert_no_event_for(Duration::from_millis(400)).await;
    }

    #[tokio::test]
    async fn quote_can_target_single_user() {
        let node = NodeBuilder::new().start().await;
        let mut alice = node.connect_with_new_session("alice").await;
        let mut bob = node.connect_with_new_session("bob").await;
        node.api_post("users/alice/quotes/aapl", json!({"price": 7}))
            .await;
        let quote = alice.expect_event("watchlist:quote").await;
        assert_eq!(quote.args[0], json!({"symbol": "AAPL", "price": 7}));
        bob.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
    }
}

mod unknown_events {
    use super::*;

    #[tokio::test]
    async fn unknown_event_is_acked_with_error() {
        let node = NodeBuilder::new().start().await;
        let mut alice = node.connect_with_new_session("alice").await;
        for name in [
            "nothing",
            "subscribe:nothing",
            "subscribe:",
            "unsubscribe:x",
            "🙂",
        ] {
            let ack = alice.emit_and_await_reply(name, json!({})).await;
            assert_eq!(ack["ok"], false, "{name}: {ack}");
            assert_eq!(ack["error"]["code"], "unknown_event", "{name}: {ack}");
        }
    }

    #[tokio::test]
    async fn unknown_event_without_ack_emits_error_event() {
        let node = NodeBuilder::new().start().await;
        let mut alice = node.connect_with_new_session("alice").await;
        alice.emit("nothing", json!([{}])).await;
        let error = alice.expect_event("error").await;
        assert_eq!(error.args[0]["code"], "unknown_event", "{error:?}");
    }
}

#[tokio::test]
async fn configured_channels_replace_all_defaults() {
    let node = NodeBuilder::new()
        .toml_tables("[channels.news]\nrooms = [\"news:{topic}\"]\nclass = \"live\"\nopen = true\n")
        .start()
        .await;
    let mut alice = node.connect_with_new_session("alice").await;
    let ack = alice.subscribe("news", json!({"topic": "chess"})).await;
    assert_eq!(ack["joined"], json!(["chess"]));
    node.emit(json!({"room": "news:chess", "event": "headline", "data": "e4"}))
        .await;
    assert_eq!(alice.expect_event("headline").await.args[0], "e4");
    let ack = alice
        .emit_and_await_reply("subscribe:portfolio", json!({}))
        .await;
    assert_eq!(ack["error"]["code"], "unknown_event", "{ack}");
}
