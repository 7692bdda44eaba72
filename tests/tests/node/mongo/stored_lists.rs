//! Tests for per-user lists in MongoDB, such as watchlists, which are subscribed to on connect or
//! on request.

use std::time::{Duration, Instant};

use mongodb::Database;
use mongodb::bson::{Document, doc};
use serde_json::{Value, json};
use tidings_tests::mongod::FailPoint;
use tidings_tests::{HookServer, Mongod, Node, RunningNode, SILENCE_PERIOD, assert_within};

use super::support::{insert_documents, wait_for_mongodb_health};

async fn store_watchlist(database: &Database, list: Document) {
    insert_documents(database, "watchlists", [list]).await;
}

async fn quote(node: &RunningNode, symbol: &str) {
    let path = format!("quotes/{symbol}");
    node.post(&path, json!({"price": 1})).await;
}

fn auto_join_node(uri: &str) -> Node {
    Node::new()
        .config("mongodb.uri", uri)
        .config("mongodb.join_watchlists", true)
}

#[tokio::test]
async fn stored_list_is_joined_on_connect() {
    let mongo = Mongod::shared().await;
    let database = mongo.database();
    let first = doc! { "_id": 1, "userId": "alice", "symbols": ["AAPL", "msft", "no such", 5] };
    store_watchlist(&database, first).await;
    let second = doc! { "_id": 2, "userId": "alice", "symbols": ["AAPL", "TSLA"] };
    store_watchlist(&database, second).await;
    let bobs = doc! { "_id": 3, "userId": "bob", "symbols": ["IBM"] };
    store_watchlist(&database, bobs).await;
    let node = auto_join_node(mongo.uri()).start().await;
    let mut alice = node.connect_new_session("alice").await;
    let subscribed = alice.expect("subscribed:watchlist").await;
    let subscribed = subscribed.arg();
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
        quote(&node, symbol).await;
    }
    let event = alice.expect("watchlist:quote").await;
    assert_eq!(event.arg()["symbol"], "TSLA", "{event:?}");
    // Automatic subscriptions can be removed like explicit ones.
    let ack = alice
        .call("unsubscribe:watchlist", json!({"symbol": "TSLA"}))
        .await;
    assert_eq!(ack["ok"], true, "{ack}");
    quote(&node, "TSLA").await;
    alice.assert_silent_for(SILENCE_PERIOD).await;

    let mut carol = node.connect_new_session("carol").await;
    let subscribed = carol.expect("subscribed:watchlist").await;
    assert_eq!(subscribed.arg()["joined"], json!([]), "{subscribed:?}");
}

#[tokio::test]
async fn subscribe_without_values_joins_stored_list() {
    let mongo = Mongod::shared().await;
    let lists = doc! { "owner": "alice", "items": [{ "on": "a" }, { "on": "b" }, { "off": "c" }] };
    insert_documents(&mongo.database(), "lists", [lists]).await;
    let channel = r#"
[channels.things]
rooms = ["thing:{on}"]
[channels.things.stored]
collection = "lists"
filter = ["owner={user}"]
field = "items.on"
"#;
    let node = Node::new()
        .config("mongodb.uri", mongo.uri())
        .config("limits.subscriptions_per_user", 1)
        .tables(channel);
    let node = node.start().await;
    let mut alice = node.connect_new_session("alice").await;
    alice.assert_silent_for(SILENCE_PERIOD).await;
    let ack = alice.call("subscribe:things", Value::Null).await;
    assert_eq!(ack["joined"], json!(["a"]), "{ack}");
    assert_eq!(ack["rejected"][0]["code"], "subscription_limit", "{ack}");
    let emit = json!({"room": "thing:a", "event": "moved", "args": [1]});
    node.emit(emit).await;
    alice.expect("moved").await;
    // An explicit list, even an empty one, is not replaced by the stored list.
    let ack = alice.call("subscribe:things", json!({"ons": []})).await;
    assert_eq!(ack["error"]["code"], "invalid_params", "{ack}");
}

#[tokio::test]
async fn slow_stored_list_does_not_delay_connect() {
    let mongod = Mongod::replica_set().await;
    let node = auto_join_node(&mongod.uri("app")).start().await;
    wait_for_mongodb_health(&node, true).await;
    let session = node.session("alice").await;
    mongod
        .fail(FailPoint::commands(["find"]).with_delay(Duration::from_secs(5)))
        .await;
    let start = Instant::now();
    let mut alice = node.connect(&session).await;
    let ack = alice
        .call("subscribe:watchlist", json!({"symbol": "AAPL"}))
        .await;
    assert_eq!(ack["joined"], json!(["AAPL"]), "{ack}");
    assert_within(Duration::from_millis(1500), start);
    let subscribed = alice.expect("subscribed:watchlist").await;
    assert_eq!(
        subscribed.arg()["error"]["code"],
        "unavailable",
        "{subscribed:?}"
    );
    mongod.clear_fail_point().await;
    let ack = alice.call("subscribe:watchlist", Value::Null).await;
    assert_eq!(ack, json!({"ok": true, "joined": [], "rejected": []}));
}

#[tokio::test]
async fn subscribe_hook_authorizes_stored_list() {
    let mongo = Mongod::shared().await;
    let list = doc! { "userId": "alice", "symbols": ["AAPL"] };
    store_watchlist(&mongo.database(), list).await;
    let server = HookServer::start(|event| {
        let message = event["rooms"].to_string();
        json!({ "refuse": { "message": message } })
    });
    let server = server.await;
    let node = auto_join_node(mongo.uri()).tables(&server.config_toml(&["subscribe:*"]));
    let node = node.start().await;
    let mut alice = node.connect_new_session("alice").await;
    let event = alice.expect("error").await;
    assert_eq!(event.arg()["message"], "[\"quote:AAPL\"]", "{event:?}");
    quote(&node, "AAPL").await;
    alice.assert_silent_for(SILENCE_PERIOD).await;
}
