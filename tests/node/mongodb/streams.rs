//! Tests that MongoDB changes become events exactly once and in order, across restarts of the node
//! or MongoDB.

use std::time::Duration;

use mongodb::Database;
use mongodb::bson::{Document, doc};
use serde_json::{Value, json};
use tidings_tests::mongod::FailPoint;
use tidings_tests::{
    EXPECT_NOTHING_DURATION, Mongod, NodeBuilder, RunningNode, SioClient, eventually,
};

use super::support::{
    fetch_health_status, fetch_mongodb_health, insert_documents, mongodb_timeout_text,
    wait_for_mongodb_health,
};

const CHANGE_STREAMS_TOML: &str = r#"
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
events = [{ name = "portfolio:closed", operations = ["insert"], filter = ["status=closed"] }]
room = "portfolio:{owner.id}"
"#;

fn build_node_with_change_streams(uri: &str) -> NodeBuilder {
    NodeBuilder::new()
        .with_setting("mongodb.uri", uri)
        .with_setting("mongodb.timeout", mongodb_timeout_text())
        .toml_tables(CHANGE_STREAMS_TOML)
}

/// Waits until the node is reading both configured change streams and has persisted a resume token
/// for each.
async fn wait_until_change_streams_run(node: &RunningNode, database: &Database) {
    let rows = database.collection::<Document>("tidings_leases");
    eventually("the streams are read", async || {
        let view = fetch_mongodb_health(node).await;
        let streams = view["streams"].as_array().cloned().unwrap_or_default();
        let started = rows.count_documents(doc! { "token": { "$exists": true } });
        streams.len() == 2
            && streams.iter().all(|stream| stream["reading"] == true)
            && started.await.is_ok_and(|started| started == 2)
    })
    .await;
}

async fn fetch_change_stream_health(node: &RunningNode, name: &str) -> Value {
    let view = fetch_mongodb_health(node).await;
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

async fn connect_and_subscribe_alice(node: &RunningNode) -> SioClient {
    let mut alice = node.connect_with_new_session("alice").await;
    for channel in ["trades", "portfolio"] {
        alice.subscribe(channel, Value::Null).await;
    }
    alice
}

async fn expect_trades(client: &mut SioClient, numbers: std::ops::Range<i32>) {
    for n in numbers {
        let event = client.expect_event("trade:executed").await;
        assert_eq!(event.args[0], json!({"n": n}));
    }
}

#[tokio::test]
async fn changes_are_emitted_to_rooms_named_by_documents() {
    let mongo = Mongod::new_database_on_shared_server().await;
    let database = mongo.database();
    let node = build_node_with_change_streams(mongo.uri()).start().await;
    wait_until_change_streams_run(&node, &database).await;
    let mut alice = connect_and_subscribe_alice(&node).await;
    let others = [
        doc! { "_id": "failed", "n": 0, "userId": "alice", "status": "failed" },
        doc! { "_id": "nobody's", "n": 0, "status": "executed" },
        doc! { "_id": "bob's", "n": 0, "userId": "bob", "status": "executed" },
    ];
    insert_documents(&database, "trades", others).await;
    insert_trade(&database, 1).await;
    expect_trades(&mut alice, 1..2).await;
    assert_eq!(
        fetch_change_stream_health(&node, "executed").await["skipped"],
        1
    );

    let portfolios = database.collection::<Document>("portfolios");
    let portfolio = doc! { "_id": 1, "owner": { "id": "alice" }, "cash": 5_i64 };
    insert_documents(&database, "portfolios", [portfolio]).await;
    let event = alice.expect_event("portfolio:updated").await;
    let expected = json!({"_id": 1, "owner": {"id": "alice"}, "cash": 5});
    assert_eq!(event.args[0], expected);
    let change = doc! { "$set": { "cash": 6.5 } };
    let changed = portfolios.update_one(doc! { "_id": 1 }, change).await;
    changed.expect("MongoDB writes");
    let event = alice.expect_event("portfolio:updated").await;
    assert_eq!(
        event.args[0]["cash"], 6.5,
        "expected the full document: {event:?}"
    );
    assert_eq!(event.args[0]["owner"]["id"], "alice");
    alice.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
}

#[tokio::test]
async fn event_name_depends_on_operation_and_filter() {
    let mongo = Mongod::new_database_on_shared_server().await;
    let database = mongo.database();
    let node = build_node_with_change_streams(mongo.uri()).start().await;
    wait_until_change_streams_run(&node, &database).await;
    let mut alice = connect_and_subscribe_alice(&node).await;
    let portfolio = |status: &str| doc! { "owner": { "id": "alice" }, "status": status };
    insert_documents(&database, "portfolios", ["open", "closed"].map(portfolio)).await;
    let portfolios = database.collection::<Document>("portfolios");
    let replaced = portfolios.replace_one(portfolio("open"), portfolio("closed"));
    replaced.await.expect("MongoDB writes");
    for (name, status) in [
        ("portfolio:updated", "open"),
        ("portfolio:closed", "closed"),
        ("portfolio:updated", "closed"),
    ] {
        assert_eq!(alice.expect_event(name).await.args[0]["status"], status);
    }
}

#[tokio::test]
async fn changes_during_downtime_are_emitted_after_restart() {
    let mongo = Mongod::new_database_on_shared_server().await;
    let database = mongo.database();
    let mut node = build_node_with_change_streams(mongo.uri()).start().await;
    wait_until_change_streams_run(&node, &database).await;
    let session = node.create_session("alice").await;
    let mut client = connect_and_subscribe_alice(&node).await;
    let mut next = 0;
    for killed in [true, false] {
        for n in next..next + 10 {
            insert_trade(&database, n).await;
        }
        expect_trades(&mut client, next..next + 10).await;
        let recovery = client.recovery_token();
        drop(client);
        match killed {
            true => node.force_kill(),
            false => assert!(
                node.terminate_and_wait().await.success(),
                "{}",
                node.log_output()
            ),
        }
        for n in next + 10..next + 20 {
            insert_trade(&database, n).await;
        }
        node.start_again().await;
        client = node.reconnect_client(&session, &recovery).await;
        assert!(client.is_recovered());
        expect_trades(&mut client, next + 10..next + 20).await;
        next += 20;
    }
    client.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
}

#[tokio::test]
async fn stream_survives_mongodb_step_down_and_crash() {
    let mut mongod = Mongod::start_replica_set().await;
    let database = mongod.database("app").await;
    let node = build_node_with_change_streams(&mongod.uri("app"))
        .start()
        .await;
    wait_until_change_streams_run(&node, &database).await;
    let mut alice = connect_and_subscribe_alice(&node).await;
    insert_trade(&database, 0).await;
    expect_trades(&mut alice, 0..1).await;
    mongod.step_down_from_primary(Duration::from_secs(1)).await;
    insert_trade(&database, 1).await;
    expect_trades(&mut alice, 1..2).await;
    mongod.force_kill();
    wait_for_mongodb_health(&node, false).await;
    mongod.start_after_stop().await;
    insert_trade(&database, 2).await;
    expect_trades(&mut alice, 2..3).await;
    wait_for_mongodb_health(&node, true).await;
}

#[tokio::test]
async fn lost_change_history_is_reported() {
    let mongod = Mongod::start_replica_set().await;
    let database = mongod.database("app").await;
    let mut node = build_node_with_change_streams(&mongod.uri("app"))
        .start()
        .await;
    wait_until_change_streams_run(&node, &database).await;
    assert_eq!(fetch_health_status(&node).await, "ok");
    assert!(
        node.terminate_and_wait().await.success(),
        "{}",
        node.log_output()
    );
    // Error 286 is ChangeStreamHistoryLost.
    mongod
        .enable_fail_point(FailPoint::commands(["aggregate"]).with_error_code(286))
        .await;
    node.start_again().await;
    eventually("the lost history is reported", async || {
        fetch_change_stream_health(&node, "executed").await["lost"] == 1
    })
    .await;
    node.wait_for_log("changes were missed").await;
    mongod.clear_fail_point().await;
    let mut alice = connect_and_subscribe_alice(&node).await;
    // The stream restarts from the present, so keep inserting until a change gets through.
    for n in 0..100 {
        insert_trade(&database, n).await;
        if fetch_change_stream_health(&node, "executed").await["emitted"] != 0 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    alice.expect_event("trade:executed").await;
    let view = fetch_change_stream_health(&node, "executed").await;
    assert_eq!(view["lost"], 1, "{view}");
    assert!(view["lostAt"].is_string(), "{view}");
    assert_eq!(fetch_health_status(&node).await, "degraded");
    let rows = database.collection::<Document>("tidings_leases");
    eventually("the loss is recorded in the lease", async || {
        let row = rows.find_one(doc! { "_id": "stream:executed", "lost": 1 });
        row.await.expect("MongoDB reads").is_some()
    })
    .await;
}

#[tokio::test]
async fn clients_learn_of_a_change_too_large_for_their_room() {
    let mongo = Mongod::new_database_on_shared_server().await;
    let database = mongo.database();
    let node = build_node_with_change_streams(mongo.uri()).start().await;
    wait_until_change_streams_run(&node, &database).await;
    let session = node.create_session("alice").await;
    let mut alice = connect_and_subscribe_alice(&node).await;
    let portfolio = |text: &str| doc! { "owner": { "id": "alice" }, "text": text };
    insert_documents(&database, "portfolios", [portfolio("before")]).await;
    alice.expect_event("portfolio:updated").await;

    insert_documents(&database, "portfolios", [portfolio(&"x".repeat(9 << 20))]).await;
    alice.wait_for_disconnect().await;
    let mut alice = node
        .reconnect_client(&session, &alice.recovery_token())
        .await;
    assert!(!alice.is_recovered());

    alice.subscribe("portfolio", Value::Null).await;
    insert_documents(&database, "portfolios", [portfolio("after")]).await;
    let event = alice.expect_event("portfolio:updated").await;
    assert_eq!(event.args[0]["text"], "after");
}

/// A resume token has the `_id` in hexadecimal. MongoDB 8.0 fails a stream with error 10334 at an
/// event above 16,793,600 bytes.
#[tokio::test]
async fn change_above_the_size_limit_is_skipped_alone() {
    let mongo = Mongod::new_database_on_shared_server().await;
    let database = mongo.database();
    let node = build_node_with_change_streams(mongo.uri()).start().await;
    wait_until_change_streams_run(&node, &database).await;
    let mut alice = connect_and_subscribe_alice(&node).await;
    for (n, id_bytes) in [(0, 12), (-1, 9_000)] {
        let (id, text) = (
            "i".repeat(id_bytes),
            "x".repeat((16 << 20) - id_bytes - 100),
        );
        let trade =
            doc! { "_id": id, "n": n, "userId": "alice", "status": "executed", "text": text };
        insert_documents(&database, "trades", [trade]).await;
    }
    insert_trade(&database, 1).await;
    expect_trades(&mut alice, 0..2).await;
    let view = fetch_change_stream_health(&node, "executed").await;
    assert_eq!(view["skipped"], 1, "{view}");
    assert_eq!(view["lost"], 0, "{view}");
}

/// Checks that updating a 9 MB document does not block the change stream. A change event with both
/// the full document and its update description would exceed MongoDB's size limit.
#[tokio::test]
async fn large_documents_do_not_block_stream() {
    let mongo = Mongod::new_database_on_shared_server().await;
    let database = mongo.database();
    let node = NodeBuilder::new()
        .with_setting("mongodb.uri", mongo.uri())
        .toml_tables(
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
        fetch_change_stream_health(&node, "large").await["reading"] == true
    })
    .await;
    let mut alice = connect_and_subscribe_alice(&node).await;
    let trades = database.collection::<Document>("trades");
    for change in [
        doc! { "$set": { "n": 2, "text": "x".repeat(9 << 20) } },
        doc! { "$set": { "n": 3 }, "$unset": { "text": true } },
    ] {
        let changed = trades.update_one(doc! { "_id": 1 }, change).await;
        changed.expect("MongoDB writes");
        alice.expect_event("trade:executed").await;
    }
    assert_eq!(fetch_change_stream_health(&node, "large").await["lost"], 0);
}

#[tokio::test]
async fn mongodb_without_replica_set_is_reported_once_per_stream() {
    let mongod = Mongod::start_standalone().await;
    let node = build_node_with_change_streams(&mongod.uri("app"))
        .start()
        .await;
    eventually("health reports the missing replica set", async || {
        let view = fetch_mongodb_health(&node).await;
        view["message"].to_string().contains("not a replica set")
    })
    .await;
    eventually("both streams log the error", async || {
        node.log_output()
            .matches("cannot open the change stream")
            .count()
            == 2
    })
    .await;
    // Wait longer than the retry delay of a broken stream.
    tokio::time::sleep(Duration::from_secs(2)).await;
    for name in ["executed", "portfolios"] {
        assert_eq!(
            fetch_change_stream_health(&node, name).await["reading"],
            false
        );
    }
    wait_for_mongodb_health(&node, false).await;
    node.wait_for_log_count("cannot open the change stream", 2)
        .await;
    let log = node.log_output();
    assert_eq!(
        log.matches("cannot open the change stream").count(),
        2,
        "{log}"
    );
    assert!(!log.contains("the stream broke off"), "{log}");
}
