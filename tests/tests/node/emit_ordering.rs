//! Tests that a client receives one emitter's events in order, across live and recoverable rooms.

use serde_json::{Value, json};
use tidings_tests::{
    DEFAULT_TIMEOUT, HookServer, Node, RunningNode, SioClient, node::API_KEY, port,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

/// A mix of live rooms and recoverable rooms with independent histories.
const ROOMS: [&str; 5] = ["trades:ann", "user:ann", "kept", "portfolio:ann", "news"];

const CHANNELS: &str = "
[channels.trades]
rooms = ['trades:{user}']
class = 'recoverable'
[channels.portfolio]
rooms = ['portfolio:{user}']
class = 'recoverable'
[channels.kept]
rooms = ['kept']
class = 'recoverable'
[channels.news]
rooms = ['news']
";

const EVENTS: usize = 200;

async fn node(tables: &str) -> (RunningNode, SioClient) {
    let node = Node::in_memory().tables(&format!("{CHANNELS}{tables}"));
    let node = node.start().await;
    let ann = subscriber(&node).await;
    (node, ann)
}

async fn subscriber(node: &RunningNode) -> SioClient {
    let mut ann = node.connect_new_session("ann").await;
    for channel in ["trades", "portfolio", "kept", "news"] {
        ann.subscribe(channel, json!({})).await;
    }
    ann
}

/// Returns numbered emits that cycle through `ROOMS`.
fn emits() -> impl Iterator<Item = Value> {
    let rooms = ROOMS.iter().cycle().take(EVENTS);
    let emits = rooms.enumerate();
    emits.map(|(n, room)| json!({"room": room, "event": "e", "data": n}))
}

async fn expect_all(ann: &mut SioClient) {
    for n in 0..EVENTS {
        assert_eq!(ann.expect("e").await.args[0], json!(n));
    }
}

#[tokio::test]
async fn batch_keeps_order() {
    let (node, mut ann) = node("").await;
    node.post("emit/batch", emits().collect()).await;
    expect_all(&mut ann).await;
}

#[tokio::test]
async fn stream_keeps_order() {
    let (node, mut ann) = node("").await;
    let lines: String = emits().map(|emit| format!("{emit}\n")).collect();
    let path = "/api/v1/emit/stream";
    let response = node.request_with_key(API_KEY, "POST", path, &lines).await;
    assert_eq!(
        response.text().lines().count(),
        EVENTS,
        "{}",
        response.text()
    );
    expect_all(&mut ann).await;
}

#[tokio::test]
async fn sequential_requests_keep_order() {
    let (node, mut ann) = node("").await;
    for emit in emits() {
        node.emit(emit).await;
    }
    expect_all(&mut ann).await;
}

#[tokio::test]
async fn redis_connection_keeps_order() {
    let address = port::address();
    let node = Node::in_memory().config("listen.redis", address.as_str());
    let node = node.tables(CHANNELS).start().await;
    let mut ann = subscriber(&node).await;
    let events = emits().map(|emit| {
        let (room, n) = (&emit["room"], &emit["data"]);
        let event = json!({"method": "emit", "event": "e", "data": [n], "room": room});
        format!("PUBLISH socketio {event}\r\n")
    });
    let commands = format!("AUTH {API_KEY}\r\n{}QUIT\r\n", events.collect::<String>());
    let mut stream = TcpStream::connect(&address).await.expect("TCP connect");
    stream
        .write_all(commands.as_bytes())
        .await
        .expect("write to socket");
    let mut replies = String::new();
    let read = timeout(DEFAULT_TIMEOUT, stream.read_to_string(&mut replies)).await;
    read.expect("replies before timeout").expect("valid UTF-8");
    assert_eq!(replies.matches(":1\r\n").count(), EVENTS, "{replies}");
    expect_all(&mut ann).await;
}

#[tokio::test]
async fn hook_actions_keep_order() {
    let all = emits().map(|emit| json!({ "emit": emit }));
    let all: Value = all.collect();
    let server = HookServer::start(move |_| json!({ "do": all, "ack": [] })).await;
    let (_node, mut ann) = node(&server.config_toml(&["go"])).await;
    ann.emit_with_ack("go", json!([])).await;
    expect_all(&mut ann).await;
}
