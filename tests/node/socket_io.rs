//! Socket.IO 5 wire protocol tests: every case of the official suite, plus cases that it omits.
//!
//! To run them against the reference implementation, use
//!
//! `TIDINGS_REFERENCE=1 cargo test -p tidings-tests --test node socket_io::`.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};
use tidings_tests::conformance::uses_reference_server;
use tidings_tests::{
    ConformanceServer, DEFAULT_TIMEOUT, EnginePollingClient, EngineWsClient, IncomingMessage,
    ServerProfile, cases,
};

const SOCKET_IO_PATH: &str = "/socket.io/";

/// Starts a server with lenient timers. With the suite's timers a busy machine would drop
/// connections, and tests that expect a close would pass for the wrong reason.
async fn start_server() -> ConformanceServer {
    ConformanceServer::start(ServerProfile::SuiteWithFastPings).await
}

/// Opens an Engine.IO connection without joining a namespace.
async fn open_engine_connection(server: &ConformanceServer) -> EngineWsClient {
    EngineWsClient::open(server.address(), SOCKET_IO_PATH)
        .await
        .0
}

/// Opens a connection and joins `/`.
async fn connect_main_namespace(server: &ConformanceServer) -> EngineWsClient {
    let mut ws = open_engine_connection(server).await;
    join_namespace(&mut ws, "", "").await;
    ws
}

/// Starts a server and connects a client to `/`.
async fn start_server_with_client() -> (ConformanceServer, EngineWsClient) {
    let server = start_server().await;
    let ws = connect_main_namespace(&server).await;
    (server, ws)
}

/// Joins `namespace`, given in packet form (`/custom,`). Checks the reply and the `auth` event that
/// echoes `payload`, and returns the socket id.
async fn join_namespace(ws: &mut EngineWsClient, namespace: &str, payload: &str) -> String {
    let connect = format!("40{namespace}");
    ws.send(format!("{connect}{payload}")).await;
    let reply = ws.recv_text_skipping_pings().await;
    let body = reply
        .strip_prefix(&connect)
        .unwrap_or_else(|| panic!("{connect}: {reply}"));
    let body: Value = serde_json::from_str(body).unwrap_or_else(|e| panic!("{reply}: {e}"));
    let keys: Vec<_> = body.as_object().expect("JSON object").keys().collect();
    assert_eq!(keys, ["sid"], "{connect}: {reply}");
    let payload = if payload.is_empty() { "{}" } else { payload };
    let auth = format!(r#"42{namespace}["auth",{payload}]"#);
    assert_eq!(ws.recv_text_skipping_pings().await, auth);
    body["sid"].as_str().expect("a sid").to_owned()
}

/// Asserts that the server still serves new connections.
async fn assert_server_still_serves(server: &ConformanceServer) {
    let mut ws = connect_main_namespace(server).await;
    ws.send_and_assert_reply(r#"42["message",1]"#, r#"42["message-back",1]"#)
        .await;
}

/// Sends `packet` on a new connection to `/` and asserts that the transport closes.
async fn assert_packet_closes_connection(server: &ConformanceServer, packet: &str) {
    let mut ws = connect_main_namespace(server).await;
    let start = Instant::now();
    ws.send(packet).await;
    let mut pings = 0;
    loop {
        match ws.recv().await {
            IncomingMessage::Closed(_) => break,
            IncomingMessage::Text(text) if text == "2" => {
                // Answer pings, so that a heartbeat timeout cannot be what closes the connection.
                ws.send("3").await;
                pings += 1;
                assert!(
                    pings < 10,
                    "{packet:?} left it open for {:?}",
                    start.elapsed()
                );
            }
            other => panic!("{packet:?} was answered with {other:?}"),
        }
    }
}

mod connect {
    use super::*;

    #[tokio::test]
    async fn connect_reply_contains_only_sid() {
        let server = start_server().await;
        connect_main_namespace(&server).await;
    }

    #[tokio::test]
    async fn connect_payload_reaches_application() {
        let server = start_server().await;
        let mut ws = open_engine_connection(&server).await;
        join_namespace(&mut ws, "", r#"{"token":"123"}"#).await;
    }

    #[tokio::test]
    async fn custom_namespace_does_not_require_main_namespace() {
        let server = start_server().await;
        let mut ws = open_engine_connection(&server).await;
        join_namespace(&mut ws, "/custom,", "").await;
        let mut ws = open_engine_connection(&server).await;
        join_namespace(&mut ws, "/custom,", r#"{"token":"abc"}"#).await;
    }

    #[tokio::test]
    async fn unknown_namespace_returns_error_without_closing() {
        let server = start_server().await;
        let mut ws = open_engine_connection(&server).await;
        for connect in ["40/random", "40/random,", r#"40/random,{"token":1}"#] {
            ws.send(connect).await;
            let reply = ws.recv_text_skipping_pings().await;
            assert_eq!(reply, r#"44/random,{"message":"Invalid namespace"}"#);
        }
        join_namespace(&mut ws, "", "").await;
    }

    #[tokio::test]
    async fn socket_ids_differ_from_each_other_and_engine_sid() {
        let server = start_server().await;
        let (mut ws, handshake) = EngineWsClient::open(server.address(), SOCKET_IO_PATH).await;
        let main = join_namespace(&mut ws, "", "").await;
        let custom = join_namespace(&mut ws, "/custom,", "").await;
        let engine = handshake["sid"].as_str().expect("a sid").to_owned();
        let ids = HashSet::from([engine, main, custom]);
        assert_eq!(ids.len(), 3, "{ids:?}");
    }

    #[tokio::test]
    async fn non_object_payload_closes_connection() {
        let server = start_server().await;
        for packet in ["40[]", "40\"text\"", "40true", "40{", "40{\"a\":}"] {
            let mut ws = open_engine_connection(&server).await;
            ws.send(packet).await;
            ws.wait_for_close().await;
        }
    }

    #[tokio::test]
    async fn duplicate_connect_closes_connection() {
        let server = start_server().await;
        assert_packet_closes_connection(&server, "40").await;
    }

    #[tokio::test]
    async fn missing_connect_times_out() {
        let server = ConformanceServer::start(ServerProfile::OfficialSuite).await;
        // On a busy machine a late pong can close the connection early, so retry.
        for _ in 0..3 {
            let start = Instant::now();
            let mut ws = open_engine_connection(&server).await;
            loop {
                match ws.recv().await {
                    IncomingMessage::Text(text) if text == "2" => ws.send("3").await,
                    IncomingMessage::Closed(_) => break,
                    other => panic!("expected a close, got {other:?}"),
                }
                assert!(
                    start.elapsed() < DEFAULT_TIMEOUT / 2,
                    "the connection is still open"
                );
            }
            if start.elapsed() >= Duration::from_millis(950) {
                return;
            }
        }
        panic!("every connection closed before the connect timeout");
    }

    #[tokio::test]
    async fn packet_before_connect_closes_connection() {
        let server = start_server().await;
        for packet in [
            "4abc",
            r#"42["message",1]"#,
            r#"43["x"]"#,
            r#"43/custom,1["x"]"#,
        ] {
            let mut ws = open_engine_connection(&server).await;
            ws.send(packet).await;
            ws.wait_for_close().await;
        }
    }
}

mod disconnect {
    use super::*;

    #[tokio::test]
    async fn leaving_last_namespace_keeps_transport_open() {
        let (_server, mut ws) = start_server_with_client().await;
        ws.send("41").await;
        assert_eq!(ws.recv_text().await, "2");
        ws.send("3").await;
        assert_eq!(ws.recv_text().await, "2");
    }

    #[tokio::test]
    async fn leaving_one_namespace_keeps_the_others() {
        let (_server, mut ws) = start_server_with_client().await;
        join_namespace(&mut ws, "/custom,", "").await;
        ws.send("41/custom,").await;
        ws.send(r#"42["message","message to main namespace"]"#)
            .await;
        let reply = ws.recv_text_skipping_pings().await;
        assert_eq!(reply, r#"42["message-back","message to main namespace"]"#);
    }

    /// Checks that a DISCONNECT for a namespace that the client is not in is ignored, since it may
    /// have crossed one from the server. The reference Node.js server closes the connection
    /// instead.
    #[tokio::test]
    async fn disconnect_from_unjoined_namespace_is_ignored() {
        let (_server, mut ws) = start_server_with_client().await;
        ws.send("41/custom,").await;
        if uses_reference_server() {
            ws.wait_for_close().await;
        } else {
            ws.send_and_assert_reply(r#"42["message",1]"#, r#"42["message-back",1]"#)
                .await;
        }
    }

    #[tokio::test]
    async fn namespace_can_be_rejoined() {
        let (_server, mut ws) = start_server_with_client().await;
        join_namespace(&mut ws, "/custom,", "").await;
        ws.send("41").await;
        // Add a round trip: the reference treats a CONNECT right after a DISCONNECT as a duplicate.
        ws.send(r#"42/custom,["message",1]"#).await;
        assert_eq!(
            ws.recv_text_skipping_pings().await,
            r#"42/custom,["message-back",1]"#
        );
        join_namespace(&mut ws, "", "").await;
    }

    #[tokio::test]
    async fn event_after_disconnect_closes_connection() {
        let (_server, mut ws) = start_server_with_client().await;
        join_namespace(&mut ws, "/custom,", "").await;
        ws.send("41/custom,").await;
        // Add a round trip: the reference ignores an event right after a DISCONNECT.
        ws.send_and_assert_reply(r#"42["message",1]"#, r#"42["message-back",1]"#)
            .await;
        ws.send(r#"42/custom,["message",1]"#).await;
        ws.wait_for_close().await;
    }
}

mod events {
    use super::*;

    async fn assert_echo(packet: &str, expected: &str) {
        let (_server, mut ws) = start_server_with_client().await;
        ws.send(packet).await;
        assert_eq!(ws.recv_text_skipping_pings().await, expected);
    }

    cases! {
        event_is_echoed_byte_for_byte: assert_echo(
            r#"42["message",1,"2",{"3":[true]}]"#,
            r#"42["message-back",1,"2",{"3":[true]}]"#,
        ),
        event_keeps_key_order: assert_echo(
            r#"42["message",{"z":1,"a":{"y":null,"b":-1.5e-7}}]"#,
            r#"42["message-back",{"z":1,"a":{"y":null,"b":-1.5e-7}}]"#,
        ),
        event_may_have_no_arguments: assert_echo(r#"42["message"]"#, r#"42["message-back"]"#),
    }

    #[tokio::test]
    async fn event_may_contain_any_text() {
        let (_server, mut ws) = start_server_with_client().await;
        let texts = [
            "é€😀",
            "\u{2028}\u{0}\"\\",
            "451-[\"x\",{\"_placeholder\":true,\"num\":0}]",
        ];
        for text in texts {
            ws.send(format!("42{}", json!(["message", text]))).await;
            let reply = ws.recv_text_skipping_pings().await;
            let body: Value = serde_json::from_str(&reply[2..]).expect("JSON");
            assert_eq!(body, json!(["message-back", text]));
        }
    }

    #[tokio::test]
    async fn event_may_contain_whitespace_and_escapes() {
        let (_server, mut ws) = start_server_with_client().await;
        ws.send("42[ \"mess\\u0061ge\" ,\t{ \"a\" : [ 1 ,\n2 ] } ]")
            .await;
        let reply = ws.recv_text_skipping_pings().await;
        let body: Value = serde_json::from_str(&reply[2..]).expect("JSON");
        assert_eq!(body, json!(["message-back", {"a": [1, 2]}]));
    }

    #[tokio::test]
    async fn event_is_routed_to_its_namespace() {
        let (_server, mut ws) = start_server_with_client().await;
        join_namespace(&mut ws, "/custom,", "").await;
        ws.send(r#"42/custom,["message",1]"#).await;
        ws.send(r#"42["message",2]"#).await;
        // Each reply comes back in the namespace of its event.
        assert_eq!(
            ws.recv_text_skipping_pings().await,
            r#"42/custom,["message-back",1]"#
        );
        assert_eq!(
            ws.recv_text_skipping_pings().await,
            r#"42["message-back",2]"#
        );
    }

    #[tokio::test]
    async fn events_keep_their_order() {
        let (_server, mut ws) = start_server_with_client().await;
        for n in 0..200 {
            ws.send(format!(r#"42["message",{n}]"#)).await;
        }
        for n in 0..200 {
            assert_eq!(
                ws.recv_text_skipping_pings().await,
                format!(r#"42["message-back",{n}]"#)
            );
        }
    }

    #[tokio::test]
    async fn unhandled_event_is_ignored() {
        let (_server, mut ws) = start_server_with_client().await;
        ws.send(r#"42["nobody",1]"#).await;
        ws.send(r#"42[12,"a name may be a number"]"#).await;
        ws.send_and_assert_reply(r#"42["message",1]"#, r#"42["message-back",1]"#)
            .await;
    }

    #[tokio::test]
    async fn reserved_event_name_closes_connection() {
        let server = start_server().await;
        for name in [
            "connect",
            "connect_error",
            "disconnect",
            "disconnecting",
            "newListener",
            "removeListener",
        ] {
            assert_packet_closes_connection(&server, &format!(r#"42["{name}",1]"#)).await;
        }
        assert_server_still_serves(&server).await;
    }

    #[tokio::test]
    async fn event_in_unjoined_namespace_closes_connection() {
        let server = start_server().await;
        assert_packet_closes_connection(&server, r#"42/custom,["message",1]"#).await;
        assert_packet_closes_connection(&server, r#"42/random,["message",1]"#).await;
    }

    #[tokio::test]
    async fn malformed_event_closes_connection() {
        let server = start_server().await;
        for packet in [
            "4abc",
            "42{}",
            "42abc[\"message\",1]",
            "42[",
            "42[]",
            "42[null]",
            "42[{}]",
            "42[true,1]",
            "42\"message\"",
            "42[\"message\",]",
            "42[\"message\"]x",
            "42[\"message\",\u{1}]",
            "42[\"message\",NaN]",
            "47[\"message\"]",
            "48",
            "4[\"message\"]",
            "41{}",
            "4310{}",
        ] {
            assert_packet_closes_connection(&server, packet).await;
        }
        assert_server_still_serves(&server).await;
    }

    #[tokio::test]
    async fn deeply_nested_event_does_not_crash_server() {
        if uses_reference_server() {
            // The reference overflows its stack in a recursive search for attachments.
            return;
        }
        let (mut server, mut ws) = start_server_with_client().await;
        let depth = 200_000;
        ws.send(format!(
            "42[\"message\",{}{}]",
            "[".repeat(depth),
            "]".repeat(depth)
        ))
        .await;
        // Either an echo or a close is acceptable.
        ws.recv().await;
        assert_server_still_serves(&server).await;
        server.assert_alive();
    }
}

mod acknowledgements {
    use super::*;

    #[tokio::test]
    async fn ack_carries_request_id() {
        let (_server, mut ws) = start_server_with_client().await;
        ws.send(r#"42456["message-with-ack",1,"2",{"3":[false]}]"#)
            .await;
        assert_eq!(
            ws.recv_text_skipping_pings().await,
            r#"43456[1,"2",{"3":[false]}]"#
        );
        ws.send_and_assert_reply(r#"420["message-with-ack"]"#, "430[]")
            .await;
        ws.send(r#"429007199254740991["message-with-ack",0]"#).await;
        assert_eq!(ws.recv_text_skipping_pings().await, "439007199254740991[0]");
    }

    #[tokio::test]
    async fn ack_uses_namespace_of_event() {
        let server = start_server().await;
        let mut ws = open_engine_connection(&server).await;
        join_namespace(&mut ws, "/custom,", "").await;
        ws.send_and_assert_reply(r#"42/custom,7["message-with-ack",1]"#, "43/custom,7[1]")
            .await;
    }

    #[tokio::test]
    async fn unsolicited_ack_is_ignored() {
        let (_server, mut ws) = start_server_with_client().await;
        ws.send("43999[1]").await;
        ws.send("43999[1]").await;
        ws.send_and_assert_reply(r#"42["message",1]"#, r#"42["message-back",1]"#)
            .await;
    }
}

mod attachments {
    use super::*;

    #[tokio::test]
    async fn attachments_are_echoed_in_order() {
        let (_server, mut ws) = start_server_with_client().await;
        let args = r#"{"_placeholder":true,"num":0},{"_placeholder":true,"num":1}"#;
        ws.send(format!(r#"452-["message",{args}]"#)).await;
        ws.send_binary(vec![1, 2, 3]).await;
        ws.send_binary(vec![4, 5, 6]).await;
        assert_eq!(
            ws.recv_text_skipping_pings().await,
            format!(r#"452-["message-back",{args}]"#)
        );
        assert_eq!(ws.recv_binary().await[..], [1, 2, 3]);
        assert_eq!(ws.recv_binary().await[..], [4, 5, 6]);
    }

    #[tokio::test]
    async fn attachments_are_echoed_in_ack() {
        let (_server, mut ws) = start_server_with_client().await;
        let args = r#"{"_placeholder":true,"num":0},{"_placeholder":true,"num":1}"#;
        ws.send(format!(r#"452-789["message-with-ack",{args}]"#))
            .await;
        ws.send_binary(vec![1, 2, 3]).await;
        ws.send_binary(Vec::new()).await;
        assert_eq!(
            ws.recv_text_skipping_pings().await,
            format!("462-789[{args}]")
        );
        assert_eq!(ws.recv_binary().await[..], [1, 2, 3]);
        assert_eq!(ws.recv_binary().await[..], [0_u8; 0]);
    }

    #[tokio::test]
    async fn attachments_are_routed_to_their_namespace() {
        let server = start_server().await;
        let mut ws = open_engine_connection(&server).await;
        join_namespace(&mut ws, "/custom,", "").await;
        let event = r#"451-/custom,3["message-with-ack",{"a":{"_placeholder":true,"num":0}}]"#;
        ws.send(event).await;
        ws.send_binary(vec![9]).await;
        let reply = r#"461-/custom,3[{"a":{"_placeholder":true,"num":0}}]"#;
        assert_eq!(ws.recv_text_skipping_pings().await, reply);
        assert_eq!(ws.recv_binary().await[..], [9]);
    }

    #[tokio::test]
    async fn attachments_are_base64_encoded_over_polling() {
        let server = start_server().await;
        let (polling, _) = EnginePollingClient::open(server.address(), SOCKET_IO_PATH).await;
        polling.send(&["40"]).await;
        let mut got = Vec::new();
        while got.len() < 2 {
            got.extend(polling.poll().await);
        }
        let event = r#"451-["message",{"_placeholder":true,"num":0}]"#;
        let bytes = format!("b{}", BASE64.encode([0, 255]));
        polling.send(&[event, &bytes]).await;
        let mut got = Vec::new();
        while got.len() < 2 {
            got.extend(
                polling
                    .poll()
                    .await
                    .into_iter()
                    .filter(|packet| packet != "2"),
            );
        }
        let reply = r#"451-["message-back",{"_placeholder":true,"num":0}]"#;
        assert_eq!(got, [reply, bytes.as_str()]);
    }

    #[tokio::test]
    async fn at_most_ten_attachments_are_accepted() {
        let server = start_server().await;
        let placeholder = |num| format!(r#"{{"_placeholder":true,"num":{num}}}"#);
        let args: Vec<_> = (0..10).map(placeholder).collect();
        let mut ws = connect_main_namespace(&server).await;
        ws.send(format!(r#"4510-["message",{}]"#, args.join(",")))
            .await;
        for n in 0..10 {
            ws.send_binary(vec![n]).await;
        }
        let reply = format!(r#"4510-["message-back",{}]"#, args.join(","));
        assert_eq!(ws.recv_text_skipping_pings().await, reply);
        for n in 0..10 {
            assert_eq!(ws.recv_binary().await[..], [n]);
        }
        let args: Vec<_> = (0..11).map(placeholder).collect();
        assert_packet_closes_connection(
            &server,
            &format!(r#"4511-["message",{}]"#, args.join(",")),
        )
        .await;
        assert_packet_closes_connection(&server, r#"4599999999999999999999-["message"]"#).await;
    }

    #[tokio::test]
    async fn event_while_awaiting_attachment_closes_connection() {
        let (_server, mut ws) = start_server_with_client().await;
        ws.send(r#"451-["message",{"_placeholder":true,"num":0}]"#)
            .await;
        ws.send(r#"42["message",1]"#).await;
        ws.wait_for_close().await;
    }

    #[tokio::test]
    async fn pong_while_awaiting_attachment_is_allowed() {
        let (_server, mut ws) = start_server_with_client().await;
        let event = r#"451-["message",{"_placeholder":true,"num":0}]"#;
        ws.send(event).await;
        assert_eq!(ws.recv_text().await, "2");
        ws.send("3").await;
        ws.send_binary(vec![1]).await;
        assert_eq!(
            ws.recv_text_skipping_pings().await,
            event.replace("message", "message-back")
        );
    }

    #[tokio::test]
    async fn unannounced_attachment_closes_connection() {
        let (server, mut ws) = start_server_with_client().await;
        ws.send_binary(vec![1, 2, 3]).await;
        ws.wait_for_close().await;
        assert_server_still_serves(&server).await;
    }

    #[tokio::test]
    async fn invalid_placeholder_closes_connection() {
        let server = start_server().await;
        for num in ["-1", "1", "\"0\"", "null", "1e9"] {
            let mut ws = connect_main_namespace(&server).await;
            let event = format!(r#"451-["message",{{"_placeholder":true,"num":{num}}}]"#);
            ws.send(event).await;
            ws.send_binary(vec![1]).await;
            ws.wait_for_close().await;
        }
        assert_server_still_serves(&server).await;
    }

    #[tokio::test]
    async fn invalid_attachment_count_closes_connection() {
        let server = start_server().await;
        for packet in [
            r#"45["message"]"#,
            r#"45-["message"]"#,
            r#"45x-["message"]"#,
            r#"451["message"]"#,
        ] {
            assert_packet_closes_connection(&server, packet).await;
        }
    }
}

#[tokio::test]
async fn idle_connection_receives_only_pings() {
    let (_server, mut ws) = start_server_with_client().await;
    assert_eq!(ws.recv_text().await, "2");
    ws.send("3").await;
    assert_eq!(ws.recv_text().await, "2");
}
