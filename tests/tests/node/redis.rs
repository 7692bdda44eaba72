//! Programs that emit through Redis, and have a node in its place.

use std::time::{Duration, Instant};

use rustix::process::{Resource, getrlimit, setrlimit};
use serde_json::{Value, json};
use tidings_tests::{
    Node, PATIENCE, RunningNode, Script, SioClient, assert_within, node::API_KEY, port,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

const NEWS: &str = "[[namespaces]]\nname = '/'\n[[namespaces]]\nname = '/more'
                    [channels.news]\nrooms = ['news']\n";

/// A node, the address of its port for emitters, and a client in the room `news`.
async fn node() -> (RunningNode, String, SioClient) {
    let address = port::address();
    let node = Node::new()
        .config("listen.redis", address.as_str())
        .tables(NEWS);
    let node = node.start().await;
    let mut ann = node.client_of("ann").await;
    ann.subscribe("news", json!({})).await;
    (node, address, ann)
}

/// Runs a program that emits.
async fn run(script: Script, address: &str) {
    let url = format!("redis://:{API_KEY}@{address}");
    script.env("REDIS_URL", &url).run().await;
}

/// A connection on which words are said as they are.
struct Raw(TcpStream);

impl Raw {
    async fn to(address: &str) -> Raw {
        Raw(TcpStream::connect(address).await.expect("the port is open"))
    }

    async fn says(&mut self, line: &str) -> String {
        self.0.write_all(line.as_bytes()).await.expect("it is read");
        let mut answer = vec![0; 1000];
        let len = timeout(PATIENCE, self.0.read(&mut answer)).await;
        let len = len.expect("there is an answer").expect("it can be read");
        String::from_utf8_lossy(&answer[..len]).into_owned()
    }
}

#[tokio::test]
async fn emitters_for_node_go_on_with_each_of_its_clients() {
    let (node, address, mut ann) = node().await;
    // Some events are for everybody but him.
    let mut bob = node.client_of("bob").await;
    bob.subscribe("news", json!({})).await;
    let bobs = json!({"users": ["bob"]});
    node.post("rooms/quiet/join", bobs).await;
    for name in ["ioredis-5", "ioredis", "redis-4", "redis-5", "redis"] {
        run(Script::node("redis/emitters.mjs").arg(name), &address).await;
        let event = ann.expect("all").await;
        let about = json!({"n": 1.5, "at": "1970-01-01T00:00:00.000Z"});
        assert_eq!(event.args[..2], [json!(name), about], "{name}");
        assert_eq!(event.attachments, [&[1, 2][..]]);
        ann.expect("room").await;
        assert_eq!(
            ann.expect("some").await.args[..2],
            [json!(name), Value::Null]
        );
        ann.expect("joined").await;
        for event in ["all", "room", "joined"] {
            bob.expect(event).await;
        }
        if name.starts_with("ioredis") {
            assert_eq!(ann.expect("old").await.args[0], name);
            bob.expect("old").await;
        }
    }
    ann.silent_for(Duration::from_millis(300)).await;
}

#[tokio::test]
async fn emitters_for_python_go_on() {
    let (_node, address, mut ann) = node().await;
    run(Script::python("redis/emitters.py"), &address).await;
    assert_eq!(ann.expect("all").await.args[0], json!({"n": 1.5}));
    let event = ann.expect("room").await;
    assert_eq!(
        (&event.args[0], &event.attachments[0][..]),
        (&json!("python"), &[1, 2][..])
    );
    assert_eq!(ann.expect("old").await.args[0], "python");
    ann.expect("old to all").await;
    ann.silent_for(Duration::from_millis(300)).await;
}

#[tokio::test]
async fn whoever_wants_redis_is_told_what_this_is() {
    let (node, address, _ann) = node().await;
    let mut raw = Raw::to(&address).await;
    assert!(raw.says("PING\r\n").await.starts_with("-NOAUTH"));
    let wrong = format!("AUTH tk_0123456789_{}\r\n", "x".repeat(32));
    assert!(raw.says(&wrong).await.starts_with("-WRONGPASS"));
    let (_, key, _) = node.command(&["key", "create", "reader", "--scope", "read"], "");
    let key = key.split_whitespace().find(|word| word.starts_with("tk_"));
    let key = key.expect("the key is shown");
    let told = raw.says(&format!("AUTH {key}\r\n")).await;
    assert!(told.starts_with("-NOPERM"), "{told}");
    assert_eq!(raw.says(&format!("AUTH {API_KEY}\r\n")).await, "+OK\r\n");
    assert_eq!(raw.says("PING\r\n").await, "+PONG\r\n");
    let told = raw.says("SUBSCRIBE socket.io\r\n").await;
    assert!(told.contains("no server needs to subscribe"), "{told}");
    assert!(raw.says("SET a b\r\n").await.contains("this is Tidings"));
    let told = raw.says("PUBLISH socketio \u{80}pickle\r\n").await;
    assert!(told.starts_with("-ERR"), "{told}");
    assert!(raw.says("*x\r\n").await.starts_with("-ERR Protocol error"));
    assert_eq!(raw.says("").await, "", "it is closed");
}

#[tokio::test]
async fn a_flood_and_garbage_slow_nobody() {
    let (node, address, mut ann) = node().await;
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
            let answers = tokio::spawn(async move {
                let mut answers = Vec::new();
                let _ = read.read_to_end(&mut answers).await;
                answers
            });
            let garbage = [255u8, 0, number, b'*', b'9', b'\n'].repeat(20_000);
            match number % 5 {
                0 => drop(write.write_all(&garbage).await),
                _ => write.write_all(flood.as_bytes()).await.expect("it is read"),
            }
            drop(write);
            let answers = answers.await.expect("it does not panic");
            let lines = answers.split(|byte| *byte == b'\n').count() - 1;
            assert!(number % 5 == 0 || lines == 15_001, "{lines}");
        }));
    }
    let begun = Instant::now();
    let mut slowest = Duration::ZERO;
    while floods.iter().any(|flood| !flood.is_finished()) {
        let asked = Instant::now();
        ann.subscribe("news", json!({})).await;
        node.emit(json!({"room": "news", "event": "tick"})).await;
        ann.expect("tick").await;
        slowest = slowest.max(asked.elapsed());
        tokio::time::sleep(Duration::from_millis(600)).await;
    }
    for flood in floods {
        flood.await.expect("each command was answered");
    }
    // On a busy machine both take longer.
    let all = begun.elapsed();
    let limit = Duration::from_secs(2).max(all / 5);
    assert!(slowest < limit, "{slowest:?} of {all:?}");
}

/// A command as clients write it.
fn command(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend(format!("${}\r\n", word.len()).bytes());
        bytes.extend(*word);
        bytes.extend(b"\r\n");
    }
    bytes
}

/// An event with one argument, as MessagePack.
fn event(name: &str, arg: &[u8]) -> Vec<u8> {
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
async fn what_cannot_be_sent_is_answered_and_the_connection_goes_on() {
    let (node, address, mut ann) = node().await;
    let mut raw = Raw::to(&address).await;
    assert_eq!(raw.says(&format!("AUTH {API_KEY}\r\n")).await, "+OK\r\n");
    let publish = |message: &[u8]| command(&[b"PUBLISH", b"socket.io#/#", message]);
    // A map that is the key of a map, and so on: as text it would have doubled 60 times.
    let deep = [[0x81].repeat(60), b"\xa1a".to_vec(), [1].repeat(60)].concat();
    // A text that is longer than any event may be.
    let length = 11_000_000_u32;
    let long = [
        &[0xdb],
        &length.to_be_bytes()[..],
        &vec![b'x'; length as usize],
    ]
    .concat();
    let cache = command(&[b"SET", b"a", &vec![0; length as usize]]);
    let many: Vec<&[u8]> = [&b"DEL"[..]]
        .into_iter()
        .chain([&b"key"[..]; 100])
        .collect();
    for (bytes, answer) in [
        (publish(&event("deep", &deep)), ":0\r\n"),
        (publish(&event("long", &long)), ":0\r\n"),
        (cache, "-ERR the command 'SET' with 3 words"),
        (command(&many), "-ERR the command 'DEL' with 101 words"),
        (publish(&event("small", b"\x01")), ":1\r\n"),
    ] {
        raw.0.write_all(&bytes).await.expect("it is read");
        let said = raw.says("").await;
        assert!(said.starts_with(answer), "{said} instead of {answer}");
    }
    assert_eq!(ann.expect("small").await.args[0], 1);
    let log = node.log();
    assert!(log.contains("the key of a map is a map"), "{log}");
}

#[tokio::test]
async fn who_says_nothing_keeps_nobody_out() {
    // For this process and for the node.
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files).expect("a process may have what it may have");
    let (_node, address, _ann) = node().await;
    let mut silent = Vec::new();
    for _ in 0..4200 {
        let socket = tokio::net::TcpSocket::new_v4().expect("there are files enough");
        let address = address.parse().expect("it is an address");
        silent.push(tokio::spawn(socket.connect(address)));
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    let begun = Instant::now();
    let mut raw = Raw::to(&address).await;
    assert_eq!(raw.says(&format!("AUTH {API_KEY}\r\n")).await, "+OK\r\n");
    // They would have been heard for 10 s.
    assert_within(Duration::from_secs(6), begun);
}
