//! Tests for the private HTTP API and for login on the public listener. Basic emits are covered by
//! `emit_api`.

mod admin_socket;
mod fast_path;
mod headers;
mod http_errors;
mod idempotency;
mod inspect;
mod keys;
mod login;
mod ordering;
mod rooms;
mod sessions;
mod streams;
mod trading_routes;

use std::time::Duration;

use serde_json::{Value, json};
use tidings_harness::node::API_KEY;
use tidings_harness::raw_http::Response;
use tidings_harness::{
    Certificate, EXPECT_NOTHING_DURATION, NodeBuilder, RawHttpClient, RunningNode, SioClient,
};

/// Opens an emit stream and waits until its first event has reached `client`.
async fn open_emit_stream(node: &RunningNode, key: &str, client: &mut SioClient) -> RawHttpClient {
    let mut http = RawHttpClient::connect(node.private_address()).await;
    let head = format!(
        "POST /api/v1/emit/stream HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {key}\r\n\
         Transfer-Encoding: chunked\r\n\r\n"
    );
    http.send_bytes(head.as_bytes())
        .await
        .expect("connection is open");
    let line = "{\"broadcast\":true,\"event\":\"e\"}\n";
    let chunk = format!("{:x}\r\n{line}\r\n", line.len());
    http.send_bytes(chunk.as_bytes())
        .await
        .expect("connection is open");
    client.expect_event("e").await;
    http
}

/// Asserts that the response of a stream from `open_emit_stream` acknowledges its one emit and then
/// ends with error `code`.
#[track_caller]
fn assert_stream_ended_with_error(response: &Response, code: &str) {
    let text = response.text();
    let lines = text.lines().map(serde_json::from_str);
    let lines: Vec<Value> = lines.collect::<Result<_, _>>().expect("JSON");
    assert_eq!(lines.len(), 2, "{lines:?}");
    assert!(lines[0]["id"].is_string(), "{lines:?}");
    assert_eq!(lines[1]["error"]["code"], code, "{lines:?}");
}

/// Creates an API key through the admin socket. Returns its id and the key.
fn create_api_key(node: &RunningNode, scopes: &[&str]) -> (String, String) {
    let mut args = vec!["key", "create", "test", "--json"];
    for scope in scopes {
        args.extend(["--scope", scope]);
    }
    let out = node.run_cli_expecting_success(&args, "");
    let created: Value = serde_json::from_str(&out).expect("JSON");
    let text = |name: &str| created[name].as_str().expect("string value").to_owned();
    (text("id"), text("key"))
}

#[tokio::test]
async fn private_listener_uses_tls_on_non_loopback_address() {
    let certificate = Certificate::new();
    let node = NodeBuilder::new().with_tls(&certificate);
    let mut node = node
        .with_setting("listen.private", "0.0.0.0:0")
        .start()
        .await;
    let port = node.private_address().rsplit_once(':').expect("a port").1;
    let stream = certificate
        .open_tls_stream(&format!("127.0.0.1:{port}"))
        .await;
    let mut http = RawHttpClient::from_stream(stream, "localhost");
    let key = format!("Bearer {API_KEY}");
    let headers = [("Authorization", key.as_str())];
    let body = br#"{"broadcast":true,"event":"e"}"#;
    let response = http.request("POST", "/api/v1/emit", &headers, body).await;
    assert_eq!(response.status, 202, "{}", response.text());
    let mut plain = RawHttpClient::connect(&format!("127.0.0.1:{port}")).await;
    plain
        .send_bytes(b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n")
        .await
        .expect("send request");
    let response = plain.read_response_with_timeout().await;
    assert!(response.is_err(), "a plaintext request got a response");
    node.terminate_and_wait().await;
    let (mut stream, mut rest) = http.into_parts();
    let end = tokio::io::AsyncReadExt::read_to_end(&mut stream, &mut rest).await;
    end.expect("clean TLS shutdown");
}
