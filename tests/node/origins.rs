//! Tests for origin checks and CORS: only the node's own origin and listed origins may connect.

use serde_json::json;
use tidings_tests::{NodeBuilder, RawHttpClient, RunningNode};

const POLLING_HANDSHAKE_PATH: &str = "/socket.io/?EIO=4&transport=polling";

async fn send_handshake_with_origin(
    node: &RunningNode,
    origin: &str,
) -> tidings_tests::raw_http::Response {
    RawHttpClient::request_on_new_connection(
        node.public_address(),
        "GET",
        POLLING_HANDSHAKE_PATH,
        &[("Origin", origin)],
        b"",
    )
    .await
}

#[tokio::test]
async fn foreign_origin_is_rejected_on_every_request() {
    let node = NodeBuilder::new().start().await;
    for origin in [
        "https://evil.example",
        "http://127.0.0.1:1",
        "null",
        "not a URL",
    ] {
        let refused = send_handshake_with_origin(&node, origin).await;
        assert_eq!(refused.status, 403, "{origin}");
        assert_eq!(refused.json()["code"], 4, "{origin}: {}", refused.text());
        assert_eq!(
            refused.header("access-control-allow-origin"),
            None,
            "{origin}"
        );
        let ws = node
            .client_builder()
            .header("Origin", origin)
            .open_engine_connection()
            .await;
        assert!(
            matches!(ws, Err(refused) if refused.status == 403),
            "{origin}"
        );
    }
    let opened = RawHttpClient::get(node.public_address(), POLLING_HANDSHAKE_PATH).await;
    let sid: serde_json::Value = serde_json::from_str(&opened.text()[1..]).expect("an open packet");
    let sid = sid["sid"].as_str().expect("a sid");
    let target = format!("{POLLING_HANDSHAKE_PATH}&sid={sid}");
    for method in ["GET", "POST"] {
        let headers = [("Origin", "https://evil.example")];
        let refused = RawHttpClient::request_on_new_connection(
            node.public_address(),
            method,
            &target,
            &headers,
            b"40",
        )
        .await;
        assert_eq!(refused.status, 403, "{method} with a sid");
    }
}

#[tokio::test]
async fn same_origin_is_accepted() {
    let node = NodeBuilder::new().start().await;
    assert_eq!(
        send_handshake_with_origin(&node, &node.public_url())
            .await
            .status,
        200
    );
    node.client_builder()
        .header("Origin", &node.public_url())
        .open_engine_connection()
        .await
        .expect("same-origin handshake");
}

#[tokio::test]
async fn listed_origin_gets_cors_headers_with_credentials() {
    let origin = "https://app.example";
    let node = NodeBuilder::new()
        .with_setting("http.origins", json!([origin]))
        .start()
        .await;
    let opened = send_handshake_with_origin(&node, origin).await;
    assert_eq!(opened.status, 200);
    assert_eq!(opened.header("access-control-allow-origin"), Some(origin));
    assert_eq!(
        opened.header("access-control-allow-credentials"),
        Some("true")
    );
    assert!(
        opened
            .header("vary")
            .is_some_and(|vary| vary.contains("Origin")),
        "{opened:?}"
    );
    let headers = [
        ("Origin", origin),
        ("Access-Control-Request-Method", "POST"),
        ("Access-Control-Request-Headers", "content-type"),
    ];
    let preflight = RawHttpClient::request_on_new_connection(
        node.public_address(),
        "OPTIONS",
        POLLING_HANDSHAKE_PATH,
        &headers,
        b"",
    )
    .await;
    assert_eq!(preflight.status, 204);
    assert_eq!(
        preflight.header("access-control-allow-origin"),
        Some(origin)
    );
    assert_eq!(
        send_handshake_with_origin(&node, "https://app.example.evil.example")
            .await
            .status,
        403
    );
    assert_eq!(
        send_handshake_with_origin(&node, "http://app.example")
            .await
            .status,
        403
    );
}
