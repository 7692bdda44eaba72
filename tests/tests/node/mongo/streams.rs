//! Tests that MongoDB changes become events exactly once and in order, across restarts of the node
//! or MongoDB.

use std::time::Duration;

use mongodb::Database;
use mongodb::bson::{Document, doc};
use serde_json::{Value, json};
use tidings_tests::mongod::FailPoint;
use tidings_tests::{Mongod, Node, RunningNode, SILENCE_PERIOD, SioClient, eventually};

use super::support::{insert_documents, mongodb_health, node_status, wait_for_mongodb_health};

const STREAMS_CONFIG: &str = r#"
[[mongodb.streams]]
name = "executed"
collection = "trades"
filter = ["status=executed"]
event = "trade:executed"
room = "trades:{userId}"
fields = ["n"]

[[mongodb.streams]]
name = "portfolios"
collection = "portfolios"
operations = ["insert", "update", "replace"]
event = "portfolio:updated"
room = "portfolio:{owner.id}"
"#;

fn node(uri: &str) -> Node {
    Node::new()
        .config("mongodb.uri", uri)
        .config("mongodb.timeout", "1s")
        .tables(STREAMS_CONFIG)
}

/// Waits until the node is reading both streams and has persisted a resume token for each.
async fn wait_until_streaming(node: &RunningNode, database: &Database) {
    let rows = database.collection::<Document>("tidings_leases");
    eventually("the streams are read", async || {
        let view = mongodb_health(node).await;
        let streams = view["streams"].as_array().cloned().unwrap_or_default();
        let started = rows.count_documents(doc! { "token": { "$exists": true } });
        streams.len() == 2
            && streams.iter().all(|stream| stream["reading"] == true)
            && started.await.is_ok_and(|started| started == 2)
    })
    .await;
}

async fn stream_health(node: &RunningNode, name: &str) -> Value {
    let view = mongodb_health(node).await;
    let streams = view["streams"].as_array().cloned().unwrap_or_default();
    let found = streams
        .into_iter()
        .find(|stream_health| stream_health["name"] == name);
    found.unwrap_or_else(|| panic!("no stream {name} in {view}"))
}

async fn insert_trade(database: &Database, n: i32) {
    let trade = doc! { "_id": n, "n": n, "userId": "alice", "status": "executed" };
    insert_documents(database, "trades", [trade]).await;
}

async fn alice(node: &RunningNode) -> SioClient {
    let mut alice = node.connect_new_session("alice").await;
    for channel in ["trades", "portfolio"] {
        alice.subscribe(channel, Value::Null).await;
    }
    alice
}

async fn expect_trades(client: &mut SioClient, numbers: std::ops::Range<i32>) {
    for n in numbers {
        let event = client.expect("trade:executed").await;
        assert_eq!(event.args[0], json!({"n": n}));
    }
}

#[tokio::test]
async fn changes_are_emitted_to_rooms_named_by_documents() {
    let mongo = Mongod::shared().await;
    let database = mongo.database();
    let node = node(mongo.uri()).start().await;
    wait_until_streaming(&node, &database).await;
    let mut alice = alice(&node).await;
    let others = [
        doc! { "_id": "failed", "n": 0, "userId": "alice", "status": "failed" },
        doc! { "_id": "nobody's", "n": 0, "status": "executed" },
        doc! { "_id": "bob's", "n": 0, "userId": "bob", "status": "executed" },
    ];
    insert_documents(&database, "trades", others).await;
    insert_trade(&database, 1).await;
    expect_trades(&mut alice, 1..2).await;
    assert_eq!(stream_health(&node, "executed").await["skipped"], 1);

    let portfolios = database.collection::<Document>("portfolios");
    let portfolio = doc! { "_id": 1, "owner": { "id": "alice" }, "cash": 5_i64 };
    insert_documents(&database, "portfolios", [portfolio]).await;
    let event = alice.expect("portfolio:updated").await;
    let expected = json!({"_id": 1, "owner": {"id": "alice"}, "cash": 5});
    assert_eq!(event.args[0], expected);
    let change = doc! { "$set": { "cash": 6.5 } };
    let changed = portfolios.update_one(doc! { "_id": 1 }, change).await;
    changed.expect("MongoDB writes");
    let event = alice.expect("portfolio:updated").await;
    assert_eq!(
        event.args[0]["cash"], 6.5,
        "expected the full document: {event:?}"
    );
    assert_eq!(event.args[0]["owner"]["id"], "alice");
    alice.assert_silent_for(SILENCE_PERIOD).await;
}

#[tokio::test]
async fn changes_during_downtime_are_emitted_after_restart() {
    let mongo = Mongod::shared().await;
    let database = mongo.database();
    let mut node = node(mongo.uri()).start().await;
    wait_until_streaming(&node, &database).await;
    let session = node.session("alice").await;
    let mut client = alice(&node).await;
    let mut next = 0;
    for killed in [true, false] {
        for n in next..next + 10 {
            insert_trade(&database, n).await;
        }
        expect_trades(&mut client, next..next + 10).await;
        let recovery = client.recovery();
        drop(client);
        match killed {
            true => node.kill9(),
            false => assert!(node.term().await.success(), "{}", node.log()),
        }
        for n in next + 10..next + 20 {
            insert_trade(&database, n).await;
        }
        node.start_again().await;
        client = node.reconnect(&session, &recovery).await;
        assert!(client.recovered());
        expect_trades(&mut client, next + 10..next + 20).await;
        next += 20;
    }
    client.assert_silent_for(SILENCE_PERIOD).await;
}

#[tokio::test]
async fn stream_survives_mongodb_step_down_and_crash() {
    let mut mongod = Mongod::replica_set().await;
    let database = mongod.database("app").await;
    let node = node(&mongod.uri("app")).start().await;
    wait_until_streaming(&node, &database).await;
    let mut alice = alice(&node).await;
    insert_trade(&database, 0).await;
    expect_trades(&mut alice, 0..1).await;
    mongod.step_down(Duration::from_secs(1)).await;
    insert_trade(&database, 1).await;
    expect_trades(&mut alice, 1..2).await;
    mongod.kill9();
    wait_for_mongodb_health(&node, false).await;
    mongod.start_again().await;
    insert_trade(&database, 2).await;
    expect_trades(&mut alice, 2..3).await;
    wait_for_mongodb_health(&node, true).await;
}

#[tokio::test]
async fn lost_change_history_is_reported() {
    let mongod = Mongod::replica_set().await;
    let database = mongod.database("app").await;
    let mut node = node(&mongod.uri("app")).start().await;
    wait_until_streaming(&node, &database).await;
    assert_eq!(node_status(&node).await, "ok");
    assert!(node.term().await.success(), "{}", node.log());
    // Error 286 is ChangeStreamHistoryLost.
    mongod
        .fail(FailPoint::commands(["aggregate"]).with_code(286))
        .await;
    node.start_again().await;
    eventually("the lost history is reported", async || {
        stream_health(&node, "executed").await["lost"] == 1
    })
    .await;
    assert!(node.log().contains("changes were missed"), "{}", node.log());
    mongod.clear_fail_point().await;
    let mut alice = alice(&node).await;
    // The stream restarts from the present, so keep inserting until a change gets through.
    for n in 0..100 {
        insert_trade(&database, n).await;
        if stream_health(&node, "executed").await["emitted"] != 0 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    alice.expect("trade:executed").await;
    let view = stream_health(&node, "executed").await;
    assert_eq!(view["lost"], 1, "{view}");
    assert!(view["lostAt"].is_string(), "{view}");
    assert_eq!(node_status(&node).await, "degraded");
    let rows = database.collection::<Document>("tidings_leases");
    let row = rows.find_one(doc! { "_id": "stream:executed", "lost": 1 });
    assert!(row.await.expect("MongoDB reads").is_some());
}

/// A change event with both the full document and its update description would exceed MongoDB's
/// size limit.
#[tokio::test]
async fn large_documents_do_not_block_stream() {
    let mongo = Mongod::shared().await;
    let database = mongo.database();
    let node = Node::new().config("mongodb.uri", mongo.uri()).tables(
        r#"
[[mongodb.streams]]
name = "large"
collection = "trades"
operations = ["update"]
event = "trade:executed"
room = "trades:{userId}"
fields = ["n"]
"#,
    );
    let node = node.start().await;
    insert_trade(&database, 1).await;
    eventually("the stream is read", async || {
        stream_health(&node, "large").await["reading"] == true
    })
    .await;
    let mut alice = alice(&node).await;
    let trades = database.collection::<Document>("trades");
    for change in [
        doc! { "$set": { "n": 2, "text": "x".repeat(9 << 20) } },
        doc! { "$set": { "n": 3 }, "$unset": { "text": true } },
    ] {
        let changed = trades.update_one(doc! { "_id": 1 }, change).await;
        changed.expect("MongoDB writes");
        alice.expect("trade:executed").await;
    }
    assert_eq!(stream_health(&node, "large").await["lost"], 0);
}

#[tokio::test]
async fn standalone_server_is_reported_once_per_stream() {
    let mongod = Mongod::standalone().await;
    let node = node(&mongod.uri("app")).start().await;
    eventually("health reports the missing replica set", async || {
        let view = mongodb_health(&node).await;
        view["message"].to_string().contains("not a replica set")
    })
    .await;
    eventually("both streams log the error", async || {
        node.log().matches("cannot open the change stream").count() == 2
    })
    .await;
    // Wait longer than the retry delay of a broken stream.
    tokio::time::sleep(Duration::from_secs(2)).await;
    for name in ["executed", "portfolios"] {
        assert_eq!(stream_health(&node, name).await["reading"], false);
    }
    wait_for_mongodb_health(&node, false).await;
    let log = node.log();
    assert_eq!(
        log.matches("cannot open the change stream").count(),
        2,
        "{log}"
    );
    assert!(!log.contains("the stream broke off"), "{log}");
}
