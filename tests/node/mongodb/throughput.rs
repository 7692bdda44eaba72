//! Measures the connect rate with sessions in MongoDB, and prints the result.

use std::time::Instant;

use futures_util::StreamExt;
use futures_util::stream::iter;
use tidings_tests::node::SessionCreds;
use tidings_tests::{Mongod, RunningNode};

use super::support::{
    build_node_with_mongodb, fetch_metric_value, store_session, wait_for_logout_detection_method,
};

const USER_COUNT: usize = 1000;

const CONNECT_CONCURRENCY: usize = 32;

async fn measure_connects_per_second(node: &RunningNode, sessions: &[SessionCreds]) -> f64 {
    let start = Instant::now();
    let connected = iter(sessions).map(|session| node.connect_client(session));
    let connected: Vec<_> = connected
        .buffer_unordered(CONNECT_CONCURRENCY)
        .collect()
        .await;
    sessions.len() as f64 / start.elapsed().as_secs_f64() * (connected.len() / USER_COUNT) as f64
}

#[tokio::test]
#[ignore = "a measurement, which needs the machine to itself"]
async fn measure_connect_rate_with_cold_and_warm_cache() {
    let mongo = Mongod::new_database_on_shared_server().await;
    let database = mongo.database();
    let mut sessions = Vec::new();
    for number in 0..USER_COUNT {
        let user = format!("user-{number}");
        sessions.push(store_session(&database, &format!("session-{number}"), &user).await);
    }
    // Start the node only now. A change event that arrives after a session's first read would cause
    // a second read.
    let node = build_node_with_mongodb(mongo.uri()).start().await;
    wait_for_logout_detection_method(&node, "changeStream").await;
    let read = "tidings_mongodb_sessions_total{source=\"read\"}";
    let cold = measure_connects_per_second(&node, &sessions).await;
    let reads_cold = fetch_metric_value(&node, read).await;
    let warm = measure_connects_per_second(&node, &sessions).await;
    let reads_warm = fetch_metric_value(&node, read).await - reads_cold;
    let users = USER_COUNT as f64;
    println!(
        "cold: {cold:.0} connects/s, {} reads each",
        reads_cold / users
    );
    println!(
        "warm: {warm:.0} connects/s, {} reads each",
        reads_warm / users
    );
    assert_eq!((reads_cold, reads_warm), (users, 0.0));
}
