//! A user's own list in MongoDB, such as a watchlist: subscribed to at connect, or when asked for.

use std::time::{Duration, Instant};

use mongodb::Database;
use mongodb::bson::{Document, doc};
use serde_json::{Value, json};
use tidings_tests::mongod::Fail;
use tidings_tests::{Hooked, Mongod, Node, RunningNode, SILENCE, assert_within};

use super::support::{seen, write};

async fn keep(database: &Database, list: Document) {
    write(database, "watchlists", [list]).await;
}

async fn quote(node: &RunningNode, symbol: &str) {
    let path = format!("quotes/{symbol}");
    node.post(&path, json!({"price": 1})).await;
}

fn joining(uri: &str) -> Node {
    Node::new()
        .config("mongodb.uri", uri)
        .config("mongodb.join_watchlists", true)
}

#[tokio::test]
async fn is_joined_at_connect_and_told() {
    let mongo = Mongod::shared().await;
    let database = mongo.database();
    let first = doc! { "_id": 1, "userId": "alice", "symbols": ["AAPL", "msft", "no such", 5] };
    keep(&database, first).await;
    let second = doc! { "_id": 2, "userId": "alice", "symbols": ["AAPL", "TSLA"] };
    keep(&database, second).await;
    let bobs = doc! { "_id": 3, "userId": "bob", "symbols": ["IBM"] };
    keep(&database, bobs).await;
    let node = joining(mongo.uri()).start().await;
    let mut alice = node.client_of("alice").await;
    let told = alice.expect("subscribed:watchlist").await;
    let told = told.arg();
    assert_eq!(told["ok"], true, "{told}");
    assert_eq!(
        told["joined"],
        json!(["AAPL", "MSFT", "5", "TSLA"]),
        "{told}"
    );
    assert_eq!(told["rejected"][0]["value"], "no such", "{told}");
    for symbol in ["IBM", "TSLA"] {
        quote(&node, symbol).await;
    }
    let event = alice.expect("watchlist:quote").await;
    assert_eq!(event.arg()["symbol"], "TSLA", "{event:?}");
    // It is as if it had asked: it may leave, and that counts.
    let answer = alice
        .ask("unsubscribe:watchlist", json!({"symbol": "TSLA"}))
        .await;
    assert_eq!(answer["ok"], true, "{answer}");
    quote(&node, "TSLA").await;
    alice.silent_for(SILENCE).await;

    let mut carol = node.client_of("carol").await;
    let told = carol.expect("subscribed:watchlist").await;
    assert_eq!(told.arg()["joined"], json!([]), "{told:?}");
}

#[tokio::test]
async fn is_joined_when_it_is_asked_for_without_values() {
    let mongo = Mongod::shared().await;
    let lists = doc! { "owner": "alice", "items": [{ "on": "a" }, { "on": "b" }, { "off": "c" }] };
    write(&mongo.database(), "lists", [lists]).await;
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
    let mut alice = node.client_of("alice").await;
    alice.silent_for(SILENCE).await;
    let answer = alice.ask("subscribe:things", Value::Null).await;
    assert_eq!(answer["joined"], json!(["a"]), "{answer}");
    assert_eq!(
        answer["rejected"][0]["code"], "subscription_limit",
        "{answer}"
    );
    let emit = json!({"room": "thing:a", "event": "moved", "args": [1]});
    node.emit(emit).await;
    alice.expect("moved").await;
    // A list that is named is not asked for.
    let answer = alice.ask("subscribe:things", json!({"ons": []})).await;
    assert_eq!(answer["error"]["code"], "invalid_params", "{answer}");
}

#[tokio::test]
async fn keeps_nobody_waiting_where_it_cannot_be_read() {
    let mongod = Mongod::replica_set().await;
    let node = joining(&mongod.uri("app")).start().await;
    seen(&node, true).await;
    let session = node.session("alice").await;
    mongod
        .fail(Fail::commands(["find"]).after(Duration::from_secs(5)))
        .await;
    let begun = Instant::now();
    let mut alice = node.connected(&session).await;
    let answer = alice
        .ask("subscribe:watchlist", json!({"symbol": "AAPL"}))
        .await;
    assert_eq!(answer["joined"], json!(["AAPL"]), "{answer}");
    assert_within(Duration::from_millis(1500), begun);
    let told = alice.expect("subscribed:watchlist").await;
    assert_eq!(told.arg()["error"]["code"], "unavailable", "{told:?}");
    mongod.heal().await;
    let answer = alice.ask("subscribe:watchlist", Value::Null).await;
    assert_eq!(answer, json!({"ok": true, "joined": [], "rejected": []}));
}

#[tokio::test]
async fn a_hook_decides_over_it_as_over_what_a_client_names() {
    let mongo = Mongod::shared().await;
    let list = doc! { "userId": "alice", "symbols": ["AAPL"] };
    keep(&mongo.database(), list).await;
    let server = Hooked::start(|event| {
        let message = event["rooms"].to_string();
        json!({ "refuse": { "message": message } })
    });
    let server = server.await;
    let node = joining(mongo.uri()).tables(&server.tables(&["subscribe:*"]));
    let node = node.start().await;
    let mut alice = node.client_of("alice").await;
    let event = alice.expect("error").await;
    assert_eq!(event.arg()["message"], "[\"quote:AAPL\"]", "{event:?}");
    quote(&node, "AAPL").await;
    alice.silent_for(SILENCE).await;
}
