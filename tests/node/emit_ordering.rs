//! Tests that a client receives one emitter's events in order, across live and recoverable rooms.

use serde_json::{Value, json};
use tidings_tests::{
    DEFAULT_TIMEOUT, MockWebhookServer, NodeBuilder, RunningNode, SioClient, node::API_KEY, port,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

/// Rooms that the test emits cycle through. Some are live (no history), and the others are
/// recoverable, each with its own history.
const TARGET_ROOMS: [&str; 5] = ["trades:ann", "user:ann", "kept", "portfolio:ann", "news"];

const CHANNELS_TOML: &str = "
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
class = 'live'
[channels.user]
rooms = ['user:{user}']
class = 'live'
";

const EVENT_COUNT: usize = 200;

/// Reserves a core, because a node gives up on the order once a commit has taken a second.
fn build_node() -> NodeBuilder {
    tidings_tests::reserve_cores(1);
    NodeBuilder::on_tmpfs()
}

async fn start_node_with_subscriber(tables: &str) -> (RunningNode, SioClient) {
    let node = build_node().toml_tables(&format!("{CHANNELS_TOML}{tables}"));
    let node = node.start().await;
    let ann = connect_subscriber(&node).await;
    (node, ann)
}

async fn connect_subscriber(node: &RunningNode) -> SioClient {
    let mut ann = node.connect_with_new_session("ann").await;
    for channel in ["trades", "portfolio", "kept", "news"] {
        ann.subscribe(channel, json!({})).await;
    }
    ann
}

/// Returns numbered emit bodies that cycle through `TARGET_ROOMS`.
fn numbered_emits() -> impl Iterator<Item = Value> {
    let rooms = TARGET_ROOMS.iter().cycle().take(EVENT_COUNT);
    let emits = rooms.enumerate();
    emits.map(|(n, room)| json!({"room": room, "event": "e", "data": n}))
}

async fn expect_all_events_in_order(ann: &mut SioClient) {
    for n in 0..EVENT_COUNT {
        assert_eq!(ann.expect_event("e").await.args[0], json!(n));
    }
}

#[tokio::test]
async fn batched_emits_arrive_in_order() {
    let (node, mut ann) = start_node_with_subscriber("").await;
    node.api_post("emit/batch", numbered_emits().collect())
        .await;
    expect_all_events_in_order(&mut ann).await;
}

#[tokio::test]
async fn streamed_emits_arrive_in_order() {
    let (node, mut ann) = start_node_with_subscriber("").await;
    let lines: String = numbered_emits().map(|emit| format!("{emit}\n")).collect();
    let path = "/api/v1/emit/stream";
    let response = node
        .request_with_api_key(API_KEY, "POST", path, &lines)
        .await;
    assert_eq!(
        response.text().lines().count(),
        EVENT_COUNT,
        "{}",
        response.text()
    );
    expect_all_events_in_order(&mut ann).await;
}

#[tokio::test]
async fn sequential_requests_keep_order() {
    let (node, mut ann) = start_node_with_subscriber("").await;
    for emit in numbered_emits() {
        node.emit(emit).await;
    }
    expect_all_events_in_order(&mut ann).await;
}

#[tokio::test]
async fn redis_connection_keeps_order() {
    let address = port::free_loopback_address();
    let node = build_node().with_setting("listen.redis", address.as_str());
    let node = node.toml_tables(CHANNELS_TOML).start().await;
    let mut ann = connect_subscriber(&node).await;
    let events = numbered_emits().map(|emit| {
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
    assert_eq!(replies.matches(":1\r\n").count(), EVENT_COUNT, "{replies}");
    expect_all_events_in_order(&mut ann).await;
}

#[tokio::test]
async fn emits_from_hook_actions_arrive_in_order() {
    let all = numbered_emits().map(|emit| json!({ "emit": emit }));
    let all: Value = all.collect();
    let server = MockWebhookServer::start(move |_| json!({ "do": all, "ack": [] })).await;
    let (_node, mut ann) = start_node_with_subscriber(&server.config_toml(&["go"])).await;
    ann.emit_with_ack("go", json!([])).await;
    expect_all_events_in_order(&mut ann).await;
}
