//! Tests with network partitions, packet loss and delay between nodes.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use serde_json::Value;
use tidings_tests::trades::{
    emit_trade, expect_trades, reconnect_with_recovery_token, start_with_trades_channel,
    subscribe_to_trades,
};
use tidings_tests::{
    BackgroundTraffic, ClusterBuilder, DelayingUdpRelay, RunningCluster, SioClient, VirtualNetwork,
    cases, check_latency, eventually,
};

/// Maximum time until peers stop routing to an isolated node.
const MAX_FAILURE_DETECTION_TIME: Duration = Duration::from_secs(3);

/// Maximum time until the nodes are in sync after a partition heals.
const MAX_CONVERGENCE_TIME: Duration = Duration::from_secs(5);

async fn start_three_nodes(network: &VirtualNetwork) -> RunningCluster {
    ClusterBuilder::with_nodes(["a", "b", "c"])
        .in_network_namespaces(network)
        .start()
        .await
}

/// Asserts that an emit on each node reaches the clients on all nodes.
async fn assert_emits_reach_all_nodes(cluster: &RunningCluster, clients: &mut [SioClient]) {
    for name in cluster.node_names() {
        cluster[name].emit_to_room("news:x", "all", name).await;
        for client in &mut *clients {
            let event = loop {
                let event = client.next_event().await;
                if event.name == "all" {
                    break event;
                }
            };
            assert_eq!(event.args[0], name);
        }
    }
}

async fn subscribe_on_each_node(cluster: &RunningCluster) -> Vec<SioClient> {
    let mut clients = Vec::new();
    for name in cluster.node_names() {
        clients.push(
            cluster[name]
                .connect_news_subscriber(&format!("of-{name}"), "x")
                .await,
        );
    }
    clients
}

cases! {
    isolated_node_resyncs: assert_resyncs_after_isolation(Duration::from_secs(8)),
    #[ignore = "takes a minute; tests/run --long runs it"]
    isolated_node_resyncs_after_a_minute: assert_resyncs_after_isolation(Duration::from_secs(60)),
}

async fn assert_resyncs_after_isolation(time: Duration) {
    let network = VirtualNetwork::with_namespaces(3);
    let cluster = start_three_nodes(&network).await;
    let mut clients = subscribe_on_each_node(&cluster).await;
    let steady = BackgroundTraffic::start(&cluster, &["a", "b"], &["a", "b"], 100).await;
    let started_at = Instant::now();
    network.isolate_namespace(2);
    for (observer, peer) in [("a", "c"), ("b", "c"), ("c", "a"), ("c", "b")] {
        cluster.wait_for_peer_liveness(observer, peer, false).await;
    }
    let noticed = started_at.elapsed();
    check_latency(noticed, MAX_FAILURE_DETECTION_TIME);
    assert!(network.dropped_packet_count() > 0);
    // Both sides keep serving, and their subscriptions diverge.
    let mut there = cluster["c"]
        .connect_news_subscriber("there", "island")
        .await;
    let mut here = cluster["a"]
        .connect_news_subscriber("here", "mainland")
        .await;
    cluster["c"].emit_to_room("news:island", "e", 1).await;
    there.expect_event("e").await;
    clients.remove(1).disconnect().await;
    tokio::time::sleep(time.saturating_sub(started_at.elapsed())).await;
    network.clear_faults();
    let elapsed = cluster.wait_until_nodes_synced().await;
    eprintln!(
        "isolated for {time:?}: detected after {noticed:?}, in sync {elapsed:?} after healing"
    );
    check_latency(elapsed, MAX_CONVERGENCE_TIME);
    clients.push(cluster["b"].connect_news_subscriber("again", "x").await);
    assert_emits_reach_all_nodes(&cluster, &mut clients).await;
    cluster["a"].emit_to_room("news:island", "e", 2).await;
    assert_eq!(there.expect_event("e").await.args[0], 2);
    cluster["c"].emit_to_room("news:mainland", "e", 3).await;
    assert_eq!(here.expect_event("e").await.args[0], 3);
    steady.stop().await.assert_exactly_once();
}

#[tokio::test]
async fn delivery_is_exactly_once_under_packet_loss_and_delay() {
    const ONE_WAY_DELAY: Duration = Duration::from_millis(20);
    let network = VirtualNetwork::with_namespaces(3);
    let bridge = IpAddr::from(network.bridge_address());
    let mut relays = Vec::new();
    for index in 0..3 {
        let to = SocketAddr::from((network.namespace_address(index), 7946));
        relays.push(DelayingUdpRelay::new(bridge, to, ONE_WAY_DELAY).await);
    }
    let addresses: Vec<String> = relays.iter().map(|it| it.address().to_string()).collect();
    let cluster = ClusterBuilder::with_nodes(["a", "b", "c"])
        .in_network_namespaces(&network)
        .with_advertise_addresses(&addresses);
    let cluster = cluster.start().await;
    network.set_packet_loss(5);
    let all = cluster.node_names();
    let traffic = BackgroundTraffic::start(&cluster, &all, &all, 150).await;
    tokio::time::sleep(Duration::from_secs(8)).await;
    let stats = traffic.stop().await;
    let round_trip = cluster["a"].peer_status("b").await["roundTripMs"].as_f64();
    eprintln!(
        "{stats:?}, {} datagrams lost, round trip {round_trip:?} ms",
        network.dropped_packet_count()
    );
    assert!(network.dropped_packet_count() > 20);
    assert!(round_trip > Some(39.0), "{round_trip:?}");
    stats.assert_exactly_once();
    for name in all {
        let status = cluster[name].cluster_status().await;
        assert_eq!(status["totals"]["dropped"], 0, "{status:#}");
        assert_eq!(status["totals"]["relayedBytes"], 0, "{status:#}");
    }
}

/// Events accepted during a partition are committed only on the majority side. A client that
/// received them on the minority side must discard its offset, or it could later claim to have
/// recovered from a history that no longer exists.
#[tokio::test]
async fn offsets_from_minority_partition_cannot_recover_after_healing() {
    let network = VirtualNetwork::with_namespaces(3);
    let cluster = start_with_trades_channel(
        ClusterBuilder::with_nodes(["a", "b", "c"])
            .with_config_value("cluster.grace_period", "0s")
            .with_config_value("cluster.require_quorum", false)
            .in_network_namespaces(&network),
    )
    .await;
    network.isolate_namespace(2);
    for (observer, peer) in [("c", "a"), ("c", "b"), ("a", "c"), ("b", "c")] {
        cluster.wait_for_peer_liveness(observer, peer, false).await;
    }
    // The majority takes over all slots.
    cluster.wait_for_slot_owners(&["a", "b"]).await;
    eventually("the minority owns all slots too", async || {
        cluster["c"].slot_ownership().await["figures"]["underCopiedSlots"] == 256.0
    })
    .await;
    let mut client = subscribe_to_trades(&cluster["c"], "alice").await;
    assert_eq!(emit_trade(&cluster["c"], "alice", 0).await["kept"], false);
    expect_trades(&mut client, 0..1).await;
    network.clear_faults();
    // Clients take the name of an event without arguments as their offset. The node sends this
    // event when the client's record is rejected, or earlier if its room is reset.
    let void = format!("void {}", client.recovery_id().expect("client has no pid"));
    client.expect_event(&void).await;
    assert_eq!(client.recovery_offset(), Some(&*void));
    let recovery = client.recovery_token();
    client.wait_for_disconnect().await;
    cluster.wait_until_nodes_synced().await;
    // Wait for the gap marker of the lost event, which disconnects every client in the room.
    eventually("the loss is reported", async || {
        cluster["c"].slot_ownership().await["figures"]["unconfirmedRooms"] == 0.0
    })
    .await;
    let mut client = reconnect_with_recovery_token(&cluster["a"], "alice", &recovery).await;
    assert!(!client.is_recovered());
    // Recovery works normally from here on.
    client.subscribe("trades", Value::Null).await;
    emit_trade(&cluster["b"], "alice", 1).await;
    expect_trades(&mut client, 1..2).await;
    let client =
        reconnect_with_recovery_token(&cluster["b"], "alice", &client.drop_connection()).await;
    assert!(client.is_recovered());
}
