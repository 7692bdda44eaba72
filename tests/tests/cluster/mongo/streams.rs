//! Tests of MongoDB change streams in a cluster: one node reads each stream, with failover when it
//! dies.

use std::time::Duration;

use mongodb::bson::{Document, doc};
use serde_json::{Value, json};
use tidings_tests::{Cluster, Mongod, RunningCluster, SILENCE_PERIOD, eventually};

const STREAM_CONFIG: &str = "[[mongodb.streams]]\nname = \"trades\"\ncollection = \"trades\"\n\
                      event = \"trade:executed\"\nroom = \"trades:{userId}\"\n";

/// A recoverable room and a live one, both with a snapshot.
const CHANNELS_CONFIG: &str = r#"
[channels.trades]
rooms = ["trades:{user}"]
class = "recoverable"
snapshot = { collection = "trades", filter = ["userId={user}"], sort = ["-_id"], limit = 1 }
[channels.ticks]
rooms = ["ticks:{user}"]
snapshot = { collection = "ticks", filter = ["userId={user}"], sort = ["-_id"], limit = 1 }
"#;

async fn three_nodes(uri: &str) -> RunningCluster {
    Cluster::of(["a", "b", "c"])
        .config("mongodb.uri", uri)
        .tables(CHANNELS_CONFIG)
        .tables(STREAM_CONFIG)
        .start()
        .await
}

/// Returns the nodes that are reading the stream.
async fn readers(cluster: &RunningCluster, among: &[&'static str]) -> Vec<&'static str> {
    let mut readers = Vec::new();
    for name in among {
        let node = &cluster[*name];
        let health = node.health().await;
        if health["mongodb"]["streams"][0]["reading"] == true {
            readers.push(*name);
        }
    }
    readers
}

/// Waits until exactly one node reads the stream, and returns its name.
async fn wait_for_reader(cluster: &RunningCluster, among: &[&'static str]) -> &'static str {
    eventually("exactly one node reads the stream", async || {
        readers(cluster, among).await.len() == 1
    })
    .await;
    readers(cluster, among).await[0]
}

#[tokio::test]
async fn stream_fails_over_when_reader_is_killed() {
    assert_reader_failover(true).await;
}

#[tokio::test]
async fn a_busy_stream_is_released_when_its_reader_drains() {
    assert_reader_failover(false).await;
}

async fn assert_reader_failover(is_killed: bool) {
    const TRADES: i32 = 150;
    let mongo = Mongod::shared().await;
    let mut cluster = three_nodes(mongo.uri()).await;
    cluster.wait_for_slot_owners(&["a", "b", "c"]).await;
    let names = cluster.names();
    let first = wait_for_reader(&cluster, &names).await;
    let rows = mongo.database().collection::<Document>("tidings_leases");
    eventually("the lease has a resume token", async || {
        let count = rows.count_documents(doc! { "token": { "$exists": true } });
        count.await.is_ok_and(|count| count == 1)
    })
    .await;
    let others: Vec<_> = names.into_iter().filter(|name| *name != first).collect();
    let mut clients = Vec::new();
    for name in &others {
        let mut client = cluster[*name].connect_as("alice").await;
        let reply = client.call("subscribe:trades", Value::Null).await;
        assert_eq!(reply["snapshot"], json!([]), "{reply}");
        clients.push(client);
    }
    let trades = mongo.database().collection("trades");
    let writing = tokio::spawn(async move {
        for n in 0..TRADES {
            let trade = doc! { "_id": n, "userId": "alice" };
            trades.insert_one(trade).await.expect("failed to insert");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    tokio::time::sleep(Duration::from_millis(500)).await;
    if is_killed {
        cluster[first].kill9();
    } else {
        let status = cluster[first].term().await;
        assert!(status.success(), "{}", cluster[first].log());
        // The lease was released rather than left to expire.
        let lease = rows
            .find_one(doc! {})
            .await
            .expect("failed to read the lease")
            .expect("a lease");
        let holder = lease.get_str("holder").expect("a holder");
        assert!(
            lease.get_bool("free").is_ok_and(|free| free) || !holder.starts_with(first),
            "{lease}"
        );
    }
    writing.await.expect("writer task failed");
    for client in &mut clients {
        for n in 0..TRADES {
            let event = client.expect("trade:executed").await;
            assert_eq!(event.args[0]["_id"], n, "{event:?}");
        }
        client.assert_silent_for(SILENCE_PERIOD).await;
    }
    assert_ne!(wait_for_reader(&cluster, &others).await, first);
}

/// Writes to MongoDB and emits on one node, while clients subscribe on another.
#[tokio::test]
async fn no_gap_between_snapshot_and_live_events_across_nodes() {
    const TICKS: i64 = 150;
    let mongo = Mongod::shared().await;
    let cluster = three_nodes(mongo.uri()).await;
    let ticks = mongo.database().collection("ticks");
    let writing = async {
        for n in 0..TICKS {
            let tick = doc! { "_id": n, "userId": "alice" };
            ticks.insert_one(tick).await.expect("failed to insert");
            let emit = json!({"room": "ticks:alice", "event": "tick", "data": n});
            cluster["a"].emit(emit).await;
        }
    };
    let reading = async {
        let mut found = Vec::new();
        for turn in 0..12_u64 {
            tokio::time::sleep(Duration::from_millis(5 * turn)).await;
            let mut client = cluster["b"].connect_as("alice").await;
            let reply = client.subscribe("ticks", Value::Null).await;
            found.push((client, reply));
        }
        found
    };
    let ((), found) = tokio::join!(writing, reading);
    for (mut client, reply) in found {
        let newest = reply["snapshot"][0]["_id"].as_i64();
        let mut next = newest.map_or(0, |newest| newest + 1);
        while next < TICKS {
            let n = client.expect("tick").await.args[0].as_i64();
            let n = n.expect("a number");
            assert!(n <= next, "gap: expected at most {next}, got {n}");
            next = next.max(n + 1);
        }
    }
}
