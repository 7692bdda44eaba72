//! Tests for per-user lists in MongoDB, such as watchlists, which are subscribed to on connect or
//! on request.

use std::time::Duration;

use mongodb::Database;
use mongodb::bson::{Document, doc};
use serde_json::{Value, json};
use tidings_tests::mongod::FailPoint;
use tidings_tests::{
    DEFAULT_TIMEOUT, EXPECT_NOTHING_DURATION, MockWebhookServer, Mongod, NodeBuilder, RunningNode,
};

use super::support::{insert_documents, wait_for_mongodb_health};

async fn store_watchlist(database: &Database, list: Document) {
    insert_documents(database, "watchlists", [list]).await;
}

async fn post_quote(node: &RunningNode, symbol: &str) {
    let path = format!("quotes/{symbol}");
    node.api_post(&path, json!({"price": 1})).await;
}

fn build_node_with_watchlist_auto_join(uri: &str) -> NodeBuilder {
    NodeBuilder::new()
        .with_setting("mongodb.uri", uri)
        .with_setting("mongodb.join_watchlists", true)
}

#[tokio::test]
async fn rooms_of_stored_watchlist_are_joined_on_connect() {
    let mongo = Mongod::new_database_on_shared_server().await;
    let database = mongo.database();
    let first = doc! { "_id": 1, "userId": "alice", "symbols": ["AAPL", "msft", "no such", 5] };
    store_watchlist(&database, first).await;
    let second = doc! { "_id": 2, "userId": "alice", "symbols": ["AAPL", "TSLA"] };
    store_watchlist(&database, second).await;
    let bobs = doc! { "_id": 3, "userId": "bob", "symbols": ["IBM"] };
    store_watchlist(&database, bobs).await;
    let node = build_node_with_watchlist_auto_join(mongo.uri())
        .start()
        .await;
    let mut alice = node.connect_with_new_session("alice").await;
    let subscribed = alice.expect_event("subscribed:watchlist").await;
    let subscribed = subscribed.first_arg();
    assert_eq!(subscribed["ok"], true, "{subscribed}");
    assert_eq!(
        subscribed["joined"],
        json!(["AAPL", "MSFT", "5", "TSLA"]),
        "{subscribed}"
    );
    assert_eq!(
        subscribed["rejected"][0]["value"], "no such",
        "{subscribed}"
    );
    for symbol in ["IBM", "TSLA"] {
        post_quote(&node, symbol).await;
    }
    let event = alice.expect_event("watchlist:quote").await;
    assert_eq!(event.first_arg()["symbol"], "TSLA", "{event:?}");
    // Automatic subscriptions can be removed like explicit ones.
    let ack = alice
        .emit_and_await_reply("unsubscribe:watchlist", json!({"symbol": "TSLA"}))
        .await;
    assert_eq!(ack["ok"], true, "{ack}");
    post_quote(&node, "TSLA").await;
    alice.assert_no_event_for(EXPECT_NOTHING_DURATION).await;

    let mut carol = node.connect_with_new_session("carol").await;
    let subscribed = carol.expect_event("subscribed:watchlist").await;
    assert_eq!(
        subscribed.first_arg()["joined"],
        json!([]),
        "{subscribed:?}"
    );
}

#[tokio::test]
async fn subscribe_without_values_joins_stored_watchlist_rooms() {
    let mongo = Mongod::new_database_on_shared_server().await;
    let lists = doc! { "owner": "alice", "items": [{ "on": "a" }, { "on": "b" }, { "off": "c" }] };
    insert_documents(&mongo.database(), "lists", [lists]).await;
    let channel = r#"
[channels.things]
rooms = ["thing:{on}"]
class = "live"
open = true
[channels.things.stored]
collection = "lists"
filter = ["owner={user}"]
field = "items.on"
"#;
    let node = NodeBuilder::new()
        .with_setting("mongodb.uri", mongo.uri())
        .with_setting("limits.subscriptions_per_user", 1)
        .toml_tables(channel);
    let node = node.start().await;
    let mut alice = node.connect_with_new_session("alice").await;
    alice.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
    let ack = alice
        .emit_and_await_reply("subscribe:things", Value::Null)
        .await;
    assert_eq!(ack["joined"], json!(["a"]), "{ack}");
    assert_eq!(ack["rejected"][0]["code"], "subscription_limit", "{ack}");
    let emit = json!({"room": "thing:a", "event": "moved", "args": [1]});
    node.emit(emit).await;
    alice.expect_event("moved").await;
    // An explicit list, even an empty one, is not replaced by the stored list.
    let ack = alice
        .emit_and_await_reply("subscribe:things", json!({"ons": []}))
        .await;
    assert_eq!(ack["error"]["code"], "invalid_params", "{ack}");
}

#[tokio::test]
async fn slow_watchlist_lookup_does_not_delay_connect() {
    let mongod = Mongod::start_replica_set().await;
    let node = build_node_with_watchlist_auto_join(&mongod.uri("app"));
    let mut node = node.with_setting("mongodb.timeout", "60s").start().await;
    wait_for_mongodb_health(&node, true).await;
    // The lookup takes longer than the client waits for a reply.
    let slow_find = FailPoint::commands(["find"]).with_delay(4 * DEFAULT_TIMEOUT);
    mongod.enable_fail_point(slow_find).await;
    let mut alice = node.connect_with_new_session("alice").await;
    let ack = alice
        .emit_and_await_reply("subscribe:watchlist", json!({"symbol": "AAPL"}))
        .await;
    assert_eq!(ack["joined"], json!(["AAPL"]), "{ack}");
    // A drain would wait for the lookup.
    node.force_kill();
}

#[tokio::test]
async fn watchlist_lookup_that_times_out_is_reported() {
    let mongod = Mongod::start_replica_set().await;
    let node = build_node_with_watchlist_auto_join(&mongod.uri("app"))
        .start()
        .await;
    wait_for_mongodb_health(&node, true).await;
    mongod
        .enable_fail_point(FailPoint::commands(["find"]).with_delay(Duration::from_secs(5)))
        .await;
    let mut alice = node.connect_with_new_session("alice").await;
    let subscribed = alice.expect_event("subscribed:watchlist").await;
    assert_eq!(
        subscribed.first_arg()["error"]["code"],
        "unavailable",
        "{subscribed:?}"
    );
    mongod.clear_fail_point().await;
    let ack = alice
        .emit_and_await_reply("subscribe:watchlist", Value::Null)
        .await;
    assert_eq!(ack, json!({"ok": true, "joined": [], "rejected": []}));
}

#[tokio::test]
async fn subscribe_hook_authorizes_stored_watchlist() {
    let mongo = Mongod::new_database_on_shared_server().await;
    let list = doc! { "userId": "alice", "symbols": ["AAPL"] };
    store_watchlist(&mongo.database(), list).await;
    let server = MockWebhookServer::start(|event| {
        let message = event["rooms"].to_string();
        json!({ "refuse": { "message": message } })
    });
    let server = server.await;
    let node = build_node_with_watchlist_auto_join(mongo.uri())
        .toml_tables(&server.config_toml(&["subscribe:*"]));
    let node = node.start().await;
    let mut alice = node.connect_with_new_session("alice").await;
    let event = alice.expect_event("error").await;
    assert_eq!(
        event.first_arg()["message"],
        "[\"quote:AAPL\"]",
        "{event:?}"
    );
    post_quote(&node, "AAPL").await;
    alice.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
}
