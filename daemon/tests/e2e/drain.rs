//! Tests for graceful shutdown on SIGTERM: clients are told to reconnect, in-flight emits are
//! delivered or rejected, and the node exits cleanly and on time.

use std::time::{Duration, Instant};

use serde_json::json;
use tidings_harness::sio::DisconnectKind;
use tidings_harness::{NodeBuilder, RawHttpClient, check_latency, eventually};
use tidings_harness::{node::API_KEY, port::free_loopback_address};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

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

/// Emitters take any reply as success. The node stops several times, because the shutdown must
/// begin between a command and its reply.
#[tokio::test]
async fn drain_leaves_rejected_redis_publishes_unanswered() {
    const PIPELINE_LENGTH: usize = 15;
    let event = b"\x93\xa1x\x82\xa4data\x91\xa1e\xa3nsp\xa1/\x81\xa5rooms\x91\xa4news";
    let head = format!(
        "*3\r\n$7\r\nPUBLISH\r\n$12\r\nsocket.io#/#\r\n${}\r\n",
        event.len()
    );
    let pipeline = [head.as_bytes(), event, b"\r\n"]
        .concat()
        .repeat(PIPELINE_LENGTH);
    for _ in 0..20 {
        let address = free_loopback_address();
        let mut node = NodeBuilder::new()
            .with_setting("listen.redis", &*address)
            .start()
            .await;
        let publish_until_closed = async |sends_sigterm: bool| {
            let (reader, mut writer) = TcpStream::connect(&address).await.ok()?.into_split();
            let mut replies = BufReader::new(reader).lines();
            writer
                .write_all(format!("AUTH {API_KEY}\r\n").as_bytes())
                .await
                .ok()?;
            assert_eq!(replies.next_line().await.ok()??, "+OK");
            for round in 0_u64.. {
                writer.write_all(&pipeline).await.ok()?;
                if sends_sigterm && round == 5 {
                    node.send_sigterm();
                }
                for _ in 0..PIPELINE_LENGTH {
                    assert_eq!(replies.next_line().await.ok()??, ":1");
                }
            }
            Some(())
        };
        futures_util::future::join_all((0..16).map(|it| publish_until_closed(it == 0))).await;
        assert!(node.wait_for_exit(Duration::from_secs(10)).await.success());
    }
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
