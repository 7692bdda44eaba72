//! Replays the wire behaviour of third-party clients: the .NET, Swift, Java and Python libraries,
//! pages loaded from disk, and browsers with unusual cookies.

use std::{
    collections::HashSet,
    hint::spin_loop,
    io::{Read, Write},
    net::TcpStream,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use tidings_tests::sio::DisconnectKind;
use tidings_tests::{
    DEFAULT_TIMEOUT, EXPECT_NOTHING_DURATION, EnginePollingClient, EngineWsClient, NodeBuilder,
    RawHttpClient, RunningNode, eventually,
};

const SOCKET_IO_PATH: &str = "/socket.io/";

async fn start_node_without_auth() -> RunningNode {
    NodeBuilder::new()
        .with_setting("auth.mode", "none")
        .start()
        .await
}

async fn is_origin_accepted(node: &RunningNode, origin: &str) -> bool {
    let opened = node
        .client_builder()
        .header("Origin", origin)
        .open_engine_connection()
        .await;
    opened.is_ok()
}

/// Checks that a `ws://` URL is accepted as the origin, which is what socket.io-client-swift sends.
#[tokio::test]
async fn origin_may_use_ws_scheme() {
    let node = start_node_without_auth().await;
    for origin in [
        &format!("ws://{}", node.public_address()),
        "wss://behind.a.proxy.example",
    ] {
        assert!(is_origin_accepted(&node, origin).await, "{origin}");
    }
    assert!(!is_origin_accepted(&node, "http://evil.example").await);
}

/// Checks that `http.origins` can allow `null` and `file://`, the origins of Electron and Cordova
/// pages.
#[tokio::test]
async fn file_origins_are_accepted_when_listed() {
    tidings_tests::reserve_nodes(2);
    let origins = json!(["null", "file://"]);
    let node = NodeBuilder::new()
        .with_setting("http.origins", origins)
        .start()
        .await;
    assert!(is_origin_accepted(&node, "null").await && is_origin_accepted(&node, "file://").await);
    assert!(!is_origin_accepted(&node, "https://evil.example").await);
    assert!(!is_origin_accepted(&start_node_without_auth().await, "file://").await);
}

#[tokio::test]
async fn first_offered_subprotocol_is_selected() {
    let node = start_node_without_auth().await;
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
            let target = format!("{SOCKET_IO_PATH}?EIO=4&transport=websocket");
            let response = RawHttpClient::request_on_new_connection(
                node.public_address(),
                "GET",
                &target,
                &headers,
                b"",
            )
            .await;
            assert_eq!(response.status, 101);
            response.header("sec-websocket-protocol").map(str::to_owned)
        }
    };
    assert_eq!(upgrade("v1.app, v2.app").await.as_deref(), Some("v1.app"));
    assert_eq!(upgrade("").await, None);
}

/// Checks that a client may upgrade to WebSocket without the Engine.IO probe packet, as .NET's
/// SocketIOClient 4 does.
#[tokio::test]
async fn upgrade_without_probe_is_accepted() {
    let node = start_node_without_auth().await;
    let (polling, _) = EnginePollingClient::open(node.public_address(), SOCKET_IO_PATH).await;
    polling.send(&["40"]).await;
    assert!(polling.poll().await[0].starts_with("40{"));
    let mut ws = EngineWsClient::connect(
        node.public_address(),
        SOCKET_IO_PATH,
        &polling.upgrade_query(),
    )
    .await;
    ws.send("5").await;
    ws.send(r#"421["subscribe:trades"]"#).await;
    assert!(
        ws.recv_text_skipping_pings()
            .await
            .starts_with("431[{\"ok\":true")
    );
    node.emit(json!({"broadcast": true, "event": "e"})).await;
    assert!(ws.recv_text_skipping_pings().await.starts_with(r#"42["e""#));
}

/// Checks that the session cookie is found next to a non-ASCII cookie. Browsers send cookies set by
/// scripts as raw UTF-8.
#[tokio::test]
async fn non_ascii_cookie_does_not_hide_session_cookie() {
    let secret = "the-secret-of-the-app-1";
    let node = NodeBuilder::new()
        .env("SESSION_SECRET", secret)
        .start()
        .await;
    let add = ["user", "add", "alice", "--password-stdin"];
    node.run_cli_expecting_success(&add, "password");
    let cookie = node.log_in("alice", "password").await.cookie();
    let headers = [("Cookie", &*format!("city=Zürich; {cookie}"))];
    let target = format!("{SOCKET_IO_PATH}?EIO=4&transport=polling");
    let connect = async || {
        let opened = RawHttpClient::request_on_new_connection(
            node.public_address(),
            "GET",
            &target,
            &headers,
            b"",
        )
        .await;
        let handshake: Value = serde_json::from_str(&opened.text()[1..]).expect("an open packet");
        let session = format!("{target}&sid={}", handshake["sid"].as_str().expect("a sid"));
        RawHttpClient::request_on_new_connection(
            node.public_address(),
            "POST",
            &session,
            &[],
            b"40",
        )
        .await;
        RawHttpClient::get(node.public_address(), &session)
            .await
            .text()
            .to_owned()
    };
    let response = connect().await;
    assert!(response.starts_with("40{"), "{response}");
    let logout = RawHttpClient::request_on_new_connection(
        node.public_address(),
        "POST",
        "/auth/logout",
        &headers,
        b"",
    )
    .await;
    assert_eq!(logout.status, 204);
    let response = connect().await;
    assert!(response.contains("invalid_session"), "{response}");
}

/// Checks that a shutting-down node sends a WebSocket close frame only to browsers. After one, the
/// .NET, Java and Android clients do not reconnect until their heartbeat times out.
#[tokio::test]
async fn drain_sends_close_frame_only_to_browsers() {
    let mut node = start_node_without_auth().await;
    let mut native_clients = Vec::new();
    for agent in [None, Some("okhttp/4.12.0")] {
        let program = node.client_builder();
        let program = match agent {
            Some(agent) => program.header("User-Agent", agent),
            None => program,
        };
        native_clients.push(program.connect().await.expect("connect"));
    }
    let page = node.client_builder().header("Origin", &node.public_url());
    let mut page = page.connect().await.expect("connect");
    node.send_sigterm();
    for mut program in native_clients {
        assert_eq!(
            program.wait_for_disconnect().await,
            DisconnectKind::TransportClosed(None)
        );
    }
    let close_frame = Some((1013, "shutting_down".to_owned()));
    assert_eq!(
        page.wait_for_disconnect().await,
        DisconnectKind::TransportClosed(close_frame)
    );
    assert!(node.wait_for_exit(Duration::from_secs(10)).await.success());
}

/// Checks that a poll arriving just after the client's close packet gets a noop packet. Clients
/// would treat an error as a broken connection, and the official Engine.IO test suite expects a
/// noop.
#[tokio::test]
async fn poll_during_client_close_gets_noop_packet() {
    let node = start_node_without_auth().await;
    let (polling, _) = EnginePollingClient::open(node.public_address(), SOCKET_IO_PATH).await;
    polling.send(&["1"]).await;
    assert_eq!(polling.poll().await, ["6"]);
    assert_eq!(polling.get().await.status, 400);
}

/// Starts a node that closes a refused connection after 2 s instead of 45.
async fn start_node_with_short_connect_timeout() -> RunningNode {
    let builder = NodeBuilder::new().with_setting("auth.connect_timeout", "2s");
    builder.start().await
}

/// Sends a CONNECT without credentials, and waits until the node has closed the connection.
async fn connect_and_wait_for_close(polling: &EnginePollingClient) {
    polling.send(&["40"]).await;
    eventually("the connection is closed", async || {
        polling.post("6").await.status == 400
    })
    .await;
}

/// A poll over a slow network can arrive after the node has closed a rejected client's connection.
/// Without the error, socket.io-client reports `xhr poll error` and retries.
#[tokio::test]
async fn late_poll_gets_connect_error() {
    let node = start_node_with_short_connect_timeout().await;
    let (polling, _) = EnginePollingClient::open(node.public_address(), SOCKET_IO_PATH).await;
    connect_and_wait_for_close(&polling).await;
    let packets = polling.poll().await;
    assert!(
        matches!(&packets[..], [error] if is_missing_credentials_error(error)),
        "{packets:?}"
    );
    assert_eq!(polling.poll().await, ["1"]);
    assert_eq!(polling.get().await.status, 400);
}

#[tokio::test]
async fn large_connect_errors_are_not_kept_for_late_polls() {
    let node = start_node_with_short_connect_timeout().await;
    let (polling, _) = EnginePollingClient::open(node.public_address(), SOCKET_IO_PATH).await;
    polling
        .send(&[&format!("40/{},", "x".repeat(20_000))])
        .await;
    connect_and_wait_for_close(&polling).await;
    assert_eq!(polling.get().await.status, 400);
}

#[tokio::test]
async fn late_upgrade_gets_connect_error() {
    let node = start_node_with_short_connect_timeout().await;
    let address = node.public_address();
    let (polling, _) = EnginePollingClient::open(address, SOCKET_IO_PATH).await;
    let mut ws = EngineWsClient::connect(address, SOCKET_IO_PATH, &polling.upgrade_query()).await;
    ws.send_and_assert_reply("2probe", "3probe").await;
    connect_and_wait_for_close(&polling).await;
    ws.send("5").await;
    let packet = ws.recv_text().await;
    assert!(is_missing_credentials_error(&packet), "{packet}");
    ws.wait_for_close().await;
}

fn is_missing_credentials_error(packet: &str) -> bool {
    packet.starts_with("44{") && packet.contains(r#""code":"missing_credentials""#)
}

/// Checks that a ping overtakes queued events. The Python client gets 16 packets per poll, so a
/// ping queued behind a hundred events would time out before it arrived.
#[tokio::test]
async fn ping_is_sent_ahead_of_queued_events() {
    // Without a recoverable channel, broadcasts have no offset.
    let node = NodeBuilder::new()
        .toml_tables("[channels.news]\nrooms = ['news']\nclass = 'live'")
        .with_setting("auth.mode", "none")
        .with_setting("engine.ping_interval", "200ms")
        .start()
        .await;
    let (polling, _) = EnginePollingClient::open(node.public_address(), SOCKET_IO_PATH).await;
    polling.send(&["40"]).await;
    // On a busy machine, pings can precede the reply to the CONNECT.
    eventually("the client is connected", async || {
        let packets = polling.poll().await;
        if packets.iter().any(|it| it == "2") {
            polling.send(&["3"]).await;
        }
        packets.iter().any(|it| it.starts_with("40{"))
    })
    .await;
    let emit = |n| json!({"broadcast": true, "event": "e", "args": [n]});
    let burst: Vec<Value> = (0..100).map(emit).collect();
    node.api_post("emit/batch", json!(burst)).await;
    tokio::time::sleep(Duration::from_millis(400)).await;
    let first = polling.poll().await;
    assert_eq!((&*first[0], &*first[1]), ("2", r#"42["e",0]"#));
}

/// Checks that a polling client's POST is answered before the poll that carries the reply to it.
/// The JavaScript client drops volatile events while a POST is pending, and it often emits one as
/// soon as a poll reports that it is connected.
#[tokio::test]
async fn post_is_answered_before_the_poll_it_triggers() {
    const ROUND_COUNT: usize = 300;
    let node = start_node_without_auth().await;
    let done = AtomicBool::new(false);
    let in_order = std::thread::scope(|scope| {
        // Add CPU load, so that the threads serving the poll and the POST compete for a core.
        for _ in 0..3 {
            scope.spawn(|| {
                let start = Instant::now();
                while !done.load(Relaxed) && start.elapsed() < DEFAULT_TIMEOUT {
                    spin_loop();
                }
            });
        }
        // The POST may carry further packets after the CONNECT.
        let posts = ["40", "40\u{1e}3"].into_iter().cycle().take(ROUND_COUNT);
        let in_order =
            posts.filter(|post| is_post_answered_before_poll(node.public_address(), post));
        let in_order = in_order.count();
        done.store(true, Relaxed);
        in_order
    });
    assert_eq!(in_order, ROUND_COUNT);
}

fn is_post_answered_before_poll(address: &str, post: &str) -> bool {
    let send_request = |mut stream: &TcpStream, method: &str, sid: &str, body: &str| {
        // With `recovery=0` the CONNECT is accepted immediately.
        let target = format!("{SOCKET_IO_PATH}?EIO=4&transport=polling&recovery=0&sid={sid}");
        let target = target.trim_end_matches("&sid=");
        let length = body.len();
        let head = format!("{method} {target} HTTP/1.1\r\nHost: n\r\nContent-Length: {length}");
        let written = stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes());
        written.is_ok()
    };
    let read_response = |mut stream: &TcpStream| {
        let mut response = [0; 2048];
        let length = stream.read(&mut response).unwrap_or_default();
        String::from_utf8_lossy(&response[..length]).into_owned()
    };
    let open = || TcpStream::connect(address).expect("a connection");
    let (polls, posts) = (open(), open());
    let limited = polls.set_read_timeout(Some(DEFAULT_TIMEOUT));
    limited.expect("set read timeout");
    send_request(&polls, "GET", "", "");
    let opened = read_response(&polls);
    let sid = opened.split('"').nth(3).unwrap_or_default();
    let was_sent = send_request(&polls, "GET", sid, "") && send_request(&posts, "POST", sid, post);
    let joined = read_response(&polls);
    let is_ready = posts
        .set_nonblocking(true)
        .and_then(|()| posts.peek(&mut [0]));
    was_sent && joined.contains("40{") && is_ready.is_ok()
}

#[tokio::test]
async fn active_poller_receives_large_burst() {
    let node = start_node_without_auth().await;
    let (polling, _) = EnginePollingClient::open(node.public_address(), SOCKET_IO_PATH).await;
    polling.send(&["40"]).await;
    assert!(polling.poll().await[0].starts_with("40{"));
    let pad = "x".repeat(100_000);
    let emit = |n| json!({"broadcast": true, "event": "e", "args": [n, pad]});
    let burst: Vec<Value> = (0..30).map(emit).collect();
    node.api_post("emit/batch", json!(burst)).await;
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

/// Checks that a channel parameter with `chars = "any text"` allows user-chosen room names. By
/// default, spaces and non-ASCII characters are rejected.
#[tokio::test]
async fn channel_parameter_can_be_configured_to_accept_any_text() {
    let chat = "[channels.chat]\nrooms = [\"chat:{room}\"]\nclass = \"live\"\nopen = true\nparams.room = { chars = \"any text\" }\n\
                [channels.plain]\nrooms = [\"plain:{room}\"]\nclass = \"live\"\nopen = true\n";
    let node = NodeBuilder::new()
        .with_setting("auth.mode", "none")
        .toml_tables(chat);
    let node = node.start().await;
    let mut client = node.client_builder().connect().await.expect("connect");
    for room in ["my room", "général", "日本語", "🎲"] {
        let response = client
            .emit_and_await_reply("subscribe:chat", json!({"room": room}))
            .await;
        assert_eq!(response["joined"], json!([room]), "{response}");
        let emit = json!({"room": format!("chat:{room}"), "event": "said", "data": room});
        node.emit(emit).await;
        assert_eq!(client.expect_event("said").await.args[0], room);
        let response = client
            .emit_and_await_reply("subscribe:plain", json!({"room": room}))
            .await;
        assert_eq!(response["ok"], false, "{response}");
    }
    client.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
}

/// Checks that an idle keep-alive connection outlives the timeout for a connection's first request.
/// Proxies keep idle connections open for a minute.
#[tokio::test]
async fn keep_alive_outlasts_first_request_timeout() {
    let node = start_node_without_auth().await;
    let mut keep_alive = RawHttpClient::connect(node.public_address()).await;
    assert_eq!(
        keep_alive.request("GET", "/health", &[], b"").await.status,
        200
    );
    let mut silent = RawHttpClient::connect(node.public_address()).await;
    assert!(silent.wait_for_close_within(Duration::from_secs(20)).await);
    assert_eq!(
        keep_alive.request("GET", "/health", &[], b"").await.status,
        200
    );
}

/// Checks that thousands of idle connections do not lock callers out of the private API listener.
#[tokio::test]
async fn idle_connections_are_evicted_to_admit_active_clients() {
    const SILENT_CONNECTION_COUNT: usize = 4_500;
    let node = start_node_without_auth().await;
    let start = Instant::now();
    let mut silent = Vec::new();
    for _ in 0..SILENT_CONNECTION_COUNT {
        let connected = tokio::net::TcpStream::connect(node.private_address()).await;
        silent.push(connected.expect("TCP connect"));
    }
    // The first silent connections time out after 15 s, which would make room without eviction.
    let until_first_timeout = Duration::from_secs(14).saturating_sub(start.elapsed());
    let health = tokio::time::timeout(
        until_first_timeout.max(Duration::from_secs(5)),
        RawHttpClient::get(node.private_address(), "/health"),
    );
    assert_eq!(health.await.expect("receive response").status, 200);
}

/// Checks that a restarted node does not reuse ack ids. A client may send an ack long after the
/// restart, identified only by its id.
#[tokio::test]
async fn ack_ids_differ_across_restarts() {
    let mut node = start_node_without_auth().await;
    let mut ack_ids = HashSet::new();
    for _ in 0..2 {
        let mut client = node
            .client_builder()
            .open_engine_connection()
            .await
            .expect("Engine.IO handshake");
        client.send("40").await;
        assert!(client.recv_text_skipping_pings().await.starts_with("40{"));
        let send_ack = async {
            let packet = client.recv_text_skipping_pings().await;
            let parts = packet.strip_prefix("42").and_then(|it| it.split_once('['));
            let ack_id = parts.expect("event with ack id").0;
            client.send(format!("43{ack_id}[\"this\"]")).await;
            ack_id.to_owned()
        };
        let send_request = json!({"broadcast": true, "event": "ask", "ack": {"timeoutMs": 15000}});
        let (response, ack_id) = tokio::join!(
            node.api_request("POST", "/api/v1/emit", send_request),
            send_ack
        );
        assert_eq!(response.1["responses"], json!(["this"]));
        assert!(ack_ids.insert(ack_id), "{ack_ids:?}");
        node.restart().await;
    }
}
