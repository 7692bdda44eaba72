//! Tests the order of events and removals when the way to the client's node is slow or cut.

use std::sync::Arc;

use serde_json::{Value, json};
use tidings_tests::{
    ClusterBuilder, DEFAULT_TIMEOUT, EmulatedNetwork, LinkProfile, RunningCluster, RunningNode,
    cases,
};

const CHANNELS: &str = "
[channels.kept]
rooms = ['kept:{topic}']
open = true
class = 'recoverable'
[channels.user]
rooms = ['user:{user}']
class = 'live'
";

/// Enough rooms for every pair of nodes to hold one.
const ROOM_COUNT: usize = 24;

async fn start<const N: usize>(nodes: [&'static str; N]) -> (RunningCluster, Arc<EmulatedNetwork>) {
    let builder = ClusterBuilder::with_nodes(nodes)
        .with_toml_tables(CHANNELS)
        .with_config_value("auth.mode", "session")
        .with_config_value("cluster.grace_period", "60s");
    let (cluster, network) = builder.start_on_emulated_network().await;
    cluster.wait_for_slot_owners(&nodes).await;
    (cluster, network)
}

async fn change_room(node: &RunningNode, change: &str, room: &str) -> Value {
    node.api_post(&format!("rooms/{room}/{change}"), json!({"users": ["bob"]}))
        .await
}

async fn has_timed_out(node: &RunningNode, kind: &str) -> bool {
    let prefix = format!("tidings_ordering_timeouts_total{{kind=\"{kind}\"}} ");
    let page = node.fetch_metrics_page().await;
    page.lines()
        .find_map(|it| it.strip_prefix(&prefix))
        .expect("the metric exists")
        != "0"
}

cases! {
    disconnect_follows_an_event_on_a_slower_path: assert_event_precedes("POST", "disconnect"),
    logout_follows_an_event_on_a_slower_path: assert_event_precedes("DELETE", "sessions"),
}

async fn assert_event_precedes(method: &str, route: &str) {
    let (cluster, network) = start(["a", "b", "c"]).await;
    let mut clients = Vec::new();
    for n in 0..ROOM_COUNT {
        let mut client = cluster["b"]
            .connect_with_new_session(&format!("u{n}"))
            .await;
        client
            .subscribe("kept", json!({"topic": format!("t{n}")}))
            .await;
        clients.push(client);
    }
    network.set_link("c", "b", LinkProfile::default().with_rtt_ms(300));
    for (n, client) in clients.iter_mut().enumerate() {
        cluster["a"]
            .emit_to_room(&format!("kept:t{n}"), "goodbye", n)
            .await;
        cluster["a"]
            .api_request(method, &format!("/api/v1/users/u{n}/{route}"), json!({}))
            .await;
        client.expect_event("goodbye").await;
        client.wait_for_disconnect().await;
    }
}

#[tokio::test]
async fn leave_overtakes_a_backlog_and_does_not_undo_a_later_subscription() {
    let (cluster, network) = start(["a", "b"]).await;
    let mut ann = cluster["b"].connect_with_new_session("ann").await;
    let mut bob = cluster["b"].connect_with_new_session("bob").await;
    bob.subscribe_news("x").await;
    // About eight seconds of frames.
    network.set_link("a", "b", LinkProfile::default().with_mbit(4));
    for _ in 0..40 {
        cluster["a"]
            .emit_to_room("user:ann", "filler", "x".repeat(100_000))
            .await;
    }
    assert_eq!(
        change_room(&cluster["a"], "leave", "news:x").await,
        json!({"sockets": 1})
    );
    bob.expect_event("rooms:lost").await;
    assert!(has_timed_out(&cluster["b"], "action").await);
    cluster["b"]
        .wait_for_log("may take effect out of order")
        .await;

    bob.subscribe_news("x").await;
    cluster["a"].emit_to_room("news:x", "welcome back", 0).await;
    network.set_all_links(LinkProfile::default());
    for _ in 0..40 {
        ann.expect_event("filler").await;
    }
    bob.expect_event("welcome back").await;
}

#[tokio::test]
async fn drain_completes_the_parked_emits_of_a_batch() {
    let (mut cluster, network) = start(["a", "b", "c"]).await;
    let mut bob = cluster["b"].connect_with_new_session("bob").await;
    bob.subscribe("kept", json!({"topic": "t"})).await;
    network.set_all_links(LinkProfile::default().with_rtt_ms(40));
    let rooms = ["kept:t", "user:bob"].iter().cycle().take(60);
    let batch: Value = rooms
        .map(|room| json!({"room": room, "event": "e"}))
        .collect();
    let stop = async {
        bob.expect_event("e").await;
        cluster["a"].send_sigterm();
        for _ in 1..60 {
            bob.expect_event("e").await;
        }
    };
    tokio::join!(cluster["a"].api_post("emit/batch", batch), stop);
    assert!(cluster["a"].wait_for_exit(DEFAULT_TIMEOUT).await.success());
}

#[tokio::test]
async fn leave_for_a_silent_node_is_reported_and_keeps_its_place() {
    // With a recoverable channel, both nodes would continue the log, and the repair could close Bob.
    let (cluster, network) = ClusterBuilder::with_nodes(["a", "b"])
        .with_config_value("auth.mode", "session")
        .with_config_value("cluster.grace_period", "60s")
        .start_on_emulated_network()
        .await;
    let mut bob = cluster["b"].connect_with_new_session("bob").await;
    change_room(&cluster["a"], "join", "private").await;
    network.disconnect("b");
    cluster["a"].emit_to_room("private", "before", 0).await;
    let response = change_room(&cluster["a"], "leave", "private").await;
    assert_eq!(response, json!({"sockets": 0, "unreachable": ["b"]}));
    assert!(has_timed_out(&cluster["a"], "confirmation").await);
    cluster["a"].emit_to_room("private", "secret", 0).await;
    cluster["a"].emit_to_room("user:bob", "end", 0).await;
    network.reconnect("b");
    bob.expect_event("before").await;
    bob.expect_event("end").await;
}
