//! Whom a node refuses is told to the log: who, why, and by which setting; once a minute for each reason,
//! and never with a secret.

use serde_json::json;
use tidings_tests::{EngineWs, Node, RawHttp, RunningNode};

const POLL: &str = "/socket.io/?EIO=4&transport=polling";

async fn open(node: &RunningNode, target: &str, headers: &[(&str, &str)]) -> u16 {
    let answer = RawHttp::once(node.public(), "GET", target, headers, b"").await;
    answer.status
}

/// The one line about a setting.
fn line(node: &RunningNode, setting: &str) -> String {
    let log = node.log();
    let setting = format!("setting=\"{setting}\"");
    let lines: Vec<&str> = log.lines().filter(|line| line.contains(&setting)).collect();
    assert_eq!(lines.len(), 1, "{setting} in {log}");
    lines[0].to_owned()
}

#[tokio::test]
async fn a_page_is_refused_with_its_origin_and_a_flood_in_one_line() {
    let node = Node::new().start().await;
    for n in 0..200 {
        let origin = format!("https://evil{n}.example");
        let headers = [("Origin", &*origin), ("Cookie", "connect.sid=s%3Asecret")];
        let target = format!("{POLL}&token=secret");
        assert_eq!(open(&node, &target, &headers).await, 403);
    }
    let said = line(&node, "http.origins");
    assert!(said.contains("https://evil0.example"), "{said}");
    assert!(said.contains("127.0.0.1"), "{said}");
    // The scheme alone differs: no list would help.
    let own = format!("https://{}", node.public());
    assert_eq!(open(&node, POLL, &[("Origin", &own)]).await, 403);
    assert!(line(&node, "http.trusted_proxies").contains(&own));
    assert!(!node.log().contains("secret"), "{}", node.log());
}

#[tokio::test]
async fn limits_and_mistakes_are_named() {
    let node = Node::new()
        .config("limits.connections_per_minute_per_ip", 2)
        .config("http.trusted_proxies", json!(["127.0.0.1"]))
        .config("engine.transports", json!(["polling"]))
        .start()
        .await;
    let from = |ip| [("X-Forwarded-For", ip)];
    for _ in 0..5 {
        open(&node, POLL, &from("203.0.113.7")).await;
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
            "none: the client must be newer",
            "203",
        ),
    ] {
        assert_eq!(open(&node, target, &client).await, status, "{target}");
        let said = line(&node, setting);
        assert!(
            said.contains(example) && said.contains("203.0.113.8"),
            "{said}"
        );
    }
    assert!(!node.log().contains("secret"), "{}", node.log());
}

#[tokio::test]
async fn namespaces_and_messages_are_named() {
    let node = Node::new()
        .config("auth.mode", "none")
        .config("limits.payload", 1000)
        .start()
        .await;
    let (mut client, _) = EngineWs::open(node.public(), "/socket.io/").await;
    client.send("40/chat,").await;
    assert!(client.text_past_pings().await.starts_with("44/chat,"));
    assert!(line(&node, "[[namespaces]]").contains("/chat from 127.0.0.1"));
    client.send("x".repeat(2000)).await;
    client.closed().await;
    assert!(line(&node, "limits.payload").contains("127.0.0.1"));
}

#[tokio::test]
async fn a_client_without_a_session_is_named_with_its_code() {
    let node = Node::new().start().await;
    let unknown = json!({"sessionID": "secretsecretsecret", "userId": "alice"});
    let (mut ws, _) = EngineWs::open(node.public(), "/socket.io/").await;
    ws.send(format!("40{unknown}")).await;
    assert!(ws.text().await.starts_with("44"));
    let said = line(&node, "auth.mode");
    assert!(
        said.contains("invalid_session: there is no such session"),
        "{said}"
    );
    assert!(
        said.contains("from 127.0.0.1") && !node.log().contains("secretsecret"),
        "{said}"
    );
}
