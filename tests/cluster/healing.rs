//! Tests that a cluster converges after a fault, or reports that it does not.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use serde_json::{Value, json};
use tidings_cluster::{Cluster, ClusterKey, Config};
use tidings_tests::{
    ClusterBuilder, LinkProfile, RawHttpClient, RunningCluster, RunningNode, eventually,
    eventually_within, port::free_loopback_address,
};

const NODES: [&str; 3] = ["a", "b", "c"];
/// Time within which a node must report that its cluster does not converge.
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);

fn free_address() -> SocketAddr {
    free_loopback_address().parse().expect("a socket address")
}

async fn fetch_health(node: &RunningNode) -> Value {
    RawHttpClient::get(node.public_address(), "/health")
        .await
        .json()
}

async fn wait_until_healthy(cluster: &RunningCluster, nodes: &[&str]) {
    cluster.wait_for_slot_owners(nodes).await;
    for name in nodes {
        let is_ok = async || fetch_health(&cluster[name]).await["status"] == "ok";
        eventually_within(REPORT_TIMEOUT, &format!("{name} is healthy"), is_ok).await;
    }
}

/// Waits for a health reason, and checks that the metrics and `doctor` agree, while the node stays live.
async fn expect_report(node: &RunningNode, reason: &str, finding: &str) {
    eventually_within(REPORT_TIMEOUT, reason, async || {
        let health = fetch_health(node).await;
        health["reasons"]
            .as_array()
            .is_some_and(|it| it.contains(&json!(reason)))
    })
    .await;
    let sample = format!("tidings_health_reason{{reason=\"{reason}\"}} 1");
    assert!(node.fetch_metrics_page().await.contains(&sample));
    let (status, output, _) = node.run_cli(&["doctor"], "");
    assert!(!status.success() && output.contains(finding), "{output}");
    let liveness = RawHttpClient::get(node.public_address(), "/health/live").await;
    assert_eq!(liveness.status, 200);
}

async fn count_slots_of(observer: &RunningNode, owner: &str) -> usize {
    let view = observer.slot_ownership().await;
    let slots = view["slots"].as_array().expect("a list");
    slots.iter().filter(|it| it["ownerName"] == owner).count()
}

#[tokio::test]
async fn node_that_pauses_as_slots_move_agrees_on_their_owners_afterwards() {
    let mut cluster = ClusterBuilder::with_nodes(NODES).start().await;
    cluster.wait_for_slot_owners(&NODES).await;
    cluster["b"].restart().await;
    eventually("b takes slots back", async || {
        count_slots_of(&cluster["a"], "b").await > 30
    })
    .await;
    cluster["a"].suspend();
    // Longer than gossip has to confirm a claim.
    tokio::time::sleep(Duration::from_secs(6)).await;
    cluster["a"].resume();
    wait_until_healthy(&cluster, &NODES).await;
}

#[tokio::test]
async fn node_that_cannot_be_dialed_loses_its_slots_and_says_why() {
    let (cluster, network) = ClusterBuilder::with_nodes(NODES)
        .start_on_emulated_network()
        .await;
    cluster.wait_for_slot_owners(&NODES).await;
    let advertised = network.advertised_address("c");
    network.set_addresses("c", &[free_address()]);
    cluster.wait_for_peer_liveness("a", "c", false).await;
    wait_until_healthy(&cluster, &["a", "b"]).await;
    let count_returns = || {
        cluster["a"]
            .log_output()
            .matches("a peer is up peer=c")
            .count()
    };
    let returns = count_returns();
    assert!(returns > 0, "the log has another format");

    expect_report(
        &cluster["c"],
        "address_unreachable",
        "cannot connect to the address",
    )
    .await;
    assert_eq!(cluster["a"].peer_status("c").await["heard"], true);
    assert_eq!(count_returns(), returns, "c has flapped");
    network.set_addresses("c", &[advertised]);
    wait_until_healthy(&cluster, &NODES).await;
}

#[tokio::test]
async fn node_rejoins_through_seeds_with_two_addresses() {
    let (mut cluster, network) = ClusterBuilder::with_nodes(NODES)
        .start_on_emulated_network()
        .await;
    let addresses = NODES.map(|name| [free_address(), network.advertised_address(name)]);
    for (name, addresses) in NODES.iter().zip(&addresses) {
        network.set_addresses(name, addresses);
    }
    cluster["c"].set_config_value("cluster.seeds", json!(addresses.concat()));
    network.set_all_links(LinkProfile::default().with_rtt_ms(80));
    cluster["c"].restart().await;
    cluster.wait_until_nodes_synced().await;
    wait_until_healthy(&cluster, &NODES).await;
}

/// Starts a node that gossips, but serves no request.
async fn start_mute_peer(cluster: &RunningCluster) -> Cluster {
    let (address, status) = (free_address(), cluster["a"].cluster_status().await);
    let config = Config {
        cluster_name: status["name"].as_str().expect("a name").into(),
        cluster_label: String::new(),
        node_name: "mute".into(),
        node_generation: 1,
        program_version: String::new(),
        listen_address: address,
        advertised_address: address,
        cluster_key: ClusterKey::from_pem(cluster.cluster_key()).expect("a key"),
        seeds: vec![cluster["a"].cluster_address().to_owned()],
        cluster_size: None,
        standing: tidings_cluster::founding::Standing::Unidentified,
        was_cluster_member: true,
        empty_room_retention: Duration::ZERO,
        max_peer_queue_bytes: 1 << 20,
        grace_period: Duration::ZERO,
    };
    Cluster::start(config, Arc::new(()))
        .await
        .expect("failed to start the peer")
}

/// The peer claims one slot and never gives it up. Then it becomes a voter, and so the preferred owner
/// of some slots of a node that crashes and restarts, and never opens them.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn slots_with_two_owners_or_none_are_reported() {
    let mut cluster = ClusterBuilder::with_nodes(NODES).start().await;
    eventually("c owns slots", async || {
        count_slots_of(&cluster["a"], "c").await > 50
    })
    .await;
    cluster.wait_for_slot_owners(&NODES).await;
    let view = cluster["a"].slot_ownership().await;
    let slot = (0..256).find(|it| view["slots"][it]["ownerName"] == "a");
    let claim = format!("slot/{:02x}", slot.expect("a owns a slot"));
    let peer = start_mute_peer(&cluster).await;
    let announce = |more: &[(&str, &str)]| {
        let entries = [("boot", "1"), ("holds", "yes"), ("id", "1")]
            .iter()
            .chain(more);
        peer.set_gossip_entries(
            entries
                .map(|&(key, value)| (key.into(), value.into()))
                .collect(),
        );
    };
    // A node without an agreed roster does not become a voter.
    announce(&[("roster", "0:0"), (&claim, "+0:1")]);
    peer.wait_until_ready().await;
    expect_report(&cluster["a"], "slots_unsettled", "stay without an owner").await;
    assert_eq!(
        cluster["a"].slot_ownership().await["figures"]["disputedSlots"],
        1.0
    );

    let id = cluster["a"].cluster_status().await["id"].clone();
    let roster = format!("{}:{}", id.as_str().expect("an id"), view["rosterVersion"]);
    announce(&[("roster", &roster)]);
    eventually("the peer is a voter", async || {
        cluster["a"].slot_ownership().await["size"] == 4
    })
    .await;
    cluster["c"].force_kill();
    cluster["c"].start_again().await;
    eventually_within(REPORT_TIMEOUT, "slots have no owner", async || {
        cluster["a"].slot_ownership().await["figures"]["unownedSlots"].as_f64() > Some(0.0)
    })
    .await;
    expect_report(&cluster["a"], "slots_unsettled", "stay without an owner").await;
    peer.stop().await;
    wait_until_healthy(&cluster, &NODES).await;
}
