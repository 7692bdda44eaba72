//! Tests for the API's fast path, which handles short emit requests without the hyper HTTP server.
//! Callers must not be able to tell which of the two responded.

use tokio::time::sleep;

use super::*;

/// Builds a raw HTTP POST request authenticated with `key`.
fn format_post_request(path: &str, key: &str, extra_headers: &str, body: &str) -> String {
    let len = body.len();
    format!(
        "POST {path} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {key}\r\n{extra_headers}\
         Content-Length: {len}\r\n\r\n{body}"
    )
}

/// Builds a request that broadcasts `number`.
fn format_broadcast_request(number: usize, extra_headers: &str) -> String {
    let emit = json!({"broadcast": true, "event": "e", "data": number});
    format_post_request("/api/v1/emit", API_KEY, extra_headers, &emit.to_string())
}

async fn send_raw_request(http: &mut RawHttpClient, text: &str) {
    http.send_bytes(text.as_bytes())
        .await
        .expect("connection is open");
}

async fn send_and_read_response(http: &mut RawHttpClient, request: &str) -> Response {
    send_raw_request(http, request).await;
    http.read_response_with_timeout()
        .await
        .expect("receive response")
}

/// Opens a connection and hands it to hyper by sending a request that the fast path does not
/// handle.
async fn open_slow_path_connection(node: &RunningNode) -> RawHttpClient {
    let mut http = RawHttpClient::connect(node.private_address()).await;
    assert_eq!(http.request("GET", "/health", &[], b"").await.status, 200);
    http
}

/// Detects a response from hyper, which writes the `Date` header last.
fn is_slow_path_response(response: &Response) -> bool {
    response.headers.last().is_some_and(|it| it.0 == "date")
}

#[tokio::test]
async fn fast_path_responses_match_hyper() {
    let node = NodeBuilder::new()
        .with_setting("limits.api_body", "1KB")
        .start()
        .await;
    let (_, reader) = create_api_key(&node, &["read"]);
    let (_, emitter) = create_api_key(&node, &["emit"]);
    let emit = r#"{"room":"r","event":"e","id":"same"}"#;
    let (batch, idempotency_header) = (format!("[{emit},7]"), "Idempotency-Key: k\r\n");
    let trade = "/api/v1/users/a%20b/trades/executed";
    let mut fast_path = RawHttpClient::connect(node.private_address()).await;
    let mut hyper = open_slow_path_connection(&node).await;
    for (request, status) in [
        (format_post_request("/api/v1/emit", API_KEY, "", emit), 202),
        (format_post_request("/api/v1/emit", &emitter, "", emit), 202),
        (format_post_request("/api/v1/emit", &reader, "", emit), 403),
        (format_post_request("/api/v1/emit", "wrong", "", emit), 401),
        (format_post_request("/api/v1/emit", API_KEY, "", "{"), 400),
        (format_post_request("/api/v1/emit", API_KEY, "", ""), 400),
        (
            format_post_request("/api/v1/emit/batch", API_KEY, "", &batch),
            202,
        ),
        (
            format_post_request(trade, API_KEY, idempotency_header, r#"{"orderId":"o"}"#),
            202,
        ),
        (
            format_post_request(trade, API_KEY, "Idempotency-Key: ä\r\n", "{}"),
            400,
        ),
    ] {
        let mut responses = [
            send_and_read_response(&mut fast_path, &request).await,
            send_and_read_response(&mut hyper, &request).await,
        ];
        assert_eq!(
            responses.each_ref().map(is_slow_path_response),
            [false, true]
        );
        let [one, other] = responses.each_mut().map(|response| {
            assert_eq!(response.status, status, "{request}: {}", response.text());
            let date = response.header("date").expect("Date header");
            assert!(date.len() == 29 && date.ends_with(" GMT"), "{date}");
            response.headers.retain(|(name, _)| name != "date");
            response.headers.sort();
            (&response.status_line, &response.headers, response.text())
        });
        assert_eq!(one, other, "{request}");
    }
    let refused = "tidings_api_requests_total{status=\"4xx\"} 10\n";
    assert!(node.fetch_metrics_page().await.contains(refused));
    let long = format_post_request("/api/v1/emit", API_KEY, "", &" ".repeat(2000));
    assert_eq!(
        send_and_read_response(&mut fast_path, &long).await.status,
        413
    );
}

#[tokio::test]
async fn pipelined_requests_keep_order_for_any_chunking() {
    let node = NodeBuilder::new().start().await;
    let mut alice = node.connect_with_new_session("alice").await;
    let other = format_broadcast_request(2, "Content-Encoding: identity\r\n");
    let all = [
        format_broadcast_request(0, ""),
        format_broadcast_request(1, ""),
        other,
        format_broadcast_request(3, ""),
    ]
    .concat();
    for chunk in [all.len(), 200, 100, 7] {
        let mut http = RawHttpClient::connect(node.private_address()).await;
        for chunk in all.as_bytes().chunks(chunk) {
            http.send_bytes(chunk).await.expect("connection is open");
            sleep(Duration::from_millis(2)).await;
        }
        for number in 0..4 {
            let response = http
                .read_response_with_timeout()
                .await
                .expect("receive response");
            assert_eq!(
                response.status,
                202,
                "{chunk} {number}: {}",
                response.text()
            );
            assert_eq!(*alice.expect_event("e").await.first_arg(), number);
            assert!(number < 2 || is_slow_path_response(&response));
        }
    }
    alice.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
}

#[tokio::test]
async fn incomplete_request_is_not_emitted() {
    let node = NodeBuilder::new().start().await;
    let mut alice = node.connect_with_new_session("alice").await;
    let request = format_broadcast_request(1, "");
    let (prefix, rest) = request.split_at(request.len() - 1);
    send_raw_request(
        &mut RawHttpClient::connect(node.private_address()).await,
        prefix,
    )
    .await;
    let mut http = RawHttpClient::connect(node.private_address()).await;
    send_raw_request(&mut http, prefix).await;
    alice.assert_no_event_for(Duration::from_secs(1)).await;
    assert_eq!(send_and_read_response(&mut http, rest).await.status, 202);
    alice.expect_event("e").await;
    alice.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
}

#[tokio::test]
async fn api_key_is_checked_on_every_request() {
    let node = NodeBuilder::new().start().await;
    let (id, key) = create_api_key(&node, &["emit"]);
    let request = format_post_request("/api/v1/emit", &key, "", r#"{"room":"r","event":"e"}"#);
    let mut http = RawHttpClient::connect(node.private_address()).await;
    assert_eq!(
        send_and_read_response(&mut http, &request).await.status,
        202
    );
    node.run_cli_expecting_success(&["key", "revoke", &id], "");
    assert_eq!(
        send_and_read_response(&mut http, &request).await.status,
        401
    );
}

#[tokio::test]
async fn server_link_upgrade_works_after_fast_path_request() {
    let node = NodeBuilder::new().start().await;
    let mut http = RawHttpClient::connect(node.private_address()).await;
    let link = format!(
        "GET /api/v1/link HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {API_KEY}\r\n\
         Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
    );
    // Pipeline a WebSocket binary frame that is not a valid list of link messages.
    let bytes = [
        (format_broadcast_request(1, "") + &link).as_bytes(),
        b"\x82\x81\0\0\0\0x",
    ]
    .concat();
    http.send_bytes(&bytes).await.expect("connection is open");
    assert_eq!(
        http.read_response_with_timeout()
            .await
            .expect("connection is open")
            .status,
        202
    );
    assert_eq!(
        http.read_response_with_timeout()
            .await
            .expect("connection is open")
            .status,
        101
    );
    let (mut stream, mut received) = http.into_parts();
    let end = tokio::io::AsyncReadExt::read_to_end(&mut stream, &mut received);
    let end = tokio::time::timeout(Duration::from_secs(8), end).await;
    end.expect("node closes the link after the invalid message")
        .expect("connection closes cleanly");
}

#[tokio::test]
async fn in_flight_request_is_answered_during_drain() {
    let mut node = NodeBuilder::new().start().await;
    let mut alice = node.connect_with_new_session("alice").await;
    let mut idle = RawHttpClient::connect(node.private_address()).await;
    assert_eq!(
        send_and_read_response(&mut idle, &format_broadcast_request(1, ""))
            .await
            .status,
        202
    );
    alice.expect_event("e").await;
    let mut http = RawHttpClient::connect(node.private_address()).await;
    let emit = json!({"user": "alice", "event": "ask", "ack": {"timeoutMs": 60_000}});
    let request = format_post_request("/api/v1/emit", API_KEY, "", &emit.to_string());
    send_raw_request(&mut http, &request).await;
    alice.expect_event("ask").await;
    let (response, status) =
        tokio::join!(http.read_response_with_timeout(), node.terminate_and_wait());
    let response = response.expect("receive response");
    assert_eq!(response.json()["missing"], json!([alice.sid()]));
    assert!(!is_slow_path_response(&response));
    assert!(idle.wait_for_close().await && http.wait_for_close().await);
    assert!(status.success(), "{status} {}", node.log_output());
}
