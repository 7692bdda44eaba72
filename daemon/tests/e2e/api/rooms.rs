//! Tests for joining and leaving rooms through the API.

use super::*;

#[tokio::test]
async fn join_and_leave_select_by_user_socket_or_room() {
    let node = NodeBuilder::new().start().await;
    let mut alice = node.connect_with_new_session("alice").await;
    let bob = node.connect_with_new_session("bob").await;
    let act = async |verb: &str, body: Value| {
        let path = format!("/api/v1/rooms/news/{verb}");
        let (status, response) = node.api_request("POST", &path, body).await;
        assert_eq!(status, 202, "{response}");
        response["sockets"].as_u64().expect("a number")
    };
    assert_eq!(act("join", json!({"users": ["alice", "nobody"]})).await, 1);
    assert_eq!(act("join", json!({"sockets": [bob.sid()]})).await, 1);
    let room = node.api_get("/api/v1/rooms/news").await;
    assert_eq!(room["count"], 2, "{room}");
    assert_eq!(act("leave", json!({"rooms": ["news"]})).await, 2);
    let room = node.api_get("/api/v1/rooms/news").await;
    assert_eq!(room["count"], 0, "{room}");
    node.emit(json!({"room": "news", "event": "e"})).await;
    alice.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
}
