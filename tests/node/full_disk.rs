//! Tests with a temporarily full disk. Emits to recoverable rooms are retried until they are
//! persisted, and members of the emit's other rooms must not get duplicates.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tidings_tests::{
    ClientScript, DEFAULT_TIMEOUT, EXPECT_NOTHING_DURATION, NodeBuilder, RunningNode, SioClient,
    eventually, node::API_KEY, port,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{sleep, timeout},
};

const CHANNELS_TOML: &str = "
[channels.news]
rooms = ['news']
class = 'live'
[channels.quotes]
rooms = ['quotes']
class = 'conflated'
[channels.kept]
rooms = ['kept', 'other:kept']
class = 'recoverable'
";

/// A node whose disk is full, with one subscriber each in a live, a conflated and a recoverable
/// room.
struct FullDiskFixture {
    node: RunningNode,
    live_room_client: SioClient,
    conflated_room_client: SioClient,
    recoverable_room_client: SioClient,
}

impl FullDiskFixture {
    async fn start(node: NodeBuilder) -> Self {
        let node = node
            .toml_tables(CHANNELS_TOML)
            .on_small_disk()
            .start()
            .await;
        let (live_room_client, conflated_room_client, recoverable_room_client) = (
            connect_subscriber(&node, "news").await,
            connect_subscriber(&node, "quotes").await,
            connect_subscriber(&node, "kept").await,
        );
        let fixture = Self {
            node,
            live_room_client,
            conflated_room_client,
            recoverable_room_client,
        };
        fixture.node.fill_disk();
        eventually("health reports a full disk", async || {
            let health = fixture.node.fetch_health_report().await;
            health["storage"].to_string().contains("full")
        })
        .await;
        fixture
    }

    /// Asserts that each subscriber receives `event` exactly once.
    async fn expect_event_once_per_client(mut self, event: &str) {
        for client in [
            &mut self.live_room_client,
            &mut self.conflated_room_client,
            &mut self.recoverable_room_client,
        ] {
            client.expect_event(event).await;
        }
        tokio::join!(
            self.live_room_client
                .assert_no_event_for(EXPECT_NOTHING_DURATION),
            self.conflated_room_client
                .assert_no_event_for(EXPECT_NOTHING_DURATION),
            self.recoverable_room_client
                .assert_no_event_for(EXPECT_NOTHING_DURATION)
        );
    }
}

async fn connect_subscriber(node: &RunningNode, channel: &str) -> SioClient {
    let mut client = node.connect_with_new_session(channel).await;
    client.subscribe(channel, json!({})).await;
    client
}

fn all_rooms_emit_body(event: &str) -> Value {
    json!({"rooms": ["news", "quotes", "kept", "other:kept"], "event": event, "id": event})
}

#[tokio::test]
async fn retried_http_emit_is_delivered_once() {
    let fixture = FullDiskFixture::start(NodeBuilder::new()).await;
    for _ in 0..3 {
        let (status, response) = fixture
            .node
            .api_request("POST", "/api/v1/emit", all_rooms_emit_body("e"))
            .await;
        assert_eq!(
            response["error"]["code"], "unavailable",
            "{status} {response}"
        );
        let batch = json!([all_rooms_emit_body("e")]);
        let (_, response) = fixture
            .node
            .api_request("POST", "/api/v1/emit/batch", batch)
            .await;
        assert_eq!(response["results"][0]["error"]["code"], "unavailable");
    }
    fixture.node.free_disk_space();
    eventually("the emit is persisted", async || {
        let (status, _) = fixture
            .node
            .api_request("POST", "/api/v1/emit", all_rooms_emit_body("e"))
            .await;
        status == 202
    })
    .await;
    fixture.expect_event_once_per_client("e").await;
}

#[tokio::test]
async fn redis_emit_is_delivered_once() {
    let address = port::free_loopback_address();
    let fixture =
        FullDiskFixture::start(NodeBuilder::new().with_setting("listen.redis", address.as_str()))
            .await;
    let url = format!("redis://:{API_KEY}@{address}");
    let script = ClientScript::javascript("redis/once.mjs").env("REDIS_URL", &url);
    let (response, ()) = tokio::join!(script.run(), async {
        sleep(Duration::from_secs(1)).await;
        fixture.node.free_disk_space();
    });
    assert_eq!(response.trim(), "1");
    fixture.expect_event_once_per_client("e").await;
}

/// Checks that a Redis publish still gets its reply when its three seconds of waiting run past the
/// connection's ten-second AUTH deadline.
#[tokio::test]
async fn redis_emit_after_late_auth_gets_reply() {
    let address = port::free_loopback_address();
    let fixture =
        FullDiskFixture::start(NodeBuilder::new().with_setting("listen.redis", address.as_str()))
            .await;
    let mut stream = TcpStream::connect(address).await.expect("the port is open");
    sleep(Duration::from_millis(7500)).await;
    let event = b"\x93\xa1x\x82\xa4data\x91\xa1e\xa3nsp\xa1/\x81\xa5rooms\x91\xa4kept";
    let head = format!(
        "AUTH {API_KEY}\r\n*3\r\n$7\r\nPUBLISH\r\n$12\r\nsocket.io#/#\r\n${}\r\n",
        event.len()
    );
    let commands = [head.as_bytes(), event, b"\r\nQUIT\r\n"].concat();
    stream.write_all(&commands).await.expect("write to socket");
    let mut replies = String::new();
    let read = timeout(DEFAULT_TIMEOUT, stream.read_to_string(&mut replies)).await;
    read.expect("connection closes before timeout")
        .expect("connection closes before timeout");
    assert_eq!(replies, "+OK\r\n:0\r\n+OK\r\n");
    assert!(
        fixture
            .node
            .log_output()
            .contains("timed out committing the event")
    );
    fixture.node.free_disk_space();
}

#[tokio::test]
async fn emitter_retries_are_delivered_once() {
    let fixture = FullDiskFixture::start(NodeBuilder::new()).await;
    let mut emitter = ClientScript::javascript("emitter/once.mjs")
        .env("TIDINGS_URL", &fixture.node.private_url())
        .env("TIDINGS_API_KEY", API_KEY)
        .start();
    emitter.wait_for_line("trouble").await;
    sleep(Duration::from_secs(1)).await;
    fixture.node.free_disk_space();
    emitter.wait_for_line("all there true").await;
    fixture.expect_event_once_per_client("e").await;
}

#[tokio::test]
async fn full_disk_does_not_block_live_events() {
    let mut fixture = FullDiskFixture::start(NodeBuilder::new()).await;
    let emits = (0..20).flat_map(|n| {
        let recoverable = json!({"room": "kept", "event": "e", "data": n});
        [
            recoverable,
            json!({"room": "news", "event": "e", "data": n}),
        ]
    });
    let (_, response) = fixture
        .node
        .api_request("POST", "/api/v1/emit/batch", emits.collect())
        .await;
    assert_eq!(response["results"][0]["error"]["code"], "unavailable");
    for n in 0..20 {
        assert_eq!(
            fixture.live_room_client.expect_event("e").await.args[0],
            json!(n)
        );
    }
    fixture
        .recoverable_room_client
        .assert_no_event_for(EXPECT_NOTHING_DURATION)
        .await;
    // Free the disk, so that the node can shut down cleanly.
    fixture.node.free_disk_space();
}

/// In a cluster, the node needs a second to leave its writes to peers.
#[tokio::test]
async fn retries_of_a_rejected_record_write_last_for_seconds() {
    let mut fixture = FullDiskFixture::start(NodeBuilder::new()).await;
    // After this failure, writes are rejected at once.
    let emit = json!({"room": "other:kept", "event": "e"});
    let (_, response) = fixture.node.api_request("POST", "/api/v1/emit", emit).await;
    assert_eq!(response["error"]["code"], "unavailable");

    let (client, started_at) = (&mut fixture.recoverable_room_client, Instant::now());
    client.emit("subscribe:news", json!([{}])).await;
    client.wait_for_disconnect().await;
    let elapsed = started_at.elapsed();
    fixture.node.free_disk_space();
    assert!(elapsed >= Duration::from_secs(3), "{elapsed:?}");
}

#[tokio::test]
async fn new_client_connects_without_recovery_and_gets_later_broadcasts() {
    let builder = NodeBuilder::new().with_setting("auth.mode", "none");
    let fixture = FullDiskFixture::start(builder).await;
    let (node, broadcast) = (&fixture.node, json!({"broadcast": true, "event": "e"}));
    let emit = json!({"room": "other:kept", "event": "e"});
    let (_, response) = node.api_request("POST", "/api/v1/emit", emit).await;
    assert_eq!(response["error"]["code"], "unavailable");

    let mut client = node.connect_as_user("ann").await;
    assert_eq!(client.recovery_id(), None);
    node.free_disk_space();
    eventually("the broadcast is stored", async || {
        let request = node.api_request("POST", "/api/v1/emit", broadcast.clone());
        request.await.0 == 202
    })
    .await;
    client.expect_event("e").await;
}
