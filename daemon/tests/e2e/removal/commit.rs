//! A removal is in effect before the socket's record is committed.

use serde_json::{Value, json};
use tidings_harness::{ClusterBuilder, LinkProfile, RunningCluster, RunningNode, SioClient};

use super::{
    CHANNELS_TOML, assert_not_in_room, emit_action, expect_events, hook::ManualHook, start_node,
};

/// Runs `actions` as the response to an event of `client`.
async fn act(client: &mut SioClient, hook: &ManualHook, actions: &[Value]) {
    client.emit("act", json!([])).await;
    hook.next_call().await.respond(json!({"do": actions})).await;
}

/// Runs `test` on two nodes on which a commit takes at least 300 ms, with Bob in three chats.
async fn with_slow_commits(test: impl AsyncFnOnce(&RunningCluster, &ManualHook, SioClient)) {
    let hook = ManualHook::bind().await;
    let cluster = ClusterBuilder::with_nodes(["a", "b"])
        .with_toml_tables(CHANNELS_TOML)
        .with_toml_tables(&hook.toml("act"));
    let (cluster, network) = cluster.start_on_emulated_network().await;
    cluster.wait_for_slot_owners(&["a", "b"]).await;
    let mut bob = cluster["a"].connect_as_user("bob").await;
    bob.subscribe("chat", json!({"ids": ["1", "2", "3"]})).await;
    network.set_all_links(LinkProfile::default().with_rtt_ms(300));
    test(&cluster, &hook, bob).await;
}

async fn recover(node: &RunningNode, client: SioClient) -> SioClient {
    let builder = node.client_builder().auth(json!({"userId": "bob"}));
    let builder = builder.with_recovery_token(&client.drop_connection());
    let client = builder.connect().await.expect("connect");
    assert!(client.is_recovered());
    client
}

#[tokio::test]
async fn rejoin_skips_the_events_in_between() {
    let (node, hook) = start_node("act").await;
    let mut bob = node.connect_as_user("bob").await;
    bob.subscribe("chat", json!({"id": "1"})).await;
    let (leave, join) = (json!({"leave": "chat:1"}), json!({"join": "chat:1"}));
    let [secret, welcome] = ["secret", "welcome"].map(|event| emit_action("chat:1", event));
    for actions in [
        vec![leave.clone(), secret, join.clone(), welcome.clone()],
        vec![leave, join, welcome],
    ] {
        act(&mut bob, &hook, &actions).await;
        expect_events(&mut bob, &["rooms:lost", "welcome"]).await;
    }
    let mut bob = recover(&node, bob).await;
    node.emit_to_room("chat:1", "still a member", 0).await;
    bob.expect_event("still a member").await;
}

#[tokio::test]
async fn other_events_wait_in_order_for_the_commit() {
    with_slow_commits(async |cluster, hook, mut bob| {
        // The second leave is committed a round trip after the first, and after the emit.
        let actions = [
            json!({"leave": "chat:1"}),
            json!({"leave": "chat:2"}),
            json!({"emit": {"rooms": ["chat:2", "chat:3"], "except": "chat:1", "event": "held"}}),
            emit_action("user:bob", "live"),
        ];
        act(&mut bob, hook, &actions).await;
        expect_events(&mut bob, &["rooms:lost", "rooms:lost", "held", "live"]).await;
        let mut bob = recover(&cluster["a"], bob).await;
        bob.expect_event("rooms:lost").await;
        assert_not_in_room(&cluster["a"], &mut bob, "chat:2").await;
    })
    .await;
}

#[tokio::test]
async fn leave_does_not_wait_for_a_pending_unsubscribe() {
    with_slow_commits(async |cluster, hook, mut bob| {
        for id in ["1", "2"] {
            bob.emit("unsubscribe:chat", json!([{"id": id}])).await;
        }
        let actions = [
            json!({"leave": "chat:2"}),
            emit_action("chat:2", "secret"),
            emit_action("user:bob", "done"),
        ];
        act(&mut bob, hook, &actions).await;
        bob.expect_event("done").await;
        assert_not_in_room(&cluster["a"], &mut bob, "chat:2").await;
    })
    .await;
}

#[tokio::test]
async fn uncommitted_leave_is_not_recovered() {
    with_slow_commits(async |cluster, hook, mut bob| {
        // The connection ends during the first write, so the second never starts.
        let actions = [
            json!({"leave": "chat:1"}),
            json!({"leave": "chat:2"}),
            emit_action(bob.sid(), "done"),
        ];
        act(&mut bob, hook, &actions).await;
        while bob.next_event().await.name != "done" {}
        let mut bob = recover(&cluster["a"], bob).await;
        let notice = bob.expect_event("rooms:lost").await;
        assert_eq!(notice.args[0]["rooms"], json!(["chat:1", "chat:2"]));
        assert_not_in_room(&cluster["a"], &mut bob, "chat:2").await;
    })
    .await;
}
