//! Tests that coalescing a flood of emits never reorders, loses or duplicates events.

use serde_json::{Value, json};
use tidings_tests::node::API_KEY;
use tidings_tests::{EnginePolling, Node, RunningNode, SioClient};

const LIVE_CHANNELS: &str =
    "[channels.news]\nrooms = [\"news\"]\n[channels.sport]\nrooms = [\"sport\"]\n";
const RECOVERABLE_CHANNELS: &str = "[channels.kept]\nrooms = [\"kept\"]\nclass = \"recoverable\"\n";

const FLOOD_EVENTS: usize = 4000;

async fn connect_subscribed(node: &RunningNode, user: &str, channels: &[&str]) -> SioClient {
    let mut client = node.connect_new_session(user).await;
    for channel in channels {
        client.subscribe(channel, json!({})).await;
    }
    client
}

/// Sends all `lines` in one streaming request, so that the node processes them at full speed.
async fn emit_stream(node: &RunningNode, lines: Vec<Value>) {
    let body: String = lines.iter().map(|line| format!("{line}\n")).collect();
    let path = "/api/v1/emit/stream";
    let response = node.request_with_key(API_KEY, "POST", path, &body).await;
    assert_eq!(response.status, 200);
    assert_eq!(response.text().lines().count(), lines.len());
    assert!(!response.text().contains("error"), "{}", response.text());
}

fn emit(room: &str, args: Value) -> Value {
    json!({"room": room, "event": "e", "args": args})
}

/// Receives `count` events and returns their first arguments.
async fn numbers(client: &mut SioClient, count: usize) -> Vec<u64> {
    let mut numbers = Vec::new();
    while numbers.len() < count {
        let event = client.expect("e").await;
        numbers.push(event.args[0].as_u64().expect("a number"));
    }
    numbers
}

#[tokio::test]
async fn flood_is_delivered_once_and_in_order() {
    let node = Node::new().tables(LIVE_CHANNELS).start().await;
    let mut one = connect_subscribed(&node, "one", &["news"]).await;
    let mut both = connect_subscribed(&node, "both", &["news", "sport"]).await;
    let polling = PollingClient::connect_subscribed(&node, "polling", "news").await;
    // Start with a long run to one room, then alternate between rooms.
    let room = |n: usize| {
        if n < FLOOD_EVENTS / 2 || n.is_multiple_of(3) {
            "news"
        } else {
            "sport"
        }
    };
    let lines = (0..FLOOD_EVENTS)
        .map(|n| emit(room(n), json!([n])))
        .collect();
    let news: Vec<u64> = (0..FLOOD_EVENTS)
        .filter(|n| room(*n) == "news")
        .map(|n| n as u64)
        .collect();
    let (_, polled) = tokio::join!(emit_stream(&node, lines), polling.numbers(news.len()));
    assert_eq!(numbers(&mut one, news.len()).await, news);
    assert_eq!(polled, news);
    let all: Vec<u64> = (0..FLOOD_EVENTS as u64).collect();
    assert_eq!(
        numbers(&mut both, FLOOD_EVENTS).await,
        all,
        "order must hold across rooms"
    );
}

/// A client with a `pid` treats a trailing string argument as its offset, so live events get a
/// trailing `null`, coalesced or not.
#[tokio::test]
async fn trailing_string_is_padded_for_recoverable_clients() {
    let node = Node::new()
        .tables(LIVE_CHANNELS)
        .tables(RECOVERABLE_CHANNELS)
        .start()
        .await;
    let mut with = connect_subscribed(&node, "with", &["news"]).await;
    assert!(with.pid().is_some());
    let session = node.session("without").await;
    let connector = node.client().auth(session.auth()).query("recovery=0");
    let mut without = connector.connect().await.expect("connect");
    without.subscribe("news", json!({})).await;
    let lines = (0..1000).map(|n| match n % 2 {
        0 => emit("news", json!([n, "text"])),
        _ => emit("news", json!([n])),
    });
    emit_stream(&node, lines.collect()).await;
    for n in 0..1000 {
        let (plain, guarded) = (without.expect("e").await.args, with.expect("e").await.args);
        match n % 2 {
            0 => {
                assert_eq!(plain, [json!(n), json!("text")]);
                assert_eq!(guarded, [json!(n), json!("text"), json!(null)]);
            }
            _ => assert_eq!((plain, guarded), (vec![json!(n)], vec![json!(n)])),
        }
    }
    assert_eq!(with.offset(), None);
}

/// One shard turn can produce more than an outbox holds. That must not mark an active reader as
/// slow.
#[tokio::test]
async fn flood_of_large_events_does_not_close_active_readers() {
    let node = Node::new()
        .tables(LIVE_CHANNELS)
        .config("limits.outbox", "64KiB")
        .config("limits.payload", "64KiB")
        .start()
        .await;
    let mut one = connect_subscribed(&node, "one", &["news"]).await;
    let mut both = connect_subscribed(&node, "both", &["news", "sport"]).await;
    let filler = "x".repeat(2000);
    let room = |n: usize| match n % 4 {
        0 => "sport",
        _ => "news",
    };
    let lines = (0..FLOOD_EVENTS).map(|n| emit(room(n), json!([n, {"filler": filler}])));
    let lines: Vec<Value> = lines.collect();
    let news: Vec<u64> = (0..FLOOD_EVENTS as u64).filter(|n| n % 4 != 0).collect();
    let all: Vec<u64> = (0..FLOOD_EVENTS as u64).collect();
    let (_, first, second) = tokio::join!(
        emit_stream(&node, lines),
        numbers(&mut one, news.len()),
        numbers(&mut both, FLOOD_EVENTS)
    );
    assert_eq!(first, news);
    assert_eq!(second, all);
}

/// The shard handles its mailbox in order, and the emit was accepted before the leave was
/// requested.
#[tokio::test]
async fn emit_before_leave_is_delivered() {
    let node = Node::new()
        .tables(LIVE_CHANNELS)
        .config("limits.events_per_minute_per_user", 0)
        .start()
        .await;
    let mut client = connect_subscribed(&node, "leaves", &["news"]).await;
    let leave = json!({"sockets": [client.sid()]});
    for n in 0..300 {
        node.emit(emit("news", json!([n]))).await;
        let (status, response) = node
            .api("POST", "/api/v1/rooms/news/leave", leave.clone())
            .await;
        assert!(status < 300, "{status} {response}");
        // Flushing this ack starts a cooldown, during which the next emit and leave queue up
        // together.
        client.subscribe("news", json!({})).await;
        assert_eq!(client.expect("e").await.args[0], n);
    }
}

/// A minimal Socket.IO client over HTTP long polling.
struct PollingClient(EnginePolling);

impl PollingClient {
    async fn connect_subscribed(node: &RunningNode, user: &str, channel: &str) -> Self {
        let session = node.session(user).await;
        let (engine, _) = EnginePolling::open(node.public(), "/socket.io/").await;
        engine.send(&[&format!("40{}", session.auth())]).await;
        assert!(engine.poll().await[0].starts_with("40"));
        engine
            .send(&[&format!("420[\"subscribe:{channel}\"]")])
            .await;
        assert!(engine.poll().await[0].contains("\"ok\":true"));
        Self(engine)
    }

    async fn numbers(&self, count: usize) -> Vec<u64> {
        let mut numbers = Vec::new();
        while numbers.len() < count {
            for packet in self.0.poll().await {
                match packet.strip_prefix("42[\"e\",") {
                    Some(rest) => {
                        numbers.push(rest.trim_end_matches(']').parse().expect("a number"))
                    }
                    None => self.0.send(&["3"]).await,
                }
            }
        }
        numbers
    }
}
