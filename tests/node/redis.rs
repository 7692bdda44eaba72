//! Tests for the Redis-compatible port, which lets existing Redis emitters publish to a node.

use std::time::{Duration, Instant};

use rustix::process::{Resource, getrlimit, setrlimit};
use serde_json::{Value, json};
use tidings_tests::{
    ClientScript, DEFAULT_TIMEOUT, NodeBuilder, RunningNode, SioClient, check_latency,
    node::API_KEY, port,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

const NEWS_CHANNEL_TOML: &str = "[[namespaces]]\nname = '/'\n[[namespaces]]\nname = '/more'
                    [channels.news]\nrooms = ['news']\nclass = 'live'\n";

/// Starts a node. Returns it with its Redis address and a client subscribed to `news`.
async fn start_redis_node_with_subscriber() -> (RunningNode, String, SioClient) {
    let address = port::free_loopback_address();
    let node = NodeBuilder::new()
        .with_setting("listen.redis", address.as_str())
        .toml_tables(NEWS_CHANNEL_TOML);
    let node = node.start().await;
    let mut ann = node.connect_with_new_session("ann").await;
    ann.subscribe("news", json!({})).await;
    (node, address, ann)
}

/// Runs an emitter script against the Redis port at `address`.
async fn run_emitter_script(script: ClientScript, address: &str) {
    let url = format!("redis://:{API_KEY}@{address}");
    script.env("REDIS_URL", &url).run().await;
}

/// A raw TCP connection to the Redis port.
struct RawRedisConnection(TcpStream);

impl RawRedisConnection {
    async fn connect(address: &str) -> RawRedisConnection {
        RawRedisConnection(TcpStream::connect(address).await.expect("the port is open"))
    }

    async fn send_and_read_reply(&mut self, line: &str) -> String {
        self.0
            .write_all(line.as_bytes())
            .await
            .expect("write to socket");
        let mut reply = vec![0; 1000];
        let len = timeout(DEFAULT_TIMEOUT, self.0.read(&mut reply)).await;
        let len = len.expect("reply before timeout").expect("read succeeds");
        String::from_utf8_lossy(&reply[..len]).into_owned()
    }
}

#[tokio::test]
async fn javascript_emitters_work_with_each_redis_client() {
    let (node, address, mut ann) = start_redis_node_with_subscriber().await;
    // Some emits exclude Bob through the room `quiet`.
    let mut bob = node.connect_with_new_session("bob").await;
    bob.subscribe("news", json!({})).await;
    let selector = json!({"users": ["bob"]});
    node.api_post("rooms/quiet/join", selector).await;
    for name in ["ioredis-5", "ioredis", "redis-4", "redis-5", "redis"] {
        run_emitter_script(
            ClientScript::javascript("redis/emitters.mjs").arg(name),
            &address,
        )
        .await;
        let event = ann.expect_event("all").await;
        let expected = json!({"n": 1.5, "at": "1970-01-01T00:00:00.000Z"});
        assert_eq!(event.args[..2], [json!(name), expected], "{name}");
        assert_eq!(event.attachments, [&[1, 2][..]]);
        ann.expect_event("room").await;
        assert_eq!(
            ann.expect_event("some").await.args[..2],
            [json!(name), Value::Null]
        );
        ann.expect_event("joined").await;
        for event in ["all", "room", "joined"] {
            bob.expect_event(event).await;
        }
        if name.starts_with("ioredis") {
            assert_eq!(ann.expect_event("old").await.args[0], name);
            bob.expect_event("old").await;
        }
    }
    ann.assert_no_event_for(Duration::from_millis(300)).await;
}

#[tokio::test]
async fn python_emitters_work() {
    let (_node, address, mut ann) = start_redis_node_with_subscriber().await;
    run_emitter_script(ClientScript::python("redis/emitters.py"), &address).await;
    assert_eq!(ann.expect_event("all").await.args[0], json!({"n": 1.5}));
    let event = ann.expect_event("room").await;
    assert_eq!(
        (&event.args[0], &event.attachments[0][..]),
        (&json!("python"), &[1, 2][..])
    );
    assert_eq!(ann.expect_event("old").await.args[0], "python");
    ann.expect_event("old to all").await;
    ann.assert_no_event_for(Duration::from_millis(300)).await;
}

#[tokio::test]
async fn bad_auth_and_unsupported_commands_get_clear_errors() {
    let (node, address, _ann) = start_redis_node_with_subscriber().await;
    let mut raw = RawRedisConnection::connect(&address).await;
    assert!(
        raw.send_and_read_reply("PING\r\n")
            .await
            .starts_with("-NOAUTH")
    );
    let wrong = format!("AUTH tk_0123456789_{}\r\n", "x".repeat(32));
    assert!(
        raw.send_and_read_reply(&wrong)
            .await
            .starts_with("-WRONGPASS")
    );
    let (_, key, _) = node.run_cli(&["key", "create", "reader", "--scope", "read"], "");
    let key = key.split_whitespace().find(|arg| arg.starts_with("tk_"));
    let key = key.expect("key is printed");
    let reply = raw.send_and_read_reply(&format!("AUTH {key}\r\n")).await;
    assert!(reply.starts_with("-NOPERM"), "{reply}");
    assert_eq!(
        raw.send_and_read_reply(&format!("AUTH {API_KEY}\r\n"))
            .await,
        "+OK\r\n"
    );
    assert_eq!(raw.send_and_read_reply("PING\r\n").await, "+PONG\r\n");
    let reply = raw.send_and_read_reply("SUBSCRIBE socket.io\r\n").await;
    assert!(reply.contains("no server needs to subscribe"), "{reply}");
    assert!(
        raw.send_and_read_reply("SET a b\r\n")
            .await
            .contains("this is Tidings")
    );
    let reply = raw
        .send_and_read_reply("PUBLISH socketio \u{80}pickle\r\n")
        .await;
    assert!(reply.starts_with("-ERR"), "{reply}");
    assert!(
        raw.send_and_read_reply("*x\r\n")
            .await
            .starts_with("-ERR Protocol error")
    );
    assert_eq!(
        raw.send_and_read_reply("").await,
        "",
        "the connection must be closed"
    );
}

#[tokio::test]
async fn flood_and_garbage_do_not_slow_other_clients() {
    let (node, address, mut ann) = start_redis_node_with_subscriber().await;
    let greeting = format!("AUTH {API_KEY}\r\n");
    let lines = ["PING\r\n", "PUBLISH socket.io#/# x\r\n", "GET a\r\n"].concat();
    let flood = greeting + &lines.repeat(5_000);
    let mut floods = Vec::new();
    for number in 0..50 {
        let (address, flood) = (address.clone(), flood.clone());
        floods.push(tokio::spawn(async move {
            let stream = TcpStream::connect(&address)
                .await
                .expect("the port is open");
            let (mut read, mut write) = stream.into_split();
            let replies = tokio::spawn(async move {
                let mut replies = Vec::new();
                let _ = read.read_to_end(&mut replies).await;
                replies
            });
            let garbage = [255u8, 0, number, b'*', b'9', b'\n'].repeat(20_000);
            match number % 5 {
                0 => drop(write.write_all(&garbage).await),
                _ => write
                    .write_all(flood.as_bytes())
                    .await
                    .expect("write to socket"),
            }
            drop(write);
            let replies = replies.await.expect("task does not panic");
            let lines = replies.split(|byte| *byte == b'\n').count() - 1;
            assert!(number % 5 == 0 || lines == 15_001, "{lines}");
        }));
    }
    let start = Instant::now();
    let mut slowest = Duration::ZERO;
    while floods.iter().any(|flood| !flood.is_finished()) {
        let sent_at = Instant::now();
        ann.subscribe("news", json!({})).await;
        node.emit(json!({"room": "news", "event": "tick"})).await;
        ann.expect_event("tick").await;
        slowest = slowest.max(sent_at.elapsed());
        tokio::time::sleep(Duration::from_millis(600)).await;
    }
    for flood in floods {
        flood.await.expect("each command was answered");
    }
    // Scale the limit with the total time, since both grow on a busy machine.
    let all = start.elapsed();
    let limit = Duration::from_secs(2).max(all / 5);
    check_latency(slowest, limit);
}

/// Encodes a command as a RESP array.
fn encode_resp_command(args: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        bytes.extend(format!("${}\r\n", arg.len()).bytes());
        bytes.extend(*arg);
        bytes.extend(b"\r\n");
    }
    bytes
}

/// Encodes an emitter message with one argument as MessagePack.
fn encode_emitter_message(name: &str, arg: &[u8]) -> Vec<u8> {
    let name = [&[0xa0 | name.len() as u8], name.as_bytes()].concat();
    let parts = [
        &b"\x93\xa1x\x82\xa4data\x92"[..],
        &name,
        arg,
        b"\xa3nsp\xa1/\x80",
    ];
    parts.concat()
}

#[tokio::test]
async fn invalid_publish_gets_reply_and_keeps_connection() {
    let (node, address, mut ann) = start_redis_node_with_subscriber().await;
    let mut raw = RawRedisConnection::connect(&address).await;
    assert_eq!(
        raw.send_and_read_reply(&format!("AUTH {API_KEY}\r\n"))
            .await,
        "+OK\r\n"
    );
    let publish = |message: &[u8]| encode_resp_command(&[b"PUBLISH", b"socket.io#/#", message]);
    // Maps nested as map keys. Converting them to JSON strings would double the size 60 times.
    let deep = [[0x81].repeat(60), b"\xa1a".to_vec(), [1].repeat(60)].concat();
    // A string longer than the maximum event size.
    let length = 11_000_000_u32;
    let long = [
        &[0xdb],
        &length.to_be_bytes()[..],
        &vec![b'x'; length as usize],
    ]
    .concat();
    let cache = encode_resp_command(&[b"SET", b"a", &vec![0; length as usize]]);
    let many: Vec<&[u8]> = [&b"DEL"[..]]
        .into_iter()
        .chain([&b"key"[..]; 100])
        .collect();
    for (bytes, expected) in [
        (publish(&encode_emitter_message("deep", &deep)), ":0\r\n"),
        (publish(&encode_emitter_message("long", &long)), ":0\r\n"),
        (cache, "-ERR unsupported command 'SET' with 3 arguments"),
        (
            encode_resp_command(&many),
            "-ERR unsupported command 'DEL' with 101 arguments",
        ),
        (publish(&encode_emitter_message("small", b"\x01")), ":1\r\n"),
    ] {
        raw.0.write_all(&bytes).await.expect("write to socket");
        let reply = raw.send_and_read_reply("").await;
        assert!(
            reply.starts_with(expected),
            "expected {expected}, got {reply}"
        );
    }
    assert_eq!(ann.expect_event("small").await.args[0], 1);
    let log = node.log_output();
    assert!(log.contains("the key of a map is a map"), "{log}");
}

#[tokio::test]
async fn silent_connections_do_not_block_new_ones() {
    // Raise the open file limit for this process and the node that inherits it.
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files).expect("raise open file limit");
    let address = port::free_loopback_address();
    let node = NodeBuilder::new()
        .with_setting("listen.redis", address.as_str())
        .with_setting("log.level", "info,tidings::accept_limit=debug");
    let node = node.start().await;
    let mut silent = Vec::new();
    for _ in 0..4200 {
        let socket = tokio::net::TcpSocket::new_v4().expect("create socket");
        let address = address.parse().expect("valid address");
        silent.push(tokio::spawn(socket.connect(address)));
    }
    node.wait_for_log("closing an idle connection").await;
    let start = Instant::now();
    let mut raw = RawRedisConnection::connect(&address).await;
    assert_eq!(
        raw.send_and_read_reply(&format!("AUTH {API_KEY}\r\n"))
            .await,
        "+OK\r\n"
    );
    // Without eviction, the silent connections would hold their slots for 10 s.
    check_latency(start.elapsed(), Duration::from_secs(6));
}
