//! What other clients than ours say on the wire, replayed: of .NET, Swift, Java, Python, of pages that a
//! program loads from disk, and of browsers with cookies of every kind.

use std::{
    collections::HashSet,
    hint::spin_loop,
    io::{Read, Write},
    net::TcpStream,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use tidings_tests::sio::End;
use tidings_tests::{EnginePolling, EngineWs, Node, PATIENCE, RawHttp, RunningNode, SILENCE};

const PATH: &str = "/socket.io/";

async fn open_to_all() -> RunningNode {
    Node::new().config("auth.mode", "none").start().await
}

async fn opens(node: &RunningNode, origin: &str) -> bool {
    let opened = node.client().header("Origin", origin).engine().await;
    opened.is_ok()
}

/// socket.io-client-swift names its own address as a WebSocket's.
#[tokio::test]
async fn an_origin_may_have_the_scheme_of_a_websocket() {
    let node = open_to_all().await;
    assert!(opens(&node, &format!("ws://{}", node.public())).await);
    for other in ["ws://evil.example", &format!("wss://{}", node.public())] {
        assert!(!opens(&node, other).await, "{other}");
    }
}

/// Electron and Cordova.
#[tokio::test]
async fn pages_from_disk_are_let_in_where_they_are_listed() {
    let origins = json!(["null", "file://"]);
    let node = Node::new().config("http.origins", origins).start().await;
    assert!(opens(&node, "null").await && opens(&node, "file://").await);
    assert!(!opens(&node, "https://evil.example").await);
    assert!(!opens(&open_to_all().await, "file://").await);
}

#[tokio::test]
async fn of_the_sub_protocols_that_are_offered_the_first_is_taken() {
    let node = open_to_all().await;
    let upgrade = |protocols: &'static str| {
        let mut headers = vec![
            ("Connection", "Upgrade"),
            ("Upgrade", "websocket"),
            ("Sec-WebSocket-Version", "13"),
            ("Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ=="),
        ];
        headers.extend((!protocols.is_empty()).then_some(("Sec-WebSocket-Protocol", protocols)));
        let node = &node;
        async move {
            let target = format!("{PATH}?EIO=4&transport=websocket");
            let answer = RawHttp::once(node.public(), "GET", &target, &headers, b"").await;
            assert_eq!(answer.status, 101);
            answer.header("sec-websocket-protocol").map(str::to_owned)
        }
    };
    assert_eq!(upgrade("v1.app, v2.app").await.as_deref(), Some("v1.app"));
    assert_eq!(upgrade("").await, None);
}

/// .NET's SocketIOClient 4 sends no probe.
#[tokio::test]
async fn an_upgrade_may_come_without_a_probe() {
    let node = open_to_all().await;
    let (polling, _) = EnginePolling::open(node.public(), PATH).await;
    polling.send(&["40"]).await;
    assert!(polling.poll().await[0].starts_with("40{"));
    let mut ws = EngineWs::connect(node.public(), PATH, &polling.upgrade_query()).await;
    ws.send("5").await;
    ws.send(r#"421["subscribe:trades"]"#).await;
    assert!(ws.text_past_pings().await.starts_with("431[{\"ok\":true"));
    node.emit(json!({"broadcast": true, "event": "e"})).await;
    assert!(ws.text_past_pings().await.starts_with(r#"42["e""#));
}

/// A cookie of a script's own, as browsers send it: in UTF-8.
#[tokio::test]
async fn another_cookie_with_any_letters_does_not_hide_the_sessions() {
    let secret = "the-secret-of-the-app-1";
    let node = Node::new().env("SESSION_SECRET", secret).start().await;
    let add = ["user", "add", "alice", "--password-stdin"];
    node.does(&add, "password");
    let cookie = node.log_in("alice", "password").await.cookie();
    let headers = [("Cookie", &*format!("city=Zürich; {cookie}"))];
    let target = format!("{PATH}?EIO=4&transport=polling");
    let connect = async || {
        let opened = RawHttp::once(node.public(), "GET", &target, &headers, b"").await;
        let handshake: Value = serde_json::from_str(&opened.text()[1..]).expect("an open packet");
        let session = format!("{target}&sid={}", handshake["sid"].as_str().expect("a sid"));
        RawHttp::once(node.public(), "POST", &session, &[], b"40").await;
        RawHttp::get(node.public(), &session)
            .await
            .text()
            .to_owned()
    };
    let answer = connect().await;
    assert!(answer.starts_with("40{"), "{answer}");
    let logout = RawHttp::once(node.public(), "POST", "/auth/logout", &headers, b"").await;
    assert_eq!(logout.status, 204);
    let answer = connect().await;
    assert!(answer.contains("invalid_session"), "{answer}");
}

/// .NET's, Java's and Android's clients would stay away until their heartbeat fails.
#[tokio::test]
async fn a_drain_sends_no_close_frame_to_whom_that_keeps_away() {
    let mut node = open_to_all().await;
    let mut programs = Vec::new();
    for agent in [None, Some("okhttp/4.12.0")] {
        let program = node.client();
        let program = match agent {
            Some(agent) => program.header("User-Agent", agent),
            None => program,
        };
        programs.push(program.connect().await.expect("it connects"));
    }
    let page = node.client().header("Origin", &node.public_url());
    let mut page = page.connect().await.expect("it connects");
    node.signal_term();
    for mut program in programs {
        assert_eq!(program.end().await, End::Closed(None));
    }
    let told = Some((1013, "shutting_down".to_owned()));
    assert_eq!(page.end().await, End::Closed(told));
    assert!(node.ended(Duration::from_secs(10)).await.success());
}

/// Clients would take an error for a broken connection, and the official suite wants this very packet.
#[tokio::test]
async fn a_poll_that_crosses_the_clients_goodbye_is_answered_like_one_that_waits() {
    let node = open_to_all().await;
    let (polling, _) = EnginePolling::open(node.public(), PATH).await;
    polling.send(&["1"]).await;
    assert_eq!(polling.poll().await, ["6"]);
    assert_eq!(polling.get().await.status, 400);
}

/// A Python client takes 16 packets a time. If a ping waited behind a hundred events, it would be gone before
/// it heard of it.
#[tokio::test]
async fn a_ping_is_the_first_that_a_poll_brings() {
    let node = Node::new()
        .config("auth.mode", "none")
        .config("engine.ping_interval", "200ms")
        .start()
        .await;
    let (polling, _) = EnginePolling::open(node.public(), PATH).await;
    polling.send(&["40"]).await;
    let joined = polling.poll().await;
    assert!(joined.iter().any(|it| it.starts_with("40{")), "{joined:?}");
    if joined.iter().any(|it| it == "2") {
        polling.send(&["3"]).await;
    }
    let emit = |n| json!({"broadcast": true, "event": "e", "args": [n]});
    let burst: Vec<Value> = (0..100).map(emit).collect();
    node.post("emit/batch", json!(burst)).await;
    tokio::time::sleep(Duration::from_millis(400)).await;
    let first = polling.poll().await;
    assert_eq!((&*first[0], &*first[1]), ("2", r#"42["e",0]"#));
}

/// Until its POST is answered, the client in JavaScript drops volatile events. It often says one as soon as it
/// hears, by a poll, that it is connected.
#[tokio::test]
async fn a_poll_is_answered_behind_the_post_that_it_answers() {
    const ROUNDS: usize = 300;
    let node = open_to_all().await;
    let is_over = AtomicBool::new(false);
    let in_order = std::thread::scope(|scope| {
        // The two are served by different threads, which have to wait for a processor.
        for _ in 0..3 {
            scope.spawn(|| {
                let begun = Instant::now();
                while !is_over.load(Relaxed) && begun.elapsed() < PATIENCE {
                    spin_loop();
                }
            });
        }
        // The client may say more with that.
        let posts = ["40", "40\u{1e}3"].into_iter().cycle().take(ROUNDS);
        let in_order = posts.filter(|post| is_post_answered_first(node.public(), post));
        let in_order = in_order.count();
        is_over.store(true, Relaxed);
        in_order
    });
    assert_eq!(in_order, ROUNDS);
}

fn is_post_answered_first(address: &str, post: &str) -> bool {
    let ask = |mut stream: &TcpStream, method: &str, sid: &str, body: &str| {
        // A client whose state is not kept is let in at once.
        let target = format!("{PATH}?EIO=4&transport=polling&recovery=0&sid={sid}");
        let target = target.trim_end_matches("&sid=");
        let length = body.len();
        let head = format!("{method} {target} HTTP/1.1\r\nHost: n\r\nContent-Length: {length}");
        let asked = stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes());
        asked.is_ok()
    };
    let heard = |mut stream: &TcpStream| {
        let mut answer = [0; 2048];
        let length = stream.read(&mut answer).unwrap_or_default();
        String::from_utf8_lossy(&answer[..length]).into_owned()
    };
    let open = || TcpStream::connect(address).expect("a connection");
    let (polls, posts) = (open(), open());
    let limited = polls.set_read_timeout(Some(PATIENCE));
    limited.expect("a limit");
    ask(&polls, "GET", "", "");
    let opened = heard(&polls);
    let sid = opened.split('"').nth(3).unwrap_or_default();
    let is_asked = ask(&polls, "GET", sid, "") && ask(&posts, "POST", sid, post);
    let joined = heard(&polls);
    let is_ready = posts
        .set_nonblocking(true)
        .and_then(|()| posts.peek(&mut [0]));
    is_asked && joined.contains("40{") && is_ready.is_ok()
}

#[tokio::test]
async fn who_polls_as_fast_as_it_can_gets_a_burst_of_any_size() {
    let node = open_to_all().await;
    let (polling, _) = EnginePolling::open(node.public(), PATH).await;
    polling.send(&["40"]).await;
    assert!(polling.poll().await[0].starts_with("40{"));
    let pad = "x".repeat(100_000);
    let emit = |n| json!({"broadcast": true, "event": "e", "args": [n, pad]});
    let burst: Vec<Value> = (0..30).map(emit).collect();
    node.post("emit/batch", json!(burst)).await;
    let mut next = 0;
    while next < 30 {
        for packet in polling.poll().await {
            if packet == "2" {
                polling.send(&["3"]).await;
                continue;
            }
            assert!(packet.starts_with(&format!(r#"42["e",{next},"#)), "{next}");
            next += 1;
        }
    }
}

/// As people call their rooms. Without the setting, letters beyond ASCII are refused.
#[tokio::test]
async fn a_channel_can_take_any_text() {
    let chat = "[channels.chat]\nrooms = [\"chat:{room}\"]\nparams.room = { chars = \"any text\" }\n\
                [channels.plain]\nrooms = [\"plain:{room}\"]\n";
    let node = Node::new().config("auth.mode", "none").tables(chat);
    let node = node.start().await;
    let mut client = node.client().connect().await.expect("it connects");
    for room in ["my room", "général", "日本語", "🎲"] {
        let answer = client.ask("subscribe:chat", json!({"room": room})).await;
        assert_eq!(answer["joined"], json!([room]), "{answer}");
        let emit = json!({"room": format!("chat:{room}"), "event": "said", "data": room});
        node.emit(emit).await;
        assert_eq!(client.expect("said").await.args[0], room);
        let answer = client.ask("subscribe:plain", json!({"room": room})).await;
        assert_eq!(answer["ok"], false, "{answer}");
    }
    client.silent_for(SILENCE).await;
}

/// Proxies keep idle connections for a minute.
#[tokio::test]
async fn a_connection_is_kept_between_requests_and_not_before_the_first() {
    let node = open_to_all().await;
    let mut kept = RawHttp::connect(node.public()).await;
    assert_eq!(kept.request("GET", "/health", &[], b"").await.status, 200);
    let mut silent = RawHttp::connect(node.public()).await;
    assert!(silent.closed_within(Duration::from_secs(20)).await);
    assert_eq!(kept.request("GET", "/health", &[], b"").await.status, 200);
}

/// Silence must not keep callers away from the private listener.
#[tokio::test]
async fn thousands_of_silent_connections_give_way_to_who_says_something() {
    const MORE_THAN_THERE_ARE_PLACES: usize = 4_500;
    let node = open_to_all().await;
    let mut silent = Vec::new();
    for _ in 0..MORE_THAN_THERE_ARE_PLACES {
        let connected = tokio::net::TcpStream::connect(node.private()).await;
        silent.push(connected.expect("it listens"));
    }
    let health = tokio::time::timeout(
        Duration::from_secs(5),
        RawHttp::get(node.private(), "/health"),
    );
    assert_eq!(health.await.expect("it is answered").status, 200);
}

/// A client may answer long after the node was started anew, by the question's number alone.
#[tokio::test]
async fn questions_of_two_runs_have_different_numbers() {
    let mut node = open_to_all().await;
    let mut numbers = HashSet::new();
    for _ in 0..2 {
        let mut client = node.client().engine().await.expect("it opens");
        client.send("40").await;
        assert!(client.text_past_pings().await.starts_with("40{"));
        let answering = async {
            let packet = client.text_past_pings().await;
            let question = packet.strip_prefix("42").and_then(|it| it.split_once('['));
            let number = question.expect("a question").0;
            client.send(format!("43{number}[\"this\"]")).await;
            number.to_owned()
        };
        let ask = json!({"broadcast": true, "event": "ask", "ack": {"timeoutMs": 5000}});
        let (answer, number) = tokio::join!(node.api("POST", "/api/v1/emit", ask), answering);
        assert_eq!(answer.1["responses"], json!(["this"]));
        assert!(numbers.insert(number), "{numbers:?}");
        node.restart().await;
    }
}
