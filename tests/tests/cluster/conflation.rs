//! Tests of conflated rooms across nodes: a node's first subscriber gets the latest value accepted
//! on any node.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_tests::{Cluster, RunningCluster, SILENCE_PERIOD, SioClient};

use super::routing::ALERTS_CHANNEL_CONFIG;

fn cluster_with_prices() -> Cluster {
    let cluster = Cluster::of(["a", "b"]);
    let cluster = cluster.config("channels.prices.rooms", json!(["price:{item}"]));
    let cluster = cluster.config("channels.prices.class", "conflated");
    cluster.config("channels.prices.params.item", json!({}))
}

async fn two_nodes() -> RunningCluster {
    cluster_with_prices().start().await
}

async fn emit_price(cluster: &RunningCluster, node: &str, value: u64) {
    let emit = json!({"room": "price:x", "event": "price", "data": value});
    cluster[node].emit(emit).await;
}

async fn subscribe(client: &mut SioClient) {
    client.subscribe("prices", json!({"item": "x"})).await;
}

/// Collects values until the client stays silent.
async fn received_values(client: &mut SioClient) -> Vec<Value> {
    let mut received_values = Vec::new();
    while let Ok(event) = tokio::time::timeout(3 * SILENCE_PERIOD, client.next_event()).await {
        received_values.push(event.args[0].clone());
    }
    received_values
}

mod first_subscriber {
    use super::*;

    #[tokio::test]
    async fn gets_latest_value_from_other_node() {
        let cluster = two_nodes().await;
        emit_price(&cluster, "a", 1).await;
        let mut bob = cluster["b"].connect_as("bob").await;
        subscribe(&mut bob).await;
        assert_eq!(received_values(&mut bob).await, [1]);
    }

    /// The value is nested more deeply than clients may send.
    #[tokio::test]
    async fn gets_deeply_nested_value() {
        let cluster = two_nodes().await;
        let value = (0..200).fold(json!("last"), |value, _| json!([value]));
        let emit = json!({"room": "price:x", "event": "price", "data": value});
        cluster["a"].emit(emit).await;
        let mut bob = cluster["b"]
            .client()
            .open_engine()
            .await
            .expect("failed to open the connection");
        bob.send(r#"40{"userId":"bob"}"#).await;
        bob.text_skipping_pings().await;
        bob.send(r#"420["subscribe:prices",{"item":"x"}]"#).await;
        let event = format!(r#"42["price",{value}"#);
        while !bob.text_skipping_pings().await.starts_with(&event) {}
    }

    #[tokio::test]
    async fn never_gets_older_value_after_newer() {
        let cluster = two_nodes().await;
        emit_price(&cluster, "a", 1).await;
        // Values are ordered by node clocks, so leave a gap larger than their resolution.
        tokio::time::sleep(Duration::from_millis(50)).await;
        emit_price(&cluster, "b", 2).await;
        for (node, user) in [("a", "alice"), ("b", "bob")] {
            let mut client = cluster[node].connect_as(user).await;
            subscribe(&mut client).await;
            let values = received_values(&mut client).await;
            assert_eq!(values.last(), Some(&json!(2)), "{node}: {values:?}");
            assert!(
                values.is_sorted_by_key(|value| value.as_u64()),
                "{node}: {values:?}"
            );
        }
    }
}

mod later_subscriber {
    use super::*;

    #[tokio::test]
    async fn gets_cached_value_immediately() {
        let cluster = two_nodes().await;
        let mut bob = cluster["b"].connect_as("bob").await;
        subscribe(&mut bob).await;
        emit_price(&cluster, "a", 1).await;
        assert_eq!(bob.expect("price").await.args[0], 1);
        let mut carol = cluster["b"].connect_as("carol").await;
        subscribe(&mut carol).await;
        assert_eq!(received_values(&mut carol).await, [1]);
    }
}

/// A live event lists the recoverable events before it and waits for them on the peer. A conflated
/// value must not.
#[tokio::test]
async fn conflated_value_does_not_wait_for_unrelated_recoverable_events() {
    let cluster = cluster_with_prices()
        .tables(ALERTS_CHANNEL_CONFIG)
        .start()
        .await;
    let mut bob = cluster["b"].connect_as("bob").await;
    let item = "x".repeat(60);
    subscribe(&mut bob).await;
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
