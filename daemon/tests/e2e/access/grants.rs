//! A membership has the rights of what granted it, until a logout.

use serde_json::{Value, json};

use super::{error_code, start_node};
use crate::removal::assert_not_in_room;

const CHANNELS: &str = "
view = { rooms = ['doc:{id}'], open = true, class = 'recoverable', require.role = 'viewer' }
edit = { rooms = ['doc:{id}', 'doc:{id}:draft'], open = true, class = 'recoverable', client_events = ['change'] }";

fn viewer() -> Value {
    json!({"userId": "ann", "sessionID": "ann", "claims": {"role": "viewer"}})
}

#[tokio::test]
async fn only_admitted_members_have_a_guarded_channels_rights() {
    let (mut node, hook) = start_node(CHANNELS, "subscribe:edit").await;
    let session = node.create_session_from_body(viewer()).await;
    let mut ann = node.connect_client(&session).await;
    for event in ["subscribe:view", "subscribe:edit"] {
        assert_eq!(
            error_code(&mut ann, event, json!({"id": "1:draft"})).await,
            "invalid_params"
        );
    }
    ann.subscribe("view", json!({"ids": ["1", "2", "3"]})).await;
    let allow = async { hook.next_call().await.respond(json!({})).await };
    tokio::join!(ann.subscribe("edit", json!({"id": "2"})), allow);
    node.api_post("rooms/doc:3/join", json!({"users": ["ann"]}))
        .await;

    node.force_kill();
    node.start_again().await;
    let mut ann = node
        .reconnect_client(&session, &ann.drop_connection())
        .await;
    for (room, code) in [
        ("doc:1", json!("forbidden")),
        ("doc:2", Value::Null),
        ("doc:3", Value::Null),
    ] {
        assert_eq!(
            error_code(&mut ann, "change", json!({"room": room})).await,
            code,
            "{room}"
        );
    }
    node.create_session_from_body(json!({"userId": "ann", "sessionID": "ann", "claims": {}}))
        .await;
    assert_eq!(
        ann.expect_event("rooms:lost").await.first_arg()["rooms"],
        json!(["doc:1"])
    );
    assert_not_in_room(&node, &mut ann, "doc:1").await;
}

#[tokio::test]
async fn logout_ends_the_offline_sockets_of_the_last_session_only() {
    let (node, _hook) = start_node(CHANNELS, "subscribe:edit").await;
    for ended in 0..2 {
        let sessions = [
            node.create_session("ann").await,
            node.create_session("ann").await,
        ];
        let token = node.connect_client(&sessions[0]).await.drop_connection();
        let token = node
            .reconnect_client(&sessions[1], &token)
            .await
            .drop_connection();
        node.delete_session(&sessions[ended]).await;
        let client = node
            .client_builder()
            .auth(node.create_session("ann").await.auth_payload());
        let ann = client
            .with_recovery_token(&token)
            .connect()
            .await
            .expect("connect");
        assert_eq!(ann.is_recovered(), ended == 0);
    }
}

#[tokio::test]
async fn unknown_namespace_fails_unless_it_has_left_history() {
    let (mut node, _hook) = start_node(CHANNELS, "subscribe:edit").await;
    node.emit_to_room("doc:1", "note", 0).await;
    node.replace_toml_tables(
        "[[namespaces]]\nname = '/app'\n[channels.doc]\nrooms = ['doc']\nclass = 'live'\nnamespace = '/app'",
    );
    node.restart().await;
    for (method, path, body, status) in [
        ("POST", "doc:1/leave", json!({"users": ["ann"]}), 400),
        (
            "POST",
            "doc:1/join",
            json!({"users": ["ann"], "namespace": "app"}),
            400,
        ),
        ("DELETE", "doc:1/history?namespace=/other", Value::Null, 400),
        ("DELETE", "doc:1/history", Value::Null, 200),
        ("DELETE", "doc:1/history", Value::Null, 200),
    ] {
        assert_eq!(
            node.api_request(method, &format!("/api/v1/rooms/{path}"), body)
                .await
                .0,
            status,
            "{path}"
        );
    }
}
