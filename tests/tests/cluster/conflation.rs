//! Conflated rooms across nodes: a first subscriber gets the value that was accepted last anywhere.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_tests::{Cluster, RunningCluster, SILENCE, SioClient};

use super::routing::ALERTS;

fn with_prices() -> Cluster {
    let cluster = Cluster::of(["a", "b"]);
    let cluster = cluster.config("channels.prices.rooms", json!(["price:{item}"]));
    let cluster = cluster.config("channels.prices.class", "conflated");
    cluster.config("channels.prices.params.item", json!({}))
}

async fn two() -> RunningCluster {
    with_prices().start().await
}

async fn price(cluster: &RunningCluster, at: &str, value: u64) {
    let emit = json!({"room": "price:x", "event": "price", "data": value});
    cluster[at].emit(emit).await;
}

async fn subscribe(client: &mut SioClient) {
    client.subscribe("prices", json!({"item": "x"})).await;
}

/// The values that come until nothing more does.
async fn values(client: &mut SioClient) -> Vec<Value> {
    let mut values = Vec::new();
    while let Ok(event) = tokio::time::timeout(3 * SILENCE, client.next_event()).await {
        values.push(event.args[0].clone());
    }
    values
}

mod a_first_subscriber_on_a_node {
    use super::*;

    #[tokio::test]
    async fn gets_the_value_that_another_node_accepted() {
        let cluster = two().await;
        price(&cluster, "a", 1).await;
        let mut bob = cluster["b"].guest("bob").await;
        subscribe(&mut bob).await;
        assert_eq!(values(&mut bob).await, [1]);
    }

    /// This one is deeper than what clients may send.
    #[tokio::test]
    async fn gets_it_whatever_it_holds() {
        let cluster = two().await;
        let value = (0..200).fold(json!("last"), |value, _| json!([value]));
        let emit = json!({"room": "price:x", "event": "price", "data": value});
        cluster["a"].emit(emit).await;
        let mut bob = cluster["b"].client().engine().await.expect("it opens");
        bob.send(r#"40{"userId":"bob"}"#).await;
        bob.text_past_pings().await;
        bob.send(r#"420["subscribe:prices",{"item":"x"}]"#).await;
        let event = format!(r#"42["price",{value}"#);
        while !bob.text_past_pings().await.starts_with(&event) {}
    }

    #[tokio::test]
    async fn never_gets_an_older_one_after_a_newer() {
        let cluster = two().await;
        price(&cluster, "a", 1).await;
        // Clocks of nodes need not agree, but a later emit is later by more than they are measured.
        tokio::time::sleep(Duration::from_millis(50)).await;
        price(&cluster, "b", 2).await;
        for (node, user) in [("a", "alice"), ("b", "bob")] {
            let mut client = cluster[node].guest(user).await;
            subscribe(&mut client).await;
            let values = values(&mut client).await;
            assert_eq!(values.last(), Some(&json!(2)), "{node}: {values:?}");
            assert!(
                values.is_sorted_by_key(|value| value.as_u64()),
                "{node}: {values:?}"
            );
        }
    }
}

mod a_later_subscriber {
    use super::*;

    #[tokio::test]
    async fn gets_the_value_at_once() {
        let cluster = two().await;
        let mut bob = cluster["b"].guest("bob").await;
        subscribe(&mut bob).await;
        price(&cluster, "a", 1).await;
        assert_eq!(bob.expect("price").await.args[0], 1);
        let mut carol = cluster["b"].guest("carol").await;
        subscribe(&mut carol).await;
        assert_eq!(values(&mut carol).await, [1]);
    }
}

/// A live event names the recoverable ones before it, and waits for them at the peer.
#[tokio::test]
async fn a_value_waits_for_no_recoverable_event_of_other_requests() {
    let cluster = with_prices().tables(ALERTS).start().await;
    let mut bob = cluster["b"].guest("bob").await;
    let item = "x".repeat(60);
    subscribe(&mut bob).await;
    bob.subscribe("alerts", json!({"item": item})).await;
    let forwarded = async || cluster["a"].sees("b").await["forwardedBytes"].as_u64();
    let before = forwarded().await;
    for _ in 0..20 {
        let alert = json!({"room": format!("alert:{item}"), "event": "alert"});
        cluster["a"].emit(alert).await;
    }
    price(&cluster, "a", 1).await;
    while bob.next_event().await.name != "price" {}
    let bytes = forwarded().await.expect("a number") - before.expect("a number");
    assert!(bytes < 300, "a value took {bytes} bytes");
}
