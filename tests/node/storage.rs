//! Tests with hung or failed storage. The node reports the problem, and exits if a restart would
//! help.

use std::time::{Duration, Instant};

use rustix::fs::{CWD, Mode, mkfifoat};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::{Value, json};
use tidings_tests::sio::DisconnectKind;
use tidings_tests::{
    ClientScript, DEFAULT_TIMEOUT, NodeBuilder, RawHttpClient, RunningNode, RunningScript,
    SessionCreds, SioClient, check_latency, eventually,
};

/// Maximum time from a storage hang or failure until the node exits.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Duration of a simulated stall, longer than the watchdog lets the storage thread hang on a
/// healthy disk.
const SIMULATED_STALL_DURATION: Duration = Duration::from_secs(15);

/// Returns a node with the default drain settings.
fn build_node_with_default_drain() -> NodeBuilder {
    NodeBuilder::new()
        .with_setting("drain.spread", "5s")
        .with_setting("drain.deadline", "25s")
}

/// Name of the storage thread. The next constant is its disk writer thread's name, as truncated by
/// the kernel.
const STORE_THREAD_NAME: &str = "tidings-store";
const DISK_WRITER_THREAD_NAME: &str = "tidings-store-k";

/// Suspends one thread of the node, leaving the others running.
async fn suspend_thread(node: &RunningNode, thread: &str) -> RunningScript {
    let id = node.pid().to_string();
    let mut holder = ClientScript::python("hold_thread.py")
        .args([&*id, thread])
        .start();
    holder.wait_for_line("held").await;
    holder
}

/// Connects a client and waits for a trade to reach it, so that its pending writes are done.
async fn connect_and_wait_for_writes(node: &RunningNode, session: &SessionCreds) -> SioClient {
    let mut client = node.connect_client(session).await;
    client
        .emit_and_await_reply("subscribe:trades", Value::Null)
        .await;
    node.report_executed_trade("alice", json!({"n": 1})).await;
    client.expect_event("trade:executed").await;
    client
}

async fn fetch_health_status(node: &RunningNode) -> (u16, Value) {
    let health = RawHttpClient::get(node.public_address(), "/health").await;
    (health.status, health.json()["status"].clone())
}

async fn wait_until_health_reports_stuck(node: &RunningNode) {
    eventually("health reports stuck", async || {
        fetch_health_status(node).await == (503, json!("stuck"))
    })
    .await;
}

/// Returns the `storage` section of the detailed health report.
async fn fetch_storage_health(node: &RunningNode) -> String {
    let health = node.fetch_health_report().await;
    health["storage"].to_string()
}

/// Emits to the socket's id, which is live and so needs no storage.
async fn assert_client_receives_emit(node: &RunningNode, client: &mut SioClient) {
    node.emit_to_room(client.sid(), "e", 1).await;
    client.expect_event("e").await;
}

#[tokio::test]
async fn node_exits_when_storage_hangs_on_healthy_disk() {
    let mut node = build_node_with_default_drain().start().await;
    let alice = node.create_session("alice").await;
    let mut client = connect_and_wait_for_writes(&node, &alice).await;
    let stalled_at = Instant::now();
    let _holder = suspend_thread(&node, STORE_THREAD_NAME).await;
    wait_until_health_reports_stuck(&node).await;
    assert!(fetch_storage_health(&node).await.contains("stuck"));
    assert_client_receives_emit(&node, &mut client).await;
    let (status, _, output) = node.run_cli(&["health"], "");
    assert_eq!(status.code(), Some(1), "{output}");
    assert!(output.contains("stuck"), "{output}");
    let (_, output, _) = node.run_cli(&["doctor"], "");
    assert!(output.contains("storage has made no progress"), "{output}");
    assert!(
        node.fetch_metrics_page()
            .await
            .contains("\ntidings_storage_health 0\n")
    );

    let DisconnectKind::TransportClosed(frame) = client.wait_for_disconnect().await else {
        panic!("got DISCONNECT, after which clients do not reconnect")
    };
    assert!(frame.is_none_or(|(code, _)| code == 1013));
    let status = node.wait_for_exit(EXIT_TIMEOUT).await;
    check_latency(stalled_at.elapsed(), EXIT_TIMEOUT);
    assert_eq!(status.code(), Some(1), "{}", node.log_output());
    node.start_again().await;
    node.connect_client(&alice).await;
}

#[tokio::test]
async fn hung_storage_does_not_delay_shutdown() {
    let mut node = build_node_with_default_drain().start().await;
    let _holder = suspend_thread(&node, STORE_THREAD_NAME).await;
    wait_until_health_reports_stuck(&node).await;
    node.send_sigterm();
    let signalled_at = Instant::now();
    // Shorter than `drain.deadline`, at which the node would exit anyway.
    let status = node.wait_for_exit(DEFAULT_TIMEOUT).await;
    check_latency(signalled_at.elapsed(), Duration::from_secs(3));
    assert_eq!(status.code(), Some(1), "{}", node.log_output());
}

#[tokio::test]
async fn hung_disk_does_not_disconnect_clients() {
    let node = build_node_with_default_drain().start().await;
    let alice = node.create_session("alice").await;
    let mut client = connect_and_wait_for_writes(&node, &alice).await;
    // Make the disk probe hang: writing to a FIFO blocks until it has a reader.
    let probe = node.data_dir().join("store/probe");
    mkfifoat(CWD, &probe, Mode::RWXU).expect("create FIFO");
    let mut holder = suspend_thread(&node, STORE_THREAD_NAME).await;
    tokio::time::sleep(SIMULATED_STALL_DURATION).await;
    assert_eq!(fetch_health_status(&node).await, (503, json!("stuck")));
    let storage_health = fetch_storage_health(&node).await;
    assert!(
        storage_health.contains("disk does not answer"),
        "{storage_health}"
    );
    assert_client_receives_emit(&node, &mut client).await;

    holder.send_line("go on").await;
    eventually("health is ok again", async || {
        fetch_health_status(&node).await == (200, json!("ok"))
    })
    .await;
    node.connect_client(&alice).await;
}

#[tokio::test]
async fn reads_succeed_while_writes_hang() {
    let node = build_node_with_default_drain().start().await;
    let alice = node.create_session("alice").await;
    let carol = node.create_session("carol").await;
    let mut client = connect_and_wait_for_writes(&node, &alice).await;
    let probe = node.data_dir().join("store/probe");
    mkfifoat(CWD, &probe, Mode::RWXU).expect("create FIFO");
    let mut holder = suspend_thread(&node, DISK_WRITER_THREAD_NAME).await;
    // More logins than the store's queue holds.
    let login = || node.api_request("POST", "/api/v1/sessions", json!({"userId": "bob"}));
    let logins = futures_util::future::join_all((0..1100).map(|_| login()));
    let result = tokio::time::timeout(Duration::from_secs(3), logins).await;
    assert!(result.is_err(), "logins must block while writes hang");
    node.connect_client(&alice).await;
    // Blocked writes eventually time out.
    tokio::time::sleep(SIMULATED_STALL_DURATION).await;
    assert_eq!(login().await.0, 503);
    assert_eq!(fetch_health_status(&node).await, (200, json!("degraded")));
    let storage_health = fetch_storage_health(&node).await;
    assert!(
        storage_health.contains("has not written"),
        "{storage_health}"
    );
    node.connect_client(&alice).await;
    // A logout takes effect immediately, even though it is not yet durable.
    let path = format!("/api/v1/sessions/{}", carol.session_id);
    assert_eq!(node.api_request("DELETE", &path, Value::Null).await.0, 503);
    let refused = node
        .client_builder()
        .auth(carol.auth_payload())
        .connect()
        .await;
    assert!(refused.is_err(), "the deleted session was accepted");
    // Recoverable rooms still work, since the journal has its own files.
    node.report_executed_trade("alice", json!({"n": 2})).await;
    client.expect_event("trade:executed").await;

    holder.send_line("go on").await;
    eventually("health is ok again", async || {
        fetch_health_status(&node).await == (200, json!("ok"))
    })
    .await;
    node.create_session("bob").await;
}

#[tokio::test]
async fn process_pause_is_not_mistaken_for_storage_hang() {
    let node = build_node_with_default_drain().start().await;
    let alice = node.create_session("alice").await;
    node.suspend();
    tokio::time::sleep(SIMULATED_STALL_DURATION).await;
    node.resume();
    let resumed_at = Instant::now();
    while resumed_at.elapsed() < Duration::from_secs(3) {
        assert_eq!(
            fetch_health_status(&node).await,
            (200, json!("ok")),
            "{}",
            node.log_output()
        );
        node.create_session("bob").await;
    }
    node.connect_client(&alice).await;
    assert!(
        !node.log_output().contains("storage"),
        "{}",
        node.log_output()
    );
}

#[tokio::test]
async fn node_exits_when_storage_fails() {
    // Ignore SIGXFSZ, which would otherwise kill the process at the file size limit.
    let ignore_sigxfsz = "trap '' XFSZ; exec \"$0\" \"$@\"";
    let start = Instant::now();
    let mut node = build_node_with_default_drain()
        .wrapper_command(&["bash", "-c", ignore_sigxfsz])
        .start()
        .await;
    let alice = node.create_session("alice").await;
    // Limit the file size, so that the store cannot grow but small files can still be created.
    let limit = Rlimit {
        current: Some(64 << 10),
        maximum: None,
    };
    let id = Pid::from_raw(node.pid() as i32);
    prlimit(id, Resource::Fsize, limit).expect("set file size limit");
    let limited_at = Instant::now();
    while fetch_health_status(&node).await != (503, json!("failed")) {
        assert!(
            limited_at.elapsed() < Duration::from_secs(10),
            "storage never failed"
        );
        let filler = "x".repeat(10_000);
        let path = "/api/v1/users/alice/trades/executed";
        node.api_request("POST", path, json!({ "filler": filler }))
            .await;
    }
    let status = node.wait_for_exit(EXIT_TIMEOUT).await;
    check_latency(limited_at.elapsed(), EXIT_TIMEOUT);
    assert_eq!(status.code(), Some(1), "{}", node.log_output());
    // The exit is delayed, so that a node that fails on every start does not spin in a restart
    // loop.
    let uptime = start.elapsed();
    assert!(
        uptime > Duration::from_secs(12),
        "the node exited after only {uptime:?}"
    );
    node.start_again().await;
    node.connect_client(&alice).await;
}
