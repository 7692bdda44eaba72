//! Tests for request headers that all private API routes handle the same way.

use tokio::io::AsyncReadExt;

use super::*;

const EMIT_BODY: &str = r#"{"user":"alice","event":"e"}"#;

async fn post_with_header(
    node: &RunningNode,
    route: &str,
    header: (&str, &str),
    body: &str,
) -> Response {
    let key = format!("Bearer {API_KEY}");
    let (path, headers) = (
        format!("/api/v1/{route}"),
        [("Authorization", &*key), header],
    );
    RawHttpClient::request_on_new_connection(
        node.private_address(),
        "POST",
        &path,
        &headers,
        body.as_bytes(),
    )
    .await
}

#[tokio::test]
async fn idempotency_key_applies_to_every_emit_route() {
    let node = NodeBuilder::new().start().await;
    let mut alice = node.connect_with_new_session("alice").await;
    for (route, body, count) in [
        ("emit", EMIT_BODY.to_owned(), 1),
        ("emit/batch", format!("[{EMIT_BODY},{EMIT_BODY}]"), 2),
        ("emit/stream", format!("{EMIT_BODY}\n{EMIT_BODY}\n"), 2),
    ] {
        let key = format!("{route:x<128}");
        let first = post_with_header(&node, route, ("Idempotency-Key", &key), &body).await;
        let retry = post_with_header(&node, route, ("Idempotency-Key", &key), &body).await;
        assert_eq!(first.text(), retry.text());
        node.emit(json!({"user": "alice", "event": "end"})).await;
        for _ in 0..count {
            alice.expect_event("e").await;
        }
        alice.expect_event("end").await;
    }
}

/// Checks that the emit stream route answers `Expect: 100-continue` (RFC 9110, section 10.1.1) and
/// rejects a gzip-encoded body.
#[tokio::test]
async fn stream_sends_100_continue_and_rejects_gzip() {
    let node = NodeBuilder::new().start().await;
    let mut http = RawHttpClient::connect(node.private_address()).await;
    let head = format!(
        "POST /api/v1/emit/stream HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {API_KEY}\r\n\
         Transfer-Encoding: chunked\r\nExpect: 100-continue\r\n\r\n"
    );
    http.send_bytes(head.as_bytes())
        .await
        .expect("connection is open");
    let mut status = [0; 12];
    let read = http.into_parts().0.read_exact(&mut status).await;
    read.expect("receive response");
    assert_eq!(&status, b"HTTP/1.1 100");
    let encoded = post_with_header(
        &node,
        "emit/stream",
        ("Content-Encoding", "gzip"),
        EMIT_BODY,
    )
    .await;
    assert_eq!(encoded.status, 400, "{}", encoded.text());
}

#[tokio::test]
async fn request_header_size_is_limited() {
    let node = NodeBuilder::new()
        .with_setting("limits.header", "8KiB")
        .start()
        .await;
    for (length, status) in [(7_000, 202), (9_000, 431), (40_000, 431)] {
        let response =
            post_with_header(&node, "emit", ("X-Long", &"a".repeat(length)), EMIT_BODY).await;
        assert_eq!(response.status, status, "{length}");
    }
}
