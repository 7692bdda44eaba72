//! Tests for the emit API: targets, acknowledgements, idempotency, batches, streams and errors.

use serde_json::{Value, json};
use tidings_harness::node::API_KEY;
use tidings_harness::{
    EXPECT_NOTHING_DURATION, EnginePollingClient, EngineWsClient, NodeBuilder, RawHttpClient,
    RunningNode, SioClient,
};

async fn join_socket_to_room(node: &RunningNode, socket: &SioClient, room: &str) {
    let sockets = json!({"sockets": [socket.sid()]});
    node.api_post(&format!("rooms/{room}/join"), sockets).await;
}

mod targets {
    use super::*;

    #[tokio::test]
    async fn emit_targets_rooms_users_or_everyone() {
        let node = NodeBuilder::new().start().await;
        let mut alice = node.connect_with_new_session("alice").await;
        let mut bob = node.connect_with_new_session("bob").await;
        join_socket_to_room(&node, &alice, "news").await;
        join_socket_to_room(&node, &bob, "sport").await;
        for (target, to_alice, to_bob) in [
            (json!({"room": "news"}), true, false),
            (json!({"rooms": ["news", "sport"]}), true, true),
            (json!({"user": "bob"}), false, true),
            (json!({"users": ["alice", "bob"]}), true, true),
            (json!({"broadcast": true}), true, true),
            (json!({"room": "empty"}), false, false),
        ] {
            let mut emit = target.clone();
            emit["event"] = json!("e");
            emit["data"] = target.clone();
            let response = node.emit(emit).await;
            assert!(response["id"].is_string(), "{response}");
            if to_alice {
                assert_eq!(alice.expect_event("e").await.args[0], target);
            }
            if to_bob {
                assert_eq!(bob.expect_event("e").await.args[0], target);
            }
        }
        alice.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
        bob.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
    }

    #[tokio::test]
    async fn socket_in_several_target_rooms_gets_event_once() {
        let node = NodeBuilder::new().start().await;
        let mut alice = node.connect_with_new_session("alice").await;
        join_socket_to_room(&node, &alice, "one").await;
        join_socket_to_room(&node, &alice, "two").await;
        let rooms = json!(["one", "two", "user:alice"]);
        node.emit(json!({"rooms": rooms, "event": "e", "args": [1]}))
            .await;
        alice.expect_event("e").await;
        alice.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
    }

    #[tokio::test]
    async fn except_field_excludes_rooms_and_sockets() {
        let node = NodeBuilder::new().start().await;
        let mut alice = node.connect_with_new_session("alice").await;
        let mut bob = node.connect_with_new_session("bob").await;
        for except in [json!(["user:bob"]), json!([bob.sid()])] {
            let emit = json!({"broadcast": true, "except": except, "event": "e", "args": [1]});
            node.emit(emit).await;
            alice.expect_event("e").await;
        }
        bob.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
    }

    #[tokio::test]
    async fn emit_can_target_another_namespace() {
        let node = NodeBuilder::new()
            .toml_tables("[[namespaces]]\nname = \"/\"\n[[namespaces]]\nname = \"/admin\"")
            .start()
            .await;
        let session = node.create_session("alice").await;
        let mut main = node.connect_client(&session).await;
        let mut admin = node
            .client_builder()
            .namespace("/admin")
            .auth(session.auth_payload())
            .connect()
            .await
            .expect("the namespace is configured");
        node.emit(json!({"user": "alice", "namespace": "/admin", "event": "e", "args": [1]}))
            .await;
        admin.expect_event("e").await;
        main.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
    }
}

mod arguments {
    use super::*;

    #[tokio::test]
    async fn data_field_is_one_argument_and_args_field_is_a_list() {
        let node = NodeBuilder::new().start().await;
        let mut alice = node.connect_with_new_session("alice").await;
        for (given, args) in [
            (
                json!({"data": {"z": 1, "a": [true, null]}}),
                vec![json!({"z": 1, "a": [true, null]})],
            ),
            (json!({"data": [1, 2]}), vec![json!([1, 2])]),
            (
                json!({"args": [1, "two", {"three": 3}]}),
                vec![json!(1), json!("two"), json!({"three": 3})],
            ),
            (json!({"args": []}), vec![]),
        ] {
            let mut emit = given.clone();
            emit["user"] = json!("alice");
            emit["event"] = json!("e");
            node.emit(emit).await;
            let event = alice.expect_event("e").await;
            assert_eq!(event.args[..args.len()], args[..], "{given}");
        }
    }

    #[tokio::test]
    async fn sequential_emits_keep_their_order() {
        let node = NodeBuilder::new().start().await;
        let mut alice = node.connect_with_new_session("alice").await;
        for n in 0..200 {
            node.emit(json!({"user": "alice", "event": "e", "args": [n]}))
                .await;
        }
        for n in 0..200 {
            assert_eq!(alice.expect_event("e").await.args[0], n);
        }
    }

    #[tokio::test]
    async fn numbers_and_key_order_are_preserved() {
        let node = NodeBuilder::new().start().await;
        let session = node.create_session("alice").await;
        let mut ws = node
            .client_builder()
            .open_engine_connection()
            .await
            .expect("Engine.IO handshake");
        ws.send(format!("40{}", session.auth_payload())).await;
        ws.recv_text().await;
        let data = r#"{"price":12345678901234567890.10,"b":1e400,"a":"\u00e9"}"#;
        let body = format!(r#"{{"user":"alice","event":"e","data":{data}}}"#);
        let response = node
            .request_with_api_key(API_KEY, "POST", "/api/v1/emit", &body)
            .await;
        assert_eq!(response.status, 202, "{}", response.text());
        let packet = ws.recv_text_skipping_pings().await;
        assert!(packet.starts_with(&format!(r#"42["e",{data}"#)), "{packet}");
    }
}

mod acknowledgements {
    use super::*;

    #[tokio::test]
    async fn acks_are_collected_and_missing_sockets_listed() {
        let node = NodeBuilder::new().start().await;
        let mut alice = node.connect_with_new_session("alice").await;
        let bob = node.connect_with_new_session("bob").await;
        let emit = json!({
            "users": ["alice", "bob"], "event": "ask", "args": ["q"], "ack": {"timeoutMs": 4000}
        });
        let send_ack = async {
            let event = alice.expect_event("ask").await;
            alice
                .send_ack(
                    event.ack_id.expect("event has an ack id"),
                    json!([{"yes": 1}]),
                )
                .await;
        };
        let ((status, response), ()) =
            tokio::join!(node.api_request("POST", "/api/v1/emit", emit), send_ack);
        assert_eq!(status, 200, "{response}");
        let responses = response["responses"].as_array().expect("JSON array");
        assert_eq!(responses.len(), 1, "{response}");
        assert!(
            response["responses"].to_string().contains(r#"{"yes":1}"#),
            "{response}"
        );
        let missing = response["missing"].as_array().expect("JSON array");
        assert_eq!(missing.len(), 1, "{response}");
        assert!(
            response["missing"].to_string().contains(bob.sid()),
            "{response}"
        );
    }

    #[tokio::test]
    async fn emit_with_ack_to_empty_room_returns_immediately() {
        let node = NodeBuilder::new().start().await;
        let emit = json!({"room": "empty", "event": "e", "args": [], "ack": {"timeoutMs": 60000}});
        let (status, response) = node.api_request("POST", "/api/v1/emit", emit).await;
        assert_eq!(status, 200, "{response}");
        assert_eq!(
            (&response["responses"], &response["missing"]),
            (&json!([]), &json!([]))
        );
    }
}

#[tokio::test]
async fn duplicate_id_is_emitted_once_with_same_response() {
    let node = NodeBuilder::new().start().await;
    let mut alice = node.connect_with_new_session("alice").await;
    let emit = json!({"user": "alice", "event": "e", "args": [1], "id": "order-17"});
    let first = node.emit(emit.clone()).await;
    let second = node.emit(emit).await;
    assert_eq!(first["id"], "order-17");
    assert_eq!(first, second);
    alice.expect_event("e").await;
    alice.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
}

mod bulk {
    use super::*;

    #[tokio::test]
    async fn batch_returns_one_result_per_emit() {
        let node = NodeBuilder::new().start().await;
        let mut alice = node.connect_with_new_session("alice").await;
        let batch = json!([
            {"user": "alice", "event": "one", "data": 1},
            {"event": "nobody"},
            {"user": "alice", "event": "two", "data": 2},
        ]);
        let (status, response) = node.api_request("POST", "/api/v1/emit/batch", batch).await;
        assert!(matches!(status, 200 | 202), "{status} {response}");
        let results = response["results"].as_array().expect("JSON array");
        assert_eq!(results.len(), 3, "{response}");
        assert!(
            results[0]["id"].is_string() && results[2]["id"].is_string(),
            "{response}"
        );
        assert!(results[1]["error"]["code"].is_string(), "{response}");
        alice.expect_event("one").await;
        alice.expect_event("two").await;
    }

    #[tokio::test]
    async fn stream_returns_one_result_per_line() {
        let node = NodeBuilder::new().start().await;
        let mut alice = node.connect_with_new_session("alice").await;
        let mut body = String::new();
        for n in 0..100 {
            body.push_str(&json!({"user": "alice", "event": "e", "data": n}).to_string());
            body.push('\n');
        }
        body.push_str("this is no JSON\n");
        body.push_str(&json!({"user": "alice", "event": "last", "data": 0}).to_string());
        let key = format!("Bearer {API_KEY}");
        let headers = [
            ("Authorization", key.as_str()),
            ("Content-Type", "application/x-ndjson"),
        ];
        let target = "/api/v1/emit/stream";
        let response = RawHttpClient::request_on_new_connection(
            node.private_address(),
            "POST",
            target,
            &headers,
            body.as_bytes(),
        )
        .await;
        assert_eq!(response.status, 200, "{}", response.text());
        let lines: Vec<Value> = response
            .text()
            .lines()
            .map(|line| serde_json::from_str(line).expect("a line of JSON"))
            .collect();
        assert_eq!(lines.len(), 102);
        assert!(
            lines[..100].iter().all(|line| line["id"].is_string()),
            "{lines:?}"
        );
        assert!(lines[100]["error"]["code"].is_string(), "{}", lines[100]);
        for n in 0..100 {
            assert_eq!(alice.expect_event("e").await.args[0], n);
        }
        alice.expect_event("last").await;
    }

    #[tokio::test]
    async fn streaming_request_delivers_emits_while_still_open() {
        let node = NodeBuilder::new().start().await;
        let mut http = RawHttpClient::connect(node.private_address()).await;
        let head = format!(
            "POST /api/v1/emit/stream HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {API_KEY}\r\n\
             Content-Type: application/x-ndjson\r\nTransfer-Encoding: chunked\r\n\r\n"
        );
        http.send_bytes(head.as_bytes())
            .await
            .expect("send request head");
        let mut alice = node.connect_with_new_session("alice").await;
        for n in 0..3 {
            let line = format!("{}\n", json!({"user": "alice", "event": "e", "data": n}));
            let chunk = format!("{:x}\r\n{line}\r\n", line.len());
            http.send_bytes(chunk.as_bytes())
                .await
                .expect("the stream is open");
            assert_eq!(alice.expect_event("e").await.args[0], n);
        }
        http.send_bytes(b"0\r\n\r\n")
            .await
            .expect("the stream is open");
        let response = http
            .read_response_with_timeout()
            .await
            .expect("receive response");
        assert_eq!(response.text().lines().count(), 3, "{}", response.text());
    }
}

mod rejections {
    use super::*;

    #[tokio::test]
    async fn invalid_emit_gets_error_code_and_message() {
        let node = NodeBuilder::new().start().await;
        for emit in [
            json!({}),
            json!([]),
            json!({"event": "e"}),
            json!({"user": "a"}),
            json!({"user": "a", "event": ""}),
            json!({"user": "a", "event": 7}),
            json!({"user": 7.5, "event": "e"}),
            json!({"user": "a", "room": "b", "broadcast": "yes", "event": "e"}),
            json!({"broadcast": false, "event": "e"}),
            json!({"rooms": [], "event": "e"}),
            json!({"user": "a", "event": "e", "data": 1, "args": [1]}),
            json!({"user": "a", "event": "e", "args": {"not": "a list"}}),
            json!({"user": "a", "event": "connect", "data": 1}),
            json!({"user": "a", "event": "disconnect", "data": 1}),
            json!({"user": "a", "event": "e", "unknown": 1}),
            json!({"user": "a", "event": "e", "namespace": "/nowhere"}),
            json!({"user": "a", "event": "e", "ack": {"timeoutMs": -1}}),
            json!({"user": "a", "event": "e", "id": ""}),
        ] {
            let (status, response) = node.api_request("POST", "/api/v1/emit", emit.clone()).await;
            assert!(
                matches!(status, 400 | 404 | 422),
                "{emit}: {status} {response}"
            );
            assert!(response["error"]["code"].is_string(), "{emit}: {response}");
            assert!(
                response["error"]["message"].is_string(),
                "{emit}: {response}"
            );
        }
    }

    #[tokio::test]
    async fn request_without_valid_key_gets_401() {
        let node = NodeBuilder::new().start().await;
        let body = br#"{"broadcast":true,"event":"e"}"#;
        for key in ["", "Bearer", "Bearer wrong", "Basic dGVzdDp0ZXN0", API_KEY] {
            let headers = [("Authorization", key), ("Content-Type", "application/json")];
            let response = RawHttpClient::request_on_new_connection(
                node.private_address(),
                "POST",
                "/api/v1/emit",
                &headers,
                body,
            )
            .await;
            assert_eq!(response.status, 401, "{key:?}");
            assert!(response.json()["error"]["code"].is_string());
        }
    }

    #[tokio::test]
    async fn oversized_body_gets_413() {
        let node = NodeBuilder::new()
            .with_setting("limits.api_body", "10KB")
            .start()
            .await;
        let emit = json!({"user": "alice", "event": "e", "data": "a".repeat(20_000)});
        let (status, response) = node.api_request("POST", "/api/v1/emit", emit).await;
        assert_eq!(status, 413, "{response}");
        node.emit(json!({"user": "alice", "event": "e", "data": 1}))
            .await;
    }

    #[tokio::test]
    async fn api_is_not_served_on_public_listener() {
        let node = NodeBuilder::new().start().await;
        let key = format!("Bearer {API_KEY}");
        let headers = [("Authorization", key.as_str())];
        for path in [
            "/api/v1/emit",
            "/api/v1/sessions",
            "/metrics",
            "/api/health/detailed",
        ] {
            let response = RawHttpClient::request_on_new_connection(
                node.public_address(),
                "POST",
                path,
                &headers,
                b"{}",
            )
            .await;
            assert_eq!(response.status, 404, "{path}");
        }
    }
}

mod inspect {
    use super::*;

    #[tokio::test]
    async fn api_lists_rooms_sockets_and_users() {
        let node = NodeBuilder::new().start().await;
        let alice = node.connect_with_new_session("alice").await;
        join_socket_to_room(&node, &alice, "news").await;
        let sid = alice.sid();
        for (path, part) in [
            ("rooms", "\"news\""),
            ("rooms/news", sid),
            ("sockets", sid),
            (&format!("sockets/{sid}"), "alice"),
            ("users/alice", sid),
        ] {
            let path = format!("/api/v1/{path}");
            let (status, body) = node.api_request("GET", &path, Value::Null).await;
            assert_eq!(status, 200, "{path}: {body}");
            assert!(body.to_string().contains(part), "{path}: {body}");
        }
        let nobody = "/api/v1/sockets/nobody";
        assert_eq!(node.api_request("GET", nobody, Value::Null).await.0, 404);
    }

    #[tokio::test]
    async fn api_disconnects_sockets_and_removes_users_from_rooms() {
        use tidings_harness::sio::DisconnectKind;
        let node = NodeBuilder::new().start().await;
        let mut one = node.connect_with_new_session("alice").await;
        let mut two = node.connect_with_new_session("alice").await;
        let mut bob = node.connect_with_new_session("bob").await;
        let path = format!("sockets/{}/disconnect", one.sid());
        node.api_post(&path, json!({})).await;
        assert_eq!(
            one.wait_for_disconnect().await,
            DisconnectKind::ServerDisconnect
        );
        node.api_post("users/alice/disconnect", json!({})).await;
        assert_eq!(
            two.wait_for_disconnect().await,
            DisconnectKind::ServerDisconnect
        );
        join_socket_to_room(&node, &bob, "news").await;
        let leave = json!({"users": ["bob"]});
        node.api_post("rooms/news/leave", leave).await;
        node.emit(json!({"room": "news", "event": "e", "args": [1]}))
            .await;
        bob.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
    }

    /// Checks that a client disconnected in the middle of its WebSocket upgrade gets DISCONNECT on
    /// the WebSocket. It has stopped polling, and would otherwise reconnect.
    #[tokio::test]
    async fn disconnect_reaches_client_during_upgrade() {
        const SOCKET_IO_PATH: &str = "/socket.io/";
        let node = NodeBuilder::new().start().await;
        let session = node.create_session("alice").await;
        let (polling, _) = EnginePollingClient::open(node.public_address(), SOCKET_IO_PATH).await;
        polling
            .send(&[&format!("40{}", session.auth_payload())])
            .await;
        let connected = polling.poll().await;
        assert!(connected[0].starts_with("40"), "{connected:?}");
        let mut ws = EngineWsClient::connect(
            node.public_address(),
            SOCKET_IO_PATH,
            &polling.upgrade_query(),
        )
        .await;
        ws.send("2probe").await;
        assert_eq!(ws.recv_text().await, "3probe");
        assert_eq!(polling.poll().await, ["6"]);
        let close = json!({"close": true});
        node.api_post("users/alice/disconnect", close).await;
        ws.send("5").await;
        assert_eq!(ws.recv_text().await, "41");
        ws.wait_for_close().await;
    }

    /// Checks that the final packets are not repeated on the WebSocket of an upgrade, if a poll has
    /// already delivered them.
    #[tokio::test]
    async fn disconnect_before_upgrade_probe_is_sent_once() {
        const SOCKET_IO_PATH: &str = "/socket.io/";
        let log_level = "info,tidings_dataplane::shard::state::input::polling=trace";
        let node = NodeBuilder::new()
            .with_setting("log.level", log_level)
            .start()
            .await;
        let session = node.create_session("alice").await;
        let address = node.public_address();
        let (polling, _) = EnginePollingClient::open(address, SOCKET_IO_PATH).await;
        let connect = format!("40{}", session.auth_payload());
        polling.send(&[&connect]).await;
        assert!(polling.poll().await[0].starts_with("40"));
        let mut ws =
            EngineWsClient::connect(address, SOCKET_IO_PATH, &polling.upgrade_query()).await;
        let disconnect = async {
            node.wait_for_log_count("received a long poll", 2).await;
            node.api_post("users/alice/disconnect", json!({"close": true}))
                .await
        };
        let (packets, _) = tokio::join!(polling.poll(), disconnect);
        assert_eq!(packets[0], "41");
        let next = ws.recv().await;
        assert!(
            matches!(next, tidings_harness::IncomingMessage::Closed(_)),
            "{next:?}"
        );
    }

    #[tokio::test]
    async fn openapi_document_lists_routes() {
        let node = NodeBuilder::new().start().await;
        let (status, document) = node
            .api_request("GET", "/api/openapi.json", Value::Null)
            .await;
        assert_eq!(status, 200);
        let paths = document["paths"].as_object().expect("paths");
        for path in [
            "/health",
            "/api/health/detailed",
            "/metrics",
            "/api/v1/emit",
            "/api/v1/emit/batch",
            "/api/v1/emit/stream",
            "/api/v1/sessions",
            "/api/v1/rooms",
            "/api/v1/sockets",
        ] {
            assert!(paths.contains_key(path), "{path} is not described");
        }
    }

    #[tokio::test]
    async fn health_and_metrics_are_served() {
        let node = NodeBuilder::new().start().await;
        for address in [node.public_address(), node.private_address()] {
            let health = RawHttpClient::get(address, "/health").await;
            assert_eq!(
                (health.status, health.json()),
                (200, json!({"status": "ok"}))
            );
        }
        let _alice = node.connect_with_new_session("alice").await;
        let metrics = RawHttpClient::get(node.private_address(), "/metrics").await;
        assert_eq!(metrics.status, 200);
        assert!(
            metrics.text().contains("# TYPE tidings_"),
            "{}",
            metrics.text()
        );
        let (status, detailed) = node
            .api_request("GET", "/api/health/detailed", Value::Null)
            .await;
        assert_eq!(
            (status, &detailed["status"]),
            (200, &json!("ok")),
            "{detailed}"
        );
    }
}
