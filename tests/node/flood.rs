//! Tests that coalescing a flood of emits never reorders, loses or duplicates events.

use serde_json::{Value, json};
use tidings_tests::node::API_KEY;
use tidings_tests::{EnginePollingClient, NodeBuilder, RunningNode, SioClient};

const LIVE_CHANNELS_TOML: &str = "
[channels.news]
rooms = ['news']
class = 'live'
[channels.sport]
rooms = ['sport']
class = 'live'
";
const RECOVERABLE_CHANNEL_TOML: &str =
    "[channels.kept]\nrooms = [\"kept\"]\nclass = \"recoverable\"\n";

const FLOOD_EVENT_COUNT: usize = 4000;

async fn connect_and_subscribe(node: &RunningNode, user: &str, channels: &[&str]) -> SioClient {
    let mut client = node.connect_with_new_session(user).await;
    for channel in channels {
        client.subscribe(channel, json!({})).await;
    }
    client
}

/// Sends all `lines` in one streaming request, so that the node processes them at full speed.
async fn post_emit_stream(node: &RunningNode, lines: Vec<Value>) {
    let body: String = lines.iter().map(|line| format!("{line}\n")).collect();
    let path = "/api/v1/emit/stream";
    let response = node
        .request_with_api_key(API_KEY, "POST", path, &body)
        .await;
    assert_eq!(response.status, 200);
    assert_eq!(response.text().lines().count(), lines.len());
    assert!(!response.text().contains("error"), "{}", response.text());
}

fn room_emit_body(room: &str, args: Value) -> Value {
    json!({"room": room, "event": "e", "args": args})
}

/// Receives `count` events and returns their first arguments.
async fn receive_event_numbers(client: &mut SioClient, count: usize) -> Vec<u64> {
    let mut numbers = Vec::new();
    while numbers.len() < count {
        let event = client.expect_event("e").await;
        numbers.push(event.args[0].as_u64().expect("a number"));
    }
    numbers
}

#[tokio::test]
async fn flood_is_delivered_once_and_in_order() {
    let node = NodeBuilder::new()
        .toml_tables(LIVE_CHANNELS_TOML)
        .start()
        .await;
    let mut one = connect_and_subscribe(&node, "one", &["news"]).await;
    let mut both = connect_and_subscribe(&node, "both", &["news", "sport"]).await;
    let polling = PollingClient::connect_and_subscribe(&node, "polling", "news").await;
    // Start with a long run to one room, then alternate between rooms.
    let room = |n: usize| {
        if n < FLOOD_EVENT_COUNT / 2 || n.is_multiple_of(3) {
            "news"
        } else {
            "sport"
        }
    };
    let lines = (0..FLOOD_EVENT_COUNT)
        .map(|n| room_emit_body(room(n), json!([n])))
        .collect();
    let news: Vec<u64> = (0..FLOOD_EVENT_COUNT)
        .filter(|n| room(*n) == "news")
        .map(|n| n as u64)
        .collect();
    let (_, polled) = tokio::join!(
        post_emit_stream(&node, lines),
        polling.receive_event_numbers(news.len())
    );
    assert_eq!(receive_event_numbers(&mut one, news.len()).await, news);
    assert_eq!(polled, news);
    let all: Vec<u64> = (0..FLOOD_EVENT_COUNT as u64).collect();
    assert_eq!(
        receive_event_numbers(&mut both, FLOOD_EVENT_COUNT).await,
        all,
        "order must hold across rooms"
    );
}

/// Checks that an event ending in a string gets a trailing `null` for clients that use connection
/// state recovery, whether or not emits are coalesced. Such a client would take the string for its
/// recovery offset.
#[tokio::test]
async fn trailing_string_argument_is_not_mistaken_for_recovery_offset() {
    let node = NodeBuilder::new()
        .toml_tables(LIVE_CHANNELS_TOML)
        .toml_tables(RECOVERABLE_CHANNEL_TOML)
        .start()
        .await;
    let mut with = connect_and_subscribe(&node, "with", &["news"]).await;
    assert!(with.recovery_id().is_some());
    let session = node.create_session("without").await;
    let connector = node
        .client_builder()
        .auth(session.auth_payload())
        .query("recovery=0");
    let mut without = connector.connect().await.expect("connect");
    without.subscribe("news", json!({})).await;
    let lines = (0..1000).map(|n| match n % 2 {
        0 => room_emit_body("news", json!([n, "text"])),
        _ => room_emit_body("news", json!([n])),
    });
    post_emit_stream(&node, lines.collect()).await;
    for n in 0..1000 {
        let (plain, guarded) = (
            without.expect_event("e").await.args,
            with.expect_event("e").await.args,
        );
        match n % 2 {
            0 => {
                assert_eq!(plain, [json!(n), json!("text")]);
                assert_eq!(guarded, [json!(n), json!("text"), json!(null)]);
            }
            _ => assert_eq!((plain, guarded), (vec![json!(n)], vec![json!(n)])),
        }
    }
    assert_eq!(with.recovery_offset(), None);
}

/// Checks that a client that keeps reading is not closed as slow, even if its shard produces more
/// in one event loop turn than the client's send queue (`limits.outbox`) holds.
#[tokio::test]
async fn flood_of_large_events_does_not_close_active_readers() {
    let node = NodeBuilder::new()
        .toml_tables(LIVE_CHANNELS_TOML)
        .with_setting("limits.outbox", "64KiB")
        .with_setting("limits.payload", "64KiB")
        .start()
        .await;
    let mut one = connect_and_subscribe(&node, "one", &["news"]).await;
    let mut both = connect_and_subscribe(&node, "both", &["news", "sport"]).await;
    let filler = "x".repeat(2000);
    let room = |n: usize| match n % 4 {
        0 => "sport",
        _ => "news",
    };
    let lines =
        (0..FLOOD_EVENT_COUNT).map(|n| room_emit_body(room(n), json!([n, {"filler": filler}])));
    let lines: Vec<Value> = lines.collect();
    let news: Vec<u64> = (0..FLOOD_EVENT_COUNT as u64)
        .filter(|n| n % 4 != 0)
        .collect();
    let all: Vec<u64> = (0..FLOOD_EVENT_COUNT as u64).collect();
    let (_, first, second) = tokio::join!(
        post_emit_stream(&node, lines),
        receive_event_numbers(&mut one, news.len()),
        receive_event_numbers(&mut both, FLOOD_EVENT_COUNT)
    );
    assert_eq!(first, news);
    assert_eq!(second, all);
}

/// Checks that an emit accepted before a request to leave the room still reaches the leaving
/// client, because the shard handles its messages in order.
#[tokio::test]
async fn emit_before_leave_is_delivered() {
    let node = NodeBuilder::new()
        .toml_tables(LIVE_CHANNELS_TOML)
        .with_setting("limits.events_per_minute_per_user", 0)
        .start()
        .await;
    let mut client = connect_and_subscribe(&node, "leaves", &["news"]).await;
    let leave = json!({"sockets": [client.sid()]});
    for n in 0..300 {
        node.emit(room_emit_body("news", json!([n]))).await;
        let (status, response) = node
            .api_request("POST", "/api/v1/rooms/news/leave", leave.clone())
            .await;
        assert!(status < 300, "{status} {response}");
        // Flushing this ack starts a cooldown, during which the next emit and leave queue up
        // together.
        client.subscribe("news", json!({})).await;
        assert_eq!(client.expect_event("e").await.args[0], n);
        client.expect_event("rooms:lost").await;
    }
}

/// A minimal Socket.IO client over HTTP long polling.
struct PollingClient(EnginePollingClient);

impl PollingClient {
    async fn connect_and_subscribe(node: &RunningNode, user: &str, channel: &str) -> Self {
        let session = node.create_session(user).await;
        let (engine, _) = EnginePollingClient::open(node.public_address(), "/socket.io/").await;
        engine
            .send(&[&format!("40{}", session.auth_payload())])
            .await;
        assert!(engine.poll().await[0].starts_with("40"));
        engine
            .send(&[&format!("420[\"subscribe:{channel}\"]")])
            .await;
        assert!(engine.poll().await[0].contains("\"ok\":true"));
        Self(engine)
    }

    async fn receive_event_numbers(&self, count: usize) -> Vec<u64> {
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
