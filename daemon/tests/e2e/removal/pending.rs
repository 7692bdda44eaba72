//! A removal cancels the joins that were pending.

use serde_json::{Value, json};

use super::{assert_not_in_room, emit_action, expect_events, remove_bob, start_node};

tidings_harness::cases! {
    user_leave_cancels_subscription: check_leave_cancels_subscription(json!({"users": ["bob"]})),
    room_leave_cancels_subscription: check_leave_cancels_subscription(json!({"rooms": ["chat:1"]})),
}

async fn check_leave_cancels_subscription(selector: Value) {
    let (node, hook) = start_node("subscribe:chat").await;
    let mut bob = node.connect_as_user("bob").await;
    let backend = async {
        let call = hook.next_call().await;
        node.api_post("rooms/chat:1/leave", selector).await;
        call.respond(json!({})).await;
    };
    let subscribing = bob.emit_and_await_reply("subscribe:chat", json!({"id": "1"}));
    let (reply, ()) = tokio::join!(subscribing, backend);
    assert_eq!(reply["error"]["code"], "forbidden", "{reply}");
    assert_not_in_room(&node, &mut bob, "chat:1").await;

    let allow = async { hook.next_call().await.respond(json!({})).await };
    tokio::join!(bob.subscribe("chat", json!({"id": "1"})), allow);
}

#[tokio::test]
async fn leave_cancels_join_in_response_to_earlier_request() {
    let (node, hook) = start_node("act").await;
    let mut bob = node.connect_as_user("bob").await;
    bob.emit("act", json!([])).await;
    let call = hook.next_call().await;
    remove_bob(&node, "chat:1").await;
    let actions = [
        json!({"join": ["chat:1", "chat:2"]}),
        emit_action("chat:2", "joined"),
    ];
    call.respond(json!({"do": actions})).await;
    bob.expect_event("joined").await;
    assert_not_in_room(&node, &mut bob, "chat:1").await;
}

#[tokio::test]
async fn hook_leave_spares_the_clients_next_request() {
    let (node, hook) = start_node("act").await;
    let mut bob = node.connect_as_user("bob").await;
    bob.emit("act", json!(["quit"])).await;
    let quit = hook.next_call().await;
    bob.emit("act", json!(["enter"])).await;
    // The reply shows that the node has read both events.
    bob.subscribe("job", json!({"id": "1"})).await;
    quit.respond(json!({"do": [{"leave": "chat:1"}]})).await;
    let actions = [json!({"join": "chat:1"}), emit_action("chat:1", "welcome")];
    hook.next_call().await.respond(json!({"do": actions})).await;
    bob.expect_event("welcome").await;
}

#[tokio::test]
async fn lost_room_gets_neither_snapshot_nor_history() {
    let (node, hook) = start_node("snapshot:chat").await;
    node.emit_to_room("chat:1", "earlier", 0).await;
    let mut bob = node.connect_as_user("bob").await;
    let backend = async {
        let call = hook.next_call().await;
        remove_bob(&node, "chat:1").await;
        call.respond(json!({"snapshot": "secret"})).await;
    };
    let subscribing = bob.emit_with_ack("subscribe:chat", json!([{"id": "1"}, {"all": true}]));
    let (reply, ()) = tokio::join!(subscribing, backend);
    assert_eq!(reply[0].get("snapshot"), None);
    assert_eq!(reply[0]["lost"], json!(["chat:1"]));
    bob.expect_event("rooms:lost").await;
    assert_not_in_room(&node, &mut bob, "chat:1").await;
}

#[tokio::test]
async fn snapshot_is_read_again_for_remaining_rooms() {
    let (node, hook) = start_node("snapshot:chat").await;
    let mut bob = node.connect_as_user("bob").await;
    let backend = async {
        let call = hook.next_call().await;
        node.emit_to_room("chat:2", "change", 0).await;
        remove_bob(&node, "chat:1").await;
        call.respond(json!({"snapshot": "both"})).await;
        let call = hook.next_call().await;
        assert_eq!(call.event["rooms"], json!(["chat:2"]));
        call.respond(json!({"snapshot": "second"})).await;
    };
    let (reply, ()) = tokio::join!(bob.subscribe("chat", json!({"ids": ["1", "2"]})), backend);
    let rejected = json!([{"value": "1", "code": "forbidden"}]);
    assert_eq!(
        reply,
        json!({"ok": true, "joined": ["2"], "rejected": rejected, "snapshot": "second"})
    );
    expect_events(&mut bob, &["rooms:lost", "change"]).await;
}
