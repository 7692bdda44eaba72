//! Tests for systemd integration: readiness notifications, the watchdog and socket activation.

use std::time::Duration;

use serde_json::json;
use tidings_tests::node::API_KEY;
use tidings_tests::{FakeSystemd, Node, RawHttp, Script, eventually, port};

const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(2);

#[tokio::test]
async fn notifies_systemd_of_start_and_stop() {
    let manager = FakeSystemd::new();
    let mut node = manager.attach(Node::new(), WATCHDOG_TIMEOUT).start().await;
    assert_eq!(manager.next().await.trim(), "READY=1");
    node.signal_term();
    manager.expect("STOPPING=1").await;
    assert!(node.wait_for_exit(Duration::from_secs(10)).await.success());
}

#[tokio::test]
async fn watchdog_is_fed_only_while_all_shards_respond() {
    let manager = FakeSystemd::new();
    let node = Node::new().config("node.shards", 2);
    let node = manager.attach(node, WATCHDOG_TIMEOUT).start().await;
    manager.expect("WATCHDOG=1").await;
    manager.expect("WATCHDOG=1").await;

    let id = node.id().to_string();
    let mut holder = Script::python("hold_thread.py")
        .args([&*id, "shard-1"])
        .start();
    holder.wait_for_line("held").await;
    // Discard notifications from a check that started before the shard was suspended.
    let _ = manager.next_within(WATCHDOG_TIMEOUT / 2).await;
    while manager.next_within(Duration::ZERO).await.is_some() {}
    let notification = manager
        .next_within(WATCHDOG_TIMEOUT + WATCHDOG_TIMEOUT / 2)
        .await;
    assert_eq!(
        notification, None,
        "the watchdog was fed while a shard hung"
    );
    let health = RawHttp::get(node.private(), "/health").await;
    assert_eq!(
        (health.status, health.json()),
        (503, json!({"status": "stuck"}))
    );
    let live = RawHttp::get(node.private(), "/health/live").await;
    assert_eq!(live.status, 503);
    let (status, _, output) = node.command(&["health"], "");
    assert_eq!(status.code(), Some(1), "{output}");
    assert!(output.contains("stuck"), "{output}");
    assert!(node.log().contains("shard-1"), "{}", node.log());
    assert!(!node.log().contains("shard-0"), "{}", node.log());

    holder.send_line("go on").await;
    manager.expect("WATCHDOG=1").await;
    eventually("health is ok again", async || {
        node.command(&["health"], "").0.success()
    })
    .await;
}

#[tokio::test]
async fn socket_activation_serves_queued_clients() {
    let address = port::address();
    let key = format!("TIDINGS_API_KEY={API_KEY}");
    let activate = [
        "systemd-socket-activate",
        "-l",
        &*address,
        "--fdname=public",
    ];
    let wrapper = [&activate[..], &["-E", &key]].concat();
    // The inherited socket takes precedence over the harness's configured address.
    let mut node = Node::new().wrapper(&wrapper).launch();
    eventually("the port is open", async || {
        tokio::net::TcpStream::connect(&address).await.is_ok()
    })
    .await;
    // Only the activator is running, so the request waits in the accept queue for the node.
    let (health, ()) = tokio::join!(
        RawHttp::get(&address, "/health"),
        node.wait_until_listening()
    );
    assert_eq!(node.public(), address);
    // The node may respond before it is ready.
    assert!([200, 503].contains(&health.status), "{}", health.status);
    let alice = node.session("alice").await;
    let mut client = node.connect(&alice).await;
    node.emit(json!({"user": "alice", "event": "e", "args": [1]}))
        .await;
    client.expect("e").await;
}

#[tokio::test]
async fn unknown_socket_name_prevents_startup() {
    let address = port::address();
    let wrapper = [
        "systemd-socket-activate",
        "-l",
        &*address,
        "--fdname=publick",
    ];
    let mut node = Node::new().wrapper(&wrapper).launch();
    eventually("the port is open", async || {
        tokio::net::TcpStream::connect(&address).await.is_ok()
    })
    .await;
    let status = node.wait_for_exit(Duration::from_secs(20)).await;
    assert_eq!(status.code(), Some(1), "{}", node.log());
    let log = node.log();
    assert!(
        log.contains("\"publick\"") && log.contains("public, private or quic"),
        "{log}"
    );
}
