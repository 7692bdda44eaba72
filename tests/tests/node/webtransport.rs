//! Tests for WebTransport, using the official client in Chromium and a raw QUIC client.

use std::time::Duration;

use serde_json::json;
use tidings_tests::{Certificate, Node, Script, node::API_KEY, port};
use tokio::{io::AsyncReadExt, time::timeout};
use wtransport::{
    ClientConfig, Connection, Endpoint, RecvStream, SendStream, endpoint::endpoint_side::Client,
};

/// Timeout for each step, generous because the machine may be busy.
const TEST_TIMEOUT: Duration = Duration::from_secs(40);

/// Returns a node that listens for QUIC, and the browser script's arguments: page URL, certificate
/// path and QUIC port.
fn node(certificate: &Certificate) -> (Node, [String; 3]) {
    let (public, quic) = (port::free(), port::free());
    let node = Node::new()
        .tls(certificate)
        .config("listen.public", format!("127.0.0.1:{public}"))
        .config("listen.quic", format!("127.0.0.1:{quic}"));
    let chain = node.file("chain.pem", &certificate.chain);
    let page = format!("https://127.0.0.1:{public}");
    (node, [page, chain, quic.to_string()])
}

#[tokio::test]
async fn echo_survives_client_address_change() {
    let (node, arguments) = node(&Certificate::new());
    let node = node.start().await;
    let mut server = Script::node("link/server.mjs")
        .args(["one", &node.private_url()])
        .env("TIDINGS_API_KEY", API_KEY)
        .start();
    server.wait_for_line("linked").await;
    Script::node("browser/webtransport.mjs")
        .arg("echo")
        .args(arguments.iter().map(String::as_str))
        .run()
        .await;
}

#[tokio::test]
async fn client_recovers_after_node_crash() {
    let (node, arguments) = node(&Certificate::new());
    let mut node = node.start().await;
    let session = node.session("alice").await;
    let mut page = Script::node("browser/webtransport.mjs")
        .arg("trades")
        .args(arguments.iter().map(String::as_str))
        .env("TIDINGS_SESSION", &session.auth().to_string())
        .start();
    let trade = |n: u32| {
        let event = "trade:executed";
        json!({"room": "trades:alice", "event": event, "data": {"n": n}})
    };
    page.wait_for_line("subscribed").await;
    node.emit(trade(0)).await;
    page.wait_for_line("seen").await;
    node.kill9();
    node.start_again().await;
    node.emit(trade(1)).await;
    page.wait_for_success().await;
}

/// A bare WebTransport client that sends QUIC keep-alives until it is dropped.
struct RawQuicClient {
    endpoint: Endpoint<Client>,
    url: String,
}

impl RawQuicClient {
    fn new(certificate: &Certificate, port: &str) -> Self {
        let config = ClientConfig::builder()
            .with_bind_default()
            .with_custom_tls(certificate.trust().config_with_alpn("h3"))
            .keep_alive_interval(Some(Duration::from_millis(300)))
            .build();
        Self {
            endpoint: Endpoint::client(config).expect("bind to a free port"),
            url: format!("https://localhost:{port}/socket.io/"),
        }
    }

    /// Connects to the main namespace. Returns `None` if the node rejects the connection.
    async fn connect(&self) -> Option<(Connection, SendStream, RecvStream)> {
        let session = self.endpoint.connect(&self.url).await.ok()?;
        let stream = session.open_bi().await.expect("open stream");
        let (mut send, mut receive) = stream.await.expect("open stream");
        // An Engine.IO open packet, followed by a Socket.IO CONNECT.
        send.write_all(b"\x010\x0240")
            .await
            .expect("write to stream");
        let mut received = Vec::new();
        while !received.windows(3).any(|part| part == b"40{") {
            let read = receive.read_buf(&mut received).await;
            assert!(read.expect("receive response") > 0);
        }
        Some((session, send, receive))
    }
}

/// The client still acknowledges packets and sends keep-alives, so QUIC's idle timeout would never
/// close it.
#[tokio::test]
async fn client_that_does_not_read_is_closed() {
    let certificate = Certificate::new();
    let (node, [_, _, quic]) = node(&certificate);
    let node = node
        .config("auth.mode", "none")
        .config("engine.ping_interval", "1s")
        .config("engine.ping_timeout", "1s");
    let node = node.start().await;
    let client = RawQuicClient::new(&certificate, &quic).connect().await;
    let (session, _send, _receive) = client.expect("connect");
    for _ in 0..4 {
        let data = "x".repeat(900_000);
        node.emit(json!({"broadcast": true, "event": "flood", "data": data}))
            .await;
    }
    let ended = timeout(TEST_TIMEOUT, session.closed()).await;
    ended.expect("node closes the session");
}

#[tokio::test]
async fn session_without_handshake_times_out() {
    let certificate = Certificate::new();
    let (node, [_, _, quic]) = node(&certificate);
    let node = node.config("engine.upgrade_timeout", "1s").start().await;
    let raw_client = RawQuicClient::new(&certificate, &quic);
    let session = raw_client.endpoint.connect(&raw_client.url).await;
    let ended = timeout(
        TEST_TIMEOUT,
        session.expect("open WebTransport session").closed(),
    )
    .await;
    ended.expect("node closes the session");
    drop(node);
}

/// Each client uses two file descriptors, and the node reserves 256 for itself.
#[tokio::test]
async fn client_count_is_bounded_by_open_file_limit() {
    let certificate = Certificate::new();
    let (node, [_, _, quic]) = node(&certificate);
    let node = node.config("auth.mode", "none");
    let node = node.config("limits.connections_per_minute_per_ip", 0);
    let node = node.wrapper(&["prlimit", "--nofile=300"]).start().await;
    let raw_client = RawQuicClient::new(&certificate, &quic);
    let mut clients = Vec::new();
    while let Some(client) = raw_client.connect().await {
        clients.push(client);
        assert!(
            clients.len() <= 22,
            "44 spare file descriptors allow at most 22 clients"
        );
    }
    assert!(clients.len() >= 20, "{}", clients.len());
    node.emit(json!({"broadcast": true, "event": "news"})).await;
    clients.truncate(10);
    let retry_connect = async { while raw_client.connect().await.is_none() {} };
    timeout(TEST_TIMEOUT, retry_connect)
        .await
        .expect("a new client can connect");
}
