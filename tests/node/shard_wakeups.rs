//! Tests for shard wakeups. A shard wakes once per event and never wakes itself.

use std::time::Duration;

use serde_json::json;
use tidings_tests::{IncomingMessage, NodeBuilder, RunningNode, SioClient};

const LIVE_USER_ROOMS_TOML: &str = "[channels.user]\nrooms = ['user:{user}']\nclass = 'live'";

const EVENT_COUNT: u64 = 100;

/// Delay between emits, longer than the cooldown during which a shard batches output after a flush.
/// An emit during the cooldown would wake the shard when it ends.
const DELAY_BETWEEN_EMITS: Duration = Duration::from_millis(10);

/// Reads a counter of the node's only shard thread from `/proc`.
fn read_shard_thread_counter(node: &RunningNode, file: &str, counter: &str) -> u64 {
    let tasks =
        std::fs::read_dir(format!("/proc/{}/task", node.pid())).expect("process is running");
    let paths = tasks.map(|task| task.expect("read dir entry").path());
    let is_named = |path: &std::path::PathBuf| {
        std::fs::read_to_string(path.join("comm")).is_ok_and(|name| name.trim() == "shard-0")
    };
    let path = paths
        .into_iter()
        .find(is_named)
        .expect("shard thread exists");
    let all = std::fs::read_to_string(path.join(file)).expect("read /proc counters");
    let count = all.lines().find_map(|line| line.strip_prefix(counter));
    count
        .and_then(|count| count.trim().parse().ok())
        .expect("a number")
}

/// Returns the shard's number of `write` calls. These only wake threads, since sockets use other
/// system calls.
fn shard_write_syscall_count(node: &RunningNode) -> u64 {
    read_shard_thread_counter(node, "io", "syscw:")
}

/// Returns how often the shard's thread has gone to sleep.
fn shard_context_switch_count(node: &RunningNode) -> u64 {
    read_shard_thread_counter(node, "status", "voluntary_ctxt_switches:")
}

async fn start_single_shard_node_with_clients(
    node: NodeBuilder,
    users: &[&str],
) -> (RunningNode, Vec<SioClient>) {
    let node = node.with_setting("node.shards", 1).start().await;
    let mut clients = Vec::new();
    for user in users {
        clients.push(node.connect_with_new_session(user).await);
    }
    (node, clients)
}

/// Counts events rather than all writes, because at startup the shard gets hundreds of requests, one
/// for each history slot that opens.
#[tokio::test]
async fn shard_does_not_wake_itself() {
    let node = NodeBuilder::new().toml_tables(LIVE_USER_ROOMS_TOML);
    let (node, mut clients) = start_single_shard_node_with_clients(node, &["ann"]).await;
    let mut events = 0;
    for number in 0..EVENT_COUNT {
        let before = shard_write_syscall_count(&node);
        node.emit_to_room("user:ann", "e", number).await;
        assert_eq!(clients[0].expect_event("e").await.args[0], number);
        tokio::time::sleep(DELAY_BETWEEN_EMITS).await;
        events += u64::from(shard_write_syscall_count(&node) > before);
    }
    assert!(
        events < EVENT_COUNT / 2,
        "for {events} of {EVENT_COUNT} events"
    );
}

#[tokio::test]
async fn idle_shard_does_not_wake_every_second() {
    let (node, _) = start_single_shard_node_with_clients(NodeBuilder::new(), &[]).await;
    // The watchdog pings the shard every five seconds, so retry until a quiet period is seen.
    for _ in 0..10 {
        let before = shard_context_switch_count(&node);
        tokio::time::sleep(Duration::from_millis(1500)).await;
        if shard_context_switch_count(&node) == before {
            return;
        }
    }
    panic!("the idle shard never slept for 1.5 s");
}

/// Checks that a client that never reads gets its events in order until it is closed. The socket
/// buffers fill first, and then its send queue.
#[tokio::test]
async fn slow_reader_gets_events_in_order_until_disconnected() {
    let node = NodeBuilder::new()
        .toml_tables(LIVE_USER_ROOMS_TOML)
        .with_setting("limits.payload", "64KiB")
        .with_setting("limits.outbox", "64KiB");
    let (node, _) = start_single_shard_node_with_clients(node, &[]).await;
    let session = node.create_session("slow").await;
    let mut slow = node
        .client_builder()
        .open_engine_connection()
        .await
        .expect("Engine.IO handshake");
    slow.send(format!("40{}", session.auth_payload())).await;
    slow.recv_text().await;
    let filler = "x".repeat(15 << 10);
    let mut sent = 0;
    while node.api_get("/api/v1/users/slow").await["sockets"][0].is_object() {
        assert!(sent < 10_000, "the slow reader was never closed");
        for _ in 0..10 {
            node.emit(json!({"user": "slow", "event": "e", "args": [sent, filler]}))
                .await;
            sent += 1;
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    node.wait_for_log("limits.outbox").await;
    let mut number = 0;
    loop {
        match slow.recv().await {
            IncomingMessage::Text(text) if text == "2" => {}

            IncomingMessage::Text(text) => {
                assert!(text.starts_with(&format!(r#"42["e",{number},"#)));
                number += 1;
            }
            IncomingMessage::Closed(_) => {
                return assert!((1..sent).contains(&number), "received {number} events");
            }
            IncomingMessage::Binary(bytes) => panic!("unexpected binary message: {bytes:?}"),
        }
    }
}
