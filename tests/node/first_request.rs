//! Tests for the fast path that handles a connection's first request without hyper. Clients must
//! see no difference, whatever the request is and however it is split.

use std::time::Duration;

use serde_json::json;
use tidings_tests::{DEFAULT_TIMEOUT, EnginePollingClient, NodeBuilder, RunningNode, eventually};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

const UPGRADE_REQUEST_HEAD: &str = "GET /socket.io/?EIO=4&transport=websocket HTTP/1.1\r\nHost: node\r\n\
    Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
    Sec-WebSocket-Key: dGlkaW5ncy1sb2FkLWtleQ==\r\n";

async fn start_node_and_connect() -> (RunningNode, TcpStream) {
    let node = NodeBuilder::new()
        .with_setting("auth.mode", "none")
        .start()
        .await;
    let stream = connect_tcp(&node).await;
    (node, stream)
}

async fn connect_tcp(node: &RunningNode) -> TcpStream {
    let stream = TcpStream::connect(node.public_address())
        .await
        .expect("TCP connect");
    stream.set_nodelay(true).expect("set TCP_NODELAY");
    stream
}

/// Reads until all `parts` have arrived, in order.
async fn read_until_substrings_arrive(stream: &mut TcpStream, parts: &[&str]) -> String {
    let mut text = String::new();
    let has_all_parts = |text: &str| {
        let mut rest = text;
        parts.iter().all(|part| match rest.split_once(part) {
            Some((_, after)) => {
                rest = after;
                true
            }
            None => false,
        })
    };
    while !has_all_parts(&text) {
        let mut chunk = [0; 4096];
        let read = timeout(DEFAULT_TIMEOUT, stream.read(&mut chunk)).await;
        let count = read.unwrap_or_else(|_| panic!("expected {parts:?}, got {text:?}"));
        let count = count.unwrap_or_default();
        assert!(
            count > 0,
            "expected {parts:?}, but the stream ended after {text:?}"
        );
        text.push_str(&String::from_utf8_lossy(&chunk[..count]));
    }
    text
}

/// Encodes a short client text frame with an all-zero mask.
fn encode_text_frame(text: &str) -> Vec<u8> {
    let mut frame = vec![0x81, 0x80 | text.len() as u8, 0, 0, 0, 0];
    frame.extend_from_slice(text.as_bytes());
    frame
}

#[tokio::test]
async fn request_may_arrive_in_chunks() {
    let (_node, mut stream) = start_node_and_connect().await;
    for chunk in [
        &UPGRADE_REQUEST_HEAD[..20],
        &UPGRADE_REQUEST_HEAD[20..70],
        &UPGRADE_REQUEST_HEAD[70..],
        "\r\n",
    ] {
        stream
            .write_all(chunk.as_bytes())
            .await
            .expect("write to socket");
        tokio::time::sleep(Duration::from_millis(30)).await;
    }
    read_until_substrings_arrive(&mut stream, &["HTTP/1.1 101 ", "\r\n\r\n", "0{\"sid\":"]).await;
    stream
        .write_all(&encode_text_frame("40"))
        .await
        .expect("write to socket");
    read_until_substrings_arrive(&mut stream, &["40{\"sid\":"]).await;
}

#[tokio::test]
async fn frames_may_be_pipelined_after_request() {
    let (_node, mut stream) = start_node_and_connect().await;
    let mut bytes = format!("{UPGRADE_REQUEST_HEAD}\r\n").into_bytes();
    bytes.extend(encode_text_frame("3"));
    bytes.extend(encode_text_frame("40"));
    // Split the last frame, sending its first part with the request.
    let split = bytes.len() - 3;
    stream
        .write_all(&bytes[..split])
        .await
        .expect("write to socket");
    tokio::time::sleep(Duration::from_millis(30)).await;
    stream
        .write_all(&bytes[split..])
        .await
        .expect("write to socket");
    let expected = ["HTTP/1.1 101 ", "\r\n\r\n", "0{\"sid\":", "40{\"sid\":"];
    read_until_substrings_arrive(&mut stream, &expected).await;
}

#[tokio::test]
async fn non_upgrade_requests_fall_back_to_http_server() {
    tidings_tests::reserve_nodes(2);
    let (_node, mut stream) = start_node_and_connect().await;
    let cross_origin = format!("{UPGRADE_REQUEST_HEAD}Origin: https://elsewhere.example\r\n\r\n");
    stream
        .write_all(cross_origin.as_bytes())
        .await
        .expect("write to socket");
    let response = read_until_substrings_arrive(&mut stream, &["HTTP/1.1 403 ", "\r\n\r\n"]).await;
    assert!(
        response.to_lowercase().contains("content-length:"),
        "{response}"
    );

    let (node, mut stream) = start_node_and_connect().await;
    let health_request = UPGRADE_REQUEST_HEAD.replace("/socket.io/", "/health");
    stream
        .write_all(format!("{health_request}\r\n").as_bytes())
        .await
        .expect("write to socket");
    read_until_substrings_arrive(&mut stream, &["HTTP/1.1 200 ", "\r\n\r\n", "}"]).await;
    // The connection can still be upgraded afterwards, through hyper.
    stream
        .write_all(format!("{UPGRADE_REQUEST_HEAD}\r\n").as_bytes())
        .await
        .expect("write to socket");
    read_until_substrings_arrive(&mut stream, &["HTTP/1.1 101 ", "\r\n\r\n", "0{\"sid\":"]).await;
    drop(node);
}

/// Checks that a polling session can be upgraded over a TCP connection that another shard accepted.
/// A new connection goes to the least loaded shard, which here is not the session's.
#[tokio::test]
async fn upgrade_reaches_session_on_another_shard() {
    let node = NodeBuilder::new()
        .with_setting("auth.mode", "none")
        .with_setting("node.shards", 2)
        .start()
        .await;
    let (session, _) = EnginePollingClient::open(node.public_address(), "/socket.io/").await;
    // The handshake's TCP connection counts as load until the shard has seen it close.
    wait_for_shard_gauges(&node, "streams", [0, 0]).await;
    wait_for_shard_gauges(&node, "connections", [1, 0]).await;
    let mut stream = connect_tcp(&node).await;
    wait_for_shard_gauges(&node, "streams", [0, 1]).await;
    let query = format!("transport=websocket&sid={}", session.sid());
    let request = UPGRADE_REQUEST_HEAD.replace("transport=websocket", &query);
    let mut bytes = format!("{request}\r\n").into_bytes();
    bytes.extend(encode_text_frame("2probe"));
    stream.write_all(&bytes).await.expect("write to socket");
    read_until_substrings_arrive(&mut stream, &["HTTP/1.1 101 ", "\r\n\r\n", "3probe"]).await;
    assert_eq!(
        session.poll().await,
        ["6"],
        "expected a noop that ends polling"
    );
    let packets = [encode_text_frame("5"), encode_text_frame("40")].concat();
    stream.write_all(&packets).await.expect("write to socket");
    read_until_substrings_arrive(&mut stream, &["40{\"sid\":"]).await;
    node.emit(json!({"broadcast": true, "event": "e"})).await;
    read_until_substrings_arrive(&mut stream, &["42[\"e\""]).await;
}

/// Waits until the gauge `tidings_{name}` has the expected value for each shard.
async fn wait_for_shard_gauges(node: &RunningNode, name: &str, expected: [u64; 2]) {
    let sample = |shard| format!("tidings_{name}{{shard=\"{shard}\"}} {}", expected[shard]);
    let samples = [0, 1].map(sample);
    eventually(&format!("the metrics have {samples:?}"), async || {
        let page = node.fetch_metrics_page().await;
        let has_line = |sample: &String| page.lines().any(|line| line == sample);
        samples.iter().all(has_line)
    })
    .await;
}

/// An ack must be sent before the close frame or not at all. Browsers treat a frame after the close
/// as an error.
#[tokio::test]
async fn no_ack_is_sent_after_close_frame() {
    let (_node, mut stream) = start_node_and_connect().await;
    stream
        .write_all(format!("{UPGRADE_REQUEST_HEAD}\r\n").as_bytes())
        .await
        .expect("write to socket");
    stream
        .write_all(&encode_text_frame("40"))
        .await
        .expect("write to socket");
    read_until_substrings_arrive(&mut stream, &["40{\"sid\":"]).await;
    let event = encode_text_frame("421[\"subscribe:none\",{}]");
    assert_clean_close(&mut stream, event).await;
}

/// Checks that packets queued for a client's next poll during its WebSocket upgrade are not sent
/// after the close frame.
#[tokio::test]
async fn nothing_follows_close_frame_during_upgrade() {
    let (node, mut stream) = start_node_and_connect().await;
    let (session, _) = EnginePollingClient::open(node.public_address(), "/socket.io/").await;
    session.send(&["40"]).await;
    assert!(session.poll().await[0].starts_with("40"));
    let query = format!("transport=websocket&sid={}", session.sid());
    let request = UPGRADE_REQUEST_HEAD.replace("transport=websocket", &query);
    let mut bytes = format!("{request}\r\n").into_bytes();
    bytes.extend(encode_text_frame("2probe"));
    stream.write_all(&bytes).await.expect("write to socket");
    read_until_substrings_arrive(&mut stream, &["HTTP/1.1 101 ", "\r\n\r\n", "3probe"]).await;
    node.emit(json!({"broadcast": true, "event": "e"})).await;
    assert_clean_close(&mut stream, encode_text_frame("5")).await;
}

/// Checks that nothing follows the close frame when a client closes right after its upgrade probe,
/// like a page that is closed during its WebSocket upgrade.
#[tokio::test]
async fn nothing_follows_close_frame_during_upgrade_probe() {
    let (node, mut stream) = start_node_and_connect().await;
    let (session, _) = EnginePollingClient::open(node.public_address(), "/socket.io/").await;
    let query = format!("transport=websocket&sid={}", session.sid());
    let request = UPGRADE_REQUEST_HEAD.replace("transport=websocket", &query);
    let request = format!("{request}\r\n");
    stream
        .write_all(request.as_bytes())
        .await
        .expect("write to socket");
    read_until_substrings_arrive(&mut stream, &["HTTP/1.1 101 ", "\r\n\r\n"]).await;
    assert_clean_close(&mut stream, encode_text_frame("2probe")).await;
}

/// Sends `packets` followed by a close frame, and asserts that nothing follows the server's close
/// frame.
async fn assert_clean_close(stream: &mut TcpStream, mut packets: Vec<u8>) {
    // A close frame with no reason and an all-zero mask.
    packets.extend([0x88, 0x80, 0, 0, 0, 0]);
    stream.write_all(&packets).await.expect("write to socket");
    let mut rest = Vec::new();
    let read = timeout(DEFAULT_TIMEOUT, stream.read_to_end(&mut rest)).await;
    read.expect("the stream ends").expect("read succeeds");
    let close = rest.iter().position(|byte| *byte == 0x88);
    let close = close.unwrap_or_else(|| panic!("no close frame in {rest:?}"));
    let after = &rest[close + 2 + usize::from(rest[close + 1])..];
    assert!(after.is_empty(), "data after the close frame: {after:?}");
}

/// Checks that a client may send CONNECT and its first event together, as simple clients do. With
/// recovery turned off, the CONNECT is accepted before the event is handled.
#[tokio::test]
async fn event_may_be_pipelined_after_connect() {
    let (_node, mut stream) = start_node_and_connect().await;
    let simple = UPGRADE_REQUEST_HEAD.replace("websocket HTTP", "websocket&recovery=0 HTTP");
    let mut bytes = format!("{simple}\r\n").into_bytes();
    bytes.extend(encode_text_frame("40"));
    bytes.extend(encode_text_frame("421[\"subscribe:none\",{}]"));
    stream.write_all(&bytes).await.expect("write to socket");
    read_until_substrings_arrive(&mut stream, &["40{\"sid\":", "431["]).await;
}
