//! Tests that outgoing connections fall back to another address when one of a host's addresses is
//! unresponsive.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::json;
use tidings_tests::{MockWebhookServer, NodeBuilder, port};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;

/// Makes `address` drop connection attempts by filling its accept queue. Lasts until the returned
/// guard is dropped.
async fn make_address_unresponsive(address: SocketAddr) -> impl Sized {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind(address).expect("a free port");
    let listener = socket.listen(0).expect("socket is bound");
    let mut queue = Vec::new();
    while let Ok(connected) = timeout(Duration::from_millis(200), TcpStream::connect(address)).await
    {
        queue.push(connected.expect("connect to accept queue"));
    }
    (listener, queue)
}

#[tokio::test]
async fn hook_is_reached_when_first_address_is_unresponsive() {
    let application = MockWebhookServer::start(|_| json!({})).await;
    let port = port::find_free_port();
    let _dead = make_address_unresponsive(([127, 0, 0, 2], port).into()).await;
    let alive = TcpListener::bind(format!("127.0.0.3:{port}")).await;
    let alive = alive.expect("a free port");
    let url = application.url();
    let target = url
        .trim_start_matches("http://")
        .trim_end_matches("/hook")
        .to_owned();
    let hook = application.config_toml(&["connect"]);
    let hook = hook.replace(&target, &format!("two.test:{port}"));
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = alive.accept().await {
            let mut application = TcpStream::connect(&target).await.expect("TCP connect");
            tokio::spawn(async move { copy_bidirectional(&mut stream, &mut application).await });
        }
    });
    let node = NodeBuilder::new();
    let hosts = "127.0.0.1 localhost\n127.0.0.2 two.test\n127.0.0.3 two.test\n";
    let hosts = node.write_file("hosts", hosts);
    // A private mount namespace makes the host name resolve for this node only.
    let mount = format!("mount --bind {hosts} /etc/hosts && exec \"$@\"");
    let private_mounts = [
        "unshare",
        "-m",
        "--propagation",
        "private",
        "sh",
        "-c",
        &mount,
        "sh",
    ];
    let node = node
        .toml_tables(&hook)
        .wrapper_command(&private_mounts)
        .start()
        .await;
    let session = node.create_session("ann").await;
    node.connect_client(&session).await;
    assert_eq!(application.received_events().len(), 1);
}
