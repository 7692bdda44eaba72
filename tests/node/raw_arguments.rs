//! Tests that event arguments are passed on verbatim, even where a typical JSON parser would reject
//! or alter them: lone surrogates (which `JSON.stringify` emits for a truncated emoji), 1e999, deep
//! nesting and long decimals.

use serde_json::{Value, json};
use tidings_tests::node::{API_KEY, hash_password};
use tidings_tests::{DEFAULT_TIMEOUT, EngineWsClient, NodeBuilder, RunningNode};
use tokio::time::timeout;

/// Returns JSON arguments that would not survive a round trip through `serde_json::Value`.
fn unusual_json_args() -> [String; 5] {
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

/// Returns `unusual_json_args` with the nesting reduced to the depth that a client may send.
fn unusual_json_args_for_client() -> [String; 5] {
    unusual_json_args().map(|arg| match arg.starts_with("[[") {
        true => "[".repeat(900) + &"]".repeat(900),
        false => arg,
    })
}

async fn post_raw_emit(node: &RunningNode, body: &str) -> String {
    let response = node
        .request_with_api_key(API_KEY, "POST", "/api/v1/emit", body)
        .await;
    assert!(matches!(response.status, 200 | 202), "{}", response.text());
    response.text().to_owned()
}

async fn fetch_history_text(node: &RunningNode, query: &str) -> String {
    let path = format!("/api/v1/rooms/trades%3Aalice/history{query}");
    let response = node
        .api_request_full_response("GET", &path, &Value::Null)
        .await;
    assert_eq!(response.status, 200, "{}", response.text());
    response.text().to_owned()
}

/// Opens a WebSocket, sends the CONNECT packet `connect` and waits for it to be accepted.
async fn connect_raw_client(node: &RunningNode, connect: &str) -> EngineWsClient {
    let mut ws = node
        .client_builder()
        .open_engine_connection()
        .await
        .expect("Engine.IO handshake");
    ws.send(connect).await;
    let response = ws.recv_text_skipping_pings().await;
    assert!(response.starts_with("40"), "{response}");
    ws
}

/// Waits for a packet that contains `part`, skipping all others.
async fn wait_for_packet_containing(client: &mut EngineWsClient, part: &str) {
    let receive = async { while !client.recv_text_skipping_pings().await.contains(part) {} };
    let result = timeout(DEFAULT_TIMEOUT, receive).await;
    result.unwrap_or_else(|_| panic!("timed out waiting for a packet containing {part}"));
}

mod room_history {
    use super::*;

    #[tokio::test]
    async fn history_returns_arguments_verbatim() {
        let node = NodeBuilder::new().start().await;
        for arg in unusual_json_args() {
            let body = format!(r#"{{"room":"trades:alice","event":"e","args":[{arg},1]}}"#);
            post_raw_emit(&node, &body).await;
        }
        let body = fetch_history_text(&node, "").await;
        for arg in unusual_json_args() {
            assert!(body.contains(&format!(r#""args":[{arg},1]"#)), "{body}");
        }
        assert_eq!(
            body.matches(r#""offset""#).count(),
            unusual_json_args().len(),
            "{body}"
        );
    }

    /// Checks that paging through a room's history returns every event once, whatever its content
    /// and whether a page ends at its count or its byte limit.
    #[tokio::test]
    async fn history_pagination_returns_every_event() {
        const EVENT_COUNT: usize = 30;
        let node = NodeBuilder::new().start().await;
        for n in 0..EVENT_COUNT {
            let long = "x".repeat(if n % 3 == 0 { 100_000 } else { 0 });
            let data = format!(r#""\ud83d {n} {long}""#);
            let body = format!(r#"{{"room":"trades:alice","event":"e","data":{data}}}"#);
            post_raw_emit(&node, &body).await;
        }
        for limit in [1, 10, 1000] {
            let (mut seen, mut after) = (0, String::new());
            loop {
                let page = fetch_history_text(&node, &format!("?limit={limit}{after}")).await;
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
            assert_eq!(seen, EVENT_COUNT, "with page size {limit}");
        }
    }
}

#[tokio::test]
async fn ack_arguments_reach_api_caller_verbatim() {
    let node = NodeBuilder::new()
        .with_setting("auth.mode", "none")
        .start()
        .await;
    let mut alice = connect_raw_client(&node, r#"40{"userId":"alice"}"#).await;
    for arg in unusual_json_args_for_client() {
        let send_ack = async {
            let packet = alice.recv_text_skipping_pings().await;
            let id = packet
                .strip_prefix("42")
                .and_then(|rest| rest.split_once('['));
            let (id, _) = id.unwrap_or_else(|| panic!("expected an event, got {packet}"));
            alice.send(format!("43{id}[{arg},2]")).await;
        };
        let ask = r#"{"user":"alice","event":"ask","ack":{"timeoutMs":5000}}"#;
        let (response, ()) = tokio::join!(post_raw_emit(&node, ask), send_ack);
        let expected = format!(r#"{{"responses":[{arg}],"missing":[]}}"#);
        assert_eq!(response, expected);
    }
}

#[tokio::test]
async fn admin_ui_shows_arguments_verbatim() {
    let password = "of the operator";
    let node = NodeBuilder::new()
        .with_setting("auth.mode", "none")
        .with_setting("admin_ui.enabled", true)
        .with_setting("admin_ui.mode", "development")
        .with_setting("admin_ui.password_hash", hash_password(password));
    let node = node.start().await;
    let login = json!({"username": "admin", "password": password});
    let mut admin = connect_raw_client(&node, &format!("40/admin,{login}")).await;
    wait_for_packet_containing(&mut admin, "all_sockets").await;
    let mut alice = connect_raw_client(&node, r#"40{"userId":"alice"}"#).await;
    // Maximum nesting depth that a client may send.
    let deepest = "[".repeat(999) + &"]".repeat(999);
    for arg in unusual_json_args_for_client().into_iter().chain([deepest]) {
        alice.send(format!(r#"42["e",{arg}]"#)).await;
        wait_for_packet_containing(&mut admin, &format!(r#"["e",{arg}],"#)).await;
    }
    for arg in unusual_json_args() {
        let body = format!(r#"{{"user":"alice","event":"f","data":{arg}}}"#);
        post_raw_emit(&node, &body).await;
        wait_for_packet_containing(&mut admin, &format!(r#"["f",{arg}],"#)).await;
    }
}

#[tokio::test]
async fn rejected_subscription_values_are_echoed_verbatim() {
    let node = NodeBuilder::new()
        .with_setting("auth.mode", "none")
        .start()
        .await;
    let mut alice = connect_raw_client(&node, r#"40{"userId":"alice"}"#).await;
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
        assert_eq!(alice.recv_text_skipping_pings().await, response);
    }
}
