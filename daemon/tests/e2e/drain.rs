//! Tests for graceful shutdown on SIGTERM: clients are told to reconnect, in-flight emits are
//! delivered or rejected, and the node exits cleanly and on time.

use std::time::{Duration, Instant};

use serde_json::json;
use tidings_harness::sio::DisconnectKind;
use tidings_harness::{NodeBuilder, RawHttpClient, check_latency, eventually};

#[tokio::test]
async fn drain_closes_transports_so_clients_reconnect() {
    let mut node = NodeBuilder::new().start().await;
    let mut client = node.connect_with_new_session("alice").await;
    node.send_sigterm();
    let DisconnectKind::TransportClosed(frame) = client.wait_for_disconnect().await else {
        panic!("got DISCONNECT, after which clients do not reconnect")
    };
    if let Some((code, reason)) = frame {
        assert_eq!((code, reason.as_str()), (1013, "shutting_down"));
    }
    assert!(node.wait_for_exit(Duration::from_secs(10)).await.success());
}

#[tokio::test]
async fn drain_delivers_accepted_emits() {
    let mut node = NodeBuilder::new()
        .with_setting("drain.spread", "500ms")
        .start()
        .await;
    let alice = node.create_session("alice").await;
    let mut client = node.connect_client(&alice).await;
    for n in 0..50 {
        node.emit(json!({"user": "alice", "event": "e", "args": [n]}))
            .await;
    }
    node.send_sigterm();
    for n in 0..50 {
        assert_eq!(client.expect_event("e").await.args[0], n);
    }
    assert!(node.wait_for_exit(Duration::from_secs(10)).await.success());
}

#[tokio::test]
async fn drain_rejects_new_clients_with_retry_after() {
    let mut node = NodeBuilder::new()
        .with_setting("drain.spread", "60s")
        .with_setting("drain.deadline", "120s")
        .start()
        .await;
    let alice = node.create_session("alice").await;
    let mut clients = Vec::new();
    for _ in 0..20 {
        clients.push(node.connect_client(&alice).await);
    }
    let (public, private) = (
        node.public_address().to_owned(),
        node.private_address().to_owned(),
    );
    node.send_sigterm();
    eventually("the node reports that it is draining", async || {
        let health = RawHttpClient::get(&private, "/health").await;
        health.status == 503 && health.json() == json!({"status": "draining"})
    })
    .await;
    let refused = node
        .client_builder()
        .auth(alice.auth_payload())
        .expect_upgrade_error()
        .await;
    assert_eq!(refused.status, 503);
    assert!(refused.body.contains("shutting_down"), "{}", refused.body);
    assert!(refused.retry_after.is_some());
    let polled = RawHttpClient::get(&public, "/socket.io/?EIO=4&transport=polling").await;
    assert_eq!(polled.status, 503);
    assert_eq!(polled.json()["code"], "shutting_down");
    assert!(polled.header("retry-after").is_some());
    node.force_kill();
}

#[tokio::test]
async fn drain_meets_deadline_despite_stalled_client() {
    let mut node = NodeBuilder::new()
        .with_setting("drain.deadline", "2s")
        .start()
        .await;
    let alice = node.create_session("alice").await;
    let mut stuck = node
        .client_builder()
        .open_engine_connection()
        .await
        .expect("Engine.IO handshake");
    stuck.send(format!("40{}", alice.auth_payload())).await;
    stuck.recv_text().await;
    let filler = "x".repeat(100_000);
    for _ in 0..8 {
        node.emit(json!({"user": "alice", "event": "e", "args": [filler]}))
            .await;
    }
    let start = Instant::now();
    node.send_sigterm();
    assert!(node.wait_for_exit(Duration::from_secs(10)).await.success());
    check_latency(start.elapsed(), Duration::from_secs(6));
}

#[tokio::test]
async fn idle_node_drains_quickly() {
    let mut node = NodeBuilder::new()
        .with_setting("drain.spread", "5s")
        .start()
        .await;
    let start = Instant::now();
    assert!(node.terminate_and_wait().await.success());
    check_latency(start.elapsed(), Duration::from_secs(3));
}
