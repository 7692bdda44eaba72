//! Tests for origin checks and CORS: only the node's own origin and listed origins may connect.

use serde_json::json;
use tidings_tests::{Node, RawHttp, RunningNode};

const POLLING_PATH: &str = "/socket.io/?EIO=4&transport=polling";

async fn handshake_from(node: &RunningNode, origin: &str) -> tidings_tests::raw_http::Response {
    RawHttp::once(
        node.public(),
        "GET",
        POLLING_PATH,
        &[("Origin", origin)],
        b"",
    )
    .await
}

#[tokio::test]
async fn foreign_origin_is_rejected_on_every_request() {
    let node = Node::new().start().await;
    for origin in [
        "https://evil.example",
        "http://127.0.0.1:1",
        "null",
        "not a URL",
    ] {
        let refused = handshake_from(&node, origin).await;
        assert_eq!(refused.status, 403, "{origin}");
        assert_eq!(refused.json()["code"], 4, "{origin}: {}", refused.text());
        assert_eq!(
            refused.header("access-control-allow-origin"),
            None,
            "{origin}"
        );
        let ws = node.client().header("Origin", origin).open_engine().await;
        assert!(
            matches!(ws, Err(refused) if refused.status == 403),
            "{origin}"
        );
    }
    let opened = RawHttp::get(node.public(), POLLING_PATH).await;
    let sid: serde_json::Value = serde_json::from_str(&opened.text()[1..]).expect("an open packet");
    let sid = sid["sid"].as_str().expect("a sid");
    let target = format!("{POLLING_PATH}&sid={sid}");
    for method in ["GET", "POST"] {
        let headers = [("Origin", "https://evil.example")];
        let refused = RawHttp::once(node.public(), method, &target, &headers, b"40").await;
        assert_eq!(refused.status, 403, "{method} with a sid");
    }
}

#[tokio::test]
async fn same_origin_is_accepted() {
    let node = Node::new().start().await;
    assert_eq!(handshake_from(&node, &node.public_url()).await.status, 200);
    node.client()
        .header("Origin", &node.public_url())
        .open_engine()
        .await
        .expect("same-origin handshake");
}

#[tokio::test]
async fn listed_origin_gets_cors_headers_with_credentials() {
    let origin = "https://app.example";
    let node = Node::new()
        .config("http.origins", json!([origin]))
        .start()
        .await;
    let opened = handshake_from(&node, origin).await;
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
    let preflight = RawHttp::once(node.public(), "OPTIONS", POLLING_PATH, &headers, b"").await;
    assert_eq!(preflight.status, 204);
    assert_eq!(
        preflight.header("access-control-allow-origin"),
        Some(origin)
    );
    assert_eq!(
        handshake_from(&node, "https://app.example.evil.example")
            .await
            .status,
        403
    );
    assert_eq!(
        handshake_from(&node, "http://app.example").await.status,
        403
    );
}
