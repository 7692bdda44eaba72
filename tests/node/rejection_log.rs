//! Tests that rejected clients are logged with their address, the reason and the relevant setting.
//! Each reason is logged at most once a minute, and never with a secret.

use serde_json::json;
use tidings_tests::{EngineWsClient, NodeBuilder, RawHttpClient, RunningNode};

const POLLING_HANDSHAKE_PATH: &str = "/socket.io/?EIO=4&transport=polling";

async fn fetch_http_status(node: &RunningNode, target: &str, headers: &[(&str, &str)]) -> u16 {
    let response = RawHttpClient::request_on_new_connection(
        node.public_address(),
        "GET",
        target,
        headers,
        b"",
    )
    .await;
    response.status
}

/// Waits for a log line that names `setting`, and returns it. There must be no other.
async fn find_log_line_for_setting(node: &RunningNode, setting: &str) -> String {
    let setting = format!("setting=\"{setting}\"");
    node.wait_for_log(&setting).await;
    let log = node.log_output();
    let lines: Vec<&str> = log.lines().filter(|line| line.contains(&setting)).collect();
    assert_eq!(lines.len(), 1, "{setting} in {log}");
    lines[0].to_owned()
}

#[tokio::test]
async fn rejected_origins_are_logged_once() {
    let node = NodeBuilder::new().start().await;
    for n in 0..200 {
        let origin = format!("https://evil{n}.example");
        let headers = [("Origin", &*origin), ("Cookie", "connect.sid=s%3Asecret")];
        let target = format!("{POLLING_HANDSHAKE_PATH}&token=secret");
        assert_eq!(fetch_http_status(&node, &target, &headers).await, 403);
    }
    let logged = find_log_line_for_setting(&node, "http.origins").await;
    assert!(logged.contains("https://evil0.example"), "{logged}");
    assert!(logged.contains("127.0.0.1"), "{logged}");
    // Only the scheme differs, so the log points at the proxy setting instead of the origin list.
    let own = format!("https://{}", node.public_address());
    assert_eq!(
        fetch_http_status(&node, POLLING_HANDSHAKE_PATH, &[("Origin", &own)]).await,
        403
    );
    assert!(
        find_log_line_for_setting(&node, "http.trusted_proxies")
            .await
            .contains(&own)
    );
    assert!(
        !node.log_output().contains("secret"),
        "{}",
        node.log_output()
    );
}

#[tokio::test]
async fn rate_limit_and_handshake_rejections_name_their_setting() {
    let node = NodeBuilder::new()
        .with_setting("limits.connections_per_minute_per_ip", 2)
        .with_setting("http.trusted_proxies", json!(["127.0.0.1"]))
        .with_setting("engine.transports", json!(["polling"]))
        .start()
        .await;
    let from = |ip| [("X-Forwarded-For", ip)];
    for _ in 0..5 {
        fetch_http_status(&node, POLLING_HANDSHAKE_PATH, &from("203.0.113.7")).await;
    }
    let limit = "limits.connections_per_minute_per_ip";
    assert!(
        find_log_line_for_setting(&node, limit)
            .await
            .contains("203.0.113.7")
    );
    let client = from("203.0.113.8");
    for (target, status, setting, example) in [
        (
            "/ws/socket.io/?EIO=4&transport=polling&token=secret",
            404,
            "listen.path",
            "/ws/socket.io/",
        ),
        (
            "/socket.io/?EIO=4&transport=websocket",
            400,
            "engine.transports",
            "websocket",
        ),
        (
            "/socket.io/?EIO=3&transport=polling",
            400,
            "none: upgrade the client",
            "203",
        ),
    ] {
        assert_eq!(
            fetch_http_status(&node, target, &client).await,
            status,
            "{target}"
        );
        let logged = find_log_line_for_setting(&node, setting).await;
        assert!(
            logged.contains(example) && logged.contains("203.0.113.8"),
            "{logged}"
        );
    }
    assert!(
        !node.log_output().contains("secret"),
        "{}",
        node.log_output()
    );
}

#[tokio::test]
async fn namespace_and_payload_rejections_name_their_setting() {
    let node = NodeBuilder::new()
        .with_setting("auth.mode", "none")
        .with_setting("limits.payload", 1000)
        .start()
        .await;
    let (mut client, _) = EngineWsClient::open(node.public_address(), "/socket.io/").await;
    client.send("40/chat,").await;
    assert!(
        client
            .recv_text_skipping_pings()
            .await
            .starts_with("44/chat,")
    );
    assert!(
        find_log_line_for_setting(&node, "[[namespaces]]")
            .await
            .contains("/chat from 127.0.0.1")
    );
    client.send("x".repeat(2000)).await;
    client.wait_for_close().await;
    assert!(
        find_log_line_for_setting(&node, "limits.payload")
            .await
            .contains("127.0.0.1")
    );
}

#[tokio::test]
async fn invalid_session_is_logged_with_error_code() {
    let node = NodeBuilder::new().start().await;
    let unknown = json!({"sessionID": "secretsecretsecret", "userId": "alice"});
    let (mut ws, _) = EngineWsClient::open(node.public_address(), "/socket.io/").await;
    ws.send(format!("40{unknown}")).await;
    assert!(ws.recv_text().await.starts_with("44"));
    let logged = find_log_line_for_setting(&node, "auth.mode").await;
    assert!(
        logged.contains("invalid_session: there is no such session"),
        "{logged}"
    );
    assert!(
        logged.contains("from 127.0.0.1") && !node.log_output().contains("secretsecret"),
        "{logged}"
    );
}
