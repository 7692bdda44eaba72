//! Tests that subscriptions, joins and emits all accept the same room names, so that every room
//! that can be joined can be emitted to.

use serde_json::{Value, json};
use tidings_tests::{
    EXPECT_NOTHING_DURATION, MockWebhookServer, NodeBuilder, RunningNode, SioClient, node::API_KEY,
};

/// A channel whose room names are free text chosen by clients.
const CHAT_CHANNEL_TOML: &str = "[channels.chat]\nrooms = ['chat:{item}']\nclass = 'live'\nopen = true\n\
                    [channels.chat.params.item]\nchars = 'any text'\nmax = 2000\n";

/// Percent-encodes every byte of a URL path segment.
fn percent_encode(name: &str) -> String {
    name.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

/// Returns whether the API accepts `room` for an emit and for a join.
async fn try_emit_and_join_room(node: &RunningNode, socket: &SioClient, room: &str) -> [bool; 2] {
    let emit = json!({"room": room, "event": "e", "data": room});
    let path = format!("/api/v1/rooms/{}/join", percent_encode(room));
    let sent = node.api_request("POST", "/api/v1/emit", emit).await;
    let joined = node
        .api_request("POST", &path, json!({"sockets": [socket.sid()]}))
        .await;
    [sent, joined].map(|(status, response)| match status {
        202 => true,
        400 => {
            let message = response["error"]["message"].as_str().unwrap_or_default();
            assert!(
                message.starts_with("a room name must be 1 to"),
                "{response}"
            );
            false
        }
        _ => panic!("{status} {response}"),
    })
}

#[tokio::test]
async fn subscribe_and_emit_accept_same_room_names() {
    let node = NodeBuilder::new()
        .toml_tables(CHAT_CHANNEL_TOML)
        .start()
        .await;
    let mut ann = node.connect_with_new_session("ann").await;
    // Room names of 263 bytes, of the maximum length, and with outer spaces and a combining accent.
    for item in ["é".repeat(129), "x".repeat(1019), " e\u{301} ".to_owned()] {
        ann.subscribe("chat", json!({"item": item})).await;
        let room = format!("chat:{item}");
        assert_eq!(try_emit_and_join_room(&node, &ann, &room).await, [true; 2]);
        assert_eq!(ann.expect_event("e").await.args[0], room);
    }
    let long = "x".repeat(1020);
    let response = ann
        .emit_and_await_reply("subscribe:chat", json!({"items": [long, "short"]}))
        .await;
    assert_eq!(response["joined"], json!(["short"]), "{response}");
    assert_eq!(
        response["rejected"][0]["code"], "invalid_params",
        "{response}"
    );
    let response = ann
        .emit_and_await_reply("subscribe:chat", json!({"item": long}))
        .await;
    let message = response["error"]["message"].as_str().unwrap_or_default();
    assert!(
        message.starts_with("a room name must be 1 to 1024 bytes"),
        "{response}"
    );
    assert_eq!(
        try_emit_and_join_room(&node, &ann, &format!("chat:{long}")).await,
        [false; 2]
    );
}

#[tokio::test]
async fn user_with_long_multibyte_id_can_be_targeted() {
    let node = NodeBuilder::new().start().await;
    let user = "🦀".repeat(128);
    let mut ann = node.connect_with_new_session(&user).await;
    node.emit(json!({"user": user, "event": "e", "data": 1}))
        .await;
    ann.expect_event("e").await;
}

#[tokio::test]
async fn lone_surrogate_in_room_name_is_rejected() {
    let node = NodeBuilder::new().start().await;
    let body = r#"{"room":"cut \ud83d","event":"e"}"#;
    let response = node
        .request_with_api_key(API_KEY, "POST", "/api/v1/emit", body)
        .await;
    assert_eq!(response.status, 400, "{}", response.text());
    assert!(
        response.text().contains("half a character"),
        "{}",
        response.text()
    );
}

/// Checks that an empty room name does not select the room of all clients, which has that name
/// internally. Otherwise a mistake could remove all clients from it.
#[tokio::test]
async fn empty_room_name_does_not_select_broadcast_room() {
    let server = MockWebhookServer::start(|event| match event["event"].as_str() {
        Some("go") => json!({"ack": [1], "do": [{"join": ""}, {"leave": ["", "a"]}]}),
        _ => Value::Null,
    });
    let server = server.await;
    let node = NodeBuilder::new()
        .toml_tables(&server.config_toml(&["go"]))
        .start()
        .await;
    let mut ann = node.connect_with_new_session("ann").await;
    let reply = ann.emit_and_await_reply("go", json!(null)).await;
    assert_eq!(reply["error"]["code"], "unavailable", "the join must fail");
    let (status, response) = node
        .api_request("POST", "/api/v1/rooms/all/join", json!({"rooms": [""]}))
        .await;
    assert_eq!(
        (status, &response["sockets"]),
        (202, &json!(0)),
        "{response}"
    );
    node.emit_to_room("all", "wrong", 1).await;
    ann.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
    node.emit(json!({"broadcast": true, "event": "e", "data": 1}))
        .await;
    ann.expect_event("e").await;
}
