//! Tests that two nodes without a direct path communicate through a third. Needs root.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::{Value, json};
use tidings_tests::{
    BackgroundTraffic, ClusterBuilder, DEFAULT_TIMEOUT, EnginePollingClient, RunningCluster,
    RunningNode, VirtualNetwork, cases, check_latency, eventually,
};

/// Maximum time until service is restored after a link fails.
const MAX_FAILOVER_TIME: Duration = Duration::from_secs(10);

/// Maximum time until an unreachable node is considered dead.
const MAX_FAILURE_DETECTION_TIME: Duration = Duration::from_secs(3);

/// Number of recoverable rooms in use: enough that every node owns some.
const ROOM_COUNT: usize = 24;

const RELAY_STARTED_LOG_LINE: &str = "relaying started";
const RELAY_STOPPED_LOG_LINE: &str = "relaying stopped";

const CHANNELS_CONFIG: &str = "[channels.chat]\nrooms = ['chat']\nclass = 'live'\npresence = true\n\
                        [channels.trades]\nrooms = ['trades:{user}']\nclass = 'recoverable'\n";

async fn start_cluster_in_network(
    cluster: ClusterBuilder,
    network: &VirtualNetwork,
) -> RunningCluster {
    let cluster = cluster
        .with_toml_tables(CHANNELS_CONFIG)
        .in_network_namespaces(network)
        .start()
        .await;
    cluster.wait_for_slot_owners(&cluster.node_names()).await;
    cluster
}

/// Waits until `a` and `b` reach each other through one of `relays`, or directly if it is empty.
async fn wait_for_route_via(cluster: &RunningCluster, relays: &[&str]) {
    for (node, peer) in [("a", "b"), ("b", "a")] {
        let what = format!("{node} reaches {peer} via {relays:?}");
        eventually(&what, async || {
            let status = cluster[node].peer_status(peer).await;
            let is_right = match status["relayedVia"].as_str() {
                Some(via) => relays.contains(&via),
                None => relays.is_empty(),
            };
            is_right && status["linked"] == true
        })
        .await;
    }
}

/// Emits event `id` to each recoverable room at `a` and at `b`, retrying until all are committed.
async fn emit_to_recoverable_rooms(cluster: &RunningCluster, id: &str) {
    let emit = async |node: &str, room: usize| {
        let (room, id) = (format!("trades:u{room}"), format!("{id} {node} {room}"));
        let emit = json!({"room": room, "event": "trade", "data": id, "id": id});
        eventually("the emit is committed", async || {
            let response = cluster[node].api_request("POST", "/api/v1/emit", emit.clone());
            let (status, body) = response.await;
            status == 202 && body["kept"] == true
        })
        .await;
    };
    for node in ["a", "b"] {
        join_all((0..ROOM_COUNT).map(|room| emit(node, room))).await;
    }
}

/// Uses subscribes, live emits, presence, queries, sessions and proxied polling across two nodes.
async fn assert_cross_node_features_work(here: &RunningNode, there: &RunningNode, user: &str) {
    let mut client = there.connect_news_subscriber(user, user).await;
    here.emit_to_room(&format!("news:{user}"), "live", 1).await;
    client.expect_event("live").await;

    client.subscribe("chat", json!({})).await;
    eventually("the user is present", async || {
        let presence = here.api_get("/api/v1/rooms/chat/presence").await;
        presence["users"].to_string().contains(user)
    })
    .await;
    let sockets = here.api_get("/api/v1/sockets").await;
    assert!(sockets["sockets"].to_string().contains(user), "{sockets}");

    let session = there.create_session(user).await;
    let path = format!("/api/v1/sessions/{}", session.session_id);
    eventually("the session is known", async || {
        here.api_request("GET", &path, Value::Null).await.0 == 200
    })
    .await;

    let (polling, _) = EnginePollingClient::open(there.public_address(), "/socket.io/").await;
    let polling = polling.with_address(here.public_address());
    polling.send(&[r#"40{"userId":"polling"}"#]).await;
    assert!(polling.poll().await[0].starts_with("40{"));
}

cases! {
    a_link_that_is_cut_is_relayed_until_it_heals: assert_relayed_until_link_heals(VirtualNetwork::cut_link),
    a_link_that_is_cut_one_way_is_relayed_until_it_heals:
        assert_relayed_until_link_heals(VirtualNetwork::cut_link_one_way),
}

async fn assert_relayed_until_link_heals(cut: fn(&VirtualNetwork, usize, usize)) {
    let network = VirtualNetwork::with_namespaces(3);
    let cluster =
        start_cluster_in_network(ClusterBuilder::with_nodes(["a", "b", "c"]), &network).await;
    let mut trader = cluster["b"].connect_as_user("u0").await;
    trader.subscribe("trades", Value::Null).await;
    let traffic = BackgroundTraffic::start(&cluster, &["a", "b"], &["a", "b"], 100).await;

    cut(&network, 0, 1);
    let cut_at = Instant::now();
    emit_to_recoverable_rooms(&cluster, "cut").await;
    assert_cross_node_features_work(&cluster["a"], &cluster["b"], "at-b").await;
    assert_cross_node_features_work(&cluster["b"], &cluster["a"], "at-a").await;
    eprintln!("service was back after {:?}", cut_at.elapsed());
    check_latency(cut_at.elapsed(), MAX_FAILOVER_TIME);
    for id in ["cut a 0", "cut b 0"] {
        assert_eq!(trader.expect_event("trade").await.args[0], id);
    }

    wait_for_route_via(&cluster, &["c"]).await;
    assert!(
        cluster["a"]
            .run_cli_expecting_success(&["cluster", "status"], "")
            .contains(" ms via c")
    );
    let metrics = cluster["a"].fetch_metrics_page().await;
    assert!(metrics.contains("tidings_cluster_peer_relayed{peer=\"b\"} 1\n"));
    assert!(metrics.contains("tidings_cluster_peer_relayed{peer=\"c\"} 0\n"));
    assert!(cluster["c"].cluster_status().await["totals"]["relayedBytes"].as_u64() > Some(0));

    network.clear_faults();
    wait_for_route_via(&cluster, &[]).await;
    emit_to_recoverable_rooms(&cluster, "healed").await;
    traffic.stop().await.assert_exactly_once();
    for (node, times) in [("a", 1), ("b", 1), ("c", 0)] {
        let log = cluster[node].log_output();
        let counts =
            [RELAY_STARTED_LOG_LINE, RELAY_STOPPED_LOG_LINE].map(|text| log.matches(text).count());
        assert_eq!(counts, [times; 2], "{log}");
    }
}

#[tokio::test]
async fn a_node_joins_although_one_of_its_links_has_never_worked() {
    let network = VirtualNetwork::with_namespaces(3);
    network.cut_link(1, 2);
    let cluster =
        start_cluster_in_network(ClusterBuilder::with_nodes(["c", "a", "b"]), &network).await;
    wait_for_route_via(&cluster, &["c"]).await;
    emit_to_recoverable_rooms(&cluster, "joined").await;
    assert_cross_node_features_work(&cluster["a"], &cluster["b"], "at-b").await;

    // Relaying must not keep a fully isolated node alive.
    network.isolate_namespace(2);
    let noticed = cluster.wait_for_peer_liveness("a", "b", false).await;
    check_latency(noticed, MAX_FAILURE_DETECTION_TIME);
    assert_eq!(
        cluster["a"].peer_status("b").await["relayedVia"],
        Value::Null
    );
    // Wait until the isolated node is considered dead, so that no draining node picks it as its
    // successor.
    for (observer, peer) in [("c", "b"), ("b", "a"), ("b", "c")] {
        cluster.wait_for_peer_liveness(observer, peer, false).await;
    }
}

cases! {
    a_relay_that_dies_is_replaced: assert_relay_failover(false),
    #[ignore = "takes as long as the case above; tests/run --long runs it"]
    a_relay_that_drains_is_replaced: assert_relay_failover(true),
}

async fn assert_relay_failover(drains: bool) {
    let network = VirtualNetwork::with_namespaces(4);
    let mut cluster =
        start_cluster_in_network(ClusterBuilder::with_nodes(["a", "b", "c", "d"]), &network).await;
    let traffic = BackgroundTraffic::start(&cluster, &["a", "b"], &["a", "b"], 100).await;
    network.cut_link(0, 1);
    wait_for_route_via(&cluster, &["c", "d"]).await;
    let (relay, other) = match cluster["a"].peer_status("b").await["relayedVia"] == "c" {
        true => ("c", "d"),
        false => ("d", "c"),
    };

    match drains {
        true => cluster[relay].send_sigterm(),
        false => cluster[relay].force_kill(),
    }
    let stopped_at = Instant::now();
    wait_for_route_via(&cluster, &[other]).await;
    emit_to_recoverable_rooms(&cluster, "replaced").await;
    assert_cross_node_features_work(&cluster["a"], &cluster["b"], "at-b").await;
    eprintln!("service was back after {:?}", stopped_at.elapsed());
    check_latency(stopped_at.elapsed(), MAX_FAILOVER_TIME);
    traffic.stop().await.assert_exactly_once();
    if drains {
        cluster[relay].wait_for_exit(DEFAULT_TIMEOUT).await;
    }
}

#[tokio::test]
async fn brief_node_stall_does_not_start_relaying() {
    let cluster = ClusterBuilder::with_nodes(["a", "b", "c"]).start().await;
    for stall_ms in [700, 1200, 2500] {
        cluster["b"].suspend();
        tokio::time::sleep(Duration::from_millis(stall_ms)).await;
        cluster["b"].resume();
        cluster.wait_until_nodes_synced().await;
    }
    for name in cluster.node_names() {
        let log = cluster[name].log_output();
        assert!(!log.contains(RELAY_STARTED_LOG_LINE), "{log}");
    }
}
