//! Tests the memory and traffic of emits to many rooms, and of queries about large rooms.

use serde_json::{Value, json};
use tidings_harness::{ClusterBuilder, RunningNode, SioClient, eventually};

const PRICES_CONFIG: &str = "
[channels.price]
rooms = ['price:{id}']
open = true
class = 'conflated'
";

async fn last_value_bytes(node: &RunningNode) -> usize {
    let page = node.fetch_metrics_page().await;
    let line = page
        .lines()
        .find(|it| it.starts_with("tidings_memory_bytes") && it.contains("last_values"));
    let value = line.and_then(|it| it.rsplit(' ').next()?.parse().ok());
    value.expect("the metric exists")
}

async fn subscribe_to_price(client: &mut SioClient, id: usize) {
    client
        .subscribe("price", json!({"id": id.to_string()}))
        .await;
}

#[tokio::test]
async fn values_of_one_emit_share_their_content_on_every_node() {
    let (mut cluster, network) = ClusterBuilder::with_nodes(["a", "b"])
        .with_toml_tables(PRICES_CONFIG)
        .start_on_emulated_network()
        .await;
    let names = |kind| Vec::from_iter((0..1000).map(|n| format!("{kind}:{n}")));
    let data = "x".repeat(20_000);
    let emit =
        json!({"rooms": names("price"), "except": names("user"), "event": "e", "data": data});
    cluster["a"].emit(emit).await;
    assert!((100_000..1_000_000).contains(&last_value_bytes(&cluster["a"]).await));

    // Each first member fetches one value.
    for id in (0..1000).step_by(200) {
        let mut client = cluster["b"].connect_as_user(&format!("u{id}")).await;
        subscribe_to_price(&mut client, id).await;
        assert_eq!(client.expect_event("e").await.args[0], data);
    }
    assert!(last_value_bytes(&cluster["b"]).await < 200_000);

    let before = network.traffic("a", "b").bytes;
    cluster["a"].terminate_and_wait().await;
    let sent = network.traffic("a", "b").bytes - before;
    assert!(sent < 2_000_000, "the handover took {sent} bytes");
    assert!((400_000..1_000_000).contains(&last_value_bytes(&cluster["b"]).await));
    let mut ann = cluster["b"].connect_as_user("ann").await;
    subscribe_to_price(&mut ann, 501).await;
    assert_eq!(ann.expect_event("e").await.args[0], data);
    let mut excluded = cluster["b"].connect_as_user("999").await;
    subscribe_to_price(&mut excluded, 501).await;
    cluster["b"].emit_to_room("price:501", "e", "next").await;
    assert_eq!(excluded.expect_event("e").await.args[0], "next");
}

#[tokio::test]
async fn presence_pages_count_each_user_once_and_list_all_their_sockets() {
    let cluster = ClusterBuilder::with_nodes(["a", "b"]).start().await;
    let mut clients = Vec::new();
    for (node, users) in [("a", ["bob", "dan", "eve"]), ("b", ["ann", "bob", "eve"])] {
        for user in users {
            clients.push(cluster[node].connect_news_subscriber(user, "x").await);
        }
    }
    let mut after = String::new();
    for (user, socket_count) in [("ann", 1), ("bob", 2), ("dan", 1), ("eve", 2)] {
        let path = format!("/api/v1/rooms/news:x/presence?limit=1{after}");
        let page = cluster["a"].api_get(&path).await;
        let first = &page["users"][0];
        assert_eq!(
            (&page["count"], &page["users"][1]),
            (&json!(4), &Value::Null)
        );
        assert_eq!(first["userId"], user);
        assert_eq!(
            first["connections"].as_array().map(Vec::len),
            Some(socket_count)
        );
        assert_eq!(page["next"].as_str(), (user != "eve").then_some(user));
        after = format!("&after={user}");
    }
}

#[tokio::test]
async fn presence_page_does_not_fetch_the_sockets_of_other_pages() {
    const USER_COUNT: u64 = 100;
    let (cluster, network) = ClusterBuilder::with_nodes(["a", "b"])
        .with_config_value("limits.connections_per_minute_per_ip", 1000)
        .start_on_emulated_network()
        .await;
    let mut clients = Vec::new();
    for user in (0..USER_COUNT).map(|n| format!("u{n}")) {
        clients.push(cluster["b"].connect_news_subscriber(&user, "x").await);
    }
    // Other traffic between the nodes can only add to a sample.
    eventually("a page takes few bytes per user", async || {
        let before = network.traffic("b", "a").bytes;
        let page = cluster["a"]
            .api_get("/api/v1/rooms/news:x/presence?limit=1")
            .await;
        page["count"] == USER_COUNT && network.traffic("b", "a").bytes - before < 50 * USER_COUNT
    })
    .await;
}
