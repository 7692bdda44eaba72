//! Tests of short outages: live events and pub/sub messages are delayed, and subscribers that miss
//! messages are disconnected.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use tidings_tests::{
    BackgroundTraffic, ClusterBuilder, DEFAULT_TIMEOUT, EmulatedNetwork, LinkProfile,
    RunningCluster, RunningNode, cases, check_latency, eventually, node::API_KEY,
    port::free_loopback_address,
};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    time::{sleep, timeout},
};

const DROP_WARNING: &str = "dropped live events and messages for a peer";

/// Maximum time from the end of an outage until the held events have arrived.
const MAX_RESUME_TIME: Duration = Duration::from_secs(4);

/// A connection to `listen.pubsub`.
struct RedisClient(BufReader<TcpStream>);

impl RedisClient {
    async fn connect(address: &str) -> Self {
        let stream = TcpStream::connect(address)
            .await
            .expect("failed to connect");
        let mut client = Self(BufReader::new(stream));
        client.run(&format!("AUTH {API_KEY}")).await;
        client
    }

    async fn run(&mut self, command: &str) {
        let line = format!("{command}\r\n");
        self.0
            .write_all(line.as_bytes())
            .await
            .expect("failed to write");
        self.read_line_starting_with(&['+', ':'])
            .await
            .expect("no reply");
    }

    async fn publish(&mut self, channel: &str, number: u32) {
        self.run(&format!("PUBLISH {channel} ={number:0100}")).await;
    }

    /// Returns the next published number, or `None` once the node has closed the connection.
    async fn next_number(&mut self) -> Option<u32> {
        let line = self.read_line_starting_with(&['=']).await?;
        Some(line[1..].parse().expect("not a number"))
    }

    async fn read_line_starting_with(&mut self, prefixes: &[char]) -> Option<String> {
        let mut lines = (&mut self.0).lines();
        loop {
            let line = timeout(DEFAULT_TIMEOUT, lines.next_line()).await;
            let line = line.expect("nothing arrived").expect("failed to read")?;
            if line.starts_with(prefixes) {
                return Some(line);
            }
        }
    }
}

/// Two nodes, with a publisher on `a` and subscribers on `b`.
struct PubSubPair {
    cluster: RunningCluster,
    network: Arc<EmulatedNetwork>,
    publisher: RedisClient,
    subscriber_address: String,
}

impl PubSubPair {
    async fn start(builder: ClusterBuilder) -> Self {
        let (mut cluster, network) = builder.start_on_emulated_network().await;
        let (publisher_address, subscriber_address) =
            (free_loopback_address(), free_loopback_address());
        for (name, address) in [("a", &publisher_address), ("b", &subscriber_address)] {
            cluster[name].set_config_value("listen.pubsub", address.as_str());
            cluster[name].restart().await;
            cluster.wait_until_nodes_synced().await;
        }
        let publisher = RedisClient::connect(&publisher_address).await;
        Self {
            cluster,
            network,
            publisher,
            subscriber_address,
        }
    }

    async fn subscribe(&self, command: &str) -> RedisClient {
        let mut client = RedisClient::connect(&self.subscriber_address).await;
        client.run(command).await;
        client
    }
}

/// Returns two nodes whose grace period outlasts any delay of a busy machine.
fn two_nodes() -> ClusterBuilder {
    ClusterBuilder::with_nodes(["a", "b"]).with_config_value("cluster.grace_period", "60s")
}

async fn wait_until_separated(cluster: &RunningCluster) {
    cluster.wait_for_peer_liveness("a", "b", false).await;
    cluster.wait_for_peer_liveness("b", "a", false).await;
}

async fn dropped_count(node: &RunningNode) -> Value {
    node.cluster_status().await["totals"]["dropped"].clone()
}

enum Outage {
    Pause,
    BothDirections,
    /// Frames arrive, but their acknowledgements do not.
    OneDirection,
}

cases! {
    pause_only_delays_events: assert_only_delays(Outage::Pause, 1),
    outage_only_delays_events: assert_only_delays(Outage::BothDirections, 1),
    one_way_outage_repeats_no_event: assert_only_delays(Outage::OneDirection, 1),
    pause_beyond_idle_timeout_only_delays_events: assert_only_delays(Outage::Pause, 13),
    outage_beyond_idle_timeout_only_delays_events: assert_only_delays(Outage::BothDirections, 13),
}

async fn assert_only_delays(outage: Outage, seconds_after_detection: u64) {
    let (cluster, network) = two_nodes().start_on_emulated_network().await;
    let mut bob = cluster["b"].connect_news_subscriber("bob", "x").await;
    let emitters: &[_] = match outage {
        // A request to the paused node would time out.
        Outage::Pause if seconds_after_detection > 1 => &["a"],
        _ => &["a", "b"],
    };
    let traffic = BackgroundTraffic::start(&cluster, emitters, emitters, 50).await;
    match outage {
        Outage::Pause => cluster["b"].suspend(),
        Outage::BothDirections => network.disconnect("b"),
        Outage::OneDirection => network.set_link("b", "a", LinkProfile::default().with_loss(1.0)),
    }
    cluster["a"].emit_to_room("news:x", "in flight", 0).await;
    cluster.wait_for_peer_liveness("a", "b", false).await;
    cluster["a"].emit_to_room("news:x", "held", 0).await;
    cluster["a"].emit_to_room(bob.sid(), "direct", 0).await;
    let started_at = Instant::now();
    cluster["a"].connect_news_subscriber("ann", "y").await;
    check_latency(started_at.elapsed(), Duration::from_millis(500));
    sleep(Duration::from_secs(seconds_after_detection)).await;
    cluster["b"].resume();
    network.reconnect("b");
    network.set_all_links(LinkProfile::default());
    let healed_at = Instant::now();
    for event in ["in flight", "held", "direct"] {
        bob.expect_event(event).await;
    }
    eprintln!("resumed after {:?}", healed_at.elapsed());
    check_latency(healed_at.elapsed(), MAX_RESUME_TIME);
    cluster.wait_until_nodes_synced().await;
    traffic.stop().await.assert_exactly_once();
    assert_eq!(dropped_count(&cluster["a"]).await, 0);
}

#[tokio::test]
async fn paused_node_declares_only_a_dead_peer_dead() {
    let mut cluster = ClusterBuilder::with_nodes(["a", "b", "c"]).start().await;
    cluster["a"].suspend();
    cluster.wait_for_peer_liveness("b", "a", false).await;
    cluster["c"].force_kill();
    cluster.wait_for_peer_liveness("b", "c", false).await;
    cluster["a"].resume();
    cluster["a"].wait_for_log("a peer is down peer=c").await;
    assert_eq!(cluster["a"].count_in_log("a peer is down peer=b"), 0);
}

#[tokio::test]
async fn held_events_do_not_reach_a_client_that_was_logged_out() {
    let builder = two_nodes().with_config_value("auth.mode", "session");
    let (cluster, network) = builder.start_on_emulated_network().await;
    let session = cluster["a"].create_session("bob").await;
    let mut bob = cluster["b"].connect_client(&session).await;
    let mut ann = cluster["b"].connect_with_new_session("ann").await;
    network.disconnect("b");
    wait_until_separated(&cluster).await;
    let path = format!("/api/v1/sessions/{}", session.session_id);
    let response = cluster["a"].api_request("DELETE", &path, json!(null)).await;
    assert_eq!(response, (200, json!({"unreachable": ["b"]})));
    cluster["a"]
        .emit(json!({"broadcast": true, "event": "secret"}))
        .await;
    network.reconnect("b");
    ann.expect_event("secret").await;
    while let Some(event) = timeout(DEFAULT_TIMEOUT, bob.next_event_or_disconnect())
        .await
        .expect("still connected")
    {
        assert_ne!(event.name, "secret");
    }
}

#[tokio::test]
async fn events_are_not_held_for_a_restarted_or_stopped_peer() {
    let mut cluster = two_nodes().start().await;
    cluster["b"].force_kill();
    cluster.wait_for_peer_liveness("a", "b", false).await;
    cluster["a"].emit_to_room("news:x", "e", 0).await;
    assert_ne!(cluster["a"].peer_status("b").await["waitingBytes"], 0);
    cluster["b"].start_again().await;
    cluster["a"].wait_for_log(DROP_WARNING).await;
    cluster.wait_until_nodes_synced().await;
    assert_eq!(cluster["b"].cluster_status().await["totals"]["received"], 0);
    let dropped = dropped_count(&cluster["a"]).await;
    assert_ne!(dropped, 0);
    cluster["b"].terminate_and_wait().await;
    cluster["a"].wait_for_log("a peer has left").await;
    cluster["a"].emit_to_room("news:x", "e", 0).await;
    assert_eq!(cluster["a"].peer_status("b").await["waitingBytes"], 0);
    assert_eq!(dropped_count(&cluster["a"]).await, dropped);
}

#[tokio::test]
async fn subscribers_that_miss_nothing_stay_connected() {
    let mut pair = PubSubPair::start(two_nodes()).await;
    let mut early = pair.subscribe("SUBSCRIBE early").await;
    pair.network.disconnect("b");
    pair.publisher.publish("early", 1).await;
    wait_until_separated(&pair.cluster).await;
    let mut late = pair.subscribe("SUBSCRIBE late").await;
    pair.publisher.publish("late", 2).await;
    pair.network.reconnect("b");
    assert_eq!(early.next_number().await, Some(1));
    assert_eq!(late.next_number().await, Some(2));

    pair.cluster["a"].force_kill();
    pair.cluster["a"].start_again().await;
    pair.cluster.wait_until_nodes_synced().await;
    pair.cluster["a"].restart().await;
    pair.cluster.wait_until_nodes_synced().await;
    RedisClient::connect(&pair.subscriber_address)
        .await
        .publish("early", 3)
        .await;
    assert_eq!(early.next_number().await, Some(3));
}

cases! {
    expiry_disconnects_subscribers: assert_loss_disconnects("cluster.grace_period", "1s"),
    outage_without_grace_period_disconnects_subscribers: assert_loss_disconnects("cluster.grace_period", "0s"),
    overflow_disconnects_subscribers: assert_loss_disconnects("cluster.queue", "4KiB"),
}

async fn assert_loss_disconnects(key: &str, value: &str) {
    let mut pair = PubSubPair::start(two_nodes().with_config_value(key, value)).await;
    let mut affected = Vec::new();
    for command in ["SUBSCRIBE first", "SUBSCRIBE later", "PSUBSCRIBE la*"] {
        affected.push(pair.subscribe(command).await);
    }
    let mut unaffected = pair.subscribe("SUBSCRIBE quiet").await;
    pair.network.disconnect("b");
    pair.publisher.publish("first", 0).await;
    wait_until_separated(&pair.cluster).await;
    let node = &pair.cluster["a"];
    if key == "cluster.grace_period" {
        eventually("the queue expires", async || dropped_count(node).await != 0).await;
    }
    for number in 0..100 {
        pair.publisher.publish("later", number).await;
    }
    node.wait_for_log(DROP_WARNING).await;
    assert_eq!(
        node.count_in_log("does not keep up"),
        0,
        "the publisher waited"
    );
    assert!(node.peer_status("b").await["waitingBytes"].as_u64() <= Some(4096));
    pair.network.reconnect("b");
    for mut subscriber in affected {
        assert_eq!(subscriber.next_number().await, None);
    }
    pair.publisher.publish("quiet", 1).await;
    assert_eq!(unaffected.next_number().await, Some(1));
}
