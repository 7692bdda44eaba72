//! Socket.IO servers that are linked to a node, by the package as it is installed.

use std::{os::unix::fs::PermissionsExt, time::Duration};

use futures_util::SinkExt;
use serde_json::{Value, json};
use tidings_tests::{
    Certificate, EnginePolling, EngineWs, Node, RawHttp, RunningNode, RunningScript, Script, cases,
    node::API_KEY,
};
use tokio::{
    net::TcpStream,
    time::{Instant, sleep, timeout},
};
use tokio_tungstenite::tungstenite::{Message, client::IntoClientRequest};

/// Its main namespace, and those that are made as clients come, are linked; `/news` needs no server.
const LINKED: &str = "
[[namespaces]]
name = '/'
linked = true
[[namespaces]]
name = '/room-*'
linked = true
[[namespaces]]
name = '/news'
[channels.quotes]
rooms = ['quote:{symbol}']
class = 'live'
[channels.news]
namespace = '/news'
rooms = ['news:all']
class = 'live'
";

fn node() -> Node {
    Node::new().tables(LINKED).config("auth.mode", "backend")
}

/// A server named so, linked to these nodes.
async fn server(name: &str, urls: &str) -> RunningScript {
    let script = Script::node("link/server.mjs").arg(name).arg(urls);
    let mut server = script.env("TIDINGS_API_KEY", API_KEY).start();
    server.says("linked").await;
    server
}

/// A client that counts, and has begun.
async fn counting(node: &RunningNode) -> RunningScript {
    let url = node.public_url();
    let mut client = Script::node("link/counts.mjs").args([&url, "ann"]).start();
    client.says("began").await;
    client
}

async fn open(node: &RunningNode) -> EngineWs {
    EngineWs::open(node.public(), "/socket.io/").await.0
}

/// The next packet, which begins so.
async fn next(client: &mut EngineWs, start: &str) -> String {
    let packet = client.text_past_pings().await;
    assert!(packet.starts_with(start), "{packet} instead of {start}");
    packet
}

/// A client in the main namespace.
async fn joined(node: &RunningNode) -> EngineWs {
    let mut client = open(node).await;
    client.send("40").await;
    next(&mut client, "40{\"sid\":").await;
    client
}

/// Runs a script with the node's key and these arguments.
async fn run(file: &str, args: &[&str]) {
    let script = Script::node(file).args(args.iter().copied());
    script.env("TIDINGS_API_KEY", API_KEY).run().await;
}

/// What it saw: events that were missing, that came again, and how often it was disconnected.
async fn seen(client: &mut RunningScript) -> (u64, u64, u64) {
    client.tell("stop").await;
    let line = client.says("missing").await;
    let numbers: Vec<u64> = line.split(' ').filter_map(|it| it.parse().ok()).collect();
    assert_eq!(numbers[3], 1, "the client had one id: {line}");
    (numbers[0], numbers[1], numbers[2])
}

#[tokio::test]
async fn clients_see_what_they_see_with_socket_io() {
    let node = node().start().await;
    let _server = server("one", &node.private_url()).await;
    run("link/basics.mjs", &[&node.public_url()]).await;
}

#[tokio::test]
async fn clients_do_not_notice_that_servers_are_killed_and_others_come() {
    let node = node().start().await;
    let url = node.private_url();
    let mut one = server("one", &url).await;
    let mut client = counting(&node).await;
    let mut two = server("two", &url).await;
    one.kill9();
    two.says("connection ann true").await;
    sleep(Duration::from_millis(300)).await;
    // As a process manager ends it.
    two.terminate();
    sleep(Duration::from_millis(300)).await;
    let mut three = server("three", &url).await;
    three.says("connection ann true").await;
    sleep(Duration::from_millis(300)).await;
    let (missing, _, drops) = seen(&mut client).await;
    assert_eq!((missing, drops), (0, 0));
}

#[tokio::test]
async fn a_server_that_closes_hands_its_clients_over() {
    let node = node().start().await;
    let url = node.private_url();
    let mut one = server("one", &url).await;
    let mut client = counting(&node).await;
    let mut two = server("two", &url).await;
    one.tell("close").await;
    one.says("disconnect ann server shutting down").await;
    one.says("closed").await;
    one.ended().await;
    two.says("connection ann true").await;
    // What it had dealt with is not said again.
    assert_eq!(seen(&mut client).await, (0, 0, 0));
}

#[tokio::test]
async fn what_a_server_says_comes_in_its_order() {
    let kept = "[channels.kept]\nrooms = ['kept:{of}']\nclass = 'recoverable'";
    let node = node().tables(kept).start().await;
    let _server = server("one", &node.private_url()).await;
    let mut client = joined(&node).await;
    client.send("42[\"in turn\",99]").await;
    for n in 0..99 {
        // Clients that may recover get an offset behind the argument.
        let packet = next(&mut client, &format!("42[\"turn\",{n}")).await;
        assert!(packet.contains(&format!(",{n},")) || packet.ends_with(&format!(",{n}]")));
    }
    next(&mut client, "42[\"turn\",\"last\"").await;
}

#[tokio::test]
async fn servers_know_which_others_there_are() {
    let node = node().start().await;
    let url = node.private_url();
    let _one = server("one", &url).await;
    let mut client = joined(&node).await;
    let mut two = server("two", &url).await;
    sleep(Duration::from_millis(300)).await;
    client.send("421[\"other servers\"]").await;
    next(&mut client, "431[[\"two\"]]").await;
    two.kill9();
    sleep(Duration::from_millis(300)).await;
    // Nobody waits for the answer of one that is gone.
    client.send("422[\"other servers\"]").await;
    next(&mut client, "432[[]]").await;
}

#[tokio::test]
async fn a_server_that_hangs_is_replaced() {
    let node = node().start().await;
    let url = node.private_url();
    let mut one = server("one", &url).await;
    let mut client = counting(&node).await;
    let mut two = server("two", &url).await;
    one.tell("hang 14000").await;
    two.says("connection ann true").await;
    one.says("disconnect ann transport close").await;
    one.says("linked").await;
    let (missing, _, drops) = seen(&mut client).await;
    assert_eq!((missing, drops), (0, 0));
}

#[tokio::test]
async fn without_a_server_clients_wait_and_are_told_to_come_again() {
    let node = node().config("link.patience", "1s").start().await;
    let began = Instant::now();
    let mut waiting = open(&node).await;
    waiting.send("40").await;
    // A stream that merely ends is what every client comes back from.
    assert_eq!(waiting.closed().await, None);
    assert!(began.elapsed() >= Duration::from_secs(1));

    // Who also uses what needs no server goes on there, and is let in once there is one.
    let mut both = open(&node).await;
    let session = node.session("ann").await;
    both.send(&format!("40/news,{}", session.auth())).await;
    both.send("40{\"name\":\"ann\"}").await;
    next(&mut both, "40/news,").await;
    both.send("42/news,1[\"subscribe:news\"]").await;
    next(&mut both, "43/news,1[{\"ok\":true").await;
    sleep(Duration::from_millis(2500)).await;
    node.emit(json!({"namespace": "/news", "room": "news:all", "event": "hot", "data": 1}))
        .await;
    next(&mut both, "42/news,[\"hot\",1").await;
    let _server = server("one", &node.private_url()).await;
    next(&mut both, "40{\"sid\":").await;
}

/// A client that asks for a namespace, and what it is told.
async fn asks(node: &RunningNode, connect: &str) -> (EngineWs, String) {
    let mut client = open(node).await;
    client.send(connect).await;
    let answer = client.text_past_pings().await;
    (client, answer)
}

#[tokio::test]
async fn a_node_that_was_told_nothing_leaves_its_clients_to_the_server_that_comes() {
    let mut node = Node::new().start().await;
    let ann = node.session("ann").await;
    let (mut own, answer) = asks(&node, &format!("40{}", ann.auth())).await;
    assert!(answer.starts_with("40{"), "{answer}");
    own.send("421[\"subscribe:watchlist\",{\"symbol\":\"AAPL\"}]")
        .await;
    next(&mut own, "431[{\"ok\":true").await;
    for (connect, code) in [
        ("40", "missing_credentials"),
        ("40/room-1,", "Invalid namespace"),
    ] {
        let (_, answer) = asks(&node, connect).await;
        assert!(
            answer.starts_with("44") && answer.contains(code),
            "{answer}"
        );
    }

    let one = server("one", &node.private_url()).await;
    // It comes again, and finds the server.
    own.closed().await;
    for (connect, expected) in [
        ("40", "40{"),
        ("40/room-1,", "40/room-1,{"),
        (
            "40/nowhere,",
            "44/nowhere,{\"message\":\"Invalid namespace\"",
        ),
    ] {
        let (_, answer) = asks(&node, connect).await;
        assert!(answer.starts_with(expected), "{answer}");
    }
    let (mut client, _) = asks(&node, "40").await;
    client.send("421[\"echo\",1]").await;
    next(&mut client, "431[1]").await;

    // A machine that starts anew has clients before it has the server.
    drop(one);
    node.restart().await;
    let mut early = open(&node).await;
    early.send("40").await;
    let _two = server("two", &node.private_url()).await;
    next(&mut early, "40{\"sid\":").await;
}

#[tokio::test]
async fn a_gateway_with_namespaces_of_its_own_is_not_taken_over() {
    let own = "[channels.news]\nrooms = ['news:all']";
    for tables in [own, "[[namespaces]]\nname = '/'"] {
        let node = Node::new().tables(tables).start().await;
        let _server = server("one", &node.private_url()).await;
        let ann = node.session("ann").await;
        let (_, answer) = asks(&node, &format!("40{}", ann.auth())).await;
        assert!(answer.starts_with("40{"), "{answer}");
        let (_, answer) = asks(&node, "40/room-1,").await;
        assert!(answer.contains("Invalid namespace"), "{answer}");
        let log = node.log();
        assert!(
            log.contains("a backend is linked and gets no clients"),
            "{log}"
        );
        assert!(
            log.contains("/room-1 from") && log.contains("linked = true"),
            "{log}"
        );
    }
}

#[tokio::test]
async fn a_session_is_needed_where_it_is_asked_for() {
    let node = node().config("auth.mode", "session").start().await;
    let _server = server("one", &node.private_url()).await;
    let (_, answer) = asks(&node, "40").await;
    assert!(answer.contains("missing_credentials"), "{answer}");
    let ann = node.session("ann").await;
    let (_, answer) = asks(&node, &format!("40{}", ann.auth())).await;
    assert!(answer.starts_with("40{"), "{answer}");
}

#[tokio::test]
async fn a_class_behind_one_address_comes_in_at_once() {
    let node = Node::new().config("limits.connections_per_minute_per_ip", "auto");
    let node = node.start().await;
    let _server = server("one", &node.private_url()).await;
    let mut pupils = Vec::new();
    for _ in 0..25 {
        let (pupil, answer) = asks(&node, "40").await;
        assert!(answer.starts_with("40{"), "{answer}");
        pupils.push(pupil);
    }
}

#[tokio::test]
async fn who_may_read_the_nodes_files_needs_no_key() {
    let node = node().start().await;
    let asked = RawHttp::get(node.private(), "/api/v1/link").await;
    let file = asked
        .header("tidings-key-file")
        .expect("it says where a key is");
    let file = file.strip_prefix("file://").expect("it is a URL");
    let mode = std::fs::metadata(file)
        .expect("it is there")
        .permissions()
        .mode();
    assert_eq!((asked.status, mode & 0o777), (401, 0o640));
    let key = std::fs::read_to_string(file).expect("it is text");
    let script = Script::node("link/server.mjs").args(["one", &node.private_url()]);
    let mut server = script.env("TIDINGS_API_KEY", &key).start();
    server.says("linked").await;
    // It is good for nothing else.
    let bearer = format!("Bearer {key}");
    let headers = [("Authorization", bearer.as_str())];
    let rooms = RawHttp::once(node.private(), "GET", "/api/v1/rooms", &headers, b"").await;
    assert_eq!(rooms.status, 403);
}

#[tokio::test]
async fn a_flood_of_a_server_harms_nobody_else() {
    let node = node().start().await;
    let mut one = server("one", &node.private_url()).await;
    let _flooded = joined(&node).await;
    let session = node.session("bob").await;
    let mut other = open(&node).await;
    other.send(&format!("40/news,{}", session.auth())).await;
    next(&mut other, "40/news,").await;
    one.tell("flood 100000").await;
    let emitted = async {
        for n in 0..20 {
            node.emit(json!({"namespace": "/news", "broadcast": true, "event": "hot", "data": n}))
                .await;
            next(&mut other, &format!("42/news,[\"hot\",{n}")).await;
        }
    };
    timeout(Duration::from_secs(20), emitted)
        .await
        .expect("others are served meanwhile");
    one.says("flooded").await;
}

#[tokio::test]
async fn a_wrong_key_is_told_to_whoever_starts_the_server() {
    let node = node().start().await;
    let key = node.get("/api/v1/link").await;
    assert_eq!(key["error"]["code"], "invalid_params");
    let script = Script::node("link/server.mjs").args(["one", &node.private_url()]);
    let mut server = script
        .env("TIDINGS_API_KEY", "a wrong key of some length")
        .start();
    let why = server.says("not linked:").await;
    assert!(why.contains("401") && why.contains("`backend`"), "{why}");
}

#[tokio::test]
async fn its_address_is_taken_as_it_was_meant() {
    let node = node().start().await;
    let private = node.private();
    let quoted = format!("\"http://{private}\"");
    for address in [private, &quoted, &format!(" HTTP://{private}/api/v1/ ")] {
        drop(server("one", address).await);
    }
}

#[tokio::test]
async fn servers_that_are_not_understood_are_told_why() {
    let node = node().start().await;
    run("link/strangers.mjs", &[&node.private_url()]).await;
}

#[tokio::test]
async fn clients_go_to_the_server_that_they_are_for() {
    let node = node().start().await;
    let urls = [&*node.private_url(), &node.public_url()];
    run("link/chosen.mjs", &urls).await;
}

#[tokio::test]
async fn the_package_hears_all_that_a_node_says() {
    Script::node("link/words.mjs").run().await;
}

#[tokio::test]
async fn the_package_reads_and_writes_as_the_libraries_do() {
    Script::node("link/wire.mjs").run().await;
}

#[tokio::test]
async fn options_that_are_a_nodes_are_warned_of_with_settings_that_it_takes() {
    let warning = Script::node("link/options.mjs").run().await;
    assert!(warning.contains("more than 1 MB at once"), "{warning}");
    let advice = warning.split('(').skip(1);
    let advice = advice.filter_map(|rest| Some(rest.split_once(')')?.0));
    let mut node = Node::new();
    for line in advice.flat_map(|advice| advice.split(", ")) {
        let (key, value) = line.split_once(" = ").expect("a setting");
        node = node.config(key, serde_json::from_str::<Value>(value).expect("a value"));
    }
    let node = node.start().await;
    let handshake = RawHttp::get(node.public(), "/socket.io/?EIO=4&transport=polling").await;
    let handshake: Value = serde_json::from_str(&handshake.text()[1..]).expect("JSON");
    assert_eq!(handshake["maxPayload"], 100_000_000);
    assert_eq!(handshake["pingTimeout"], 5000);
}

#[tokio::test]
async fn a_chat_needs_no_configuration() {
    let node = Node::new().start().await;
    run("link/chat.mjs", &[&node.private_url()]).await;
}

#[tokio::test]
async fn the_key_of_a_node_on_the_same_machine_is_found() {
    Script::node("link/key.mjs").run().await;
}

#[tokio::test]
async fn clients_of_the_applications_own_port_cannot_choose_who_they_are() {
    beside_a_node("link/own-port.mjs").await;
}

/// Runs a script with the addresses of a node that lets the application pass clients on.
async fn beside_a_node(name: &str) {
    let node = node().config("http.trusted_proxies", json!(["127.0.0.1", "::1"]));
    let node = node.start().await;
    run(name, &[&node.private_url(), &node.public_url()]).await;
}

cases! {
    the_application_decides_who_comes_in_by_its_port: beside_a_node("link/admitted.mjs"),
    connections_tell_what_those_of_engine_io_do: beside_a_node("link/engine.mjs"),
    servers_of_one_process_have_clients_of_their_own: beside_a_node("link/applications.mjs"),
    frameworks_and_tools_make_their_servers_as_before: beside_a_node("link/frameworks.mjs"),
    processes_end_by_themselves_and_say_what_is_wrong: beside_a_node("link/process.mjs"),
}

#[tokio::test]
async fn clients_are_passed_on_to_a_node_that_is_known_and_to_nobody_else() {
    let certificate = Certificate::new();
    let node = node();
    let files = [
        node.file("ca.pem", &certificate.authority),
        node.file("chain.pem", &certificate.chain),
        node.file("key.pem", &certificate.key),
    ];
    let node = node
        .config("tls.cert", &*files[1])
        .config("tls.key", &*files[2]);
    let node = node.start().await;
    let [authority, chain, key] = &files;
    let args = [&node.private_url(), authority, chain, key];
    run("link/tls.mjs", &args.map(String::as_str)).await;
}

/// The first to be linked again knows of nobody yet, and one that ended meanwhile does not come back.
#[tokio::test]
async fn servers_wait_for_no_other_that_is_not_linked() {
    let mut node = node().start().await;
    let mut one = server("one", &node.private_url()).await;
    let mut two = server("two", &node.private_url()).await;
    let mut others = async || {
        one.tell("others").await;
        let others = one.says("others:").await;
        assert_eq!(one.says("sockets:").await, "0");
        others
    };
    // They hear of each other in a moment.
    while others().await != "two" {}
    node.kill9();
    assert_eq!(others().await, "");
    two.kill9();
    node.start_again().await;
    sleep(Duration::from_secs(3)).await;
    assert_eq!(others().await, "");
    let _two = server("two", &node.private_url()).await;
    while others().await != "two" {}
}

/// All answers of the server, in order.
async fn echoed(client: &mut EngineWs, count: usize) {
    for n in 0..count {
        next(client, &format!("43{n}[{n}")).await;
    }
}

#[tokio::test]
async fn who_sends_more_than_it_may_is_read_more_slowly() {
    let node = node()
        .config("limits.events_per_second_per_socket", 20)
        .config("engine.ping_interval", "500ms")
        .config("engine.ping_timeout", "500ms");
    let node = node.start().await;
    let _server = server("one", &node.private_url()).await;
    let mut client = joined(&node).await;
    let began = Instant::now();
    for n in 0..100 {
        client.send(&format!("42{n}[\"echo\",{n}]")).await;
    }
    // Its pongs wait behind its events, and it is not given up for that.
    echoed(&mut client, 100).await;
    // The first come at once, and a little more is allowed by then.
    assert!(began.elapsed() >= Duration::from_millis(3500), "{began:?}");

    let polling = EnginePolling::open(node.public(), "/socket.io/").await.0;
    polling.send(&["40"]).await;
    while !polling.poll().await.iter().any(|it| it.starts_with("40{")) {}
    let events: Vec<_> = (0..60).map(|n| format!("42{n}[\"echo\",{n}]")).collect();
    let events: Vec<_> = events.iter().map(String::as_str).collect();
    let answers = async {
        let mut answers = Vec::new();
        while answers.len() < events.len() {
            let packets = polling.poll().await;
            answers.extend(packets.into_iter().filter(|it| it.starts_with("43")));
        }
        answers
    };
    let began = Instant::now();
    let posted = async {
        polling.send(&events).await;
        began.elapsed()
    };
    let (answers, took) = tokio::join!(answers, posted);
    let expected: Vec<_> = (0..60).map(|n| format!("43{n}[{n}]")).collect();
    assert_eq!(answers, expected);
    let least = Duration::from_millis(1500);
    assert!(took >= least, "it was answered after {took:?}");
}

#[tokio::test]
async fn what_a_busy_server_has_no_time_for_waits_with_the_client() {
    let node = node().config("link.queue", "80KB").start().await;
    let mut one = server("one", &node.private_url()).await;
    let mut client = joined(&node).await;
    one.tell("hang 2000").await;
    sleep(Duration::from_millis(300)).await;
    let text = "x".repeat(1000);
    for n in 0..600 {
        client
            .send(&format!("42{n}[\"echo\",{n},\"{text}\"]"))
            .await;
    }
    sleep(Duration::from_millis(300)).await;
    let health = node.health().await;
    let waiting = health["backends"]["linked"][0]["waitingBytes"].as_u64();
    // An eighth is for one client.
    assert!((10_000..12_000).contains(&waiting.unwrap_or(0)), "{health}");
    echoed(&mut client, 600).await;
}

#[tokio::test]
async fn many_events_at_once_are_no_flood() {
    let node = node().start().await;
    let _server = server("one", &node.private_url()).await;
    let polling = EnginePolling::open(node.public(), "/socket.io/").await.0;
    polling.send(&["40"]).await;
    while !polling.poll().await.iter().any(|it| it.starts_with("40{")) {}
    // A page that was offline says all at once what it had kept.
    let events = vec!["42[\"leave\",\"all\"]"; 20_000];
    polling.send(&events).await;
    polling.send(&["421[\"echo\",1]"]).await;
    while !polling.poll().await.iter().any(|it| it == "431[1]") {}
}

#[tokio::test]
async fn channels_are_the_nodes() {
    let node = node().start().await;
    let _server = server("one", &node.private_url()).await;
    let mut client = joined(&node).await;
    // Nobody has to be asked for this one.
    client
        .send("4210[\"subscribe:quotes\",{\"symbol\":\"AAPL\"}]")
        .await;
    next(&mut client, "4310[{\"ok\":true").await;
    node.tell("quote:AAPL", "quote", 3).await;
    next(&mut client, "42[\"quote\",3").await;
}

#[tokio::test]
async fn operators_change_rooms_and_the_server_knows() {
    let node = node().start().await;
    let mut one = server("one", &node.private_url()).await;
    let mut client = open(&node).await;
    client.send("40{\"name\":\"ann\"}").await;
    next(&mut client, "40{\"sid\":").await;
    let said = one.says("connection ann false").await;
    let id = said.rsplit(' ').next().unwrap().to_owned();
    let body = json!({"sockets": [id]});
    node.post("rooms/vip/join", body).await;
    client.send("421[\"who\"]").await;
    let rooms = next(&mut client, "431[\"one\",1,").await;
    assert!(
        rooms.contains("\"vip\"") && rooms.contains("\"all\""),
        "{rooms}"
    );
    let path = format!("/api/v1/sockets/{id}/disconnect");
    node.api("POST", &path, json!({})).await;
    one.says("disconnect ann server namespace disconnect").await;
}

#[tokio::test]
async fn the_name_of_a_server_is_no_line_of_the_log() {
    const FORGED: &str = "x\n2026-01-01T00:00:00Z  INFO tidings::audit: an admin acted\u{2028}y";
    for format in ["text", "json"] {
        let node = node().config("log.format", format).start().await;
        let url = format!("ws://{}/api/v1/link", node.private());
        let mut request = url.into_client_request().expect("it is a URL");
        let key = format!("Bearer {API_KEY}").parse().expect("it is ASCII");
        request.headers_mut().insert("authorization", key);
        let stream = TcpStream::connect(node.private()).await;
        let stream = stream.expect("the node listens");
        let linked = tokio_tungstenite::client_async(request, stream).await;
        let (mut link, _) = linked.expect("the key is good");
        // [{ ready: { protocol: 1, id: "a", name: … } }]
        let head = b"\x91\x81\xa5ready\x83\xa8protocol\x01\xa2id\xa1a\xa4name\xd9";
        let ready = [&head[..], &[FORGED.len() as u8], FORGED.as_bytes()].concat();
        link.send(Message::binary(ready)).await.expect("it is read");
        let until = Instant::now() + Duration::from_secs(10);
        while !node.log().contains("a backend is linked") && Instant::now() < until {
            sleep(Duration::from_millis(20)).await;
        }
        let log = node.log();
        assert!(log.contains("an admin acted"), "{log}");
        assert!(!log.contains(['\u{2028}', '\r']), "{log}");
        assert!(
            !log.lines().any(|line| line.starts_with("2026-01-01T00")),
            "{log}"
        );
        if format == "json" {
            let name = |line: &str| {
                let line: Value = serde_json::from_str(line).expect("each line is JSON");
                line["fields"]["backend"].as_str().map(str::to_owned)
            };
            assert_eq!(log.lines().find_map(name).as_deref(), Some(FORGED));
        }
    }
}
