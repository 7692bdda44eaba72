//! Tests that packet loss is reported, and that only a node that is at fault for it withdraws.

use std::{sync::Arc, time::Duration};

use serde_json::json;
use tidings_tests::cluster::{ALERTS_CHANNEL_CONFIG, RunningCluster};
use tidings_tests::{
    ClusterBuilder, EmulatedNetwork, LinkProfile, RawHttpClient, RunningNode, eventually_within,
};

const NODES: [&str; 3] = ["a", "b", "c"];
const WITHDRAWAL_LOG: &str = "this node gives up its slots";
const RETURN_LOG: &str = "this node is ready again";
/// Timeout for what takes a cooldown, or many packets.
const LONG_TIMEOUT: Duration = Duration::from_secs(90);

async fn start_cluster() -> (RunningCluster, Arc<EmulatedNetwork>) {
    let builder = ClusterBuilder::with_nodes(NODES).with_toml_tables(ALERTS_CHANNEL_CONFIG);
    let (cluster, network) = builder.start_on_emulated_network().await;
    cluster.wait_for_slot_owners(&NODES).await;
    (cluster, network)
}

fn lossy_link() -> LinkProfile {
    LinkProfile::default().with_rtt_ms(40).with_loss(0.3)
}

fn withdrawal_counts(cluster: &RunningCluster) -> [usize; 3] {
    NODES.map(|name| cluster[name].count_in_log(WITHDRAWAL_LOG))
}

async fn is_emit_kept(node: &RunningNode, room: usize) -> bool {
    let emit = json!({"room": format!("alert:{room}"), "event": "e"});
    node.api_request("POST", "/api/v1/emit", emit).await.1["kept"] == true
}

/// Waits until `a` has sent this many more packets to `c`. Loss is confirmed within 200.
async fn wait_for_packets(network: &EmulatedNetwork, count: u64) {
    let sent = || network.traffic("a", "c").packets;
    let target = sent() + count;
    eventually_within(LONG_TIMEOUT, "packets are sent", async || sent() >= target).await;
}

#[tokio::test]
async fn lossy_node_withdraws_once_and_returns_after_the_repair() {
    let (cluster, network) = start_cluster().await;
    network.set_links_of("c", lossy_link());
    cluster["c"].wait_for_log(WITHDRAWAL_LOG).await;
    cluster.wait_for_slot_owners(&["a", "b"]).await;
    let health = async || RawHttpClient::get(cluster["c"].public_address(), "/health").await;
    let response = health().await;
    assert_eq!(response.status, 503);
    assert!(response.text().contains(r#""withdrawn","packet_loss""#));
    let doctor = cluster["c"].run_cli(&["doctor"], "").1;
    assert!(doctor.contains("has given up its slots"), "{doctor}");
    for room in 0..100 {
        assert!(is_emit_kept(&cluster[NODES[room % 2]], room).await);
        wait_for_packets(&network, 5).await;
    }
    assert_eq!(cluster["c"].count_in_log(RETURN_LOG), 0);

    network.set_all_links(LinkProfile::default());
    eventually_within(LONG_TIMEOUT, "c is ready", async || {
        health().await.status == 200
    })
    .await;
    cluster.wait_for_slot_owners(&NODES).await;
    assert_eq!(withdrawal_counts(&cluster), [0, 0, 1]);
}

#[tokio::test]
async fn node_that_loses_only_what_it_sends_withdraws() {
    let (cluster, network) = start_cluster().await;
    for peer in ["a", "b"] {
        network.set_link("c", peer, lossy_link());
    }
    cluster["c"].wait_for_log(WITHDRAWAL_LOG).await;
    cluster.wait_for_slot_owners(&["a", "b"]).await;
    assert_eq!(withdrawal_counts(&cluster), [0, 0, 1]);
}

#[tokio::test]
async fn node_that_loses_only_what_it_receives_withdraws_until_it_is_needed() {
    let (mut cluster, network) = start_cluster().await;
    for peer in ["a", "b"] {
        network.set_link(peer, "c", lossy_link());
    }
    cluster["c"].wait_for_log(WITHDRAWAL_LOG).await;
    cluster.wait_for_slot_owners(&["a", "b"]).await;
    cluster["b"].force_kill();
    cluster["c"].wait_for_log(RETURN_LOG).await;
    assert_eq!(withdrawal_counts(&cluster), [0, 0, 1]);
}

#[tokio::test]
async fn nobody_withdraws_if_all_links_or_only_one_lose_packets() {
    let (cluster, network) = start_cluster().await;
    network.set_all_links(lossy_link());
    wait_for_packets(&network, 800).await;
    network.set_links_of("b", LinkProfile::default());
    wait_for_packets(&network, 800).await;
    assert_eq!(withdrawal_counts(&cluster), [0; 3]);
}

#[tokio::test]
async fn outage_pause_and_crash_cause_no_withdrawal() {
    let (mut cluster, network) = start_cluster().await;
    network.set_all_links(LinkProfile::default().with_rtt_ms(20).with_loss(0.01));
    network.disconnect("c");
    cluster.wait_for_slot_owners(&["a", "b"]).await;
    network.reconnect("c");
    cluster.wait_for_slot_owners(&NODES).await;
    cluster["c"].suspend();
    cluster.wait_for_slot_owners(&["a", "b"]).await;
    cluster["c"].resume();
    cluster.wait_for_slot_owners(&NODES).await;
    cluster["b"].force_kill();
    cluster.wait_for_slot_owners(&["a", "c"]).await;
    assert_eq!(withdrawal_counts(&cluster), [0; 3]);
}

#[tokio::test]
async fn saturated_links_cause_no_withdrawal() {
    let (cluster, network) = start_cluster().await;
    let _at_a = cluster["a"].connect_news_subscriber("ann", "all").await;
    let _at_b = cluster["b"].connect_news_subscriber("bob", "all").await;
    network.set_links_of("c", LinkProfile::default().with_rtt_ms(30).with_mbit(20));
    eventually_within(LONG_TIMEOUT, "ten seconds of traffic pass", async || {
        if cluster["c"].peer_status("a").await["waitingBytes"].as_u64() < Some(1 << 20) {
            cluster["c"]
                .emit_to_room("news:all", "e", "x".repeat(400_000))
                .await;
        }
        network.traffic("c", "a").bytes > 25_000_000
    })
    .await;
    assert!(network.total_traffic().dropped_packets > 0);
    assert_eq!(withdrawal_counts(&cluster), [0; 3]);
}

#[tokio::test]
async fn commands_warn_of_links_outside_the_supported_range() {
    let (cluster, network) = start_cluster().await;
    let node = &cluster["a"];
    let _at_b = cluster["b"].connect_news_subscriber("bob", "all").await;
    network.set_link("a", "b", LinkProfile::default().with_loss(0.1));
    network.set_link("a", "c", LinkProfile::default().with_rtt_ms(300));
    eventually_within(LONG_TIMEOUT, "both links are reported", async || {
        node.emit_to_room("news:all", "e", 0).await;
        node.peer_status("b").await["highPacketLoss"] == true
            && node.peer_status("c").await["highRoundTrip"] == true
    })
    .await;
    let loss = node.peer_status("b").await["packetLoss"].as_f64();
    assert!((Some(0.02)..Some(0.2)).contains(&loss), "{loss:?}");
    let metrics = node.fetch_metrics_page().await;
    assert!(metrics.contains("tidings_cluster_peer_packet_loss_ratio{peer=\"b\"} 0."));
    assert!(metrics.contains("tidings_cluster_peer_network_degraded{peer=\"c\"} 1\n"));
    for command in [&["cluster", "status"][..], &["doctor"]] {
        let output = node.run_cli(command, "").1;
        let has = |text| output.contains(text);
        assert!(
            has("the link to b loses") && has("the round trip to c takes"),
            "{output}"
        );
        assert!(
            !has("the link to c loses") && !has("the round trip to b takes"),
            "{output}"
        );
    }
}
