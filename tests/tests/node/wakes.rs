//! A thread that delivers an event is woken for it once, and not by itself.

use std::time::Duration;

use serde_json::json;
use tidings_tests::Node;

const EVENTS: u64 = 100;

/// Longer than a shard rests after an event; what comes in its rest wakes it at the end.
const PAUSE: Duration = Duration::from_millis(10);

/// Calls of `write` by a thread of a process: these wake threads, as sockets are written to by others.
fn writes(process: u32, thread: &str) -> u64 {
    let tasks = std::fs::read_dir(format!("/proc/{process}/task")).expect("it runs");
    let paths = tasks.map(|task| task.expect("it can be listed").path());
    let is_named = |path: &std::path::PathBuf| {
        std::fs::read_to_string(path.join("comm")).is_ok_and(|name| name.trim() == thread)
    };
    let path = paths.into_iter().find(is_named).expect("it has the thread");
    let io = std::fs::read_to_string(path.join("io")).expect("the kernel counts");
    let count = io.lines().find_map(|line| line.strip_prefix("syscw: "));
    count
        .and_then(|count| count.parse().ok())
        .expect("a number")
}

#[tokio::test]
async fn a_shard_does_not_wake_itself() {
    let node = Node::new().config("node.shards", 1).start().await;
    let mut client = node.client_of("ann").await;
    // After the start it is asked about each slot that opens, and wakes whoever asks: hundreds of times in a row.
    // So it is events that are counted, not calls.
    let mut with_writes = 0;
    for number in 0..EVENTS {
        let before = writes(node.id(), "shard-0");
        node.emit(json!({"user": "ann", "event": "e", "args": [number]}))
            .await;
        assert_eq!(client.expect("e").await.args[0], number);
        tokio::time::sleep(PAUSE).await;
        with_writes += u64::from(writes(node.id(), "shard-0") > before);
    }
    assert!(
        with_writes < EVENTS / 2,
        "for {with_writes} of {EVENTS} events"
    );
}
