//! Tests for systemd integration: readiness notifications, the watchdog and socket activation.

use std::time::Duration;

use serde_json::json;
use tidings_tests::node::API_KEY;
use tidings_tests::{ClientScript, FakeSystemd, NodeBuilder, RawHttpClient, eventually, port};

const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(2);

#[tokio::test]
async fn notifies_systemd_of_start_and_stop() {
    let manager = FakeSystemd::new();
    let mut node = manager
        .attach_to_node(NodeBuilder::new(), WATCHDOG_TIMEOUT)
        .start()
        .await;
    assert_eq!(manager.next_notification().await.trim(), "READY=1");
    node.send_sigterm();
    manager.wait_for_notification("STOPPING=1").await;
    assert!(node.wait_for_exit(Duration::from_secs(10)).await.success());
}

/// sd_notify(3): a name that starts with `@` is in the abstract namespace.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn notifies_an_abstract_socket() {
    use std::os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixDatagram},
    };

    let name = format!("tidings-test-{}", std::process::id());
    let address = SocketAddr::from_abstract_name(&name).expect("a short name");
    let socket = UnixDatagram::bind_addr(&address).expect("bind the socket");
    let timeout = Some(tidings_tests::DEFAULT_TIMEOUT);
    socket.set_read_timeout(timeout).expect("set the timeout");
    let node = NodeBuilder::new().env("NOTIFY_SOCKET", &format!("@{name}"));
    let _node = node.start().await;
    let mut message = [0; 64];
    let length = socket.recv(&mut message).expect("a notification");
    assert_eq!(&message[..length], b"READY=1\n");
}

#[tokio::test]
async fn watchdog_is_fed_only_while_all_shards_respond() {
    let manager = FakeSystemd::new();
    let node = NodeBuilder::new().with_setting("node.shards", 2);
    let node = manager.attach_to_node(node, WATCHDOG_TIMEOUT).start().await;
    manager.wait_for_notification("WATCHDOG=1").await;
    manager.wait_for_notification("WATCHDOG=1").await;

    let id = node.pid().to_string();
    let mut holder = ClientScript::python("hold_thread.py")
        .args([&*id, "shard-1"])
        .start();
    holder.wait_for_line("held").await;
    // On a busy machine, other rounds of the watchdog may also report a healthy shard as late.
    eventually("the log names only the suspended shard", async || {
        node.log_output()
            .lines()
            .any(|line| line.contains("shard-1") && !line.contains("shard-0"))
    })
    .await;
    // Discard notifications from a check that started before the shard was suspended.
    let _ = manager.next_notification_within(WATCHDOG_TIMEOUT / 2).await;
    while manager
        .next_notification_within(Duration::ZERO)
        .await
        .is_some()
    {}
    let notification = manager
        .next_notification_within(WATCHDOG_TIMEOUT + WATCHDOG_TIMEOUT / 2)
        .await;
    assert_eq!(
        notification, None,
        "the watchdog was fed while a shard hung"
    );
    let health = RawHttpClient::get(node.private_address(), "/health").await;
    assert_eq!(
        (health.status, health.json()),
        (503, json!({"status": "stuck"}))
    );
    let live = RawHttpClient::get(node.private_address(), "/health/live").await;
    assert_eq!(live.status, 503);
    let (status, _, output) = node.run_cli(&["health"], "");
    assert_eq!(status.code(), Some(1), "{output}");
    assert!(output.contains("stuck"), "{output}");

    holder.send_line("go on").await;
    manager.wait_for_notification("WATCHDOG=1").await;
    eventually("health is ok again", async || {
        node.run_cli(&["health"], "").0.success()
    })
    .await;
}

#[tokio::test]
async fn socket_activation_serves_queued_clients() {
    let address = port::free_loopback_address();
    let key = format!("TIDINGS_API_KEY={API_KEY}");
    let activate = [
        "systemd-socket-activate",
        "-l",
        &*address,
        "--fdname=public",
    ];
    let wrapper = [&activate[..], &["-E", &key]].concat();
    // The inherited socket takes precedence over the harness's configured address.
    let mut node = NodeBuilder::new()
        .wrapper_command(&wrapper)
        .start_without_waiting();
    eventually("the port is open", async || {
        tokio::net::TcpStream::connect(&address).await.is_ok()
    })
    .await;
    // Only the activator is running, so the request waits in the accept queue for the node.
    let (health, ()) = tokio::join!(
        RawHttpClient::get(&address, "/health"),
        node.wait_until_listening()
    );
    assert_eq!(node.public_address(), address);
    // The node may respond before it is ready.
    assert!([200, 503].contains(&health.status), "{}", health.status);
    let alice = node.create_session("alice").await;
    let mut client = node.connect_client(&alice).await;
    node.emit(json!({"user": "alice", "event": "e", "args": [1]}))
        .await;
    client.expect_event("e").await;
}

#[tokio::test]
async fn unknown_socket_name_prevents_startup() {
    let address = port::free_loopback_address();
    let wrapper = [
        "systemd-socket-activate",
        "-l",
        &*address,
        "--fdname=publick",
    ];
    let mut node = NodeBuilder::new()
        .wrapper_command(&wrapper)
        .start_without_waiting();
    eventually("the port is open", async || {
        tokio::net::TcpStream::connect(&address).await.is_ok()
    })
    .await;
    let status = node.wait_for_exit(Duration::from_secs(20)).await;
    assert_eq!(status.code(), Some(1), "{}", node.log_output());
    let log = node.log_output();
    assert!(
        log.contains("\"publick\"") && log.contains("public, private or quic"),
        "{log}"
    );
}
