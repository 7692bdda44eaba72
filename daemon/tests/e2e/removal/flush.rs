//! Events that were held back precede a removal, and reach only their recipients.

use serde_json::json;
use tidings_harness::{RunningNode, SioClient, sio::DisconnectKind};

use super::{assert_not_in_room, expect_events, hook::HookCall, remove_bob, start_node};

/// Connects Bob to `chat:1`, and leaves the snapshot of `board:1`, in the same slot, pending.
async fn start_with_pending_snapshot() -> (RunningNode, SioClient, HookCall) {
    let (node, hook) = start_node("snapshot:board").await;
    let mut bob = node.connect_as_user("bob").await;
    bob.subscribe("chat", json!({"id": "1"})).await;
    bob.send_raw_packet(r#"4299["subscribe:board",{"id":"1"}]"#.into())
        .await;
    (node, bob, hook.next_call().await)
}

#[tokio::test]
async fn leave_flushes_its_room_while_another_awaits_a_snapshot() {
    let (node, mut bob, snapshot) = start_with_pending_snapshot().await;
    node.emit_to_room("board:1", "change", 0).await;
    node.emit_to_room("chat:1", "goodbye", 0).await;
    remove_bob(&node, "chat:1").await;
    expect_events(&mut bob, &["goodbye", "rooms:lost"]).await;
    let after_goodbye = bob.recovery_token();
    snapshot.respond(json!({})).await;
    bob.expect_event("change").await;

    // The cursor of "goodbye" has not passed the event that it overtook.
    drop(bob);
    let client = node.client_builder().auth(json!({"userId": "bob"}));
    let mut bob = client
        .with_recovery_token(&after_goodbye)
        .connect()
        .await
        .expect("connect");
    assert!(bob.is_recovered());
    expect_events(&mut bob, &["change", "rooms:lost"]).await;
}

#[tokio::test]
async fn disconnect_flushes_buffered_events_and_pending_values() {
    let (node, mut bob, _snapshot) = start_with_pending_snapshot().await;
    bob.subscribe("job", json!({"id": "1"})).await;
    node.emit_to_room("job:1", "running", 0).await;
    node.emit_to_room("job:1", "done", 0).await;
    node.emit_to_room("chat:1", "goodbye", 0).await;
    node.api_post("users/bob/disconnect", json!({})).await;
    expect_events(&mut bob, &["running", "done", "goodbye"]).await;
    assert_eq!(
        bob.wait_for_disconnect().await,
        DisconnectKind::ServerDisconnect
    );
}

#[tokio::test]
async fn pending_and_last_values_respect_except() {
    let (node, _hook) = start_node("unused").await;
    let mut ann = node.connect_as_user("ann").await;
    ann.subscribe("job", json!({"id": "1"})).await;
    let mut early_bob = node.connect_as_user("bob").await;
    early_bob.subscribe("job", json!({"id": "1"})).await;
    node.emit_to_room("job:1", "running", 0).await;
    node.emit(json!({"room": "job:1", "except": "user:bob", "event": "done"}))
        .await;
    let mut late_bob = node.connect_as_user("bob").await;
    late_bob.subscribe("job", json!({"id": "1"})).await;
    node.api_post("rooms/job:1/leave", json!({"rooms": ["job:1"]}))
        .await;
    expect_events(&mut ann, &["running", "done", "rooms:lost"]).await;
    expect_events(&mut early_bob, &["running", "rooms:lost"]).await;
    expect_events(&mut late_bob, &["rooms:lost"]).await;
    assert_not_in_room(&node, &mut ann, "job:1").await;
}
