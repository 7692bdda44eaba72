//! Tests that a burst beyond `limits.outbox` reaches a client that keeps reading, and that one
//! beyond `limits.backlog` ends with an error.

use std::{cell::Cell, time::Duration};

use serde_json::json;
use tidings_tests::{
    ClientScript, EnginePollingClient, EngineWsClient, NodeBuilder, RunningNode, eventually,
    node::API_KEY,
};
use tokio::time::sleep;

async fn run_case(name: &str, node: &RunningNode) {
    ClientScript::javascript("link/backlog.mjs")
        .args([name, &node.private_url(), &node.public_url()])
        .env("TIDINGS_API_KEY", API_KEY)
        .run()
        .await;
}

#[tokio::test]
async fn burst_is_delivered_with_default_settings() {
    run_case("delivered", &NodeBuilder::new().start().await).await;
}

#[tokio::test]
async fn burst_missed_before_a_recovery_is_delivered() {
    run_case("recovered", &NodeBuilder::new().start().await).await;
}

#[tokio::test]
async fn burst_beyond_the_limit_ends_with_an_error_and_no_reconnect() {
    let node = NodeBuilder::new().with_setting("limits.backlog", "2MiB");
    let node = node.start().await;
    run_case("exceeded", &node).await;
    node.wait_for_log("limits.backlog").await;
    let log = node.log_output();
    assert_eq!(log.matches("limits.backlog").count(), 1, "{log}");
}

/// Checks a client that reads for longer than the slow-reader timeout of 5 s, too slowly for the
/// kernel to report its socket as writable. Its WebSocket pings must not close it either.
#[tokio::test]
async fn client_that_keeps_reading_slowly_gets_its_backlog() {
    const EVENT_COUNT: usize = 120;
    const SLOWLY_READ_COUNT: usize = 14;
    let node = NodeBuilder::new()
        .with_setting("auth.mode", "none")
        .with_setting("engine.ping_interval", "5m");
    let node = node.start().await;
    let (mut client, _) = EngineWsClient::open(node.public_address(), "/socket.io/").await;
    client.send("40").await;
    client.recv_text().await;
    let filler = "x".repeat(80_000);
    let emitted_count = Cell::new(0);
    let emit_burst = async {
        for number in 0..EVENT_COUNT {
            let event = json!({"broadcast": true, "event": "e", "args": [number, filler]});
            node.emit(event).await;
            emitted_count.set(number + 1);
        }
    };
    // The client also reads during the burst, which can take longer than the timeout.
    let read_slowly = async {
        let mut reads_after_burst = 0;
        for number in 0..EVENT_COUNT {
            // Without pongs, only the node's writes show the progress.
            let mut packet = client.recv_text().await;
            while packet == "2" {
                packet = client.recv_text().await;
            }
            assert!(packet.starts_with(&format!(r#"42["e",{number},"#)));
            reads_after_burst += usize::from(emitted_count.get() == EVENT_COUNT);
            if reads_after_burst == 1 {
                client.send_ping().await;
            }
            if reads_after_burst <= SLOWLY_READ_COUNT {
                sleep(Duration::from_millis(500)).await;
            }
        }
    };
    tokio::join!(emit_burst, read_slowly);
}

async fn broadcast_burst(node: &RunningNode, count: usize, event_bytes: usize) {
    let emit = json!({"broadcast": true, "event": "e", "data": "x".repeat(event_bytes)});
    for _ in 0..count {
        node.emit(emit.clone()).await;
    }
}

async fn connect_polling(node: &RunningNode) -> EnginePollingClient {
    let (client, _) = EnginePollingClient::open(node.public_address(), "/socket.io/").await;
    client.send(&["40"]).await;
    client.poll().await;
    client
}

async fn connect_websocket(node: &RunningNode) -> EngineWsClient {
    let (mut client, _) = EngineWsClient::open(node.public_address(), "/socket.io/").await;
    client.send("40").await;
    client.recv_text().await;
    client
}

async fn probe(node: &RunningNode, client: &EnginePollingClient) -> EngineWsClient {
    let query = format!("EIO=4&transport=websocket&sid={}", client.sid());
    let mut probe = EngineWsClient::connect(node.public_address(), "/socket.io/", &query).await;
    probe.send_and_assert_reply("2probe", "3probe").await;
    probe
}

/// Returns a node without a recoverable channel, so that no offset adds to a broadcast's size.
fn node_without_timer_pings() -> NodeBuilder {
    NodeBuilder::new()
        .toml_tables("[channels.news]\nrooms = ['news']\nclass = 'live'")
        .with_setting("auth.mode", "none")
        .with_setting("engine.ping_interval", "5m")
}

#[tokio::test]
async fn backlog_starts_with_a_small_poll_response_and_has_pings_after_the_upgrade() {
    let node = node_without_timer_pings().start().await;
    let client = connect_polling(&node).await;
    broadcast_burst(&node, 30, 8000).await;
    assert_eq!(client.poll().await.len(), 2);
    let mut websocket = probe(&node, &client).await;
    websocket.send("5").await;
    for event_count in [2, 10, 10] {
        for _ in 0..event_count {
            assert!(websocket.recv_text().await.starts_with("42"));
        }
        assert!(websocket.recv_text().await == "2");
    }
}

#[tokio::test]
async fn upgrade_waits_for_the_download_of_a_large_packet() {
    let node = node_without_timer_pings()
        .with_setting("engine.upgrade_timeout", "2s")
        .start()
        .await;
    let client = connect_polling(&node).await;
    broadcast_burst(&node, 1, 200_000).await;
    client.poll().await;
    let mut websocket = probe(&node, &client).await;
    // A later upgrade without a download times out.
    probe(&node, &connect_polling(&node).await)
        .await
        .wait_for_close()
        .await;
    websocket.send("5").await;
    broadcast_burst(&node, 1, 1).await;
    assert_eq!(websocket.recv_text().await, r#"42["e","x"]"#);
}

/// Checks a client whose progress the node's writes do not show, as behind a proxy's buffers.
#[tokio::test]
async fn client_that_has_answered_a_ping_in_a_burst_outlasts_a_silent_one() {
    let node = node_without_timer_pings().start().await;
    let mut reader = connect_websocket(&node).await;
    broadcast_burst(&node, 1, 20_000).await;
    reader.recv_text_skipping_pings().await;
    broadcast_burst(&node, 10, 500_000).await;
    let _silent = connect_websocket(&node).await;
    broadcast_burst(&node, 10, 500_000).await;
    eventually("a slow reader is closed", async || {
        node.log_output().contains("limits.outbox")
    })
    .await;
    for _ in 0..20 {
        assert!(reader.recv_text_skipping_pings().await.starts_with("42"));
    }
}
