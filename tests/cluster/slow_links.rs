//! Tests of recoverable rooms on links that are slow, overloaded or briefly cut.

use std::{ops::Range, sync::Arc};

use futures_util::future::join_all;
use serde_json::{Value, json};
use tidings_tests::{
    ClusterBuilder, DEFAULT_TIMEOUT, EmulatedNetwork, LinkProfile, RunningCluster, eventually,
    node::API_KEY,
    port::free_loopback_address,
    trades::{emit_trade, expect_trades, reconnect_with_recovery_token, subscribe_to_trades},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

const NODES: [&str; 3] = ["a", "b", "c"];

fn cluster_with_trades() -> ClusterBuilder {
    ClusterBuilder::with_nodes(NODES)
        .with_config_value("cluster.grace_period", "60s")
        .with_config_value("channels.trades.rooms", json!(["trades:{user}"]))
        .with_config_value("channels.trades.class", "recoverable")
}

async fn start() -> (RunningCluster, Arc<EmulatedNetwork>) {
    let (cluster, network) = cluster_with_trades().start_on_emulated_network().await;
    cluster.wait_for_slot_owners(&NODES).await;
    (cluster, network)
}

/// Restarts `a` with a Redis port, and returns its address.
async fn open_redis_port(cluster: &mut RunningCluster) -> String {
    let address = free_loopback_address();
    cluster["a"].set_config_value("listen.redis", address.as_str());
    cluster["a"].restart().await;
    cluster.wait_for_slot_owners(&NODES).await;
    address
}

/// Publishes trades for ann, and returns how many were stored before the reply.
async fn publish_trades(address: &str, trades: Range<usize>) -> usize {
    let mut commands = format!("AUTH {API_KEY}\r\n");
    for n in trades {
        let emit = json!({"method": "emit", "event": "trade:executed", "data": [{"n": n}], "room": "trades:ann"});
        commands += &format!("PUBLISH socketio {emit}\r\n");
    }
    commands += "QUIT\r\n";
    let mut stream = TcpStream::connect(address).await.expect("TCP connect");
    stream
        .write_all(commands.as_bytes())
        .await
        .expect("write to socket");
    let mut replies = String::new();
    let read = timeout(DEFAULT_TIMEOUT, stream.read_to_string(&mut replies)).await;
    read.expect("replies before timeout").expect("valid UTF-8");
    replies.matches(":1\r\n").count()
}

fn notice(user: usize, bytes: usize) -> Value {
    json!({"room": format!("trades:user-{user}"), "event": "notice", "data": "x".repeat(bytes)})
}

#[tokio::test]
async fn cut_off_node_refuses_http_emits_and_retries_those_of_the_redis_port() {
    let (mut cluster, network) = start().await;
    let redis = open_redis_port(&mut cluster).await;
    let mut ann = subscribe_to_trades(&cluster["b"], "ann").await;
    let mut bob = cluster["a"].connect_news_subscriber("bob", "x").await;

    network.disconnect("a");
    assert_eq!(publish_trades(&redis, 0..20).await, 0);
    let (status, response) = cluster["a"]
        .api_request("POST", "/api/v1/emit", notice(0, 1))
        .await;
    assert_eq!(status, 503, "{response}");

    cluster["a"].emit_to_room("news:x", "headline", 1).await;
    bob.expect_event("headline").await;

    network.reconnect("a");
    publish_trades(&redis, 20..40).await;
    expect_trades(&mut ann, 0..40).await;
    emit_trade(&cluster["a"], "ann", 40).await;
    expect_trades(&mut ann, 40..41).await;
}

#[tokio::test]
async fn clients_learn_of_events_that_a_stopped_node_could_not_store() {
    let (mut cluster, network) = start().await;
    let redis = open_redis_port(&mut cluster).await;
    let mut ann = subscribe_to_trades(&cluster["b"], "ann").await;
    network.disconnect("a");
    assert_eq!(publish_trades(&redis, 0..1).await, 0);
    cluster["a"].terminate_and_wait().await;
    cluster["a"].wait_for_log("gave up storing events").await;
    network.reconnect("a");
    cluster["a"].start_again().await;
    ann.wait_for_disconnect().await;
    let ann = reconnect_with_recovery_token(&cluster["b"], "ann", &ann.recovery_token()).await;
    assert!(!ann.is_recovered());
    // Until then, the node would exit with an error.
    eventually("the node knows that its clients were told", async || {
        cluster["a"].slot_ownership().await["figures"]["unconfirmedRooms"] == 0.0
    })
    .await;
}

#[tokio::test]
async fn failover_on_a_slow_link_is_compressed() {
    let cluster =
        cluster_with_trades().with_config_value("log.level", "info,tidings_history::peers=trace");
    let (mut cluster, network) = cluster.start_on_emulated_network().await;
    network.set_all_links(LinkProfile::default().with_rtt_ms(40));
    cluster.wait_for_slot_owners(&NODES).await;
    let mut ann = subscribe_to_trades(&cluster["b"], "ann").await;
    emit_trade(&cluster["a"], "ann", 0).await;
    cluster["c"].terminate_and_wait().await;
    cluster.wait_for_slot_owners(&["a", "b"]).await;
    emit_trade(&cluster["a"], "ann", 1).await;
    expect_trades(&mut ann, 0..2).await;
    for name in ["a", "b"] {
        cluster[name].wait_for_log("compressed a batch").await;
    }
}

#[tokio::test]
async fn excess_emits_are_refused_without_being_sent() {
    const EVENT_BYTES: usize = 20_000;
    tidings_tests::reserve_cores(2);
    let (cluster, network) = start().await;
    network.set_all_links(LinkProfile::default().with_rtt_ms(30).with_mbit(4));
    let (node, bytes_before) = (&cluster["a"], network.total_traffic().bytes);
    let emit = async |user| {
        node.api_request("POST", "/api/v1/emit", notice(user, EVENT_BYTES))
            .await
    };
    let responses = join_all((0..200).map(emit)).await;
    let is_refused = |it: &&(u16, Value)| it.0 == 503 && it.1.to_string().contains("overloaded");
    let admitted = responses.len() - responses.iter().filter(is_refused).count();
    assert!((1..150).contains(&admitted), "{admitted} were admitted");
    for (_, response) in join_all((0..10).map(emit)).await {
        assert_eq!(response["kept"], true, "{response}");
    }
    // An event crosses at most two links.
    let bytes = (network.total_traffic().bytes - bytes_before) as usize;
    assert!(
        bytes < (admitted + 10) * EVENT_BYTES * 5 / 2,
        "{bytes} bytes for {admitted} events"
    );
}
