//! Tests for subscription snapshots read from MongoDB, and that no event is lost between a snapshot
//! and live delivery.

use std::time::{Duration, Instant};

use mongodb::bson::oid::ObjectId;
use mongodb::bson::{DateTime, Decimal128, doc};
use serde_json::{Value, json};
use tidings_tests::mongod::FailPoint;
use tidings_tests::{EXPECT_NOTHING_DURATION, EngineWsClient, Mongod, NodeBuilder, check_latency};

use super::support::{
    MONGODB_TIMEOUT, insert_documents, mongodb_timeout_text, wait_for_mongodb_health,
};

/// Returns a node with MongoDB and no event rate limit.
fn build_node_with_mongodb(uri: &str) -> NodeBuilder {
    NodeBuilder::new()
        .with_setting("mongodb.uri", uri)
        .with_setting("limits.events_per_minute_per_user", 0)
}

#[tokio::test]
async fn trading_snapshots_contain_users_documents() {
    let mongo = Mongod::new_database_on_shared_server().await;
    let database = mongo.database();
    let id = ObjectId::new();
    let cash: Decimal128 = "1200.50".parse().expect("a decimal");
    let portfolio = doc! {
        "_id": id, "userId": "alice", "cash": cash, "n": 7_i64,
        "at": DateTime::from_millis(1_700_000_000_000),
    };
    insert_documents(&database, "portfolios", [portfolio]).await;
    let trades = (0..60).map(|n| doc! { "_id": n, "userId": if n == 3 { "bob" } else { "alice" } });
    insert_documents(&database, "trades", trades).await;

    let node = build_node_with_mongodb(mongo.uri()).start().await;
    let mut alice = node.connect_with_new_session("alice").await;
    let ack = alice
        .emit_and_await_reply("subscribe:portfolio", Value::Null)
        .await;
    let expected = json!({
        "_id": id.to_hex(), "userId": "alice", "cash": "1200.50", "n": 7,
        "at": "2023-11-14T22:13:20.000Z",
    });
    assert_eq!(ack["snapshot"], expected, "{ack}");
    assert_eq!(ack["joined"], json!(["portfolio:alice"]));
    let ack = alice
        .emit_and_await_reply("subscribe:trades", Value::Null)
        .await;
    let trades = ack["snapshot"].as_array().expect("JSON array");
    assert_eq!(trades.len(), 50, "only the newest 50 trades");
    assert_eq!(trades[0]["_id"], 59, "newest trade first");

    node.report_executed_trade("alice", json!({"n": 60})).await;
    assert_eq!(alice.expect_event("trade:executed").await.args[0]["n"], 60);

    let mut carol = node.connect_with_new_session("carol").await;
    let ack = carol
        .emit_and_await_reply("subscribe:portfolio", Value::Null)
        .await;
    assert_eq!(ack["snapshot"], Value::Null, "{ack}");
    let ack = carol
        .emit_and_await_reply("subscribe:trades", Value::Null)
        .await;
    assert_eq!(ack["snapshot"], json!([]), "{ack}");
}

#[tokio::test]
async fn snapshot_parameters_are_matched_as_literal_strings() {
    let mongo = Mongod::new_database_on_shared_server().await;
    let database = mongo.database();
    let orders = [(1, "x", 1), (2, "x", 2), (3, "y", 3), (4, "$ne", 4)];
    let order =
        |(id, market, size)| doc! { "_id": id, "market": market, "size": size, "open": id != 2 };
    insert_documents(&database, "orders", orders.map(order)).await;
    let channel = r#"
[channels.orders]
rooms = ["orders:{market}"]
class = "live"
open = true
params.market = { chars = "a-z$.:{}\"-" }
snapshot.collection = "orders"
snapshot.filter = ["market={market}", "open:bool=true"]
snapshot.fields = ["size"]
snapshot.sort = ["-size"]
"#;
    let node = build_node_with_mongodb(mongo.uri())
        .toml_tables(channel)
        .start()
        .await;
    let mut alice = node.connect_with_new_session("alice").await;
    let markets = json!({"markets": ["x", "y", "$ne", "{\"$ne\":\"\"}", "None"]});
    let ack = alice
        .emit_and_await_reply("subscribe:orders", markets)
        .await;
    let expected = json!({
        "x": [{"size": 1}], "y": [{"size": 3}], "$ne": [{"size": 4}], "{\"$ne\":\"\"}": [],
    });
    assert_eq!(ack["snapshots"], expected, "{ack}");
    let object = json!({"market": {"$ne": ""}});
    let ack = alice.emit_and_await_reply("subscribe:orders", object).await;
    assert_eq!(ack["error"]["code"], "invalid_params", "{ack}");
}

/// Checks that a subscriber gets its snapshot before any event emitted while the (deliberately
/// slow) snapshot query ran.
#[tokio::test]
async fn snapshot_precedes_events_emitted_during_read() {
    let mongod = Mongod::start_replica_set().await;
    let node = build_node_with_mongodb(&mongod.uri("app"))
        .with_setting("mongodb.timeout", "15s")
        .start()
        .await;
    let session = node.create_session("alice").await;
    wait_for_mongodb_health(&node, true).await;
    let (mut client, _) = EngineWsClient::open(node.public_address(), "/socket.io/").await;
    client.send(format!("40{}", session.auth_payload())).await;
    assert!(client.recv_text_skipping_pings().await.starts_with("40{"));
    let slow = Duration::from_secs(3);
    mongod
        .enable_fail_point(FailPoint::commands(["find"]).with_delay(slow))
        .await;
    client.send("420[\"subscribe:trades\"]".to_owned()).await;
    client.send("421[\"nothing\"]".to_owned()).await;
    let first = client.recv_text_skipping_pings().await;
    assert!(
        first.starts_with("431["),
        "other events must not wait for the snapshot: {first}"
    );
    for n in 0..3 {
        node.report_executed_trade("alice", json!({"n": n})).await;
    }
    let ack = client.recv_text_skipping_pings().await;
    assert!(ack.starts_with("430[{\"ok\":true"), "{ack}");
    for n in 0..3 {
        let event = client.recv_text_skipping_pings().await;
        let expected = format!("42[\"trade:executed\",{{\"n\":{n}}}");
        assert!(event.starts_with(&expected), "{event}");
    }
    mongod.clear_fail_point().await;
}

/// Checks that each subscriber sees every trade in its snapshot or as a later event. Each trade is
/// written to MongoDB and then emitted, while clients subscribe concurrently.
#[tokio::test]
async fn no_gap_between_snapshot_and_later_events() {
    const TRADE_COUNT: i32 = 120;
    let mongo = Mongod::new_database_on_shared_server().await;
    let node = build_node_with_mongodb(mongo.uri()).start().await;
    let session = node.create_session("alice").await;
    let trades = mongo.database().collection("trades");
    let writing = async {
        for n in 0..TRADE_COUNT {
            let trade_row = doc! { "_id": n, "userId": "alice" };
            trades.insert_one(trade_row).await.expect("MongoDB writes");
            node.report_executed_trade("alice", json!({"n": n})).await;
        }
    };
    let reading = async {
        let mut subscribers = Vec::new();
        for turn in 0..10 {
            tokio::time::sleep(Duration::from_millis(7 * turn)).await;
            let mut client = node.connect_client(&session).await;
            let ack = client.subscribe("trades", Value::Null).await;
            subscribers.push((client, ack));
        }
        subscribers
    };
    let ((), subscribers) = tokio::join!(writing, reading);
    for (mut client, ack) in subscribers {
        let snapshot = ack["snapshot"].as_array().expect("JSON array");
        let mut next = snapshot
            .first()
            .map_or(0, |newest| newest["_id"].as_i64().expect("a number") + 1);
        while next < i64::from(TRADE_COUNT) {
            let event = client.expect_event("trade:executed").await;
            let n = event.args[0]["n"].as_i64().expect("a number");
            assert!(
                n <= next,
                "gap after snapshot: expected at most {next}, got {n}"
            );
            next = next.max(n + 1);
        }
    }
}

#[tokio::test]
async fn failed_snapshot_rolls_back_subscription() {
    let mongod = Mongod::start_replica_set().await;
    let node = build_node_with_mongodb(&mongod.uri("app"))
        .with_setting("limits.subscriptions_per_user", 1)
        .with_setting("mongodb.timeout", mongodb_timeout_text())
        .start()
        .await;
    let mut alice = node.connect_with_new_session("alice").await;
    mongod
        .enable_fail_point(FailPoint::commands(["find"]).with_error_code(8))
        .await;
    let ack = alice
        .emit_and_await_reply("subscribe:trades", Value::Null)
        .await;
    assert_eq!(ack["error"]["code"], "unavailable", "{ack}");
    wait_for_mongodb_health(&node, false).await;
    node.report_executed_trade("alice", json!({"n": 1})).await;
    alice.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
    mongod.clear_fail_point().await;
    // The failed subscription does not count against the limit.
    alice.subscribe("portfolio", Value::Null).await;
    wait_for_mongodb_health(&node, true).await;

    // With a hung server, only the subscriber waits, and only until the deadline.
    mongod.suspend_process();
    let start = Instant::now();
    let ack = alice
        .emit_and_await_reply("subscribe:portfolio", Value::Null)
        .await;
    check_latency(start.elapsed(), MONGODB_TIMEOUT + Duration::from_secs(2));
    assert_eq!(ack["error"]["code"], "unavailable", "{ack}");
    mongod.resume_process();
    // The earlier subscription to this channel is still active.
    let cash = json!({"cash": 1});
    node.api_post("users/alice/portfolio", cash).await;
    alice.expect_event("portfolio:updated").await;
}

#[tokio::test]
async fn oversized_snapshot_is_rejected() {
    let mongo = Mongod::new_database_on_shared_server().await;
    let large = doc! { "userId": "alice", "text": "x".repeat(600_000) };
    insert_documents(&mongo.database(), "trades", [large]).await;
    let node = build_node_with_mongodb(mongo.uri()).start().await;
    let mut alice = node.connect_with_new_session("alice").await;
    let ack = alice
        .emit_and_await_reply("subscribe:trades", Value::Null)
        .await;
    assert_eq!(ack["error"]["code"], "too_large", "{ack}");
    let ack = alice
        .emit_and_await_reply("subscribe:portfolio", Value::Null)
        .await;
    assert_eq!(ack["ok"], true, "the client must stay connected: {ack}");
}

/// Checks that a snapshot finds documents whose user id is a number or an ObjectId, which is how
/// Mongoose stores user references.
#[tokio::test]
async fn snapshot_matches_object_id_and_numeric_user_ids() {
    let mongo = Mongod::new_database_on_shared_server().await;
    let id = ObjectId::new();
    let trades = [
        doc! { "userId": id },
        doc! { "userId": id.to_hex() },
        doc! { "userId": 42 },
    ];
    insert_documents(&mongo.database(), "trades", trades).await;
    let node = build_node_with_mongodb(mongo.uri()).start().await;
    for (user, count) in [(id.to_hex(), 2), ("42".into(), 1), ("042".into(), 0)] {
        let mut client = node.connect_with_new_session(&user).await;
        let ack = client
            .emit_and_await_reply("subscribe:trades", Value::Null)
            .await;
        assert_eq!(
            ack["snapshot"].as_array().map(Vec::len),
            Some(count),
            "{user}"
        );
    }
}
