//! Tests for shard wakeups. A shard wakes once per event and never wakes itself, and a single event
//! for a few clients is delivered inline without waking it.

use std::time::{Duration, Instant};

use serde_json::json;
use tidings_tests::{
    IncomingMessage, NodeBuilder, RawHttpClient, RunningNode, SioClient, node::API_KEY,
};

const EVENT_COUNT: u64 = 100;

/// Delay between emits, longer than the cooldown during which a shard batches output after a flush.
/// An emit during the cooldown would wake the shard when it ends.
const DELAY_BETWEEN_EMITS: Duration = Duration::from_millis(10);

/// Names of the test users: one more than an emit can be delivered to inline, without waking the
/// shard.
const USER_NAMES: [&str; 5] = ["ann", "ben", "cat", "dan", "eve"];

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

/// Broadcasts `EVENT_COUNT` events to `users` and returns how many of them increased `counter`.
///
/// Counts events rather than the total increase, because at startup the shard gets hundreds of
/// requests, one for each history slot that opens.
async fn count_emits_that_raise_counter(
    counter: fn(&RunningNode) -> u64,
    users: &[&str],
    bytes: usize,
) -> u64 {
    let filler = "x".repeat(bytes);
    let (node, mut clients) = start_single_shard_node_with_clients(NodeBuilder::new(), users).await;
    let mut increases = 0;
    for number in 0..EVENT_COUNT {
        let before = counter(&node);
        node.emit(json!({"broadcast": true, "event": "e", "args": [number, filler]}))
            .await;
        for client in &mut clients {
            assert_eq!(client.expect_event("e").await.args[0], number);
        }
        tokio::time::sleep(DELAY_BETWEEN_EMITS).await;
        increases += u64::from(counter(&node) > before);
    }
    increases
}

#[tokio::test]
async fn shard_does_not_wake_itself() {
    let events = count_emits_that_raise_counter(shard_write_syscall_count, &USER_NAMES, 0).await;
    assert!(
        events < EVENT_COUNT / 2,
        "for {events} of {EVENT_COUNT} events"
    );
}

#[tokio::test]
async fn shard_wakes_only_when_recipients_exceed_inline_limit() {
    let events =
        count_emits_that_raise_counter(shard_context_switch_count, &USER_NAMES[1..], 0).await;
    assert!(
        events < EVENT_COUNT / 2,
        "for {events} of {EVENT_COUNT} events"
    );
    let events = count_emits_that_raise_counter(shard_context_switch_count, &USER_NAMES, 0).await;
    assert!(
        events > EVENT_COUNT / 2,
        "for {events} of {EVENT_COUNT} events"
    );
}

#[tokio::test]
async fn shard_wakes_for_large_event() {
    let events =
        count_emits_that_raise_counter(shard_context_switch_count, &USER_NAMES[..1], 16 << 10)
            .await;
    assert!(
        events > EVENT_COUNT / 2,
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

/// Checks that an emit delivered inline, without waking the shard, does not overtake an earlier
/// broadcast that is still queued for the sleeping shard.
#[tokio::test]
async fn inline_delivery_does_not_overtake_queued_emits() {
    let (node, mut clients) =
        start_single_shard_node_with_clients(NodeBuilder::new(), &USER_NAMES).await;
    let mut http = RawHttpClient::connect(node.private_address()).await;
    let key = format!("Bearer {API_KEY}");
    for round in 0..200 {
        let (all, one) = (("broadcast", json!(true)), ("user", json!("ann")));
        // Delays in microseconds. Timers are too coarse for these, so the test spins.
        let emits = [
            (&all, 0),
            (&all, 200 + round % 4 * 200),
            (&one, 1050 + round * 3),
        ];
        for (nth, ((target, name), delay)) in emits.into_iter().enumerate() {
            let deadline = Instant::now() + Duration::from_micros(delay);
            while Instant::now() < deadline {}
            let emit = json!({*target: name, "event": "e", "args": [round, nth]}).to_string();
            let headers = [("authorization", &*key)];
            let sent = http.send_request("POST", "/api/v1/emit", &headers, emit.as_bytes());
            sent.await.expect("send request");
        }
        for nth in 0..emits.len() {
            assert_eq!(
                http.read_response_with_timeout()
                    .await
                    .expect("receive response")
                    .status,
                202
            );
            let args = clients[0].expect_event("e").await.args;
            assert_eq!(args, [json!(round), json!(nth)]);
        }
        tokio::time::sleep(Duration::from_millis(3)).await;
    }
}

/// Checks that a client that never reads gets its events in order until it is closed, when each is
/// delivered inline without waking the shard. The socket buffers fill first, and then its send
/// queue.
#[tokio::test]
async fn slow_reader_gets_events_in_order_until_disconnected() {
    let node = NodeBuilder::new()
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
    assert!(
        node.log_output().contains("limits.outbox"),
        "{}",
        node.log_output()
    );
    for number in 0.. {
        match slow.recv().await {
            IncomingMessage::Text(text) => {
                assert!(text.starts_with(&format!(r#"42["e",{number},"#)))
            }
            IncomingMessage::Closed(_) => {
                return assert!((1..sent).contains(&number), "received {number} events");
            }
            IncomingMessage::Binary(bytes) => panic!("unexpected binary message: {bytes:?}"),
        }
    }
}
