//! Tests that a client that stops reading is closed with a reason, uses bounded memory and does not
//! affect others.

use std::time::{Duration, Instant};

use serde_json::json;
use tidings_tests::{
    DEFAULT_TIMEOUT, IncomingMessage, NodeBuilder, RunningNode, check_latency, eventually,
};

/// Returns the resident set size of process `id`.
fn read_resident_memory_bytes(id: u32) -> usize {
    let path = format!("/proc/{id}/status");
    let status = std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{path}: {e}"));
    let line = status
        .lines()
        .find(|line| line.starts_with("VmRSS:"))
        .expect("a running process");
    let kib: usize = line
        .split_whitespace()
        .nth(1)
        .expect("a number")
        .parse()
        .expect("a number");
    kib * 1024
}

async fn fetch_user_socket_count(node: &RunningNode, user: &str) -> usize {
    let details = node.api_get(&format!("/api/v1/users/{user}")).await;
    details["sockets"].as_array().map_or(0, Vec::len)
}

#[tokio::test]
async fn slow_reader_is_closed_without_affecting_others() {
    // Without a recoverable channel, no history of the broadcasts adds to the measured memory.
    let node = NodeBuilder::new()
        .toml_tables("[channels.news]\nrooms = ['news']\nclass = 'live'")
        .with_setting("limits.payload", "128KiB")
        .with_setting("limits.outbox", "256KiB")
        .start()
        .await;
    let slow = node.create_session("slow").await;
    let mut stuck = node
        .client_builder()
        .open_engine_connection()
        .await
        .expect("Engine.IO handshake");
    stuck.send(format!("40{}", slow.auth_payload())).await;
    stuck.recv_text().await;
    let mut quick = node.connect_with_new_session("quick").await;
    let before = read_resident_memory_bytes(node.pid());
    let filler = "x".repeat(64 * 1024);
    let mut worst = Duration::ZERO;
    // The kernel's socket buffers absorb several megabytes before the outbox fills.
    for n in 0..400 {
        let start = Instant::now();
        node.emit(json!({"broadcast": true, "event": "e", "args": [n, filler]}))
            .await;
        assert_eq!(quick.expect_event("e").await.args[0], n);
        worst = worst.max(start.elapsed());
    }
    eventually("the slow reader is gone", async || {
        fetch_user_socket_count(&node, "slow").await == 0
    })
    .await;
    check_latency(worst, DEFAULT_TIMEOUT / 5);
    let grown = read_resident_memory_bytes(node.pid()).saturating_sub(before);
    assert!(grown < 64 << 20, "{} KiB more than before", grown / 1024);
    // Drain the buffered events. The close frame follows only if the buffers had room for it.
    let end = loop {
        match stuck.recv().await {
            IncomingMessage::Text(_) => {}
            IncomingMessage::Closed(frame) => break frame,
            IncomingMessage::Binary(bytes) => panic!("unexpected binary message: {bytes:?}"),
        }
    };
    if let Some((code, reason)) = end {
        assert_eq!((code, reason.as_str()), (1013, "slow_reader"));
    }
}

#[tokio::test]
async fn slow_polling_reader_is_closed() {
    let node = NodeBuilder::new()
        .with_setting("limits.payload", "64KiB")
        .with_setting("limits.outbox", "64KiB")
        .start()
        .await;
    let slow = node.create_session("slow").await;
    let (polling, _) =
        tidings_tests::EnginePollingClient::open(node.public_address(), "/socket.io/").await;
    polling.send(&[&format!("40{}", slow.auth_payload())]).await;
    assert!(polling.poll().await[0].starts_with("40{"));
    let filler = "x".repeat(16 * 1024);
    for _ in 0..10 {
        node.emit(json!({"user": "slow", "event": "e", "args": [filler]}))
            .await;
    }
    eventually("the slow reader is gone", async || {
        fetch_user_socket_count(&node, "slow").await == 0
    })
    .await;
    assert_eq!(polling.get().await.status, 400);
}

#[tokio::test]
async fn slow_reader_gets_conflated_quotes_in_order() {
    let node = NodeBuilder::new()
        .with_setting("limits.payload", "128KiB")
        .with_setting("limits.outbox", "256KiB")
        .start()
        .await;
    let slow = node.create_session("slow").await;
    let mut stuck = node
        .client_builder()
        .open_engine_connection()
        .await
        .expect("Engine.IO handshake");
    stuck.send(format!("40{}", slow.auth_payload())).await;
    stuck.recv_text().await;
    stuck
        .send(r#"420["subscribe:watchlist",{"symbols":["A"]}]"#)
        .await;
    assert!(stuck.recv_text().await.starts_with("430"));
    let filler = "x".repeat(100 * 1024);
    let start = Instant::now();
    let mut last = 0;
    while start.elapsed() < Duration::from_secs(3) {
        last += 1;
        let quote = json!({"price": last, "filler": filler});
        node.api_post("quotes/A", quote).await;
    }
    let mut prices = Vec::new();
    while prices.last() != Some(&last) {
        let packet = stuck.recv_text_skipping_pings().await;
        let at = packet.find("\"price\":").expect("a quote") + "\"price\":".len();
        let digits: String = packet[at..]
            .chars()
            .take_while(char::is_ascii_digit)
            .collect();
        prices.push(digits.parse::<u64>().expect("a number"));
    }
    assert!(
        prices.is_sorted(),
        "an older quote came after a newer: {prices:?}"
    );
    assert!(
        prices.len() < 30,
        "{} quotes in three seconds",
        prices.len()
    );
}
