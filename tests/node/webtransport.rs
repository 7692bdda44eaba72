//! Tests for WebTransport, using the official client in Chromium and a raw QUIC client.

use std::time::Duration;

use serde_json::json;
use tidings_tests::{
    Certificate, ClientScript, ClusterBuilder, EnginePollingClient, EngineWsClient, NodeBuilder,
    RunningNode, eventually, node::API_KEY, port,
};
use tokio::{io::AsyncReadExt, time::timeout};
use wtransport::{
    ClientConfig, Connection, Endpoint, RecvStream, SendStream, endpoint::endpoint_side::Client,
    error::ConnectionError,
};

/// Timeout for each step, generous because the machine may be busy.
const STEP_TIMEOUT: Duration = Duration::from_secs(40);

/// Returns a node that listens for QUIC, and the browser script's arguments: page URL, certificate
/// path and QUIC port.
fn build_quic_node_and_browser_args(certificate: &Certificate) -> (NodeBuilder, [String; 3]) {
    let (public, quic) = (port::find_free_port(), port::find_free_port());
    let node = NodeBuilder::new()
        .with_tls(certificate)
        .with_setting("listen.public", format!("127.0.0.1:{public}"))
        .with_setting("listen.quic", format!("127.0.0.1:{quic}"));
    let chain = node.write_file("chain.pem", &certificate.chain_pem);
    let page = format!("https://127.0.0.1:{public}");
    (node, [page, chain, quic.to_string()])
}

#[tokio::test]
async fn echo_survives_client_address_change() {
    let (node, arguments) = build_quic_node_and_browser_args(&Certificate::new());
    let node = node.start().await;
    let mut server = ClientScript::javascript("link/server.mjs")
        .args(["one", &node.private_url()])
        .env("TIDINGS_API_KEY", API_KEY)
        .start();
    server.wait_for_line("linked").await;
    ClientScript::javascript("browser/webtransport.mjs")
        .arg("echo")
        .args(arguments.iter().map(String::as_str))
        .run()
        .await;
}

#[tokio::test]
async fn client_recovers_after_node_crash() {
    let (node, arguments) = build_quic_node_and_browser_args(&Certificate::new());
    let mut node = node.start().await;
    let session = node.create_session("alice").await;
    let mut page = ClientScript::javascript("browser/webtransport.mjs")
        .arg("trades")
        .args(arguments.iter().map(String::as_str))
        .env("TIDINGS_SESSION", &session.auth_payload().to_string())
        .start();
    let trade = |n: u32| {
        let event = "trade:executed";
        json!({"room": "trades:alice", "event": event, "data": {"n": n}})
    };
    page.wait_for_line("subscribed").await;
    node.emit(trade(0)).await;
    page.wait_for_line("seen").await;
    node.force_kill();
    node.start_again().await;
    node.emit(trade(1)).await;
    page.wait_for_success().await;
}

/// Waits until the node counts these clients by polling, WebSocket and WebTransport.
async fn wait_for_client_counts(node: &RunningNode, counts: [u32; 3]) {
    eventually(&format!("the client counts are {counts:?}"), async || {
        let page = node.fetch_metrics_page().await;
        let transports = ["polling", "websocket", "webtransport"].iter();
        transports.zip(counts).all(|(name, count)| {
            page.contains(&format!(
                "tidings_clients{{transport=\"{name}\"}} {count}\n"
            ))
        })
    })
    .await;
}

#[tokio::test]
async fn browser_is_reported_as_webtransport_and_drained_in_order() {
    let (node, arguments) = build_quic_node_and_browser_args(&Certificate::new());
    let mut node = node.start().await;
    let mut server = ClientScript::javascript("link/transports.mjs")
        .arg(node.private_url())
        .env("TIDINGS_API_KEY", API_KEY)
        .start();
    server.wait_for_line("linked").await;
    let mut page = ClientScript::javascript("browser/webtransport.mjs")
        .arg("drain")
        .args(arguments.iter().map(String::as_str))
        .start();
    page.wait_for_line("connected").await;
    for _ in 0..2 {
        let id = server.wait_for_line("webtransport ").await;
        let socket = node.api_get(&format!("/api/v1/sockets/{id}")).await;
        assert_eq!(socket["transport"], "webtransport");
    }
    wait_for_client_counts(&node, [0, 0, 2]).await;
    assert!(node.terminate_and_wait().await.success());
    page.wait_for_success().await;
}

#[tokio::test]
async fn client_gauge_follows_upgrades_and_closes() {
    let node = NodeBuilder::new().start().await;
    let (address, path) = (node.public_address(), "/socket.io/");
    let (polling, _) = EnginePollingClient::open(address, path).await;
    let mut websocket = EngineWsClient::connect(address, path, &polling.upgrade_query()).await;
    websocket.send_and_assert_reply("2probe", "3probe").await;
    wait_for_client_counts(&node, [1, 0, 0]).await;
    websocket.send("5").await;
    wait_for_client_counts(&node, [0, 1, 0]).await;
    websocket.drop_connection();
    wait_for_client_counts(&node, [0, 0, 0]).await;
}

#[tokio::test]
async fn upgrade_through_a_peer_is_reported_as_webtransport() {
    tidings_tests::reserve_nodes(2);
    let (certificate, quic) = (Certificate::new(), port::find_free_port());
    let mut nodes = ClusterBuilder::with_nodes(["owner"]).start().await;
    let peer = nodes.new_member_builder("peer").with_tls(&certificate);
    let peer = peer.with_setting("listen.quic", format!("127.0.0.1:{quic}"));
    nodes.add_node("peer", peer.start().await);
    nodes.wait_until_nodes_synced().await;
    let (polling, _) =
        EnginePollingClient::open(nodes["owner"].public_address(), "/socket.io/").await;
    polling.send(&[r#"40{"userId":"alice"}"#]).await;
    assert!(polling.poll().await[0].starts_with("40{"));

    let client = RawQuicClient::new(&certificate, &quic.to_string());
    let session = client
        .endpoint
        .connect(&client.server_url)
        .await
        .expect("open session");
    let stream = session.open_bi().await.expect("open stream");
    let (mut send, _receive) = stream.await.expect("open stream");
    let open = format!(r#"0{{"sid":"{}"}}"#, polling.sid());
    for packet in [open.as_str(), "2probe", "5"] {
        let framed = [&[packet.len() as u8][..], packet.as_bytes()].concat();
        send.write_all(&framed).await.expect("write to stream");
    }
    wait_for_client_counts(&nodes["owner"], [0, 0, 1]).await;
    let user = nodes["peer"].api_get("/api/v1/users/alice").await;
    assert_eq!(user["sockets"][0]["transport"], "webtransport");
}

#[tokio::test]
async fn session_ends_with_the_close_code_and_reason() {
    let certificate = Certificate::new();
    let (node, [_, _, quic]) = build_quic_node_and_browser_args(&certificate);
    let _node = node.with_setting("auth.mode", "none").start().await;
    let client = RawQuicClient::new(&certificate, &quic);
    let (session, mut send, _receive) = client.connect_main_namespace().await.expect("connect");
    send.write_all(b"\x019").await.expect("write to stream");
    // Unlike `closed`, this reports the close capsule instead of the end of the QUIC connection.
    let ended = timeout(STEP_TIMEOUT, session.accept_uni()).await;
    let Err(ConnectionError::ApplicationClosed(close)) = ended.expect("node closes the session")
    else {
        panic!("the session did not end in order");
    };
    assert_eq!(
        (close.code().into_inner(), close.reason()),
        (1002, &b"parse_error"[..])
    );
}

/// A bare WebTransport client that sends QUIC keep-alives until it is dropped.
struct RawQuicClient {
    endpoint: Endpoint<Client>,
    server_url: String,
}

impl RawQuicClient {
    fn new(certificate: &Certificate, port: &str) -> Self {
        let config = ClientConfig::builder()
            .with_bind_default()
            .with_custom_tls(certificate.trusting_client().config_with_alpn("h3"))
            .keep_alive_interval(Some(Duration::from_millis(300)))
            .build();
        Self {
            endpoint: Endpoint::client(config).expect("bind to a free port"),
            server_url: format!("https://localhost:{port}/socket.io/"),
        }
    }

    /// Connects to the main namespace. Returns `None` if the node rejects the connection.
    async fn connect_main_namespace(&self) -> Option<(Connection, SendStream, RecvStream)> {
        self.connect_and_expect(b"40{").await
    }

    /// Sends a CONNECT without credentials, and waits for a packet that starts with `reply`.
    async fn connect_and_expect(
        &self,
        reply: &[u8; 3],
    ) -> Option<(Connection, SendStream, RecvStream)> {
        let session = self.endpoint.connect(&self.server_url).await.ok()?;
        let stream = session.open_bi().await.expect("open stream");
        let (mut send, mut receive) = stream.await.expect("open stream");
        // An Engine.IO open packet, followed by a Socket.IO CONNECT.
        send.write_all(b"\x010\x0240")
            .await
            .expect("write to stream");
        let mut received = Vec::new();
        while !received.windows(3).any(|part| part == reply) {
            let read = receive.read_buf(&mut received).await;
            assert!(read.expect("receive response") > 0);
        }
        Some((session, send, receive))
    }
}

#[tokio::test]
async fn missing_tokens_do_not_lock_out_the_address() {
    let certificate = Certificate::new();
    let (node, [_, _, quic]) = build_quic_node_and_browser_args(&certificate);
    let _node = node
        .env(
            "TIDINGS_AUTH__JWT__SECRET",
            "a secret of this test, with more than 32 bytes",
        )
        .with_setting("limits.connections_per_minute_per_ip", "auto")
        .start()
        .await;
    let client = RawQuicClient::new(&certificate, &quic);
    for _ in 0..30 {
        assert!(client.connect_and_expect(b"44{").await.is_some());
    }
}

/// Checks that a WebTransport client that stops reading is closed. It still acknowledges packets
/// and sends keep-alives, so QUIC's idle timeout would never close it.
#[tokio::test]
async fn client_that_does_not_read_is_closed() {
    let certificate = Certificate::new();
    let (node, [_, _, quic]) = build_quic_node_and_browser_args(&certificate);
    let node = node
        .with_setting("auth.mode", "none")
        .with_setting("engine.ping_interval", "1s")
        .with_setting("engine.ping_timeout", "1s");
    let node = node.start().await;
    let client = RawQuicClient::new(&certificate, &quic)
        .connect_main_namespace()
        .await;
    let (session, _send, _receive) = client.expect("connect");
    for _ in 0..4 {
        let data = "x".repeat(900_000);
        node.emit(json!({"broadcast": true, "event": "flood", "data": data}))
            .await;
    }
    let ended = timeout(STEP_TIMEOUT, session.closed()).await;
    ended.expect("node closes the session");
}

#[tokio::test]
async fn session_without_handshake_times_out() {
    let certificate = Certificate::new();
    let (node, [_, _, quic]) = build_quic_node_and_browser_args(&certificate);
    let node = node
        // The timeout also covers the QUIC handshake and the session's request.
        .with_setting("engine.upgrade_timeout", "4s")
        .start()
        .await;
    let raw_client = RawQuicClient::new(&certificate, &quic);
    let session = raw_client.endpoint.connect(&raw_client.server_url).await;
    let ended = timeout(
        STEP_TIMEOUT,
        session.expect("open WebTransport session").closed(),
    )
    .await;
    ended.expect("node closes the session");
    drop(node);
}

/// Checks that the open file limit caps the number of WebTransport clients. Each client uses two
/// file descriptors, and the node reserves 256 for itself.
#[tokio::test]
async fn client_count_is_bounded_by_open_file_limit() {
    let certificate = Certificate::new();
    let (node, [_, _, quic]) = build_quic_node_and_browser_args(&certificate);
    let node = node.with_setting("auth.mode", "none");
    let node = node.with_setting("limits.connections_per_minute_per_ip", 0);
    let node = node
        .wrapper_command(&["prlimit", "--nofile=300"])
        .start()
        .await;
    let raw_client = RawQuicClient::new(&certificate, &quic);
    let mut clients = Vec::new();
    while let Some(client) = raw_client.connect_main_namespace().await {
        clients.push(client);
        assert!(
            clients.len() <= 22,
            "44 spare file descriptors allow at most 22 clients"
        );
    }
    assert!(clients.len() >= 20, "{}", clients.len());
    node.emit(json!({"broadcast": true, "event": "news"})).await;
    clients.truncate(10);
    let retry_connect = async { while raw_client.connect_main_namespace().await.is_none() {} };
    timeout(STEP_TIMEOUT, retry_connect)
        .await
        .expect("a new client can connect");
}

#[tokio::test]
async fn linked_server_options_hold_for_webtransport() {
    const TEXT_BYTES: usize = 1_200_000;
    let certificate = Certificate::new();
    let (node, [_, _, quic]) = build_quic_node_and_browser_args(&certificate);
    let node = node.start().await;
    let mut server = ClientScript::javascript("link/option-server.mjs")
        .args([&node.private_url(), r#"{"maxHttpBufferSize":2e6}"#])
        .env("TIDINGS_API_KEY", API_KEY)
        .start();
    server.wait_for_line("linked").await;
    let client = RawQuicClient::new(&certificate, &quic);
    let (_session, mut send, mut receive) = client.connect_main_namespace().await.expect("connect");
    let packet = format!(r#"421["echo","{}"]"#, "a".repeat(TEXT_BYTES));
    // Engine.IO's WebTransport framing: 127 announces a 64-bit length.
    let frame = [
        &[127][..],
        &(packet.len() as u64).to_be_bytes(),
        packet.as_bytes(),
    ]
    .concat();
    send.write_all(&frame).await.expect("write to stream");
    let mut echo = vec![0; TEXT_BYTES];
    let read = timeout(STEP_TIMEOUT, receive.read_exact(&mut echo)).await;
    read.expect("the echo is timely").expect("the echo arrives");
    assert!(echo.ends_with(b"aaaa"));
}
