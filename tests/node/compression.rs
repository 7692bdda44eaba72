//! Tests of compressed poll responses and WebSocket messages. `clients/compression.mjs` has the
//! checks of the wire format.

use std::time::Duration;

use serde_json::json;
use tidings_tests::{
    Certificate, ClientScript, EnginePollingClient, NodeBuilder, RawHttpClient, RunningNode,
    node::API_KEY, port, raw_http::Response,
};
use tokio::{io::AsyncReadExt, time::timeout};
use wtransport::{ClientConfig, Endpoint, RecvStream, endpoint::ConnectOptions};

const CHANNELS: &str = r#"
[channels.news]
rooms = ["news:{topic}"]
class = "live"
open = true
[channels.ledger]
rooms = ["ledger:{topic}"]
open = true
class = "recoverable"
"#;

/// Timeout for each read, generous because the machine may be busy.
const READ_TIMEOUT: Duration = Duration::from_secs(40);

fn open_node() -> NodeBuilder {
    NodeBuilder::new()
        .with_setting("auth.mode", "none")
        .toml_tables(CHANNELS)
}

fn deflating_node() -> NodeBuilder {
    open_node().with_setting("engine.per_message_deflate", true)
}

fn script(file: &str, node: &RunningNode) -> ClientScript {
    ClientScript::javascript(file)
        .env("TIDINGS_API", &node.private_url())
        .env("TIDINGS_API_KEY", API_KEY)
}

/// Returns the response to a poll that accepts gzip and carries an event of about `len` bytes.
async fn poll_event(node: &RunningNode, len: usize) -> Response {
    let (client, _) = EnginePollingClient::open(node.public_address(), "/socket.io/").await;
    client.send(&["40"]).await;
    client.poll().await;
    node.emit(json!({"broadcast": true, "event": "e", "data": "x".repeat(len)}))
        .await;
    let mut http = RawHttpClient::connect(node.public_address()).await;
    let headers = [("Accept-Encoding", "gzip")];
    http.request("GET", &client.path_and_query(), &headers, b"")
        .await
}

#[tokio::test]
async fn polls_and_websockets_are_compressed() {
    let node = deflating_node().start().await;
    let checks = script("compression.mjs", &node).arg(node.public_url());
    checks.run().await;
}

#[tokio::test]
async fn compression_works_over_tls() {
    let certificate = Certificate::new();
    let node = deflating_node().with_tls(&certificate);
    let trusted = node.write_file("ca.pem", &certificate.ca_pem);
    let node = node.start().await;
    script("compression.mjs", &node)
        .arg(format!("https://{}", node.public_address()))
        .env("NODE_EXTRA_CA_CERTS", &trusted)
        .run()
        .await;
}

#[tokio::test]
async fn chromium_uses_compression() {
    let node = deflating_node().start().await;
    let page = script("browser/compression.mjs", &node).arg(node.public_url());
    page.run().await;
}

#[tokio::test]
async fn only_polls_are_compressed_by_default() {
    let node = open_node().start().await;
    let response = poll_event(&node, 2000).await;
    assert_eq!(response.header("content-encoding"), Some("gzip"));
    // This client fails if the server accepts an extension or sends a compressed frame.
    let offer = node
        .client_builder()
        .header("Sec-WebSocket-Extensions", "permessage-deflate");
    let mut client = offer.connect().await.expect("connect");
    let data = "x".repeat(2000);
    node.emit(json!({"broadcast": true, "event": "e", "data": data}))
        .await;
    assert_eq!(*client.expect_event("e").await.first_arg(), json!(data));
}

#[tokio::test]
async fn http_compression_follows_its_settings() {
    tidings_tests::reserve_nodes(2);
    let off = open_node().with_setting("engine.http_compression", false);
    let low = open_node().with_setting("engine.http_compression_threshold", 100);
    let (off, low) = tokio::join!(off.start(), low.start());
    let response = poll_event(&off, 2000).await;
    assert_eq!(response.header("content-encoding"), None);
    let response = poll_event(&low, 100).await;
    assert_eq!(response.header("content-encoding"), Some("gzip"));
}

#[tokio::test]
async fn webtransport_never_negotiates_compression() {
    let (certificate, quic) = (Certificate::new(), port::find_free_port());
    let node = deflating_node()
        .with_tls(&certificate)
        .with_setting("listen.quic", format!("127.0.0.1:{quic}"))
        .start()
        .await;
    let config = ClientConfig::builder()
        .with_bind_default()
        .with_custom_tls(certificate.trusting_client().config_with_alpn("h3"))
        .build();
    let endpoint = Endpoint::client(config).expect("bind to a free port");
    let request = ConnectOptions::builder(format!("https://localhost:{quic}/socket.io/"))
        .add_header("sec-websocket-extensions", "permessage-deflate")
        .build();
    let session = endpoint.connect(request).await.expect("open session");
    let stream = session.open_bi().await.expect("open stream");
    let (mut send, mut receive) = stream.await.expect("open stream");
    // An Engine.IO open packet, followed by a Socket.IO CONNECT.
    send.write_all(b"\x010\x0240").await.expect("write");
    read_until(&mut receive, "40{").await;
    let data = "x".repeat(2000);
    node.emit(json!({"broadcast": true, "event": "e", "data": data}))
        .await;
    read_until(&mut receive, &data).await;
}

async fn read_until(stream: &mut RecvStream, text: &str) {
    let mut received = Vec::new();
    while !String::from_utf8_lossy(&received).contains(text) {
        let read = timeout(READ_TIMEOUT, stream.read_buf(&mut received)).await;
        assert!(read.expect("the text arrives").expect("read") > 0);
    }
}
