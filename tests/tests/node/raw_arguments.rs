//! Tests that event arguments are passed on verbatim, even where a typical JSON parser would reject
//! or alter them: lone surrogates (which `JSON.stringify` emits for a truncated emoji), 1e999, deep
//! nesting and long decimals.

use serde_json::{Value, json};
use tidings_tests::node::{API_KEY, password_hash};
use tidings_tests::{DEFAULT_TIMEOUT, EngineWs, Node, RunningNode};
use tokio::time::timeout;

/// Returns JSON arguments that would not survive a round trip through `serde_json::Value`.
fn unusual_args() -> [String; 5] {
    let deep = |levels| "[".repeat(levels) + &"]".repeat(levels);
    let lone_surrogate = r#"{"text":"half an emoji \ud83d" , "n":0.10}"#;
    [
        lone_surrogate,
        "1e999",
        &deep(2000),
        "0.123456789012345678",
        r#""last""#,
    ]
    .map(str::to_owned)
}

/// Returns `unusual_args` with the nesting reduced to what a client may send.
fn unusual_client_args() -> [String; 5] {
    unusual_args().map(|arg| match arg.starts_with("[[") {
        true => "[".repeat(900) + &"]".repeat(900),
        false => arg,
    })
}

async fn emit(node: &RunningNode, body: &str) -> String {
    let response = node
        .request_with_key(API_KEY, "POST", "/api/v1/emit", body)
        .await;
    assert!(matches!(response.status, 200 | 202), "{}", response.text());
    response.text().to_owned()
}

async fn history(node: &RunningNode, query: &str) -> String {
    let path = format!("/api/v1/rooms/trades%3Aalice/history{query}");
    let response = node.api_response("GET", &path, &Value::Null).await;
    assert_eq!(response.status, 200, "{}", response.text());
    response.text().to_owned()
}

/// Opens a WebSocket, sends the CONNECT packet `connect` and waits for it to be accepted.
async fn client(node: &RunningNode, connect: &str) -> EngineWs {
    let mut ws = node
        .client()
        .open_engine()
        .await
        .expect("Engine.IO handshake");
    ws.send(connect).await;
    let response = ws.text_skipping_pings().await;
    assert!(response.starts_with("40"), "{response}");
    ws
}

/// Waits for a packet that contains `part`, skipping all others.
async fn await_packet(client: &mut EngineWs, part: &str) {
    let receive = async { while !client.text_skipping_pings().await.contains(part) {} };
    let result = timeout(DEFAULT_TIMEOUT, receive).await;
    result.unwrap_or_else(|_| panic!("timed out waiting for a packet containing {part}"));
}

mod room_history {
    use super::*;

    #[tokio::test]
    async fn history_returns_arguments_verbatim() {
        let node = Node::new().start().await;
        for arg in unusual_args() {
            let body = format!(r#"{{"room":"trades:alice","event":"e","args":[{arg},1]}}"#);
            emit(&node, &body).await;
        }
        let body = history(&node, "").await;
        for arg in unusual_args() {
            assert!(body.contains(&format!(r#""args":[{arg},1]"#)), "{body}");
        }
        assert_eq!(
            body.matches(r#""offset""#).count(),
            unusual_args().len(),
            "{body}"
        );
    }

    /// A page ends at its count or byte limit. No event's content may cause it to stall or skip.
    #[tokio::test]
    async fn history_pagination_returns_every_event() {
        const EVENTS: usize = 30;
        let node = Node::new().start().await;
        for n in 0..EVENTS {
            let long = "x".repeat(if n % 3 == 0 { 100_000 } else { 0 });
            let data = format!(r#""\ud83d {n} {long}""#);
            let body = format!(r#"{{"room":"trades:alice","event":"e","data":{data}}}"#);
            emit(&node, &body).await;
        }
        for limit in [1, 10, 1000] {
            let (mut seen, mut after) = (0, String::new());
            loop {
                let page = history(&node, &format!("?limit={limit}{after}")).await;
                let events = page.matches(r#""offset""#).count();
                assert!(
                    (1..=limit).contains(&events),
                    "page is empty or exceeds limit {limit}"
                );
                for _ in 0..events {
                    assert!(page.contains(&format!(r#""\ud83d {seen} "#)), "{seen}");
                    seen += 1;
                }
                let (_, next) = page
                    .rsplit_once(r#""next":"#)
                    .expect("page has a `next` field");
                match next.strip_prefix('"').and_then(|next| next.split_once('"')) {
                    Some((next, _)) => after = format!("&after={next}"),
                    None => break,
                }
            }
            assert_eq!(seen, EVENTS, "with page size {limit}");
        }
    }
}

#[tokio::test]
async fn ack_arguments_reach_api_caller_verbatim() {
    let node = Node::new().config("auth.mode", "none").start().await;
    let mut alice = client(&node, r#"40{"userId":"alice"}"#).await;
    for arg in unusual_client_args() {
        let send_ack = async {
            let packet = alice.text_skipping_pings().await;
            let id = packet
                .strip_prefix("42")
                .and_then(|rest| rest.split_once('['));
            let (id, _) = id.unwrap_or_else(|| panic!("expected an event, got {packet}"));
            alice.send(format!("43{id}[{arg},2]")).await;
        };
        let ask = r#"{"user":"alice","event":"ask","ack":{"timeoutMs":5000}}"#;
        let (response, ()) = tokio::join!(emit(&node, ask), send_ack);
        let expected = format!(r#"{{"responses":[{arg}],"missing":[]}}"#);
        assert_eq!(response, expected);
    }
}

#[tokio::test]
async fn admin_ui_shows_arguments_verbatim() {
    let password = "of the operator";
    let node = Node::new()
        .config("auth.mode", "none")
        .config("admin_ui.enabled", true)
        .config("admin_ui.mode", "development")
        .config("admin_ui.password_hash", password_hash(password));
    let node = node.start().await;
    let login = json!({"username": "admin", "password": password});
    let mut admin = client(&node, &format!("40/admin,{login}")).await;
    await_packet(&mut admin, "all_sockets").await;
    let mut alice = client(&node, r#"40{"userId":"alice"}"#).await;
    // Maximum nesting depth that a client may send.
    let deepest = "[".repeat(999) + &"]".repeat(999);
    for arg in unusual_client_args().into_iter().chain([deepest]) {
        alice.send(format!(r#"42["e",{arg}]"#)).await;
        await_packet(&mut admin, &format!(r#"["e",{arg}],"#)).await;
    }
    for arg in unusual_args() {
        let body = format!(r#"{{"user":"alice","event":"f","data":{arg}}}"#);
        emit(&node, &body).await;
        await_packet(&mut admin, &format!(r#"["f",{arg}],"#)).await;
    }
}

#[tokio::test]
async fn rejected_subscription_values_are_echoed_verbatim() {
    let node = Node::new().config("auth.mode", "none").start().await;
    let mut alice = client(&node, r#"40{"userId":"alice"}"#).await;
    let lone_surrogate = r#""A\ud83d""#;
    for (verb, result_field) in [("subscribe", "joined"), ("unsubscribe", "left")] {
        let argument = format!(r#"{{"symbols":["AAPL",{lone_surrogate},0.123456789012345678]}}"#);
        alice
            .send(format!(r#"420["{verb}:watchlist",{argument}]"#))
            .await;
        let rejected = [lone_surrogate, "0.123456789012345678"]
            .map(|value| format!(r#"{{"value":{value},"code":"invalid_params"}}"#))
            .join(",");
        let response =
            format!(r#"430[{{"ok":true,"{result_field}":["AAPL"],"rejected":[{rejected}]}}]"#);
        assert_eq!(alice.text_skipping_pings().await, response);
    }
}
