//! Tests for API key scopes, revocation and brute-force protection.

use std::time::Instant;

use tidings_harness::check_latency;

use super::*;

#[tokio::test]
async fn key_grants_only_its_scopes() {
    let node = NodeBuilder::new().start().await;
    let session = r#"{"userId":"alice"}"#;
    for (scope, allowed) in [
        ("emit", [1, 0, 0]),
        ("read", [0, 1, 0]),
        ("admin", [0, 0, 1]),
    ] {
        let (_, key) = create_api_key(&node, &[scope]);
        for ((method, path, body), allowed) in [
            ("POST", "/api/v1/emit", r#"{"broadcast":true,"event":"e"}"#),
            ("GET", "/api/v1/sockets", ""),
            ("POST", "/api/v1/sessions", session),
        ]
        .into_iter()
        .zip(allowed)
        {
            let response = node.request_with_api_key(&key, method, path, body).await;
            if allowed == 1 {
                assert!(response.status < 300, "{scope} {path}: {}", response.text());
            } else {
                assert_eq!(response.status, 403, "{scope} {path}");
                assert_eq!(response.json()["error"]["code"], "forbidden");
            }
        }
    }
}

#[tokio::test]
async fn revoking_key_rejects_requests_and_ends_open_streams() {
    let node = NodeBuilder::new().start().await;
    let (id, key) = create_api_key(&node, &["emit"]);
    let mut alice = node.connect_with_new_session("alice").await;
    let mut http = open_emit_stream(&node, &key, &mut alice).await;
    node.run_cli_expecting_success(&["key", "revoke", &id], "");
    let revoked_at = Instant::now();
    let response = http.read_response_with_timeout().await;
    let response = response.expect("stream ends cleanly");
    check_latency(revoked_at.elapsed(), Duration::from_secs(10));
    assert_stream_ended_with_error(&response, "unauthorized");
    let response = node
        .request_with_api_key(&key, "GET", "/api/v1/emit", "")
        .await;
    assert_eq!(response.status, 405);
    let emit = r#"{"broadcast":true,"event":"e"}"#;
    let response = node
        .request_with_api_key(&key, "POST", "/api/v1/emit", emit)
        .await;
    assert_eq!(response.status, 401);
    assert_eq!(response.header("www-authenticate"), Some("Bearer"));
}

#[tokio::test]
async fn key_guessing_is_rate_limited() {
    let node = NodeBuilder::new().start().await;
    let (_, key) = create_api_key(&node, &["emit"]);
    let (id, _) = key.rsplit_once('_').expect("an id and a secret");
    let wrong = format!("{id}_{}", "x".repeat(32));
    let mut last = None;
    for _ in 0..11 {
        last = Some(
            node.request_with_api_key(&wrong, "POST", "/api/v1/emit", "{}")
                .await,
        );
    }
    let last = last.expect("at least one response");
    assert_eq!(last.status, 429, "{}", last.text());
    assert_eq!(last.json()["error"]["code"], "rate_limited");
    let retry_after: u64 = last
        .header("retry-after")
        .expect("when")
        .parse()
        .expect("seconds");
    assert!((1..=60).contains(&retry_after), "{retry_after}");
}
