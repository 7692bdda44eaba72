//! Tests that filtered change streams lose nothing across restarts, elections and bulk writes. What
//! a filter should match is taken from MongoDB's own queries.

use std::time::Duration;

use futures_util::TryStreamExt;
use mongodb::Database;
use mongodb::bson::{Bson, Decimal128, Document, doc};
use serde_json::Value;
use tidings_tests::mongod::FailPoint;
use tidings_tests::{Mongod, NodeBuilder, RunningNode, eventually_within};

use super::support::{fetch_mongodb_health, insert_documents};

const CHANGE_STREAM_TIMEOUT: Duration = Duration::from_secs(90);

fn change_stream_toml(operation: &str, filter: &str) -> String {
    format!(
        "[[mongodb.streams]]\nname = 's'\ncollection = 'trades'\noperations = ['{operation}']\n\
         filter = ['{filter}']\nevent = 'e'\nroom = 'trades:ann'\nfields = ['_id']"
    )
}

async fn start_node_with_change_stream(
    uri: &str,
    stream: &str,
    database: &Database,
) -> RunningNode {
    let node = NodeBuilder::new()
        .with_setting("mongodb.uri", uri)
        .toml_tables(stream);
    let node = node.start().await;
    let leases = database.collection::<Document>("tidings_leases");
    eventually_within(
        CHANGE_STREAM_TIMEOUT,
        "the stream has a resume token",
        async || {
            let started = leases.find_one(doc! { "token": { "$exists": true } }).await;
            started.is_ok_and(|lease| lease.is_some())
        },
    )
    .await;
    node
}

/// Waits for the last of the `expected` ids, then asserts that the room's history holds exactly
/// those ids, in order.
async fn expect_emitted_ids(node: &RunningNode, expected: &[i64]) {
    let ids = async || {
        let history = node
            .api_get("/api/v1/rooms/trades:ann/history?limit=1000")
            .await;
        let events = history["events"].as_array().into_iter().flatten();
        let id = |event: &Value| event["args"][0]["_id"].as_i64();
        events.filter_map(id).collect::<Vec<_>>()
    };
    eventually_within(
        CHANGE_STREAM_TIMEOUT,
        "the last change is emitted",
        async || ids().await.last() == expected.last(),
    )
    .await;
    assert_eq!(ids().await, expected);
    assert_eq!(fetch_mongodb_health(node).await["streams"][0]["lost"], 0);
}

async fn set_trade_status(database: &Database, filter: Document, status: &str) {
    let trades = database.collection::<Document>("trades");
    let change = doc! { "$set": { "status": status } };
    // An election may interrupt the update. It is idempotent, so retry.
    eventually_within(CHANGE_STREAM_TIMEOUT, "MongoDB writes", async || {
        let written = trades.update_many(filter.clone(), change.clone()).await;
        written.is_ok()
    })
    .await;
}

/// Checks that a filtered change stream emits every matching change across elections, node restarts
/// and bulk writes. MongoDB cannot resume after a change that the stream's pipeline no longer
/// matches (SERVER-67677).
#[tokio::test]
#[ignore = "a soak test; tests/run --long runs it"]
async fn no_change_is_lost_across_elections_restarts_and_bulk_writes() {
    let members = Mongod::start_three_member_replica_set().await;
    let hosts = members.each_ref().map(Mongod::address).join(",");
    let uri = format!("mongodb://{hosts}/app?replicaSet=rs0");
    let client = mongodb::Client::with_uri_str(&uri).await;
    let database = client.expect("a client").database("app");
    insert_documents(&database, "trades", (0..2_000).map(|n| doc! { "_id": n })).await;
    // Options in the application's connection string must not break the stream.
    let options =
        "compressors=zlib&w=0&readConcernLevel=linearizable&readPreference=secondary&maxPoolSize=1";
    let stream = change_stream_toml("update", "status=executed");
    let mut node =
        start_node_with_change_stream(&format!("{uri}&{options}"), &stream, &database).await;
    let mut executed = Vec::new();
    for (round, member) in members.iter().rev().enumerate() {
        let is_restart = round != 1;
        if is_restart {
            assert!(
                node.terminate_and_wait().await.success(),
                "{}",
                node.log_output()
            );
        }
        let next = executed.len() as i64;
        set_trade_status(&database, doc! { "_id": { "$lt": next } }, "settled").await;
        let writing = async {
            set_trade_status(
                &database,
                doc! { "_id": { "$gte": 100 } },
                &format!("bulk {round}"),
            )
            .await;
            for id in next..next + 10 {
                set_trade_status(&database, doc! { "_id": id }, "executed").await;
            }
        };
        tokio::join!(writing, member.step_up_to_primary());
        executed.extend(next..next + 10);
        if is_restart {
            node.start_again().await;
        }
        expect_emitted_ids(&node, &executed).await;
    }
}

#[tokio::test]
async fn stream_resumes_even_if_new_filter_excludes_last_change() {
    let mongo = Mongod::new_database_on_shared_server().await;
    let database = mongo.database();
    let trade = |id: i32| doc! { "_id": id, "status": "executed" };
    let mut node = start_node_with_change_stream(
        mongo.uri(),
        &change_stream_toml("insert", "status=executed"),
        &database,
    )
    .await;
    let inserts = database.collection::<Document>("trades");
    let mut inserts = inserts.watch().await.expect("a stream");
    insert_documents(&database, "trades", [trade(1)]).await;
    expect_emitted_ids(&node, &[1]).await;
    assert!(
        node.terminate_and_wait().await.success(),
        "{}",
        node.log_output()
    );
    // Store the resume token as if the node had stopped right after that change.
    let token = inserts
        .try_next()
        .await
        .expect("read change stream")
        .expect("a change")
        .id;
    let token = mongodb::bson::serialize_to_bson(&token).expect("a document");
    let leases = database.collection::<Document>("tidings_leases");
    let stored = leases.update_one(doc! {}, doc! { "$set": { "token": token } });
    stored.await.expect("MongoDB writes");
    insert_documents(&database, "trades", [doc! { "_id": 2 }]).await;
    set_trade_status(&database, doc! { "_id": 2 }, "executed").await;
    node.replace_toml_tables(&change_stream_toml("update", "status=executed"));
    node.start_again().await;
    expect_emitted_ids(&node, &[1, 2]).await;
}

/// Checks that the node waits for a slow change stream read and reports it as lag. A MongoDB fail
/// point simulates a long scan over unrelated writes, during which `getMore` runs but returns
/// nothing.
#[tokio::test]
async fn slow_change_stream_read_is_awaited_and_reported_as_lag() {
    let mongod = Mongod::start_replica_set().await;
    let database = mongod.database("app").await;
    let node = start_node_with_change_stream(
        &mongod.uri("app"),
        &change_stream_toml("insert", "n=1"),
        &database,
    )
    .await;
    let slow = FailPoint::commands(["getMore"]).with_delay(Duration::from_secs(8));
    mongod.enable_fail_point(slow).await;
    let lag = async || fetch_mongodb_health(&node).await["streams"][0]["lagSeconds"].as_u64();
    eventually_within(
        CHANGE_STREAM_TIMEOUT,
        "the stream reports lag",
        async || lag().await >= Some(7),
    )
    .await;
    insert_documents(&database, "trades", [doc! { "_id": 1, "n": 1 }]).await;
    mongod.clear_fail_point().await;
    expect_emitted_ids(&node, &[1]).await;
    eventually_within(CHANGE_STREAM_TIMEOUT, "the stream catches up", async || {
        lag().await <= Some(3)
    })
    .await;
    assert!(
        !node.log_output().contains("the stream broke off"),
        "{}",
        node.log_output()
    );
}

#[tokio::test]
async fn stream_filter_agrees_with_mongodb_find() {
    let mongo = Mongod::new_database_on_shared_server().await;
    let database = mongo.database();
    let node = start_node_with_change_stream(
        mongo.uri(),
        &change_stream_toml("insert", "a.0.b:int=7"),
        &database,
    )
    .await;
    let decimal: Decimal128 = "7.00".parse().expect("a decimal");
    let leaves: [Bson; 8] = [
        7.into(),
        7_i64.into(),
        7.0.into(),
        decimal.into(),
        7.5.into(),
        "7".into(),
        Bson::Null,
        true.into(),
    ];
    let mut rng = fastrand::Rng::with_seed(1);
    let trades = (0..400).map(|id| {
        let mut value = leaves[rng.usize(..leaves.len())].clone();
        for name in ["b", "0"] {
            if rng.u8(..3) == 0 {
                value = vec![Bson::from(1), value].into();
            }
            value = match name == "0" && rng.bool() {
                true => vec![value].into(),
                false => doc! { name: value }.into(),
            };
        }
        if rng.u8(..3) == 0 {
            value = vec![value].into();
        }
        doc! { "_id": id, "a": value }
    });
    let last = doc! { "_id": 400, "a": [{ "b": 7 }] };
    insert_documents(
        &database,
        "trades",
        trades.chain([last]).collect::<Vec<_>>(),
    )
    .await;
    let trades = database.collection::<Document>("trades");
    let found = trades
        .find(doc! { "a.0.b": 7 })
        .sort(doc! { "_id": 1 })
        .await;
    let found: Vec<Document> = found
        .expect("run query")
        .try_collect()
        .await
        .expect("read cursor");
    let ids: Vec<i64> = found
        .iter()
        .map(|it| it.get_i32("_id").expect("an id").into())
        .collect();
    assert!((50..350).contains(&ids.len()), "{}", ids.len());
    expect_emitted_ids(&node, &ids).await;
}
