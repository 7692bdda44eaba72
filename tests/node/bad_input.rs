//! Tests that malformed HTTP, API and Socket.IO input is rejected without affecting other clients.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_tests::node::API_KEY;
use tidings_tests::sio::DisconnectKind;
use tidings_tests::{
    EnginePollingClient, IncomingMessage, NodeBuilder, RawHttpClient, RunningNode,
};

/// Asserts that the node still accepts clients and emits.
async fn assert_node_still_serves(node: &RunningNode) {
    let mut client = node.connect_with_new_session("witness").await;
    node.emit(json!({"user": "witness", "event": "still", "args": [1]}))
        .await;
    client.expect_event("still").await;
}

/// Returns deterministic pseudo-random bytes (xorshift).
fn pseudo_random_bytes(seed: u64, len: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()[3]
    };
    (0..len).map(|_| next()).collect()
}

mod http {
    use super::*;

    #[tokio::test]
    async fn random_bytes_are_rejected_by_both_listeners() {
        let node = NodeBuilder::new().start().await;
        for address in [node.public_address(), node.private_address()] {
            for seed in 0..20 {
                let mut http = RawHttpClient::connect(address).await;
                let _ = http.send_bytes(&pseudo_random_bytes(seed, 2000)).await;
                let _ = http.send_bytes(b"\r\n\r\n").await;
                if let Ok(response) = http.read_response_with_timeout().await {
                    assert!((400..500).contains(&response.status), "{response:?}");
                }
            }
        }
        assert_node_still_serves(&node).await;
    }

    #[tokio::test]
    async fn malformed_request_head_is_rejected() {
        let node = NodeBuilder::new().start().await;
        for head in [
            "GET\r\n\r\n",
            "GET / HTTP/9.9\r\n\r\n",
            "GET /\0 HTTP/1.1\r\nHost: x\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: x\r\nBad Header: y\r\n\r\n",
            "POST /socket.io/?EIO=4&transport=polling&sid=x HTTP/1.1\r\nHost: x\r\n\
             Content-Length: 5\r\nContent-Length: 6\r\n\r\nhello",
            "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: -1\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\
             Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        ] {
            for address in [node.public_address(), node.private_address()] {
                let mut http = RawHttpClient::connect(address).await;
                http.send_bytes(head.as_bytes())
                    .await
                    .expect("send request");
                if let Ok(response) = http.read_response_with_timeout().await {
                    assert!(
                        (400..600).contains(&response.status),
                        "{head:?}: {response:?}"
                    );
                }
            }
        }
        assert_node_still_serves(&node).await;
    }

    #[tokio::test]
    async fn oversized_request_head_is_rejected() {
        let node = NodeBuilder::new()
            .with_setting("limits.header", "8KiB")
            .start()
            .await;
        let long = "a".repeat(200 * 1024);
        for address in [node.public_address(), node.private_address()] {
            let headers = [("X-Long", long.as_str())];
            let mut http = RawHttpClient::connect(address).await;
            // The node may close the connection before reading the whole head, so the response can
            // be lost.
            if let Ok(response) = http.try_request("GET", "/health", &headers, b"").await {
                assert_eq!(response.status, 431, "{address}");
            }
        }
        assert_node_still_serves(&node).await;
    }

    #[tokio::test]
    async fn incomplete_request_times_out() {
        let node = NodeBuilder::new()
            .with_setting("auth.mode", "none")
            .start()
            .await;
        let mut silent = RawHttpClient::connect(node.public_address()).await;
        // A client gets 15 s in total to send its request head, however it spreads the bytes.
        let timeout = Duration::from_secs(20);
        let slow = async |delay| {
            let mut http = RawHttpClient::connect(node.public_address()).await;
            tokio::time::sleep(delay).await;
            let part = b"GET /health HTTP/1.1\r\nHost";
            http.send_bytes(part).await.expect("send request");
            http.wait_for_close_within(timeout - delay).await
        };
        // A complete request, such as a long poll, may stay open beyond that timeout.
        let (session, _) = EnginePollingClient::open(node.public_address(), "/socket.io/").await;
        session.send(&["40"]).await;
        assert!(session.poll().await[0].starts_with("40"));
        let waiting = async {
            let mut poll = session.start_pending_poll().await;
            tokio::time::sleep(Duration::from_secs(17)).await;
            node.emit(json!({"broadcast": true, "event": "e"})).await;
            let response = poll
                .read_response_with_timeout()
                .await
                .expect("long poll outlives the header timeout");
            assert!(response.text().starts_with("42[\"e\""), "{response:?}");
        };
        tokio::join!(
            silent.wait_for_close_within(timeout),
            slow(Duration::ZERO),
            slow(Duration::from_secs(8)),
            waiting
        );
        assert_node_still_serves(&node).await;
    }
}

mod api {
    use super::*;

    /// Method and path of every route that takes a body.
    const ROUTES_WITH_BODY: [(&str, &str); 14] = [
        ("POST", "/api/v1/emit"),
        ("POST", "/api/v1/emit/batch"),
        ("POST", "/api/v1/sessions"),
        ("POST", "/api/v1/users/a/portfolio"),
        ("POST", "/api/v1/users/a/trades/executed"),
        ("POST", "/api/v1/users/a/trades/failed"),
        ("POST", "/api/v1/quotes/AAPL"),
        ("POST", "/api/v1/users/a/quotes/AAPL"),
        ("POST", "/api/v1/rooms/r/join"),
        ("POST", "/api/v1/rooms/r/leave"),
        ("POST", "/auth/login"),
        ("POST", "/api/v1/quotes/no%20symbol"),
        ("POST", "/api/v1/users/%00/portfolio"),
        ("POST", "/api/v1/rooms/%ff/join"),
    ];

    #[tokio::test]
    async fn invalid_json_is_rejected_on_every_route() {
        let node = NodeBuilder::new()
            .with_setting("limits.logins_per_minute_per_ip", 0)
            .start()
            .await;
        let key = format!("Bearer {API_KEY}");
        let deep = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
        for (method, path) in ROUTES_WITH_BODY {
            let address = if path.starts_with("/auth") {
                node.public_address()
            } else {
                node.private_address()
            };
            for body in [
                &b""[..],
                b"{",
                b"nonsense",
                b"\"\xff\xfe\"",
                b"{\"a\":1}{\"b\":2}",
                b"{\"a\":1,\"a\":2",
                &pseudo_random_bytes(7, 500),
                deep.as_bytes(),
            ] {
                let headers = [
                    ("Authorization", key.as_str()),
                    ("Content-Type", "application/json"),
                ];
                let response =
                    RawHttpClient::request_on_new_connection(address, method, path, &headers, body)
                        .await;
                if body == deep.as_bytes() {
                    // Deep nesting is valid JSON and some routes accept it. It must not overflow
                    // the stack.
                    assert!(response.status < 500, "{path}: {}", response.text());
                    continue;
                }
                assert!(
                    matches!(response.status, 400 | 404 | 413 | 422),
                    "{path}: {} {}",
                    response.status,
                    response.text()
                );
                let code = &response.json()["error"]["code"];
                assert!(code.is_string(), "{path}: {}", response.text());
            }
        }
        assert_node_still_serves(&node).await;
    }

    #[tokio::test]
    async fn unknown_paths_and_methods_return_error_codes() {
        let node = NodeBuilder::new().start().await;
        for (method, path, status) in [
            ("GET", "/api/v1/nothing", 404),
            ("GET", "/api/v1/../../etc/passwd", 404),
            ("DELETE", "/api/v1/emit", 405),
            ("GET", "/api/v1/sessions/nobodys", 404),
            ("DELETE", "/api/v1/sessions/nobodys", 404),
            ("POST", "/api/v1/sockets/nobody/disconnect", 404),
        ] {
            let (actual, response) = node.api_request(method, path, Value::Null).await;
            assert_eq!(actual, status, "{method} {path}: {response}");
            assert!(
                response["error"]["code"].is_string(),
                "{method} {path}: {response}"
            );
        }
        for query in ["limit=0", "limit=x", "limit=99999999999", "after=%ff"] {
            let (status, response) = node
                .api_request("GET", &format!("/api/v1/rooms?{query}"), Value::Null)
                .await;
            assert!(matches!(status, 200 | 400), "{query}: {status} {response}");
        }
        assert_node_still_serves(&node).await;
    }
}

mod packets {
    use super::*;

    #[tokio::test]
    async fn random_packets_close_only_their_connection() {
        let node = NodeBuilder::new().start().await;
        let session = node.create_session("alice").await;
        for seed in 0..40 {
            let mut ws = node
                .client_builder()
                .open_engine_connection()
                .await
                .expect("Engine.IO handshake");
            ws.send(format!("40{}", session.auth_payload())).await;
            ws.recv_text().await;
            let bytes = pseudo_random_bytes(seed, 300);
            let text: String = bytes.iter().map(|&b| char::from(b)).collect();
            ws.send(format!("4{text}")).await;
            ws.send_binary(bytes).await;
            ws.wait_for_close().await;
        }
        assert_node_still_serves(&node).await;
    }

    #[tokio::test]
    async fn packets_before_connect_do_no_harm() {
        let node = NodeBuilder::new().start().await;
        for packet in [r#"42["subscribe:trades"]"#, "41", r#"430["x"]"#, "45", "4"] {
            let mut ws = node
                .client_builder()
                .open_engine_connection()
                .await
                .expect("Engine.IO handshake");
            ws.send(packet).await;
            assert!(
                matches!(
                    ws.recv().await,
                    IncomingMessage::Closed(_) | IncomingMessage::Text(_)
                ),
                "{packet}"
            );
        }
        assert_node_still_serves(&node).await;
    }

    #[tokio::test]
    async fn subscriptions_with_arbitrary_arguments_are_acked() {
        let node = NodeBuilder::new()
            .with_setting("limits.events_per_minute_per_user", 0)
            .start()
            .await;
        let mut client = node.connect_with_new_session("alice").await;
        for args in [
            json!([null]),
            json!([1]),
            json!(["text"]),
            json!([[]]),
            json!([{"symbols": {"a": 1}}]),
            json!([{"symbols": [null, [], {}, "é", "a".repeat(10_000)]}]),
            json!([{"symbol": "A", "symbols": ["A"]}]),
            json!([{}, {}, {}]),
            json!([{"__proto__": {"user": "bob"}, "constructor": 1}]),
        ] {
            for name in [
                "subscribe:watchlist",
                "unsubscribe:watchlist",
                "subscribe:portfolio",
            ] {
                let response = client.emit_with_ack(name, args.clone()).await;
                assert!(
                    response[0]["ok"].is_boolean(),
                    "{name} {args}: {response:?}"
                );
            }
        }
        let many: Vec<String> = (0..5000).map(|n| format!("S{n}")).collect();
        let response = client
            .emit_and_await_reply("subscribe:watchlist", json!({"symbols": many}))
            .await;
        assert_eq!(response["ok"], false, "{response}");
    }

    #[tokio::test]
    async fn oversized_payload_closes_connection() {
        let node = NodeBuilder::new()
            .with_setting("limits.payload", "10KB")
            .start()
            .await;
        let mut client = node.connect_with_new_session("alice").await;
        client
            .emit(
                "subscribe:watchlist",
                json!([{"symbols": ["A".repeat(20_000)]}]),
            )
            .await;
        assert!(matches!(
            client.wait_for_disconnect().await,
            DisconnectKind::TransportClosed(_)
        ));
        assert_node_still_serves(&node).await;
    }
}
