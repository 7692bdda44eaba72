//! Tests of conflated rooms across nodes: a node's first subscriber gets the latest value accepted
//! on any node.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_tests::cluster::ALERTS_CHANNEL_CONFIG;
use tidings_tests::{
    ClusterBuilder, EXPECT_NOTHING_DURATION, RunningCluster, SioClient, VirtualNetwork,
};

fn cluster_builder_with_price_channel() -> ClusterBuilder {
    let cluster = ClusterBuilder::with_nodes(["a", "b"]);
    let cluster = cluster.with_config_value("channels.prices.rooms", json!(["price:{item}"]));
    let cluster = cluster.with_config_value("channels.prices.open", true);
    let cluster = cluster.with_config_value("channels.prices.class", "conflated");
    cluster.with_config_value("channels.prices.params.item", json!({}))
}

async fn start_two_nodes() -> RunningCluster {
    cluster_builder_with_price_channel().start().await
}

async fn emit_price(cluster: &RunningCluster, node: &str, value: u64) {
    let emit = json!({"room": "price:x", "event": "price", "data": value});
    cluster[node].emit(emit).await;
}

async fn subscribe_to_prices(client: &mut SioClient) {
    client.subscribe("prices", json!({"item": "x"})).await;
}

/// Collects values until `awaited` has arrived, and then until the client stays silent.
async fn collect_values_until_silent(client: &mut SioClient, awaited: u64) -> Vec<Value> {
    let mut received_values = Vec::new();
    while received_values.last() != Some(&json!(awaited)) {
        received_values.push(client.next_event().await.args[0].clone());
    }
    while let Ok(event) =
        tokio::time::timeout(3 * EXPECT_NOTHING_DURATION, client.next_event()).await
    {
        received_values.push(event.args[0].clone());
    }
    received_values
}

mod first_subscriber {
    use super::*;

    #[tokio::test]
    async fn subscriber_gets_latest_value_from_other_node() {
        let cluster = start_two_nodes().await;
        emit_price(&cluster, "a", 1).await;
        let mut bob = cluster["b"].connect_as_user("bob").await;
        subscribe_to_prices(&mut bob).await;
        assert_eq!(collect_values_until_silent(&mut bob, 1).await, [1]);
    }

    /// Uses a value that is nested more deeply than clients are allowed to send.
    #[tokio::test]
    async fn subscriber_gets_deeply_nested_value() {
        let cluster = start_two_nodes().await;
        let value = (0..200).fold(json!("last"), |value, _| json!([value]));
        let emit = json!({"room": "price:x", "event": "price", "data": value});
        cluster["a"].emit(emit).await;
        let mut bob = cluster["b"]
            .client_builder()
            .open_engine_connection()
            .await
            .expect("failed to open the connection");
        bob.send(r#"40{"userId":"bob"}"#).await;
        bob.recv_text_skipping_pings().await;
        bob.send(r#"420["subscribe:prices",{"item":"x"}]"#).await;
        let event = format!(r#"42["price",{value}"#);
        while !bob.recv_text_skipping_pings().await.starts_with(&event) {}
    }

    #[tokio::test]
    async fn subscriber_never_gets_older_value_after_newer() {
        let cluster = start_two_nodes().await;
        emit_price(&cluster, "a", 1).await;
        // Values are ordered by node clocks, so leave a gap larger than their resolution.
        tokio::time::sleep(Duration::from_millis(50)).await;
        emit_price(&cluster, "b", 2).await;
        for (node, user) in [("a", "alice"), ("b", "bob")] {
            let mut client = cluster[node].connect_as_user(user).await;
            subscribe_to_prices(&mut client).await;
            let values = collect_values_until_silent(&mut client, 2).await;
            assert_eq!(values, [2], "{node}");
        }
    }
}

mod later_subscriber {
    use super::*;

    #[tokio::test]
    async fn new_subscriber_gets_cached_value_immediately() {
        let cluster = start_two_nodes().await;
        let mut bob = cluster["b"].connect_as_user("bob").await;
        subscribe_to_prices(&mut bob).await;
        emit_price(&cluster, "a", 1).await;
        assert_eq!(bob.expect_event("price").await.args[0], 1);
        let mut carol = cluster["b"].connect_as_user("carol").await;
        subscribe_to_prices(&mut carol).await;
        assert_eq!(collect_values_until_silent(&mut carol, 1).await, [1]);
    }
}

#[tokio::test]
async fn draining_node_hands_its_values_over() {
    let mut cluster = start_two_nodes().await;
    emit_price(&cluster, "a", 100).await;
    emit_price(&cluster, "b", 90).await;
    assert!(cluster["b"].terminate_and_wait().await.success());
    let mut ann = cluster["a"].connect_as_user("ann").await;
    subscribe_to_prices(&mut ann).await;
    assert_eq!(ann.expect_event("price").await.args[0], 90);
}

#[tokio::test]
async fn value_missed_during_a_partition_arrives_afterwards() {
    let network = VirtualNetwork::with_namespaces(2);
    let cluster = cluster_builder_with_price_channel()
        .in_network_namespaces(&network)
        .start()
        .await;
    let mut bob = cluster["b"].connect_as_user("bob").await;
    subscribe_to_prices(&mut bob).await;
    emit_price(&cluster, "a", 100).await;
    assert_eq!(bob.expect_event("price").await.args[0], 100);
    network.cut_link(0, 1);
    cluster.wait_for_peer_liveness("a", "b", false).await;
    emit_price(&cluster, "a", 90).await;
    network.clear_faults();
    cluster.wait_until_nodes_synced().await;
    assert_eq!(collect_values_until_silent(&mut bob, 90).await, [90]);
}

/// Checks that a conflated value is forwarded without a list of earlier recoverable events. A live
/// event carries such a list, and waits for those events on the peer; a conflated value must not.
#[tokio::test]
async fn conflated_value_does_not_wait_for_unrelated_recoverable_events() {
    let cluster = cluster_builder_with_price_channel()
        .with_toml_tables(ALERTS_CHANNEL_CONFIG)
        .start()
        .await;
    cluster.wait_for_slot_owners(&["a", "b"]).await;
    let mut bob = cluster["b"].connect_as_user("bob").await;
    let item = "x".repeat(60);
    subscribe_to_prices(&mut bob).await;
    bob.subscribe("alerts", json!({"item": item})).await;
    let forwarded = async || cluster["a"].peer_status("b").await["forwardedBytes"].as_u64();
    let before = forwarded().await;
    for _ in 0..20 {
        let alert = json!({"room": format!("alert:{item}"), "event": "alert"});
        cluster["a"].emit(alert).await;
    }
    emit_price(&cluster, "a", 1).await;
    while bob.next_event().await.name != "price" {}
    let bytes = forwarded().await.expect("a number") - before.expect("a number");
    assert!(bytes < 300, "a value took {bytes} bytes");
}
