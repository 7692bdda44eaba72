//! A disk that is full for a while. Events for recoverable rooms are repeated until they are kept;
//! whoever had one by another room does not get it again.

use std::{fs, path::PathBuf, time::Duration};

use serde_json::{Value, json};
use tidings_tests::{
    Node, PATIENCE, RunningNode, SILENCE, Script, SioClient, eventually, node::API_KEY, port,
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

/// The store's folder is a disk of its own, which only the node sees.
const SMALL_DISK: &str = "mkdir -p data/store && mount -t tmpfs -o size=100m none data/store &&
                          exec \"$0\" \"$@\"";

/// Below so much free room nothing is written.
const RESERVE: u64 = 64 << 20;

/// A node with its store on a small disk, and listeners of a live, a conflated and a recoverable
/// room.
struct Story {
    node: RunningNode,
    live: SioClient,
    conflated: SioClient,
    kept: SioClient,
}

impl Story {
    async fn begin(node: Node) -> Self {
        let apart = ["unshare", "-m", "--propagation", "private"];
        let through = [&apart[..], &["bash", "-c", SMALL_DISK]].concat();
        let node = node.tables(CHANNELS).through(&through).start().await;
        let (live, conflated, kept) = (
            listener(&node, "news").await,
            listener(&node, "quotes").await,
            listener(&node, "kept").await,
        );
        let story = Self {
            node,
            live,
            conflated,
            kept,
        };
        story.fill();
        eventually("the disk is seen to be full", async || {
            let health = story.node.health().await;
            health["storage"].to_string().contains("full")
        })
        .await;
        story
    }

    /// What fills the disk, as this process can reach it.
    fn filler(&self) -> PathBuf {
        let store = self.node.data_dir().join("store/filler");
        let store = store.strip_prefix("/").expect("it is absolute");
        PathBuf::from(format!("/proc/{}/root", self.node.id())).join(store)
    }

    fn fill(&self) {
        let bytes = vec![0; (RESERVE - (8 << 20)) as usize];
        fs::write(self.filler(), bytes).expect("there is as much room");
    }

    fn free(&self) {
        fs::remove_file(self.filler()).expect("it was written");
    }

    /// Each listener has an event once.
    async fn all_got(mut self, event: &str) {
        for client in [&mut self.live, &mut self.conflated, &mut self.kept] {
            client.expect(event).await;
        }
        tokio::join!(
            self.live.silent_for(SILENCE),
            self.conflated.silent_for(SILENCE),
            self.kept.silent_for(SILENCE)
        );
    }
}

async fn listener(node: &RunningNode, channel: &str) -> SioClient {
    let mut client = node.client_of(channel).await;
    client.subscribe(channel, json!({})).await;
    client
}

fn to_all(event: &str) -> Value {
    json!({"rooms": ["news", "quotes", "kept", "other:kept"], "event": event, "id": event})
}

#[tokio::test]
async fn sends_what_an_application_repeats_once() {
    let story = Story::begin(Node::new()).await;
    for _ in 0..3 {
        let (status, answer) = story.node.api("POST", "/api/v1/emit", to_all("e")).await;
        assert_eq!(answer["error"]["code"], "unavailable", "{status} {answer}");
        let batch = json!([to_all("e")]);
        let (_, answer) = story.node.api("POST", "/api/v1/emit/batch", batch).await;
        assert_eq!(answer["results"][0]["error"]["code"], "unavailable");
    }
    story.free();
    eventually("it is kept", async || {
        let (status, _) = story.node.api("POST", "/api/v1/emit", to_all("e")).await;
        status == 202
    })
    .await;
    story.all_got("e").await;
}

#[tokio::test]
async fn sends_what_came_by_redis_protocol_once() {
    let address = port::address();
    let story = Story::begin(Node::new().config("listen.redis", address.as_str())).await;
    let url = format!("redis://:{API_KEY}@{address}");
    let script = Script::node("redis/once.mjs").env("REDIS_URL", &url);
    let (answer, ()) = tokio::join!(script.run(), async {
        sleep(Duration::from_secs(1)).await;
        story.free();
    });
    assert_eq!(answer.trim(), "1");
    story.all_got("e").await;
}

/// The password is due within ten seconds. The event is tried for four, and so beyond them.
#[tokio::test]
async fn answers_what_came_by_redis_protocol_with_a_late_password() {
    let address = port::address();
    let story = Story::begin(Node::new().config("listen.redis", address.as_str())).await;
    let mut stream = TcpStream::connect(address).await.expect("the port is open");
    sleep(Duration::from_millis(6500)).await;
    let event = b"\x93\xa1x\x82\xa4data\x91\xa1e\xa3nsp\xa1/\x81\xa5rooms\x91\xa4kept";
    let head = format!(
        "AUTH {API_KEY}\r\n*3\r\n$7\r\nPUBLISH\r\n$12\r\nsocket.io#/#\r\n${}\r\n",
        event.len()
    );
    let said = [head.as_bytes(), event, b"\r\nQUIT\r\n"].concat();
    stream.write_all(&said).await.expect("it is read");
    let mut answers = String::new();
    let read = timeout(PATIENCE, stream.read_to_string(&mut answers)).await;
    read.expect("it ends").expect("it can be read");
    assert_eq!(answers, "+OK\r\n:0\r\n+OK\r\n");
    assert!(story.node.log().contains("could not be kept in time"));
    story.free();
}

#[tokio::test]
async fn sends_what_emitters_repeat_once() {
    let story = Story::begin(Node::new()).await;
    let mut emitter = Script::node("emitter/once.mjs")
        .env("TIDINGS_URL", &story.node.private_url())
        .env("TIDINGS_API_KEY", API_KEY)
        .start();
    emitter.says("trouble").await;
    sleep(Duration::from_secs(1)).await;
    story.free();
    emitter.says("all there true").await;
    story.all_got("e").await;
}

#[tokio::test]
async fn holds_up_no_other_event() {
    let mut story = Story::begin(Node::new()).await;
    let emits = (0..20).flat_map(|n| {
        let kept = json!({"room": "kept", "event": "e", "data": n});
        [kept, json!({"room": "news", "event": "e", "data": n})]
    });
    let (_, answer) = story
        .node
        .api("POST", "/api/v1/emit/batch", emits.collect())
        .await;
    assert_eq!(answer["results"][0]["error"]["code"], "unavailable");
    for n in 0..20 {
        assert_eq!(story.live.expect("e").await.args[0], json!(n));
    }
    story.kept.silent_for(SILENCE).await;
    // Else it could not end well.
    story.free();
}
