//! Tests for graceful shutdown on SIGTERM: clients are told to reconnect, in-flight emits are
//! delivered or rejected, and the node exits cleanly and on time.

use std::time::{Duration, Instant};

use serde_json::json;
use tidings_tests::sio::SocketEnd;
use tidings_tests::{Node, RawHttp, assert_within};

#[tokio::test]
async fn drain_closes_transports_so_clients_reconnect() {
    let mut node = Node::new().start().await;
    let mut client = node.connect_new_session("alice").await;
    node.signal_term();
    let SocketEnd::Closed(frame) = client.wait_for_end().await else {
        panic!("got DISCONNECT, after which clients do not reconnect")
    };
    if let Some((code, reason)) = frame {
        assert_eq!((code, reason.as_str()), (1013, "shutting_down"));
    }
    assert!(node.wait_for_exit(Duration::from_secs(10)).await.success());
}

#[tokio::test]
async fn drain_delivers_accepted_emits() {
    let mut node = Node::new().config("drain.spread", "500ms").start().await;
    let alice = node.session("alice").await;
    let mut client = node.connect(&alice).await;
    for n in 0..50 {
        node.emit(json!({"user": "alice", "event": "e", "args": [n]}))
            .await;
    }
    node.signal_term();
    for n in 0..50 {
        assert_eq!(client.expect("e").await.args[0], n);
    }
    assert!(node.wait_for_exit(Duration::from_secs(10)).await.success());
}

#[tokio::test]
async fn drain_rejects_new_clients_with_retry_after() {
    let mut node = Node::new().config("drain.spread", "3s").start().await;
    let alice = node.session("alice").await;
    let mut clients = Vec::new();
    for _ in 0..20 {
        clients.push(node.connect(&alice).await);
    }
    let (public, private) = (node.public().to_owned(), node.private().to_owned());
    node.signal_term();
    let start = Instant::now();
    loop {
        let health = RawHttp::get(&private, "/health").await;
        if health.status == 503 {
            assert_eq!(health.json(), json!({"status": "draining"}));
            break;
        }
        assert!(
            start.elapsed() < Duration::from_secs(2),
            "health still says {}",
            health.text()
        );
    }
    let refused = node.client().auth(alice.auth()).upgrade_error().await;
    assert_eq!(refused.status, 503);
    assert!(refused.body.contains("shutting_down"), "{}", refused.body);
    assert!(refused.retry_after.is_some());
    let polled = RawHttp::get(&public, "/socket.io/?EIO=4&transport=polling").await;
    assert_eq!(polled.status, 503);
    assert_eq!(polled.json()["code"], "shutting_down");
    assert!(polled.header("retry-after").is_some());
    drop(clients);
    assert!(node.wait_for_exit(Duration::from_secs(10)).await.success());
}

#[tokio::test]
async fn drain_meets_deadline_despite_stalled_client() {
    let mut node = Node::new().config("drain.deadline", "2s").start().await;
    let alice = node.session("alice").await;
    let mut stuck = node
        .client()
        .open_engine()
        .await
        .expect("Engine.IO handshake");
    stuck.send(format!("40{}", alice.auth())).await;
    stuck.text().await;
    let filler = "x".repeat(100_000);
    for _ in 0..8 {
        node.emit(json!({"user": "alice", "event": "e", "args": [filler]}))
            .await;
    }
    let start = Instant::now();
    node.signal_term();
    assert!(node.wait_for_exit(Duration::from_secs(10)).await.success());
    assert_within(Duration::from_secs(6), start);
}

#[tokio::test]
async fn idle_node_drains_quickly() {
    let mut node = Node::new().config("drain.spread", "5s").start().await;
    let start = Instant::now();
    assert!(node.term().await.success());
    assert_within(Duration::from_secs(3), start);
}
