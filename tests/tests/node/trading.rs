//! Tests for the default channels: portfolio, trades and watchlist.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tidings_tests::{Node, SILENCE_PERIOD, SioClient};

#[tokio::test]
async fn portfolio_update_reaches_subscribed_user() {
    let node = Node::new().start().await;
    let mut alice = node.connect_new_session("alice").await;
    let mut bob = node.connect_new_session("bob").await;
    node.post("users/alice/portfolio", json!({"too": "early"}))
        .await;
    alice.subscribe("portfolio", Value::Null).await;
    bob.subscribe("portfolio", json!({})).await;
    node.post(
        "users/alice/portfolio",
        json!({"cash": 12.5, "positions": []}),
    )
    .await;
    let event = alice.expect("portfolio:updated").await;
    assert_eq!(event.args[0], json!({"cash": 12.5, "positions": []}));
    bob.assert_silent_for(SILENCE_PERIOD).await;
    let left = alice.call("unsubscribe:portfolio", Value::Null).await;
    assert_eq!(left["ok"], true);
    node.post("users/alice/portfolio", json!({"too": "late"}))
        .await;
    alice.assert_silent_for(SILENCE_PERIOD).await;
}

#[tokio::test]
async fn executed_and_failed_trades_are_delivered() {
    let node = Node::new().start().await;
    let mut alice = node.connect_new_session("alice").await;
    alice.subscribe("trades", Value::Null).await;
    node.post_trade("alice", json!({"id": 1, "symbol": "AAPL"}))
        .await;
    node.post(
        "users/alice/trades/failed",
        json!({"id": 2, "reason": "funds"}),
    )
    .await;
    let executed = alice.expect("trade:executed").await;
    assert_eq!(executed.args[0], json!({"id": 1, "symbol": "AAPL"}));
    let failed = alice.expect("trade:failed").await;
    assert_eq!(failed.args[0], json!({"id": 2, "reason": "funds"}));
}

#[tokio::test]
async fn cannot_subscribe_to_another_users_portfolio() {
    let node = Node::new().start().await;
    let mut mallory = node.connect_new_session("mallory").await;
    for params in [json!({"user": "alice"}), json!({"userId": "alice"})] {
        let ack = mallory.call("subscribe:portfolio", params).await;
        assert_eq!(ack["ok"], false, "{ack}");
        assert_eq!(ack["error"]["code"], "forbidden", "{ack}");
    }
    node.post("users/alice/portfolio", json!({"secret": 1}))
        .await;
    mallory.assert_silent_for(SILENCE_PERIOD).await;
}

mod watchlist {
    use super::*;

    async fn watch(client: &mut SioClient, symbols: Value) -> Value {
        client
            .subscribe("watchlist", json!({"symbols": symbols}))
            .await
    }

    #[tokio::test]
    async fn delivers_quotes_for_subscribed_symbols() {
        let node = Node::new().start().await;
        let mut alice = node.connect_new_session("alice").await;
        let ack = watch(&mut alice, json!(["AAPL", "brk.b", "^GSPC", "EURUSD=X"])).await;
        assert_eq!(ack["joined"], json!(["AAPL", "BRK.B", "^GSPC", "EURUSD=X"]));
        assert_eq!(ack["rejected"], json!([]));
        node.post("quotes/AAPL", json!({"price": 1})).await;
        node.post("quotes/MSFT", json!({"price": 2})).await;
        node.post("quotes/brk.b", json!({"price": 3})).await;
        let first = alice.expect("watchlist:quote").await;
        assert_eq!(first.args[0], json!({"symbol": "AAPL", "price": 1}));
        let second = alice.expect("watchlist:quote").await;
        assert_eq!(second.args[0]["symbol"], "BRK.B");
        alice.assert_silent_for(SILENCE_PERIOD).await;
    }

    #[tokio::test]
    async fn unsubscribe_stops_quotes() {
        let node = Node::new().start().await;
        let mut alice = node.connect_new_session("alice").await;
        watch(&mut alice, json!(["AAPL", "MSFT"])).await;
        let left = alice
            .call("unsubscribe:watchlist", json!({"symbols": ["aapl"]}))
            .await;
        assert_eq!(left["ok"], true, "{left}");
        node.post("quotes/AAPL", json!({"price": 1})).await;
        node.post("quotes/MSFT", json!({"price": 2})).await;
        let quote = alice.expect("watchlist:quote").await;
        assert_eq!(quote.args[0]["symbol"], "MSFT");
        alice.assert_silent_for(SILENCE_PERIOD).await;
    }

    #[tokio::test]
    async fn rejects_invalid_symbols() {
        let node = Node::new().start().await;
        let mut alice = node.connect_new_session("alice").await;
        let long = "A".repeat(33);
        let symbols = json!(["AAPL", "", "A B", long, "É", 7.5]);
        let ack = watch(&mut alice, symbols).await;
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
            let ack = alice.call("subscribe:watchlist", params.clone()).await;
            assert_eq!(ack["error"]["code"], "invalid_params", "{params}: {ack}");
        }
    }

    #[tokio::test]
    async fn new_subscriber_gets_last_quote() {
        let node = Node::new().start().await;
        node.post("quotes/AAPL", json!({"price": 41})).await;
        node.post("quotes/AAPL", json!({"price": 42})).await;
        tokio::time::sleep(Duration::from_millis(400)).await;
        let mut alice = node.connect_new_session("alice").await;
        watch(&mut alice, json!(["AAPL"])).await;
        let quote = alice.expect("watchlist:quote").await;
        assert_eq!(quote.args[0], json!({"symbol": "AAPL", "price": 42}));
    }

    #[tokio::test]
    async fn quotes_are_conflated_per_interval() {
        let node = Node::new().start().await;
        let mut alice = node.connect_new_session("alice").await;
        watch(&mut alice, json!(["AAPL"])).await;
        let start = Instant::now();
        let mut batch = Vec::new();
        for n in 0..200 {
            batch.push(json!({
                "room": "quote:AAPL", "event": "watchlist:quote",
                "data": {"symbol": "AAPL", "price": n}
            }));
        }
        let (status, ack) = node.api("POST", "/api/v1/emit/batch", json!(batch)).await;
        assert!(matches!(status, 200 | 202), "{ack}");
        let first = alice.expect("watchlist:quote").await;
        assert!(
            first.args[0]["price"].as_u64() < Some(199),
            "the first value comes at once"
        );
        let mut prices = vec![first.args[0]["price"].as_u64().expect("a number")];
        while prices.last() != Some(&199) {
            let quote = alice.expect("watchlist:quote").await;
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
        alice.assert_silent_for(Duration::from_millis(400)).await;
    }

    #[tokio::test]
    async fn quote_can_target_single_user() {
        let node = Node::new().start().await;
        let mut alice = node.connect_new_session("alice").await;
        let mut bob = node.connect_new_session("bob").await;
        node.post("users/alice/quotes/aapl", json!({"price": 7}))
            .await;
        let quote = alice.expect("watchlist:quote").await;
        assert_eq!(quote.args[0], json!({"symbol": "AAPL", "price": 7}));
        bob.assert_silent_for(SILENCE_PERIOD).await;
    }
}

mod unknown_events {
    use super::*;

    #[tokio::test]
    async fn unknown_event_is_acked_with_error() {
        let node = Node::new().start().await;
        let mut alice = node.connect_new_session("alice").await;
        for name in [
            "nothing",
            "subscribe:nothing",
            "subscribe:",
            "unsubscribe:x",
            "🙂",
        ] {
            let ack = alice.call(name, json!({})).await;
            assert_eq!(ack["ok"], false, "{name}: {ack}");
            assert_eq!(ack["error"]["code"], "unknown_event", "{name}: {ack}");
        }
    }

    #[tokio::test]
    async fn unknown_event_without_ack_emits_error_event() {
        let node = Node::new().start().await;
        let mut alice = node.connect_new_session("alice").await;
        alice.emit("nothing", json!([{}])).await;
        let error = alice.expect("error").await;
        assert_eq!(error.args[0]["code"], "unknown_event", "{error:?}");
    }
}

#[tokio::test]
async fn configured_channels_replace_all_defaults() {
    let node = Node::new()
        .tables("[channels.news]\nrooms = [\"news:{topic}\"]\n")
        .start()
        .await;
    let mut alice = node.connect_new_session("alice").await;
    let ack = alice.subscribe("news", json!({"topic": "chess"})).await;
    assert_eq!(ack["joined"], json!(["chess"]));
    node.emit(json!({"room": "news:chess", "event": "headline", "data": "e4"}))
        .await;
    assert_eq!(alice.expect("headline").await.args[0], "e4");
    let ack = alice.call("subscribe:portfolio", json!({})).await;
    assert_eq!(ack["error"]["code"], "unknown_event", "{ack}");
}
