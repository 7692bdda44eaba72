//! A subscription is answered with what MongoDB holds, and nothing is missing behind it.

use std::time::Duration;

use mongodb::bson::oid::ObjectId;
use mongodb::bson::{DateTime, Decimal128, doc};
use serde_json::{Value, json};
use tidings_tests::mongod::Fail;
use tidings_tests::{EngineWs, Mongod, Node, SILENCE};

use super::support::{seen, write};

/// A node that limits nobody.
fn node(uri: &str) -> Node {
    Node::new()
        .config("mongodb.uri", uri)
        .config("limits.events_per_minute_per_user", 0)
}

#[tokio::test]
async fn are_what_the_trading_profile_keeps_of_the_user() {
    let mongo = Mongod::shared().await;
    let database = mongo.database();
    let id = ObjectId::new();
    let cash: Decimal128 = "1200.50".parse().expect("a decimal");
    let portfolio = doc! {
        "_id": id, "userId": "alice", "cash": cash, "n": 7_i64,
        "at": DateTime::from_millis(1_700_000_000_000),
    };
    write(&database, "portfolios", [portfolio]).await;
    let trades = (0..60).map(|n| doc! { "_id": n, "userId": if n == 3 { "bob" } else { "alice" } });
    write(&database, "trades", trades).await;

    let node = node(mongo.uri()).start().await;
    let mut alice = node.client_of("alice").await;
    let answer = alice.ask("subscribe:portfolio", Value::Null).await;
    let expected = json!({
        "_id": id.to_hex(), "userId": "alice", "cash": "1200.50", "n": 7,
        "at": "2023-11-14T22:13:20.000Z",
    });
    assert_eq!(answer["snapshot"], expected, "{answer}");
    assert_eq!(answer["joined"], json!(["portfolio:alice"]));
    let answer = alice.ask("subscribe:trades", Value::Null).await;
    let trades = answer["snapshot"].as_array().expect("a list");
    assert_eq!(trades.len(), 50, "the newest only");
    assert_eq!(trades[0]["_id"], 59, "the newest first");

    node.trade("alice", json!({"n": 60})).await;
    assert_eq!(alice.expect("trade:executed").await.args[0]["n"], 60);

    let mut carol = node.client_of("carol").await;
    let answer = carol.ask("subscribe:portfolio", Value::Null).await;
    assert_eq!(answer["snapshot"], Value::Null, "{answer}");
    let answer = carol.ask("subscribe:trades", Value::Null).await;
    assert_eq!(answer["snapshot"], json!([]), "{answer}");
}

#[tokio::test]
async fn are_one_for_each_value_which_is_a_text_whatever_is_in_it() {
    let mongo = Mongod::shared().await;
    let database = mongo.database();
    let orders = [(1, "x", 1), (2, "x", 2), (3, "y", 3), (4, "$ne", 4)];
    let order =
        |(id, market, size)| doc! { "_id": id, "market": market, "size": size, "open": id != 2 };
    write(&database, "orders", orders.map(order)).await;
    let channel = r#"
[channels.orders]
rooms = ["orders:{market}"]
params.market = { chars = "a-z$.:{}\"-" }
snapshot.collection = "orders"
snapshot.filter = ["market={market}", "open:bool=true"]
snapshot.fields = ["size"]
snapshot.sort = ["-size"]
"#;
    let node = node(mongo.uri()).tables(channel).start().await;
    let mut alice = node.client_of("alice").await;
    let markets = json!({"markets": ["x", "y", "$ne", "{\"$ne\":\"\"}", "None"]});
    let answer = alice.ask("subscribe:orders", markets).await;
    let expected = json!({
        "x": [{"size": 1}], "y": [{"size": 3}], "$ne": [{"size": 4}], "{\"$ne\":\"\"}": [],
    });
    assert_eq!(answer["snapshots"], expected, "{answer}");
    let object = json!({"market": {"$ne": ""}});
    let answer = alice.ask("subscribe:orders", object).await;
    assert_eq!(answer["error"]["code"], "invalid_params", "{answer}");
}

/// The whole way is slow here; what happens meanwhile comes after the answer.
#[tokio::test]
async fn come_before_what_happens_while_they_are_read() {
    let mongod = Mongod::replica_set().await;
    let node = node(&mongod.uri("app")).start().await;
    let session = node.session("alice").await;
    seen(&node, true).await;
    let (mut client, _) = EngineWs::open(node.public(), "/socket.io/").await;
    client.send(format!("40{}", session.auth())).await;
    assert!(client.text_past_pings().await.starts_with("40{"));
    let slow = Duration::from_millis(700);
    mongod.fail(Fail::commands(["find"]).after(slow)).await;
    client.send("420[\"subscribe:trades\"]".to_owned()).await;
    client.send("421[\"nothing\"]".to_owned()).await;
    let first = client.text_past_pings().await;
    assert!(first.starts_with("431["), "others are answered: {first}");
    for n in 0..3 {
        node.trade("alice", json!({"n": n})).await;
    }
    let answer = client.text_past_pings().await;
    assert!(answer.starts_with("430[{\"ok\":true"), "{answer}");
    for n in 0..3 {
        let event = client.text_past_pings().await;
        let expected = format!("42[\"trade:executed\",{{\"n\":{n}}}");
        assert!(event.starts_with(&expected), "{event}");
    }
    mongod.heal().await;
}

/// Writes to MongoDB and emits, one after the other, while clients subscribe.
#[tokio::test]
async fn and_later_events_have_no_gap_between() {
    const TRADES: i32 = 120;
    let mongo = Mongod::shared().await;
    let node = node(mongo.uri()).start().await;
    let session = node.session("alice").await;
    let trades = mongo.database().collection("trades");
    let writing = async {
        for n in 0..TRADES {
            let trade_row = doc! { "_id": n, "userId": "alice" };
            trades.insert_one(trade_row).await.expect("MongoDB writes");
            node.trade("alice", json!({"n": n})).await;
        }
    };
    let reading = async {
        let mut found = Vec::new();
        for turn in 0..10 {
            tokio::time::sleep(Duration::from_millis(7 * turn)).await;
            let mut client = node.connected(&session).await;
            let answer = client.subscribe("trades", Value::Null).await;
            found.push((client, answer));
        }
        found
    };
    let ((), found) = tokio::join!(writing, reading);
    for (mut client, answer) in found {
        let snapshot = answer["snapshot"].as_array().expect("a list");
        let mut next = snapshot
            .first()
            .map_or(0, |newest| newest["_id"].as_i64().expect("a number") + 1);
        while next < i64::from(TRADES) {
            let event = client.expect("trade:executed").await;
            let n = event.args[0]["n"].as_i64().expect("a number");
            assert!(
                n <= next,
                "after {next} of the snapshot and events came {n}"
            );
            next = next.max(n + 1);
        }
    }
}

#[tokio::test]
async fn that_cannot_be_read_undo_the_subscription() {
    let mongod = Mongod::replica_set().await;
    let node = node(&mongod.uri("app"))
        .config("limits.subscriptions_per_user", 1)
        .config("mongodb.timeout", "500ms")
        .start()
        .await;
    let mut alice = node.client_of("alice").await;
    mongod.fail(Fail::commands(["find"]).with_code(8)).await;
    let answer = alice.ask("subscribe:trades", Value::Null).await;
    assert_eq!(answer["error"]["code"], "unavailable", "{answer}");
    seen(&node, false).await;
    node.trade("alice", json!({"n": 1})).await;
    alice.silent_for(SILENCE).await;
    mongod.heal().await;
    // The failed one is not counted.
    alice.subscribe("portfolio", Value::Null).await;
    seen(&node, true).await;

    // A server that hangs costs its deadline, and only those who ask it.
    mongod.freeze();
    let asking = alice.ask("subscribe:portfolio", Value::Null);
    let answer = tokio::time::timeout(Duration::from_secs(5), asking).await;
    let answer = answer.expect("there is a deadline");
    assert_eq!(answer["error"]["code"], "unavailable", "{answer}");
    mongod.thaw();
    // It had been subscribed to before, and still is.
    let cash = json!({"cash": 1});
    node.post("users/alice/portfolio", cash).await;
    alice.expect("portfolio:updated").await;
}

#[tokio::test]
async fn larger_than_a_client_may_be_sent_are_refused() {
    let mongo = Mongod::shared().await;
    let large = doc! { "userId": "alice", "text": "x".repeat(600_000) };
    write(&mongo.database(), "trades", [large]).await;
    let node = node(mongo.uri()).start().await;
    let mut alice = node.client_of("alice").await;
    let answer = alice.ask("subscribe:trades", Value::Null).await;
    assert_eq!(answer["error"]["code"], "too_large", "{answer}");
    let answer = alice.ask("subscribe:portfolio", Value::Null).await;
    assert_eq!(answer["ok"], true, "it is still there: {answer}");
}

/// Mongoose stores a reference to a user as an ObjectId.
#[tokio::test]
async fn find_a_user_whose_id_is_an_object_id_or_a_number() {
    let mongo = Mongod::shared().await;
    let id = ObjectId::new();
    let trades = [
        doc! { "userId": id },
        doc! { "userId": id.to_hex() },
        doc! { "userId": 42 },
    ];
    write(&mongo.database(), "trades", trades).await;
    let node = node(mongo.uri()).start().await;
    for (user, count) in [(id.to_hex(), 2), ("42".into(), 1), ("042".into(), 0)] {
        let mut client = node.client_of(&user).await;
        let answer = client.ask("subscribe:trades", Value::Null).await;
        assert_eq!(
            answer["snapshot"].as_array().map(Vec::len),
            Some(count),
            "{user}"
        );
    }
}
