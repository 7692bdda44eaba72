//! A subscription gives nothing until its snapshot has arrived.

use serde_json::json;

use super::{begin_subscription, error_code, start_node};
use crate::removal::assert_not_in_room;

const CHANNELS: &str = "
live = { rooms = ['live:{id}'], class = 'live', open = true, presence = true, client_events = ['typing'] }
job = { rooms = ['job:{id}'], open = true, class = 'conflated' }
chat = { rooms = ['chat:{id}'], open = true, class = 'recoverable' }";

#[tokio::test]
async fn refused_removed_or_interrupted_subscription_delivers_nothing() {
    let (node, hook) = start_node(CHANNELS, "snapshot:*").await;
    let session = node.create_session("eve").await;
    let mut eve = node.connect_client(&session).await;
    for ending in ["refusal", "reconnect", "removal"] {
        for channel in ["live", "job", "chat"] {
            let room = &format!("{channel}:1");
            node.emit_to_room(room, "before", 0).await;
            let call = begin_subscription(&mut eve, channel, &hook).await;
            node.emit_to_room(room, "during", 0).await;
            node.api_post("rooms/members/join", json!({"rooms": [room]}))
                .await;
            assert_eq!(
                error_code(&mut eve, "typing", json!({"room": room})).await,
                "forbidden"
            );
            if ending == "reconnect" {
                eve = node
                    .reconnect_client(&session, &eve.drop_connection())
                    .await;
                assert!(eve.is_recovered());
            } else if ending == "removal" {
                node.api_post(&format!("rooms/{room}/leave"), json!({"users": ["eve"]}))
                    .await;
                eve.expect_event("rooms:lost").await;
            }
            call.respond(json!({"refuse": {}})).await;
            if ending != "reconnect" {
                eve.expect_event("error").await;
            }
            assert_not_in_room(&node, &mut eve, room).await;
            assert_not_in_room(&node, &mut eve, "members").await;
        }
    }
}

#[tokio::test]
async fn room_stays_if_one_of_two_snapshots_arrives() {
    let (node, hook) = start_node(CHANNELS, "snapshot:*").await;
    let mut ann = node.connect_with_new_session("ann").await;
    let first = begin_subscription(&mut ann, "chat", &hook).await;
    ann.emit("subscribe:chat", json!([{"id": "1"}])).await;
    // The reply shows that the node has read the second request.
    error_code(&mut ann, "unknown", json!({})).await;
    node.emit_to_room("chat:1", "during", 0).await;
    first.respond(json!({"refuse": {}})).await;
    ann.expect_event("error").await;
    hook.next_call().await.respond(json!({})).await;
    ann.expect_event("during").await;
}

#[tokio::test]
async fn client_cannot_hide_rooms_from_the_snapshot_hook() {
    let (node, hook) = start_node(
        "doc.rooms = ['doc', 'draft']\ndoc.class = 'live'",
        "snapshot:*",
    )
    .await;
    let mut auth = node.create_session("eve").await.auth_payload();
    auth["withRequests"] = json!(true);
    let mut eve = node
        .client_builder()
        .auth(auth)
        .connect()
        .await
        .expect("connect");
    let reply = eve
        .emit_with_ack("subscribe:doc", json!([{}, {"removed": ["doc", "draft"]}]))
        .await;
    assert_eq!(reply[0].get("snapshot"), None);
    eve.emit("subscribe:doc", json!([{}, {"removed": ["draft"]}]))
        .await;
    assert_eq!(
        hook.next_call().await.event["rooms"],
        json!(["doc", "draft"])
    );
}
