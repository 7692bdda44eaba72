//! Tests for the fast path that handles a connection's first request without hyper. Clients must
//! see no difference, whatever the request is and however it is split.

use std::time::Duration;

use serde_json::json;
use tidings_tests::{DEFAULT_TIMEOUT, EnginePolling, Node, RunningNode};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

const UPGRADE_REQUEST: &str = "GET /socket.io/?EIO=4&transport=websocket HTTP/1.1\r\nHost: node\r\n\
    Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
    Sec-WebSocket-Key: dGlkaW5ncy1sb2FkLWtleQ==\r\n";

async fn open() -> (RunningNode, TcpStream) {
    let node = Node::new().config("auth.mode", "none").start().await;
    let stream = connect(&node).await;
    (node, stream)
}

async fn connect(node: &RunningNode) -> TcpStream {
    let stream = TcpStream::connect(node.public())
        .await
        .expect("TCP connect");
    stream.set_nodelay(true).expect("set TCP_NODELAY");
    stream
}

/// Reads until all `parts` have arrived, in order.
async fn expect_in_order(stream: &mut TcpStream, parts: &[&str]) -> String {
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
fn frame(text: &str) -> Vec<u8> {
    let mut frame = vec![0x81, 0x80 | text.len() as u8, 0, 0, 0, 0];
    frame.extend_from_slice(text.as_bytes());
    frame
}

#[tokio::test]
async fn request_may_arrive_in_chunks() {
    let (_node, mut stream) = open().await;
    for chunk in [
        &UPGRADE_REQUEST[..20],
        &UPGRADE_REQUEST[20..70],
        &UPGRADE_REQUEST[70..],
        "\r\n",
    ] {
        stream
            .write_all(chunk.as_bytes())
            .await
            .expect("write to socket");
        tokio::time::sleep(Duration::from_millis(30)).await;
    }
    expect_in_order(&mut stream, &["HTTP/1.1 101 ", "\r\n\r\n", "0{\"sid\":"]).await;
    stream
        .write_all(&frame("40"))
        .await
        .expect("write to socket");
    expect_in_order(&mut stream, &["40{\"sid\":"]).await;
}

#[tokio::test]
async fn frames_may_be_pipelined_after_request() {
    let (_node, mut stream) = open().await;
    let mut bytes = format!("{UPGRADE_REQUEST}\r\n").into_bytes();
    bytes.extend(frame("3"));
    bytes.extend(frame("40"));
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
    expect_in_order(&mut stream, &expected).await;
}

#[tokio::test]
async fn other_requests_fall_back_to_http_server() {
    let (_node, mut stream) = open().await;
    let cross_origin = format!("{UPGRADE_REQUEST}Origin: https://elsewhere.example\r\n\r\n");
    stream
        .write_all(cross_origin.as_bytes())
        .await
        .expect("write to socket");
    let response = expect_in_order(&mut stream, &["HTTP/1.1 403 ", "\r\n\r\n"]).await;
    assert!(
        response.to_lowercase().contains("content-length:"),
        "{response}"
    );

    let (node, mut stream) = open().await;
    let health_request = UPGRADE_REQUEST.replace("/socket.io/", "/health");
    stream
        .write_all(format!("{health_request}\r\n").as_bytes())
        .await
        .expect("write to socket");
    expect_in_order(&mut stream, &["HTTP/1.1 200 ", "\r\n\r\n", "}"]).await;
    // The connection can still be upgraded afterwards, through hyper.
    stream
        .write_all(format!("{UPGRADE_REQUEST}\r\n").as_bytes())
        .await
        .expect("write to socket");
    expect_in_order(&mut stream, &["HTTP/1.1 101 ", "\r\n\r\n", "0{\"sid\":"]).await;
    drop(node);
}

/// A new TCP connection goes to the least loaded shard, which is not the one that owns the session.
#[tokio::test]
async fn upgrade_reaches_session_on_another_shard() {
    let node = Node::new()
        .config("auth.mode", "none")
        .config("node.shards", 2)
        .start()
        .await;
    let (first, mut one) = upgraded_session(&node).await;
    let (second, mut other) = upgraded_session(&node).await;
    // A session id starts with its node and shard.
    assert_ne!(
        first.sid()[..8],
        second.sid()[..8],
        "sessions must be on different shards"
    );
    node.emit(json!({"broadcast": true, "event": "e"})).await;
    for stream in [&mut one, &mut other] {
        expect_in_order(stream, &["42[\"e\""]).await;
    }
}

/// Opens a polling session and upgrades it to a WebSocket.
async fn upgraded_session(node: &RunningNode) -> (EnginePolling, TcpStream) {
    let (session, _) = EnginePolling::open(node.public(), "/socket.io/").await;
    let mut stream = connect(node).await;
    let query = format!("transport=websocket&sid={}", session.sid());
    let request = UPGRADE_REQUEST.replace("transport=websocket", &query);
    let mut bytes = format!("{request}\r\n").into_bytes();
    bytes.extend(frame("2probe"));
    stream.write_all(&bytes).await.expect("write to socket");
    expect_in_order(&mut stream, &["HTTP/1.1 101 ", "\r\n\r\n", "3probe"]).await;
    assert_eq!(
        session.poll().await,
        ["6"],
        "expected a noop that ends polling"
    );
    let packets = [frame("5"), frame("40")].concat();
    stream.write_all(&packets).await.expect("write to socket");
    expect_in_order(&mut stream, &["40{\"sid\":"]).await;
    (session, stream)
}

/// An ack must be sent before the close frame or not at all. Browsers treat a frame after the close
/// as an error.
#[tokio::test]
async fn no_ack_is_sent_after_close_frame() {
    let (_node, mut stream) = open().await;
    stream
        .write_all(format!("{UPGRADE_REQUEST}\r\n").as_bytes())
        .await
        .expect("write to socket");
    stream
        .write_all(&frame("40"))
        .await
        .expect("write to socket");
    expect_in_order(&mut stream, &["40{\"sid\":"]).await;
    let event = frame("421[\"subscribe:none\",{}]");
    assert_clean_close(&mut stream, event).await;
}

/// Packets queued for the next poll during an upgrade must not follow the close frame either.
#[tokio::test]
async fn close_during_upgrade_is_clean() {
    let (node, mut stream) = open().await;
    let (session, _) = EnginePolling::open(node.public(), "/socket.io/").await;
    session.send(&["40"]).await;
    assert!(session.poll().await[0].starts_with("40"));
    let query = format!("transport=websocket&sid={}", session.sid());
    let request = UPGRADE_REQUEST.replace("transport=websocket", &query);
    let mut bytes = format!("{request}\r\n").into_bytes();
    bytes.extend(frame("2probe"));
    stream.write_all(&bytes).await.expect("write to socket");
    expect_in_order(&mut stream, &["HTTP/1.1 101 ", "\r\n\r\n", "3probe"]).await;
    node.emit(json!({"broadcast": true, "event": "e"})).await;
    assert_clean_close(&mut stream, frame("5")).await;
}

/// Simulates a page that is closed during its upgrade.
#[tokio::test]
async fn close_during_probe_is_clean() {
    let (node, mut stream) = open().await;
    let (session, _) = EnginePolling::open(node.public(), "/socket.io/").await;
    let query = format!("transport=websocket&sid={}", session.sid());
    let request = UPGRADE_REQUEST.replace("transport=websocket", &query);
    let request = format!("{request}\r\n");
    stream
        .write_all(request.as_bytes())
        .await
        .expect("write to socket");
    expect_in_order(&mut stream, &["HTTP/1.1 101 ", "\r\n\r\n"]).await;
    assert_clean_close(&mut stream, frame("2probe")).await;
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

/// Simple clients send CONNECT and their first event together. Without recovery, the CONNECT is
/// accepted before the event is handled.
#[tokio::test]
async fn event_may_be_pipelined_after_connect() {
    let (_node, mut stream) = open().await;
    let simple = UPGRADE_REQUEST.replace("websocket HTTP", "websocket&recovery=0 HTTP");
    let mut bytes = format!("{simple}\r\n").into_bytes();
    bytes.extend(frame("40"));
    bytes.extend(frame("421[\"subscribe:none\",{}]"));
    stream.write_all(&bytes).await.expect("write to socket");
    expect_in_order(&mut stream, &["40{\"sid\":", "431["]).await;
}
