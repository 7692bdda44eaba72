//! Tests for room presence: join and leave events, and the presence route.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_tests::Node;
use tokio::time::sleep;

const CHAT_CHANNEL: &str = "[channels.chat]\nrooms = ['chat:{room}']\npresence = true\n";

#[tokio::test]
async fn presence_reports_each_user_once_across_connections() {
    let node = Node::new().tables(CHAT_CHANNEL).start().await;
    let (ann, bob) = (node.session("ann").await, node.session("bob").await);
    let mut one = node.connect(&ann).await;
    let room = json!({"room": "tea"});
    assert_eq!(one.call("subscribe:chat", room.clone()).await["ok"], true);
    let user = |user: &str| json!({"room": "chat:tea", "user": user});
    assert_eq!(one.expect("presence:join").await.args[0], user("ann"));
    let here = one.expect("presence:here").await;
    assert_eq!(
        here.args[0],
        json!({"room": "chat:tea", "count": 1, "users": ["ann"]})
    );

    let mut other = node.connect(&bob).await;
    other.call("subscribe:chat", room.clone()).await;
    assert_eq!(one.expect("presence:join").await.args[0], user("bob"));
    other.expect("presence:join").await;
    let here = other.expect("presence:here").await;
    assert_eq!(here.args[0]["users"], json!(["ann", "bob"]));
    // A second connection and a page reload must not trigger join or leave events.
    let mut second = node.connect(&bob).await;
    second.call("subscribe:chat", room.clone()).await;
    second.expect("presence:here").await;
    other.disconnect().await;
    second.disconnect().await;
    sleep(Duration::from_secs(1)).await;
    let mut third = node.connect(&bob).await;
    third.call("subscribe:chat", room.clone()).await;

    let path = "/api/v1/rooms/chat:tea/presence";
    let (status, response) = node.api("GET", path, Value::Null).await;
    assert_eq!((status, &response["count"]), (200, &json!(2)));
    let users = response["users"].as_array().expect("JSON array");
    assert_eq!(users[1]["userId"], "bob");
    assert_eq!(users[1]["connections"][0]["id"], third.sid());
    assert_eq!(users[1]["connections"].as_array().map(Vec::len), Some(1));

    one.assert_silent_for(Duration::from_secs(4)).await;
    third.call("unsubscribe:chat", room).await;
    assert_eq!(one.expect("presence:leave").await.args[0], user("bob"));
    one.assert_silent_for(Duration::from_millis(200)).await;
}
