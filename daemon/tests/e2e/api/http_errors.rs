//! Tests for HTTP-level errors: unknown routes, oversized bodies, keep-alive and draining.

use super::*;

#[tokio::test]
async fn routing_errors_have_json_bodies() {
    let node = NodeBuilder::new().start().await;
    for (method, path, status, code) in [
        ("GET", "/", 404, "not_found"),
        ("POST", "/api/v2/emit", 404, "not_found"),
        ("GET", "/api/v1/emit", 405, "method_not_allowed"),
        ("PATCH", "/api/v1/sessions/a", 405, "method_not_allowed"),
        ("GET", "/api/v1/rooms/%FF", 400, "invalid_params"),
        ("GET", "/admin/users", 404, "not_found"),
    ] {
        let response = node.request_with_api_key(API_KEY, method, path, "").await;
        assert_eq!(response.status, status, "{method} {path}");
        let error = &response.json()["error"];
        assert_eq!(error["code"], code, "{method} {path}");
        assert!(error["message"].is_string());
        assert_eq!(
            response.header("allow").is_some(),
            status == 405,
            "{method} {path}"
        );
    }
}

#[tokio::test]
async fn error_reaches_caller_still_sending_large_body() {
    let node = NodeBuilder::new()
        .with_setting("limits.api_body", "10KB")
        .start()
        .await;
    let body = "x".repeat(2_000_000);
    for (key, status) in [(API_KEY, 413), ("wrong", 401)] {
        let response = node
            .request_with_api_key(key, "POST", "/api/v1/emit", &body)
            .await;
        assert_eq!(response.status, status, "{}", response.text());
    }
    let lines = format!("{body}\n{{\"broadcast\":true,\"event\":\"e\"}}");
    let response = node
        .request_with_api_key(API_KEY, "POST", "/api/v1/emit/stream", &lines)
        .await;
    let lines: Vec<&str> = response.text().lines().collect();
    assert_eq!(lines.len(), 2, "{lines:?}");
    assert!(
        lines[0].contains("\"too_large\"") && lines[1].contains("\"id\""),
        "{lines:?}"
    );
}

#[tokio::test]
async fn keep_alive_connection_survives_bad_request() {
    let node = NodeBuilder::new().start().await;
    let mut http = RawHttpClient::connect(node.private_address()).await;
    let key = format!("Bearer {API_KEY}");
    let headers = [("Authorization", key.as_str())];
    for _ in 0..3 {
        let body = br#"{"broadcast":true,"event":"e"}"#;
        let response = http.request("POST", "/api/v1/emit", &headers, body).await;
        assert_eq!(response.status, 202, "{}", response.text());
        let response = http.request("POST", "/api/v1/emit", &headers, b"{").await;
        assert_eq!(response.status, 400);
    }
}

#[tokio::test]
async fn drain_ends_open_stream_with_error_line() {
    let mut node = NodeBuilder::new().start().await;
    let mut alice = node.connect_with_new_session("alice").await;
    let mut http = open_emit_stream(&node, API_KEY, &mut alice).await;
    let (response, status) =
        tokio::join!(http.read_response_with_timeout(), node.terminate_and_wait());
    let response = response.expect("stream ends cleanly");
    assert_stream_ended_with_error(&response, "draining");
    assert!(status.success(), "{status} {}", node.log_output());
}
