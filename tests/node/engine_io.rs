//! Engine.IO 4 wire protocol tests: every case of the official suite, plus cases that it omits.
//!
//! To run them against the reference implementation, use
//!
//! `TIDINGS_REFERENCE=1 cargo test -p tidings-tests --test node engine_io::`.
//!
//! Tests note where Tidings differs on purpose.

use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use tidings_tests::conformance::uses_reference_server;
use tidings_tests::{
    ConformanceServer, DEFAULT_TIMEOUT, EnginePollingClient, EngineWsClient, IncomingMessage,
    RawHttpClient, ServerProfile, check_latency, eventually,
};

const ENGINE_IO_PATH: &str = "/engine.io/";
const MAX_PAYLOAD_BYTES: usize = 1_000_000;
const PING_INTERVAL: Duration = Duration::from_millis(300);
const PING_TIMEOUT: Duration = Duration::from_millis(200);

/// Tolerance for the client's and server's timers starting up to one round trip apart.
const TIMER_TOLERANCE: Duration = Duration::from_millis(20);

/// Starts a server with normal timers. The official suite's short heartbeat can expire on a busy
/// machine.
async fn start_server() -> ConformanceServer {
    ConformanceServer::start(ServerProfile::SuiteWithDefaultTimeouts).await
}

/// Starts a server and opens a polling session.
async fn start_server_with_polling_session() -> (ConformanceServer, EnginePollingClient) {
    let server = start_server().await;
    let (polling, _) = EnginePollingClient::open(server.address(), ENGINE_IO_PATH).await;
    (server, polling)
}

/// Starts a server and opens a WebSocket session.
async fn start_server_with_websocket_session() -> (ConformanceServer, EngineWsClient) {
    let server = start_server().await;
    let (ws, _) = EngineWsClient::open(server.address(), ENGINE_IO_PATH).await;
    (server, ws)
}

/// Starts a server with the short timers of the official suite.
async fn start_server_with_short_timers() -> ConformanceServer {
    ConformanceServer::start(ServerProfile::OfficialSuite).await
}

mod handshake {
    use super::*;

    #[tokio::test]
    async fn polling_handshake_returns_sid_and_parameters() {
        let server = start_server_with_short_timers().await;
        let response = RawHttpClient::get(
            server.address(),
            &format!("{ENGINE_IO_PATH}?EIO=4&transport=polling"),
        )
        .await;
        assert_eq!(response.status, 200);
        assert_eq!(
            response.header("content-type"),
            Some("text/plain; charset=UTF-8")
        );
        assert_eq!(response.header("cache-control"), Some("no-store"));
        let (_, handshake) = EnginePollingClient::open(server.address(), ENGINE_IO_PATH).await;
        let keys: Vec<_> = handshake.as_object().expect("JSON object").keys().collect();
        assert_eq!(
            keys,
            [
                "sid",
                "upgrades",
                "pingInterval",
                "pingTimeout",
                "maxPayload"
            ]
        );
        assert_eq!(handshake["upgrades"], serde_json::json!(["websocket"]));
        assert_eq!(handshake["pingInterval"], 300);
        assert_eq!(handshake["pingTimeout"], 200);
        assert_eq!(handshake["maxPayload"], MAX_PAYLOAD_BYTES);
    }

    #[tokio::test]
    async fn websocket_handshake_offers_no_upgrade() {
        let server = start_server().await;
        let (_ws, handshake) = EngineWsClient::open(server.address(), ENGINE_IO_PATH).await;
        assert_eq!(handshake["upgrades"], serde_json::json!([]));
        assert_eq!(handshake["maxPayload"], MAX_PAYLOAD_BYTES);
    }

    #[tokio::test]
    async fn session_ids_are_distinct_and_unguessable() {
        let server = start_server().await;
        let mut seen = std::collections::HashSet::new();
        for _ in 0..50 {
            let (polling, _) = EnginePollingClient::open(server.address(), ENGINE_IO_PATH).await;
            assert!(
                polling.sid().len() >= 20,
                "120 bits need 20 characters: {}",
                polling.sid()
            );
            let url_safe = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
            assert!(polling.sid().chars().all(url_safe), "{}", polling.sid());
            assert!(
                seen.insert(polling.sid().to_owned()),
                "duplicate session id"
            );
        }
    }

    /// Exact body of the 400 response to an unsupported protocol version. The next four constants
    /// hold the other 400 bodies.
    const BAD_VERSION_ERROR_BODY: &str = r#"{"code":5,"message":"Unsupported protocol version"}"#;
    const UNKNOWN_TRANSPORT_ERROR_BODY: &str = r#"{"code":0,"message":"Transport unknown"}"#;
    const BAD_METHOD_ERROR_BODY: &str = r#"{"code":2,"message":"Bad handshake method"}"#;
    const BAD_REQUEST_ERROR_BODY: &str = r#"{"code":3,"message":"Bad request"}"#;
    const UNKNOWN_SESSION_ERROR_BODY: &str = r#"{"code":1,"message":"Session ID unknown"}"#;

    /// Invalid Engine.IO requests, each as method, query and expected response body.
    const REJECTED_REQUEST_CASES: [(&str, &str, &str); 12] = [
        ("GET", "transport=polling", BAD_VERSION_ERROR_BODY),
        ("GET", "EIO=abc&transport=polling", BAD_VERSION_ERROR_BODY),
        ("GET", "EIO=3&transport=polling", BAD_VERSION_ERROR_BODY),
        ("GET", "EIO=4", UNKNOWN_TRANSPORT_ERROR_BODY),
        ("GET", "EIO=4&transport=abc", UNKNOWN_TRANSPORT_ERROR_BODY),
        ("GET", "", UNKNOWN_TRANSPORT_ERROR_BODY),
        ("POST", "EIO=4&transport=polling", BAD_METHOD_ERROR_BODY),
        ("PUT", "EIO=4&transport=polling", BAD_METHOD_ERROR_BODY),
        ("DELETE", "EIO=4&transport=polling", BAD_METHOD_ERROR_BODY),
        ("GET", "EIO=4&transport=websocket", BAD_REQUEST_ERROR_BODY),
        (
            "GET",
            "EIO=4&transport=polling&sid=abc",
            UNKNOWN_SESSION_ERROR_BODY,
        ),
        (
            "POST",
            "EIO=4&transport=polling&sid=abc",
            UNKNOWN_SESSION_ERROR_BODY,
        ),
    ];

    #[tokio::test]
    async fn invalid_handshake_is_rejected_with_reason() {
        let server = start_server().await;
        for (method, query, body) in REJECTED_REQUEST_CASES {
            let target = format!("{ENGINE_IO_PATH}?{query}");
            let response = RawHttpClient::request_on_new_connection(
                server.address(),
                method,
                &target,
                &[],
                b"",
            )
            .await;
            assert_eq!(response.text(), body, "{method} {target}");
            assert_eq!(response.status, 400, "{method} {target}");
            let content_type = response.header("content-type");
            assert_eq!(content_type, Some("application/json"), "{method} {target}");
        }
    }

    const REJECTED_UPGRADE_CASES: [(&str, &str); 5] = [
        ("transport=websocket", "Unsupported protocol version"),
        (
            "EIO=abc&transport=websocket",
            "Unsupported protocol version",
        ),
        ("EIO=4", "Transport unknown"),
        ("EIO=4&transport=abc", "Transport unknown"),
        ("EIO=4&transport=websocket&sid=abc", "Session ID unknown"),
    ];

    #[tokio::test]
    async fn invalid_upgrade_is_rejected_with_reason() {
        let server = start_server().await;
        for (query, message) in REJECTED_UPGRADE_CASES {
            let mut http = RawHttpClient::connect(server.address()).await;
            let headers = [
                ("Connection", "Upgrade"),
                ("Upgrade", "websocket"),
                ("Sec-WebSocket-Version", "13"),
                ("Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ=="),
            ];
            let response = http
                .request("GET", &format!("{ENGINE_IO_PATH}?{query}"), &headers, b"")
                .await;
            if uses_reference_server() && message == "Unsupported protocol version" {
                // The reference accepts the WebSocket and closes it immediately.
                assert_eq!(response.status, 101, "{query}");
                continue;
            }
            assert_eq!(response.status_line, "HTTP/1.1 400 Bad Request", "{query}");
            assert_eq!(response.header("connection"), Some("close"), "{query}");
            assert_eq!(
                response.header("content-type"),
                Some("text/html"),
                "{query}"
            );
            assert_eq!(response.text(), message, "{query}");
            assert!(http.wait_for_close().await);
        }
    }

    #[tokio::test]
    async fn websocket_sid_is_rejected_for_polling() {
        let server = start_server().await;
        let (mut ws, handshake) = EngineWsClient::open(server.address(), ENGINE_IO_PATH).await;
        let sid = handshake["sid"].as_str().expect("a sid");
        let target = format!("{ENGINE_IO_PATH}?EIO=4&transport=polling&sid={sid}");
        let response = RawHttpClient::get(server.address(), &target).await;
        let actual = (response.status, response.text());
        assert_eq!(actual, (400, r#"{"code":3,"message":"Bad request"}"#));
        ws.send_and_assert_reply("4still here", "4still here").await;
    }
}

mod messages {
    use super::*;

    #[tokio::test]
    async fn message_is_echoed_over_polling() {
        let (_server, polling) = start_server_with_polling_session().await;
        let posted = polling.post("4hello").await;
        assert_eq!((posted.status, posted.text()), (200, "ok"));
        assert_eq!(posted.header("content-type"), Some("text/html"));
        assert_eq!(posted.header("cache-control"), Some("no-store"));
        assert_eq!(polling.poll().await, ["4hello"]);
    }

    #[tokio::test]
    async fn payload_is_echoed_in_one_response_in_order() {
        let (_server, polling) = start_server_with_polling_session().await;
        polling.send(&["4test1", "4test2", "4test3"]).await;
        assert_eq!(polling.poll().await, ["4test1", "4test2", "4test3"]);
    }

    #[tokio::test]
    async fn binary_is_base64_encoded_over_polling() {
        let (_server, polling) = start_server_with_polling_session().await;
        let encoded = format!("b{}", BASE64.encode([0, 1, 2, 255]));
        polling.send(&["4hello", &encoded, "4"]).await;
        assert_eq!(polling.poll().await, ["4hello", encoded.as_str(), "4"]);
    }

    #[tokio::test]
    async fn special_characters_are_preserved() {
        let server = start_server().await;
        let text = "4é € 😀 \u{2028} \u{0} \" \\ \u{7f}";
        let (polling, _) = EnginePollingClient::open(server.address(), ENGINE_IO_PATH).await;
        polling.send(&[text]).await;
        assert_eq!(polling.poll().await, [text]);
        let (mut ws, _) = EngineWsClient::open(server.address(), ENGINE_IO_PATH).await;
        ws.send(text).await;
        assert_eq!(ws.recv_text_skipping_pings().await, text);
    }

    #[tokio::test]
    async fn message_completes_pending_poll() {
        let (_server, polling) = start_server_with_polling_session().await;
        let mut waiting = polling.start_pending_poll().await;
        polling.send(&["4late"]).await;
        let response = waiting
            .read_response_with_timeout()
            .await
            .expect("the poll is answered");
        assert_eq!(response.text(), "4late");
    }

    #[tokio::test]
    async fn poll_returns_at_most_sixteen_packets() {
        let (_server, polling) = start_server_with_polling_session().await;
        let sent: Vec<String> = (0..40).map(|n| format!("4m{n}")).collect();
        polling
            .send(&sent.iter().map(String::as_str).collect::<Vec<_>>())
            .await;
        let mut got = Vec::new();
        while got.len() < sent.len() {
            let packets = polling.poll().await;
            let limit = if uses_reference_server() { 40 } else { 16 };
            assert!(
                packets.len() <= limit,
                "{} packets in one response",
                packets.len()
            );
            got.extend(packets.into_iter().filter(|packet| packet != "2"));
        }
        assert_eq!(got, sent);
    }

    /// Checks that one poll returns all queued packets to a JavaScript client. engine.io-client has
    /// no limit on packets per payload (see `decodePayload` in its parser).
    #[tokio::test]
    async fn poll_returns_all_packets_to_javascript_clients() {
        let server = start_server().await;
        let browser = ("Accept-Language", "de");
        let node = ("User-Agent", "node-XMLHttpRequest");
        let sent: Vec<String> = (0..40).map(|n| format!("4m{n}")).collect();
        for client in [browser, node] {
            let (polling, _) =
                EnginePollingClient::open_with_headers(server.address(), ENGINE_IO_PATH, &[client])
                    .await;
            polling
                .send(&sent.iter().map(String::as_str).collect::<Vec<_>>())
                .await;
            assert_eq!(polling.poll().await, sent);
        }
    }

    #[tokio::test]
    async fn message_is_echoed_over_websocket() {
        let (_server, mut ws) = start_server_with_websocket_session().await;
        ws.send_and_assert_reply("4hello", "4hello").await;
        ws.send_binary(vec![1, 2, 3, 4]).await;
        assert_eq!(ws.recv_binary().await[..], [1, 2, 3, 4]);
    }

    #[tokio::test]
    async fn message_burst_is_echoed_in_order() {
        let (_server, mut ws) = start_server_with_websocket_session().await;
        for n in 0..500 {
            ws.send(format!("4{n}")).await;
        }
        for n in 0..500 {
            assert_eq!(ws.recv_text_skipping_pings().await, format!("4{n}"));
        }
    }
}

mod bad_packets {
    use super::*;

    #[tokio::test]
    async fn bad_packet_ends_polling_session() {
        let server = start_server().await;
        for packet in ["abc", "7", "4ok\u{1e}x", "\u{1e}", "2"] {
            let (polling, _) = EnginePollingClient::open(server.address(), ENGINE_IO_PATH).await;
            let posted = polling.post(packet).await;
            // The packet may be validated before or after the POST is answered. Either way the
            // session ends.
            assert!(matches!(posted.status, 200 | 400), "{packet:?}: {posted:?}");
            assert_eq!(polling.get().await.status, 400, "{packet:?}");
        }
    }

    #[tokio::test]
    async fn bad_packet_ends_websocket_session() {
        let server = start_server().await;
        for packet in ["abc", "7", "", "2", "\u{1e}"] {
            let (mut ws, _) = EngineWsClient::open(server.address(), ENGINE_IO_PATH).await;
            ws.send(packet).await;
            ws.wait_for_close().await;
        }
        let (mut ws, _) = EngineWsClient::open(server.address(), ENGINE_IO_PATH).await;
        ws.send_and_assert_reply("4others go on", "4others go on")
            .await;
    }

    #[tokio::test]
    async fn invalid_base64_does_not_affect_other_sessions() {
        let (server, polling) = start_server_with_polling_session().await;
        polling.post("b%%%").await;
        let (other, _) = EnginePollingClient::open(server.address(), ENGINE_IO_PATH).await;
        other.send(&["4fine"]).await;
        assert_eq!(other.poll().await, ["4fine"]);
    }
}

mod polls {
    use super::*;

    #[tokio::test]
    async fn overlapping_polls_end_session() {
        let (_server, polling) = start_server_with_polling_session().await;
        // Either may reach the session first.
        let (one, other) = tokio::join!(polling.get(), polling.get());
        let mut responses = [one, other];
        responses.sort_by_key(|response| response.status);
        let [first, second] = responses;
        assert!(matches!(second.status, 400 | 500), "{second:?}");
        assert_eq!((first.status, first.text()), (200, "1"));
        assert_eq!(polling.get().await.status, 400);
    }

    #[tokio::test]
    async fn cancelled_poll_ends_session() {
        let server = start_server().await;
        // A client cannot tell when its poll has reached the session, and cancelling earlier has no
        // effect. Retry with a new session and a longer delay.
        let mut delay = Duration::from_millis(30);
        loop {
            let (polling, _) = EnginePollingClient::open(server.address(), ENGINE_IO_PATH).await;
            let waiting = polling.start_pending_poll().await;
            tokio::time::sleep(delay).await;
            drop(waiting);
            tokio::time::sleep(delay).await;
            // Probe with a POST, since a GET would also be rejected for overlapping the first.
            if polling.post("4a").await.status == 400 {
                assert_eq!(polling.get().await.status, 400);
                break;
            }
            delay *= 2;
            assert!(
                delay < DEFAULT_TIMEOUT / 4,
                "no cancelled poll ended its session"
            );
        }
    }

    #[tokio::test]
    async fn pending_poll_gets_noop_when_client_closes() {
        let server = start_server().await;
        // A poll that arrives after the close is rejected. In that case retry with a longer delay.
        let mut delay = Duration::from_millis(30);
        loop {
            let (polling, _) = EnginePollingClient::open(server.address(), ENGINE_IO_PATH).await;
            let mut waiting = polling.start_pending_poll().await;
            tokio::time::sleep(delay).await;
            polling.send(&["1"]).await;
            let response = waiting
                .read_response_with_timeout()
                .await
                .expect("the poll is answered");
            assert_eq!(polling.get().await.status, 400);
            if response.status != 400 {
                assert_eq!((response.status, response.text()), (200, "6"));
                break;
            }
            delay *= 2;
            assert!(delay < DEFAULT_TIMEOUT / 4, "every poll was refused");
        }
    }

    #[tokio::test]
    async fn polls_and_posts_can_share_one_connection() {
        let (server, polling) = start_server_with_polling_session().await;
        let mut http = RawHttpClient::connect(server.address()).await;
        let target = polling.path_and_query();
        for n in 0..5 {
            let body = format!("4{n}");
            let posted = http.request("POST", &target, &[], body.as_bytes()).await;
            assert_eq!(posted.text(), "ok");
            let polled = http.request("GET", &target, &[], b"").await;
            assert_eq!(polled.text(), body);
        }
    }
}

mod heartbeat {
    use super::*;

    #[tokio::test]
    async fn polling_pings_respect_interval() {
        let server = ConformanceServer::start(ServerProfile::SuiteWithFastPings).await;
        let start = Instant::now();
        let (polling, _) = EnginePollingClient::open(server.address(), ENGINE_IO_PATH).await;
        for n in 1..=3 {
            assert_eq!(polling.poll().await, ["2"]);
            assert!(
                start.elapsed() + TIMER_TOLERANCE >= PING_INTERVAL * n,
                "ping {n} came early"
            );
            polling.send(&["3"]).await;
        }
    }

    #[tokio::test]
    async fn websocket_pings_respect_interval() {
        let server = ConformanceServer::start(ServerProfile::SuiteWithFastPings).await;
        let start = Instant::now();
        let (mut ws, _) = EngineWsClient::open(server.address(), ENGINE_IO_PATH).await;
        for n in 1..=3 {
            assert_eq!(ws.recv_text().await, "2");
            assert!(
                start.elapsed() + TIMER_TOLERANCE >= PING_INTERVAL * n,
                "ping {n} came early"
            );
            ws.send("3").await;
        }
    }

    #[tokio::test]
    async fn missing_pong_ends_polling_session() {
        let server = start_server_with_short_timers().await;
        // Repeat only an attempt that was held up until the session had already timed out.
        eventually("a session ends at its ping timeout", async || {
            let start = Instant::now();
            let (polling, _) = EnginePollingClient::open(server.address(), ENGINE_IO_PATH).await;
            let ping = polling.get().await;
            if (ping.status, ping.text()) != (200, "2") {
                let was_held_up = start.elapsed() + TIMER_TOLERANCE >= PING_INTERVAL + PING_TIMEOUT;
                assert!(was_held_up, "expected a ping, got {ping:?}");
                return false;
            }
            tokio::time::sleep(PING_TIMEOUT + Duration::from_millis(60)).await;
            let overdue_at = Instant::now();
            let mut response = polling.get().await;
            if response.status == 200 {
                // The server's timer was late, and this poll waited for it.
                response = polling.get().await;
            }
            assert_eq!(response.status, 400);
            check_latency(overdue_at.elapsed(), Duration::from_millis(100));
            true
        })
        .await;
    }

    #[tokio::test]
    async fn missing_pong_ends_websocket_after_interval_plus_timeout() {
        let server = start_server_with_short_timers().await;
        let start = Instant::now();
        let (mut ws, _) = EngineWsClient::open(server.address(), ENGINE_IO_PATH).await;
        ws.wait_for_close().await;
        let took = start.elapsed();
        assert!(
            took + TIMER_TOLERANCE >= PING_INTERVAL + PING_TIMEOUT,
            "closed after {took:?}"
        );
        check_latency(took, 2 * (PING_INTERVAL + PING_TIMEOUT));
    }

    #[tokio::test]
    async fn pongs_keep_session_alive() {
        let server = start_server_with_short_timers().await;
        eventually("a session survives five pings", async || {
            let mut previous_pong_at = Instant::now();
            let (mut ws, _) = EngineWsClient::open(server.address(), ENGINE_IO_PATH).await;
            for _ in 0..5 {
                let ping = ws.recv().await;
                let pong_at = Instant::now();
                if ping == IncomingMessage::Text("2".to_owned()) {
                    ws.send("3").await;
                }
                // Repeat only an attempt whose pong was late, which rightly ends the session.
                if previous_pong_at.elapsed() >= PING_INTERVAL + PING_TIMEOUT / 2 {
                    return false;
                }
                assert_eq!(ping, IncomingMessage::Text("2".to_owned()));
                previous_pong_at = pong_at;
            }
            ws.send("4alive").await;
            while ws.recv_text().await != "4alive" {
                ws.send("3").await;
            }
            true
        })
        .await;
    }
}

mod close {
    use super::*;

    #[tokio::test]
    async fn close_packet_ends_websocket() {
        // The reference ignores the close packet and waits for the heartbeat to time out.
        if uses_reference_server() {
            return;
        }
        let server = start_server().await;
        let (mut ws, handshake) = EngineWsClient::open(server.address(), ENGINE_IO_PATH).await;
        ws.send("1").await;
        ws.wait_for_close().await;
        let query = format!(
            "EIO=4&transport=polling&sid={}",
            handshake["sid"].as_str().unwrap()
        );
        let gone = RawHttpClient::get(server.address(), &format!("{ENGINE_IO_PATH}?{query}")).await;
        assert_eq!(gone.text(), r#"{"code":1,"message":"Session ID unknown"}"#);
    }

    #[tokio::test]
    async fn dropped_connection_ends_session() {
        let server = start_server().await;
        let (ws, handshake) = EngineWsClient::open(server.address(), ENGINE_IO_PATH).await;
        let target = format!(
            "{ENGINE_IO_PATH}?EIO=4&transport=polling&sid={}",
            handshake["sid"].as_str().expect("a sid")
        );
        ws.drop_connection();
        eventually("the session is removed", async || {
            RawHttpClient::get(server.address(), &target)
                .await
                .text()
                .contains("Session ID unknown")
        })
        .await;
    }
}

mod payload {
    use super::*;

    #[tokio::test]
    async fn oversized_payload_is_rejected_over_polling() {
        let (_server, polling) = start_server_with_polling_session().await;
        let body = format!("4{}", "a".repeat(MAX_PAYLOAD_BYTES));
        assert_eq!(polling.post(body).await.status, 413);
    }

    #[tokio::test]
    async fn max_payload_is_accepted_over_polling() {
        let (_server, polling) = start_server_with_polling_session().await;
        let body = format!("4{}", "a".repeat(MAX_PAYLOAD_BYTES - 1));
        polling.send(&[&body]).await;
        assert!(polling.poll().await.contains(&body));
    }

    #[tokio::test]
    async fn max_payload_is_accepted_over_websocket() {
        let (_server, mut ws) = start_server_with_websocket_session().await;
        let text = format!("4{}", "a".repeat(MAX_PAYLOAD_BYTES - 1));
        ws.send(text.as_str()).await;
        assert!(
            ws.recv_text_skipping_pings().await == text,
            "the echoed message differs"
        );
    }

    #[tokio::test]
    async fn oversized_payload_closes_websocket_with_1009() {
        let (_server, mut ws) = start_server_with_websocket_session().await;
        ws.send_binary(vec![0; MAX_PAYLOAD_BYTES + 1]).await;
        // The TCP reset caused by unread bytes may overtake the close frame.
        if let Some((code, _)) = ws.wait_for_close().await {
            assert_eq!(code, 1009);
        }
    }
}

mod upgrade {
    use super::*;

    async fn open_websocket_and_probe(
        server: &ConformanceServer,
        polling: &EnginePollingClient,
    ) -> EngineWsClient {
        let mut ws =
            EngineWsClient::connect(server.address(), ENGINE_IO_PATH, &polling.upgrade_query())
                .await;
        ws.send("2probe").await;
        assert_eq!(ws.recv_text().await, "3probe");
        ws
    }

    async fn open_and_upgrade_session(
        server: &ConformanceServer,
    ) -> (EnginePollingClient, EngineWsClient) {
        let (polling, _) = EnginePollingClient::open(server.address(), ENGINE_IO_PATH).await;
        let mut ws = open_websocket_and_probe(server, &polling).await;
        assert_eq!(polling.poll().await, ["6"]);
        ws.send("5").await;
        (polling, ws)
    }

    #[tokio::test]
    async fn upgrade_moves_session_to_websocket() {
        let server = start_server().await;
        let (_, mut ws) = open_and_upgrade_session(&server).await;
        ws.send_and_assert_reply("4hello", "4hello").await;
    }

    #[tokio::test]
    async fn upgrade_releases_pending_poll() {
        let (server, polling) = start_server_with_polling_session().await;
        let mut waiting = polling.start_pending_poll().await;
        tokio::time::sleep(Duration::from_millis(30)).await;
        let mut ws = open_websocket_and_probe(&server, &polling).await;
        let released = waiting
            .read_response_with_timeout()
            .await
            .expect("the poll is answered");
        assert_eq!(released.text(), "6");
        ws.send("5").await;
        ws.send_and_assert_reply("4hello", "4hello").await;
    }

    #[tokio::test]
    async fn upgrade_preserves_earlier_messages_in_order() {
        let (server, polling) = start_server_with_polling_session().await;
        let mut ws = open_websocket_and_probe(&server, &polling).await;
        polling.send(&["4one", "4two"]).await;
        let polled = polling.poll().await;
        ws.send("5").await;
        ws.send("4three").await;
        let mut got: Vec<String> = polled.into_iter().filter(|p| p.starts_with('4')).collect();
        while got.len() < 3 {
            got.push(ws.recv_text_skipping_pings().await);
        }
        assert_eq!(got, ["4one", "4two", "4three"]);
    }

    #[tokio::test]
    async fn polling_is_rejected_after_upgrade() {
        let server = start_server().await;
        let (polling, mut ws) = open_and_upgrade_session(&server).await;
        ws.send_and_assert_reply("4after", "4after").await;
        assert_eq!(polling.get().await.status, 400);
        ws.send_and_assert_reply("4hello", "4hello").await;
    }

    #[tokio::test]
    async fn second_upgrade_is_rejected() {
        let server = start_server().await;
        let (polling, mut ws) = open_and_upgrade_session(&server).await;
        ws.send_and_assert_reply("4after", "4after").await;
        let query = polling.upgrade_query();
        if let Ok(mut second) =
            EngineWsClient::try_connect(server.address(), ENGINE_IO_PATH, &query, &[]).await
        {
            assert!(matches!(second.recv().await, IncomingMessage::Closed(_)));
        }
        ws.send_and_assert_reply("4hello", "4hello").await;
    }

    #[tokio::test]
    async fn aborted_upgrade_leaves_polling_intact() {
        let (server, polling) = start_server_with_polling_session().await;
        let ws = open_websocket_and_probe(&server, &polling).await;
        ws.drop_connection();
        polling.send(&["4still polling"]).await;
        let mut got = Vec::new();
        while !got.contains(&"4still polling".to_owned()) {
            got.extend(polling.poll().await);
        }
    }

    #[tokio::test]
    async fn upgrade_is_closed_if_message_precedes_probe() {
        let (server, polling) = start_server_with_polling_session().await;
        let mut ws =
            EngineWsClient::connect(server.address(), ENGINE_IO_PATH, &polling.upgrade_query())
                .await;
        ws.send("4hello").await;
        ws.wait_for_close().await;
        polling.send(&["4polling"]).await;
        assert!(polling.poll().await.contains(&"4polling".to_owned()));
    }
}
