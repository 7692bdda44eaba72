//! Tests for repeated stop signals: duplicates leave the drain alone, and a second stop aborts it.

use std::time::{Duration, Instant};

use tidings_harness::{DEFAULT_TIMEOUT, NodeBuilder, RunningNode, SioClient, eventually};

const FORCED_EXIT_MESSAGE: &str = "received a second stop signal";

/// Starts a node whose drain takes half of `spread`.
async fn start_with_clients(spread: &str) -> (RunningNode, [SioClient; 2]) {
    let node = NodeBuilder::new()
        .with_setting("node.shards", 1)
        .with_setting("drain.spread", spread)
        .with_setting("drain.deadline", "10m")
        .start()
        .await;
    let ann = node.connect_with_new_session("ann").await;
    let bob = node.connect_with_new_session("bob").await;
    (node, [ann, bob])
}

#[tokio::test]
async fn simultaneous_signals_drain_cleanly() {
    let (mut node, _clients) = start_with_clients("1s").await;
    node.suspend();
    node.send_sigint();
    // This also resumes the node, which then receives both signals.
    assert!(node.terminate_and_wait().await.success());
    assert_eq!(node.count_in_log("drained cleanly"), 1);
}

#[tokio::test]
async fn only_a_late_sigterm_forces_the_exit() {
    let (mut node, _clients) = start_with_clients("5m").await;
    let started_at = Instant::now();
    eventually("a SIGTERM forces the exit", async || {
        node.send_sigterm();
        node.count_in_log(FORCED_EXIT_MESSAGE) == 1
    })
    .await;
    assert!(started_at.elapsed() >= Duration::from_millis(1500));
    assert_eq!(node.wait_for_exit(DEFAULT_TIMEOUT).await.code(), Some(1));
}

#[tokio::test]
async fn second_ctrl_c_forces_the_exit() {
    let (mut node, _clients) = start_with_clients("5m").await;
    node.send_sigint();
    node.wait_for_log("draining").await;
    node.send_sigint();
    assert_eq!(node.wait_for_exit(DEFAULT_TIMEOUT).await.code(), Some(1));
    assert_eq!(node.count_in_log(FORCED_EXIT_MESSAGE), 1);
}
