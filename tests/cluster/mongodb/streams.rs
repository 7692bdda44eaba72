//! Tests of MongoDB change streams in a cluster: one node reads each stream, with failover when it
//! dies.

use std::time::Duration;

use mongodb::bson::{Document, doc};
use serde_json::{Value, json};
use tidings_tests::{
    ClusterBuilder, EXPECT_NOTHING_DURATION, Mongod, RunningCluster, eventually, eventually_within,
};

const STREAM_CONFIG: &str = "[[mongodb.streams]]\nname = \"trades\"\ncollection = \"trades\"\n\
                      event = \"trade:executed\"\nroom = \"trades:{userId}\"\n";

/// Configuration of one recoverable channel and one live channel, both with a MongoDB snapshot.
const CHANNELS_CONFIG: &str = r#"
[channels.trades]
rooms = ["trades:{user}"]
class = "recoverable"
snapshot = { collection = "trades", filter = ["userId={user}"], sort = ["-_id"], limit = 1 }
[channels.ticks]
rooms = ["ticks:{user}"]
class = "live"
snapshot = { collection = "ticks", filter = ["userId={user}"], sort = ["-_id"], limit = 1 }
"#;

async fn start_three_nodes(uri: &str) -> RunningCluster {
    let cluster = ClusterBuilder::with_nodes(["a", "b", "c"])
        .with_config_value("mongodb.uri", uri)
        .with_toml_tables(CHANNELS_CONFIG)
        .with_toml_tables(STREAM_CONFIG)
        .start()
        .await;
    cluster.wait_for_slot_owners(&["a", "b", "c"]).await;
    cluster
}

/// Returns the nodes that are reading the stream.
async fn nodes_reading_stream(
    cluster: &RunningCluster,
    among: &[&'static str],
) -> Vec<&'static str> {
    let mut readers = Vec::new();
    for name in among {
        let node = &cluster[*name];
        let health = node.fetch_health_report().await;
        if health["mongodb"]["streams"][0]["reading"] == true {
            readers.push(*name);
        }
    }
    readers
}

/// Waits until exactly one node reads the stream, and returns its name.
async fn wait_for_single_stream_reader(
    cluster: &RunningCluster,
    among: &[&'static str],
) -> &'static str {
    eventually("exactly one node reads the stream", async || {
        nodes_reading_stream(cluster, among).await.len() == 1
    })
    .await;
    nodes_reading_stream(cluster, among).await[0]
}

#[tokio::test]
async fn change_stream_fails_over_when_reading_node_is_killed() {
    assert_reader_failover(true).await;
}

#[tokio::test]
async fn busy_change_stream_is_released_when_reading_node_drains() {
    assert_reader_failover(false).await;
}

async fn assert_reader_failover(is_killed: bool) {
    const TRADE_COUNT: i32 = 150;
    tidings_tests::reserve_nodes(3);
    let mongo = Mongod::new_database_on_shared_server().await;
    let mut cluster = start_three_nodes(mongo.uri()).await;
    cluster.wait_for_slot_owners(&["a", "b", "c"]).await;
    let names = cluster.node_names();
    let first = wait_for_single_stream_reader(&cluster, &names).await;
    let rows = mongo.database().collection::<Document>("tidings_leases");
    eventually("the lease has a resume token", async || {
        let count = rows.count_documents(doc! { "token": { "$exists": true } });
        count.await.is_ok_and(|count| count == 1)
    })
    .await;
    let others: Vec<_> = names.into_iter().filter(|name| *name != first).collect();
    let mut clients = Vec::new();
    for name in &others {
        let mut client = cluster[*name].connect_as_user("alice").await;
        let reply = client
            .emit_and_await_reply("subscribe:trades", Value::Null)
            .await;
        assert_eq!(reply["snapshot"], json!([]), "{reply}");
        clients.push(client);
    }
    let trades = mongo.database().collection("trades");
    let writing = tokio::spawn(async move {
        for n in 0..TRADE_COUNT {
            let trade = doc! { "_id": n, "userId": "alice" };
            trades.insert_one(trade).await.expect("failed to insert");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    tokio::time::sleep(Duration::from_millis(500)).await;
    if is_killed {
        cluster[first].force_kill();
    } else {
        let status = cluster[first].terminate_and_wait().await;
        assert!(status.success(), "{}", cluster[first].log_output());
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
        for n in 0..TRADE_COUNT {
            let event = client.expect_event("trade:executed").await;
            assert_eq!(event.args[0]["_id"], n, "{event:?}");
        }
        client.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
    }
    assert_ne!(
        wait_for_single_stream_reader(&cluster, &others).await,
        first
    );
}

#[tokio::test]
async fn change_stream_leaves_a_node_that_is_cut_off_from_its_peers() {
    const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(60);
    tidings_tests::reserve_nodes(3);
    let mongo = Mongod::new_database_on_shared_server().await;
    let (cluster, network) = ClusterBuilder::with_nodes(["a", "b", "c"])
        .with_config_value("mongodb.uri", mongo.uri())
        .with_config_value("cluster.require_quorum", true)
        .with_toml_tables(CHANNELS_CONFIG)
        .with_toml_tables(STREAM_CONFIG)
        .start_on_emulated_network()
        .await;
    let names = cluster.node_names();
    cluster.wait_for_slot_owners(&names).await;
    let first = wait_for_single_stream_reader(&cluster, &names).await;
    let leases = mongo.database().collection::<Document>("tidings_leases");
    eventually("the lease has a resume token", async || {
        let count = leases.count_documents(doc! { "token": { "$exists": true } });
        count.await.is_ok_and(|count| count == 1)
    })
    .await;

    let others: Vec<_> = names.into_iter().filter(|name| *name != first).collect();
    network.disconnect(first);
    cluster.wait_for_slot_owners(&others).await;
    let mut alice = cluster[others[0]].connect_as_user("alice").await;
    alice.subscribe("trades", Value::Null).await;
    let trades = mongo.database().collection::<Document>("trades");
    for n in 0..5 {
        let trade = doc! { "_id": n, "userId": "alice" };
        trades.insert_one(trade).await.expect("failed to insert");
    }
    eventually_within(TAKEOVER_TIMEOUT, "the majority reads", async || {
        !nodes_reading_stream(&cluster, &others).await.is_empty()
    })
    .await;
    for n in 0..5 {
        assert_eq!(alice.expect_event("trade:executed").await.args[0]["_id"], n);
    }
    alice.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
}

/// Writes to MongoDB and emits on one node, while clients subscribe on another.
#[tokio::test]
async fn no_gap_between_snapshot_and_live_events_across_nodes() {
    const TICK_COUNT: i64 = 150;
    tidings_tests::reserve_nodes(3);
    let mongo = Mongod::new_database_on_shared_server().await;
    let cluster = start_three_nodes(mongo.uri()).await;
    let ticks = mongo.database().collection("ticks");
    let writing = async {
        for n in 0..TICK_COUNT {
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
            let mut client = cluster["b"].connect_as_user("alice").await;
            let reply = client.subscribe("ticks", Value::Null).await;
            found.push((client, reply));
        }
        found
    };
    let ((), found) = tokio::join!(writing, reading);
    for (mut client, reply) in found {
        let newest = reply["snapshot"][0]["_id"].as_i64();
        let mut next = newest.map_or(0, |newest| newest + 1);
        while next < TICK_COUNT {
            let n = client.expect_event("tick").await.args[0].as_i64();
            let n = n.expect("a number");
            assert!(n <= next, "gap: expected at most {next}, got {n}");
            next = next.max(n + 1);
        }
    }
}
