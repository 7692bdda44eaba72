//! Tests that rejected clients are logged with their address, the reason and the relevant setting.
//! Each reason is logged at most once a minute, and never with a secret.

use serde_json::json;
use tidings_tests::{EngineWs, Node, RawHttp, RunningNode};

const POLLING_PATH: &str = "/socket.io/?EIO=4&transport=polling";

async fn request_status(node: &RunningNode, target: &str, headers: &[(&str, &str)]) -> u16 {
    let response = RawHttp::once(node.public(), "GET", target, headers, b"").await;
    response.status
}

/// Returns the only log line that names `setting`.
fn line(node: &RunningNode, setting: &str) -> String {
    let log = node.log();
    let setting = format!("setting=\"{setting}\"");
    let lines: Vec<&str> = log.lines().filter(|line| line.contains(&setting)).collect();
    assert_eq!(lines.len(), 1, "{setting} in {log}");
    lines[0].to_owned()
}

#[tokio::test]
async fn rejected_origins_are_logged_once() {
    let node = Node::new().start().await;
    for n in 0..200 {
        let origin = format!("https://evil{n}.example");
        let headers = [("Origin", &*origin), ("Cookie", "connect.sid=s%3Asecret")];
        let target = format!("{POLLING_PATH}&token=secret");
        assert_eq!(request_status(&node, &target, &headers).await, 403);
    }
    let logged = line(&node, "http.origins");
    assert!(logged.contains("https://evil0.example"), "{logged}");
    assert!(logged.contains("127.0.0.1"), "{logged}");
    // Only the scheme differs, so the log points at the proxy setting instead of the origin list.
    let own = format!("https://{}", node.public());
    assert_eq!(
        request_status(&node, POLLING_PATH, &[("Origin", &own)]).await,
        403
    );
    assert!(line(&node, "http.trusted_proxies").contains(&own));
    assert!(!node.log().contains("secret"), "{}", node.log());
}

#[tokio::test]
async fn rate_limit_and_handshake_rejections_name_their_setting() {
    let node = Node::new()
        .config("limits.connections_per_minute_per_ip", 2)
        .config("http.trusted_proxies", json!(["127.0.0.1"]))
        .config("engine.transports", json!(["polling"]))
        .start()
        .await;
    let from = |ip| [("X-Forwarded-For", ip)];
    for _ in 0..5 {
        request_status(&node, POLLING_PATH, &from("203.0.113.7")).await;
    }
    let limit = "limits.connections_per_minute_per_ip";
    assert!(line(&node, limit).contains("203.0.113.7"));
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
            request_status(&node, target, &client).await,
            status,
            "{target}"
        );
        let logged = line(&node, setting);
        assert!(
            logged.contains(example) && logged.contains("203.0.113.8"),
            "{logged}"
        );
    }
    assert!(!node.log().contains("secret"), "{}", node.log());
}

#[tokio::test]
async fn namespace_and_payload_rejections_name_their_setting() {
    let node = Node::new()
        .config("auth.mode", "none")
        .config("limits.payload", 1000)
        .start()
        .await;
    let (mut client, _) = EngineWs::open(node.public(), "/socket.io/").await;
    client.send("40/chat,").await;
    assert!(client.text_skipping_pings().await.starts_with("44/chat,"));
    assert!(line(&node, "[[namespaces]]").contains("/chat from 127.0.0.1"));
    client.send("x".repeat(2000)).await;
    client.wait_for_close().await;
    assert!(line(&node, "limits.payload").contains("127.0.0.1"));
}

#[tokio::test]
async fn invalid_session_is_logged_with_error_code() {
    let node = Node::new().start().await;
    let unknown = json!({"sessionID": "secretsecretsecret", "userId": "alice"});
    let (mut ws, _) = EngineWs::open(node.public(), "/socket.io/").await;
    ws.send(format!("40{unknown}")).await;
    assert!(ws.text().await.starts_with("44"));
    let logged = line(&node, "auth.mode");
    assert!(
        logged.contains("invalid_session: there is no such session"),
        "{logged}"
    );
    assert!(
        logged.contains("from 127.0.0.1") && !node.log().contains("secretsecret"),
        "{logged}"
    );
}
