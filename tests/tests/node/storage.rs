//! Tests with hung or failed storage. The node reports the problem, and exits if a restart would
//! help.

use std::time::{Duration, Instant};

use rustix::fs::{CWD, Mode, mkfifoat};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::{Value, json};
use tidings_tests::sio::SocketEnd;
use tidings_tests::{
    Node, RawHttp, RunningNode, RunningScript, Script, SessionCreds, SioClient, eventually,
};

/// Maximum time from a storage hang or failure until the node exits.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Longer than the watchdog lets the storage thread hang on a healthy disk.
const LONG_STALL: Duration = Duration::from_secs(15);

/// Returns a node with the default drain settings.
fn node() -> Node {
    Node::new()
        .config("drain.spread", "5s")
        .config("drain.deadline", "25s")
}

/// Names of the storage thread and its disk writer thread, as truncated by the kernel.
const STORE_THREAD: &str = "tidings-store";
const WRITER_THREAD: &str = "tidings-store-k";

/// Suspends one thread of the node, leaving the others running.
async fn suspend_thread(node: &RunningNode, thread: &str) -> RunningScript {
    let id = node.id().to_string();
    let mut holder = Script::python("hold_thread.py")
        .args([&*id, thread])
        .start();
    holder.wait_for_line("held").await;
    holder
}

/// Connects a client and waits for a trade to reach it, so that its pending writes are done.
async fn client_with_persisted_state(node: &RunningNode, session: &SessionCreds) -> SioClient {
    let mut client = node.connect(session).await;
    client.call("subscribe:trades", Value::Null).await;
    node.post_trade("alice", json!({"n": 1})).await;
    client.expect("trade:executed").await;
    client
}

async fn health(node: &RunningNode) -> (u16, Value) {
    let health = RawHttp::get(node.public(), "/health").await;
    (health.status, health.json()["status"].clone())
}

async fn wait_until_stuck(node: &RunningNode) {
    eventually("health reports stuck", async || {
        health(node).await == (503, json!("stuck"))
    })
    .await;
}

/// Returns the `storage` section of the detailed health report.
async fn storage_health(node: &RunningNode) -> String {
    let health = node.health().await;
    health["storage"].to_string()
}

async fn assert_serving(node: &RunningNode, client: &mut SioClient) {
    node.emit(json!({"user": "alice", "event": "e", "args": [1]}))
        .await;
    client.expect("e").await;
}

#[tokio::test]
async fn node_exits_when_storage_hangs_on_healthy_disk() {
    let mut node = node().start().await;
    let alice = node.session("alice").await;
    let mut client = client_with_persisted_state(&node, &alice).await;
    let stalled_at = Instant::now();
    let _holder = suspend_thread(&node, STORE_THREAD).await;
    wait_until_stuck(&node).await;
    assert!(storage_health(&node).await.contains("stuck"));
    assert_serving(&node, &mut client).await;
    let (status, _, output) = node.command(&["health"], "");
    assert_eq!(status.code(), Some(1), "{output}");
    assert!(output.contains("stuck"), "{output}");
    let (_, output, _) = node.command(&["doctor"], "");
    assert!(output.contains("storage has made no progress"), "{output}");
    assert!(
        node.metrics()
            .await
            .contains("\ntidings_storage_health 0\n")
    );

    let SocketEnd::Closed(frame) = client.wait_for_end().await else {
        panic!("got DISCONNECT, after which clients do not reconnect")
    };
    assert!(frame.is_none_or(|(code, _)| code == 1013));
    let status = node
        .wait_for_exit(EXIT_TIMEOUT - stalled_at.elapsed())
        .await;
    assert_eq!(status.code(), Some(1), "{}", node.log());
    node.start_again().await;
    node.connect(&alice).await;
}

#[tokio::test]
async fn hung_storage_does_not_delay_shutdown() {
    let mut node = node().start().await;
    let _holder = suspend_thread(&node, STORE_THREAD).await;
    wait_until_stuck(&node).await;
    node.signal_term();
    let status = node.wait_for_exit(Duration::from_secs(3)).await;
    assert_eq!(status.code(), Some(1), "{}", node.log());
}

#[tokio::test]
async fn hung_disk_does_not_disconnect_clients() {
    let node = node().start().await;
    let alice = node.session("alice").await;
    let mut client = client_with_persisted_state(&node, &alice).await;
    // Make the disk probe hang: writing to a FIFO blocks until it has a reader.
    let probe = node.data_dir().join("store/probe");
    mkfifoat(CWD, &probe, Mode::RWXU).expect("create FIFO");
    let mut holder = suspend_thread(&node, STORE_THREAD).await;
    tokio::time::sleep(LONG_STALL).await;
    assert_eq!(health(&node).await, (503, json!("stuck")));
    let storage_health = storage_health(&node).await;
    assert!(
        storage_health.contains("disk does not answer"),
        "{storage_health}"
    );
    assert_serving(&node, &mut client).await;

    holder.send_line("go on").await;
    eventually("health is ok again", async || {
        health(&node).await == (200, json!("ok"))
    })
    .await;
    node.connect(&alice).await;
}

#[tokio::test]
async fn reads_succeed_while_writes_hang() {
    let node = node().start().await;
    let alice = node.session("alice").await;
    let carol = node.session("carol").await;
    let mut client = client_with_persisted_state(&node, &alice).await;
    let probe = node.data_dir().join("store/probe");
    mkfifoat(CWD, &probe, Mode::RWXU).expect("create FIFO");
    let mut holder = suspend_thread(&node, WRITER_THREAD).await;
    // More logins than the store's queue holds.
    let login = || node.api("POST", "/api/v1/sessions", json!({"userId": "bob"}));
    let logins = futures_util::future::join_all((0..1100).map(|_| login()));
    let result = tokio::time::timeout(Duration::from_secs(3), logins).await;
    assert!(result.is_err(), "logins must block while writes hang");
    node.connect(&alice).await;
    // Blocked writes eventually time out.
    tokio::time::sleep(LONG_STALL).await;
    assert_eq!(login().await.0, 503);
    assert_eq!(health(&node).await, (200, json!("degraded")));
    let storage_health = storage_health(&node).await;
    assert!(
        storage_health.contains("has not written"),
        "{storage_health}"
    );
    node.connect(&alice).await;
    // A logout takes effect immediately, even though it is not yet durable.
    let path = format!("/api/v1/sessions/{}", carol.session_id);
    assert_eq!(node.api("DELETE", &path, Value::Null).await.0, 503);
    let refused = node.client().auth(carol.auth()).connect().await;
    assert!(refused.is_err(), "the deleted session was accepted");
    // Recoverable rooms still work, since the journal has its own files.
    node.post_trade("alice", json!({"n": 2})).await;
    client.expect("trade:executed").await;

    holder.send_line("go on").await;
    eventually("health is ok again", async || {
        health(&node).await == (200, json!("ok"))
    })
    .await;
    node.session("bob").await;
}

#[tokio::test]
async fn process_pause_is_not_mistaken_for_storage_hang() {
    let node = node().start().await;
    let alice = node.session("alice").await;
    node.freeze();
    tokio::time::sleep(LONG_STALL).await;
    node.thaw();
    let resumed_at = Instant::now();
    while resumed_at.elapsed() < Duration::from_secs(3) {
        assert_eq!(health(&node).await, (200, json!("ok")), "{}", node.log());
        node.session("bob").await;
    }
    node.connect(&alice).await;
    assert!(!node.log().contains("storage"), "{}", node.log());
}

#[tokio::test]
async fn node_exits_when_storage_fails() {
    // Ignore SIGXFSZ, which would otherwise kill the process at the file size limit.
    let ignore_sigxfsz = "trap '' XFSZ; exec \"$0\" \"$@\"";
    let start = Instant::now();
    let mut node = node()
        .wrapper(&["bash", "-c", ignore_sigxfsz])
        .start()
        .await;
    let alice = node.session("alice").await;
    // Limit the file size, so that the store cannot grow but small files can still be created.
    let limit = Rlimit {
        current: Some(64 << 10),
        maximum: None,
    };
    let id = Pid::from_raw(node.id() as i32);
    prlimit(id, Resource::Fsize, limit).expect("set file size limit");
    let limited_at = Instant::now();
    while health(&node).await != (503, json!("failed")) {
        assert!(
            limited_at.elapsed() < Duration::from_secs(10),
            "storage never failed"
        );
        let filler = "x".repeat(10_000);
        let path = "/api/v1/users/alice/trades/executed";
        node.api("POST", path, json!({ "filler": filler })).await;
    }
    let status = node
        .wait_for_exit(EXIT_TIMEOUT - limited_at.elapsed())
        .await;
    assert_eq!(status.code(), Some(1), "{}", node.log());
    // The exit is delayed, so that a node that fails on every start does not spin in a restart
    // loop.
    let uptime = start.elapsed();
    assert!(
        uptime > Duration::from_secs(12),
        "the node exited after only {uptime:?}"
    );
    node.start_again().await;
    node.connect(&alice).await;
}
