//! Tests for room presence: join and leave events, and the presence route.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_harness::{NodeBuilder, eventually};

const CHAT_CHANNEL_TOML: &str =
    "[channels.chat]\nrooms = ['chat:{room}']\nclass = 'live'\nopen = true\npresence = true\n";

#[tokio::test]
async fn presence_reports_each_user_once_across_connections() {
    let node = NodeBuilder::new()
        .toml_tables(CHAT_CHANNEL_TOML)
        .start()
        .await;
    let (ann, bob) = (
        node.create_session("ann").await,
        node.create_session("bob").await,
    );
    let mut one = node.connect_client(&ann).await;
    let room = json!({"room": "tea"});
    assert_eq!(
        one.emit_and_await_reply("subscribe:chat", room.clone())
            .await["ok"],
        true
    );
    let user = |user: &str| json!({"room": "chat:tea", "user": user});
    assert_eq!(one.expect_event("presence:join").await.args[0], user("ann"));
    let here = one.expect_event("presence:here").await;
    assert_eq!(
        here.args[0],
        json!({"room": "chat:tea", "count": 1, "users": ["ann"]})
    );

    let mut other = node.connect_client(&bob).await;
    other
        .emit_and_await_reply("subscribe:chat", room.clone())
        .await;
    assert_eq!(one.expect_event("presence:join").await.args[0], user("bob"));
    other.expect_event("presence:join").await;
    let here = other.expect_event("presence:here").await;
    assert_eq!(here.args[0]["users"], json!(["ann", "bob"]));
    // A second connection and a page reload must not trigger join or leave events.
    let mut second = node.connect_client(&bob).await;
    second
        .emit_and_await_reply("subscribe:chat", room.clone())
        .await;
    second.expect_event("presence:here").await;
    other.disconnect().await;
    second.disconnect().await;
    let path = "/api/v1/rooms/chat:tea/presence";
    eventually("the node has removed bob's sockets", async || {
        node.api_get("/api/v1/users/bob").await["sockets"] == json!([])
    })
    .await;
    let mut third = node.connect_client(&bob).await;
    third
        .emit_and_await_reply("subscribe:chat", room.clone())
        .await;

    let (status, response) = node.api_request("GET", path, Value::Null).await;
    assert_eq!((status, &response["count"]), (200, &json!(2)));
    let users = response["users"].as_array().expect("JSON array");
    assert_eq!(users[1]["userId"], "bob");
    assert_eq!(users[1]["connections"][0]["id"], third.sid());
    assert_eq!(users[1]["connections"].as_array().map(Vec::len), Some(1));

    one.assert_no_event_for(Duration::from_secs(4)).await;
    third.emit_and_await_reply("unsubscribe:chat", room).await;
    assert_eq!(
        one.expect_event("presence:leave").await.args[0],
        user("bob")
    );
    one.assert_no_event_for(Duration::from_millis(200)).await;
}

#[tokio::test]
async fn batched_presence_sends_updates() {
    let channel = format!("{CHAT_CHANNEL_TOML}presence_interval = '200ms'");
    let node = NodeBuilder::new().toml_tables(&channel).start().await;
    let mut clients = Vec::new();
    for (index, user) in ["ann", "bob"].into_iter().enumerate() {
        let mut client = node.connect_client(&node.create_session(user).await).await;
        client
            .emit("subscribe:chat", json!([{"room": "tea"}]))
            .await;
        clients.push(client);
        let update = json!({"room": "chat:tea", "count": index + 1, "joined": [user], "left": []});
        for client in &mut clients {
            assert_eq!(client.expect_event("presence:update").await.args[0], update);
        }
        let here = clients[index].expect_event("presence:here").await;
        assert_eq!(here.args[0]["users"], json!(["ann", "bob"][..=index]));
    }
    clients.remove(1).disconnect().await;
    assert_eq!(
        clients[0].expect_event("presence:update").await.args[0],
        json!({"room": "chat:tea", "count": 1, "joined": [], "left": ["bob"]})
    );
}
