//! Tests with a temporarily full disk. Emits to recoverable rooms are retried until they are
//! persisted, and members of the emit's other rooms must not get duplicates.

use std::{fs, path::PathBuf, time::Duration};

use serde_json::{Value, json};
use tidings_tests::{
    DEFAULT_TIMEOUT, Node, RunningNode, SILENCE_PERIOD, Script, SioClient, eventually,
    node::API_KEY, port,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{sleep, timeout},
};

const CHANNELS: &str = "
[channels.news]
rooms = ['news']
[channels.quotes]
rooms = ['quotes']
class = 'conflated'
[channels.kept]
rooms = ['kept', 'other:kept']
class = 'recoverable'
";

/// Shell wrapper that mounts a small tmpfs on the store directory, visible only to the node.
const MOUNT_SMALL_DISK: &str =
    "mkdir -p data/store && mount -t tmpfs -o size=100m none data/store &&
                          exec \"$0\" \"$@\"";

/// Minimum free space below which the store stops writing.
const DISK_RESERVE_BYTES: u64 = 64 << 20;

/// A node whose disk is full, with one subscriber each in a live, a conflated and a recoverable
/// room.
struct FullDiskFixture {
    node: RunningNode,
    live: SioClient,
    conflated: SioClient,
    recoverable: SioClient,
}

impl FullDiskFixture {
    async fn start(node: Node) -> Self {
        let unshare = ["unshare", "-m", "--propagation", "private"];
        let wrapper = [&unshare[..], &["bash", "-c", MOUNT_SMALL_DISK]].concat();
        let node = node.tables(CHANNELS).wrapper(&wrapper).start().await;
        let (live, conflated, recoverable) = (
            subscriber(&node, "news").await,
            subscriber(&node, "quotes").await,
            subscriber(&node, "kept").await,
        );
        let fixture = Self {
            node,
            live,
            conflated,
            recoverable,
        };
        fixture.fill_disk();
        eventually("health reports a full disk", async || {
            let health = fixture.node.health().await;
            health["storage"].to_string().contains("full")
        })
        .await;
        fixture
    }

    /// Returns the path of the filler file as seen from outside the node's mount namespace.
    fn filler_path(&self) -> PathBuf {
        let store = self.node.data_dir().join("store/filler");
        let store = store.strip_prefix("/").expect("absolute path");
        PathBuf::from(format!("/proc/{}/root", self.node.id())).join(store)
    }

    fn fill_disk(&self) {
        let bytes = vec![0; (DISK_RESERVE_BYTES - (8 << 20)) as usize];
        fs::write(self.filler_path(), bytes).expect("write filler file");
    }

    fn free_disk(&self) {
        fs::remove_file(self.filler_path()).expect("remove filler file");
    }

    /// Asserts that each subscriber receives `event` exactly once.
    async fn expect_once_each(mut self, event: &str) {
        for client in [&mut self.live, &mut self.conflated, &mut self.recoverable] {
            client.expect(event).await;
        }
        tokio::join!(
            self.live.assert_silent_for(SILENCE_PERIOD),
            self.conflated.assert_silent_for(SILENCE_PERIOD),
            self.recoverable.assert_silent_for(SILENCE_PERIOD)
        );
    }
}

async fn subscriber(node: &RunningNode, channel: &str) -> SioClient {
    let mut client = node.connect_new_session(channel).await;
    client.subscribe(channel, json!({})).await;
    client
}

fn emit_to_all_rooms(event: &str) -> Value {
    json!({"rooms": ["news", "quotes", "kept", "other:kept"], "event": event, "id": event})
}

#[tokio::test]
async fn retried_http_emit_is_delivered_once() {
    let fixture = FullDiskFixture::start(Node::new()).await;
    for _ in 0..3 {
        let (status, response) = fixture
            .node
            .api("POST", "/api/v1/emit", emit_to_all_rooms("e"))
            .await;
        assert_eq!(
            response["error"]["code"], "unavailable",
            "{status} {response}"
        );
        let batch = json!([emit_to_all_rooms("e")]);
        let (_, response) = fixture.node.api("POST", "/api/v1/emit/batch", batch).await;
        assert_eq!(response["results"][0]["error"]["code"], "unavailable");
    }
    fixture.free_disk();
    eventually("the emit is persisted", async || {
        let (status, _) = fixture
            .node
            .api("POST", "/api/v1/emit", emit_to_all_rooms("e"))
            .await;
        status == 202
    })
    .await;
    fixture.expect_once_each("e").await;
}

#[tokio::test]
async fn redis_emit_is_delivered_once() {
    let address = port::address();
    let fixture =
        FullDiskFixture::start(Node::new().config("listen.redis", address.as_str())).await;
    let url = format!("redis://:{API_KEY}@{address}");
    let script = Script::node("redis/once.mjs").env("REDIS_URL", &url);
    let (response, ()) = tokio::join!(script.run(), async {
        sleep(Duration::from_secs(1)).await;
        fixture.free_disk();
    });
    assert_eq!(response.trim(), "1");
    fixture.expect_once_each("e").await;
}

/// AUTH must arrive within ten seconds. Sent this late, the four seconds of publish retries run
/// past that deadline.
#[tokio::test]
async fn redis_emit_after_late_auth_gets_reply() {
    let address = port::address();
    let fixture =
        FullDiskFixture::start(Node::new().config("listen.redis", address.as_str())).await;
    let mut stream = TcpStream::connect(address).await.expect("the port is open");
    sleep(Duration::from_millis(6500)).await;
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
            .log()
            .contains("timed out committing the event")
    );
    fixture.free_disk();
}

#[tokio::test]
async fn emitter_retries_are_delivered_once() {
    let fixture = FullDiskFixture::start(Node::new()).await;
    let mut emitter = Script::node("emitter/once.mjs")
        .env("TIDINGS_URL", &fixture.node.private_url())
        .env("TIDINGS_API_KEY", API_KEY)
        .start();
    emitter.wait_for_line("trouble").await;
    sleep(Duration::from_secs(1)).await;
    fixture.free_disk();
    emitter.wait_for_line("all there true").await;
    fixture.expect_once_each("e").await;
}

#[tokio::test]
async fn full_disk_does_not_block_live_events() {
    let mut fixture = FullDiskFixture::start(Node::new()).await;
    let emits = (0..20).flat_map(|n| {
        let recoverable = json!({"room": "kept", "event": "e", "data": n});
        [
            recoverable,
            json!({"room": "news", "event": "e", "data": n}),
        ]
    });
    let (_, response) = fixture
        .node
        .api("POST", "/api/v1/emit/batch", emits.collect())
        .await;
    assert_eq!(response["results"][0]["error"]["code"], "unavailable");
    for n in 0..20 {
        assert_eq!(fixture.live.expect("e").await.args[0], json!(n));
    }
    fixture.recoverable.assert_silent_for(SILENCE_PERIOD).await;
    // Free the disk, so that the node can shut down cleanly.
    fixture.free_disk();
}
