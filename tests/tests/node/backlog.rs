//! Tests that a burst beyond `limits.outbox` reaches a client that keeps reading, and that one
//! beyond `limits.backlog` ends with an error.

use std::{cell::Cell, time::Duration};

use serde_json::json;
use tidings_tests::{ClientScript, EngineWsClient, NodeBuilder, RunningNode, node::API_KEY};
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
            let packet = client.recv_text().await;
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
