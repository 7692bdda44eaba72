//! A stream resumes from any of its ids, or says that it has not.

use serde_json::json;
use tidings_harness::{ClusterBuilder, NodeBuilder};

use super::{BOB, CHANNELS_TOML, client::Stream, open_node};

#[tokio::test]
async fn cut_after_any_event_loses_and_repeats_nothing() {
    let node = open_node().start().await;
    for n in 0..4 {
        node.emit_to_room(["chat:milk", "chat:tea"][n / 2], "n", n)
            .await;
    }
    let query = format!("{BOB}&chat.id=milk&chat.last=50");
    let mut id = Stream::open(&node, &query).await.id;
    for n in 4..6 {
        node.emit_to_room("news", "n", n).await;
    }
    // The header wins over the URL's id.
    let query = format!("{query}&resume={id}");
    for n in 0..6 {
        id = Stream::resume(&node, &query, &id, true).await.id;
        let mut bob = Stream::resume(&node, &query, &id, true).await;
        assert_eq!(bob.expect("n").await, n);
        id = bob.id;
    }
}

#[tokio::test]
async fn streams_beyond_the_default_limit_resume_after_a_crash() {
    let mut node = open_node()
        .with_setting("limits.connections_per_minute_per_ip", 10)
        .start()
        .await;
    let mut streams = Vec::new();
    for _ in 0..10 {
        streams.push(Stream::open(&node, BOB).await);
    }
    node.emit_to_room("news", "missed", 0).await;
    node.restart().await;
    node.force_kill();
    node.start_again().await;
    for Stream { id, .. } in streams {
        Stream::resume(&node, &format!("{BOB}&resume={id}"), "", true)
            .await
            .expect("missed")
            .await;
    }
}

#[tokio::test]
async fn another_node_lists_and_replaces_a_stream() {
    let cluster = ClusterBuilder::with_nodes(["a", "b"])
        .with_config_value("auth.mode", "none")
        .with_toml_tables(
            "[channels.chat]\nrooms = ['chat:{id}']\nopen = true\nclass = 'recoverable'\n",
        )
        .start()
        .await;
    cluster.wait_for_slot_owners(&["a", "b"]).await;
    let query = "userId=bob&subscribe=chat&chat.id=tea";
    let mut first = Stream::open(&cluster["a"], query).await;
    assert_eq!(
        cluster["b"].api_get("/api/v1/sockets").await["sockets"][0]["transport"],
        "sse"
    );
    let mut second = Stream::resume(&cluster["b"], query, &first.id, true).await;
    first.expect_end("replaced", true).await;
    Stream::resume(&cluster["a"], query, &first.id, false).await;
    cluster["a"].emit_to_room("chat:tea", "still here", 0).await;
    second.expect("still here").await;
}

#[tokio::test]
async fn id_of_other_subscriptions_or_another_user_starts_afresh() {
    let node = open_node().start().await;
    let id = Stream::open(&node, BOB).await.id;
    node.emit_to_room("chat:tea", "missed", 0).await;
    for query in [BOB.replace("tea", "milk"), BOB.replace("bob", "eve")] {
        let mut other = Stream::resume(&node, &query, &id, false).await;
        node.emit_to_room("news", "marker", 0).await;
        other.expect("marker").await;
    }
}

#[tokio::test]
async fn resuming_does_not_undo_a_removal() {
    let node = open_node().start().await;
    let mut bob = Stream::open(&node, BOB).await;
    node.api_post("rooms/chat:tea/leave", json!({"users": ["bob"]}))
        .await;
    bob.expect("rooms:lost").await;
    let mut bob = Stream::resume(&node, BOB, &bob.id, true).await;
    bob.expect("rooms:lost").await;
    node.emit_to_room("chat:tea", "members only", 0).await;
    node.emit_to_room("news", "marker", 0).await;
    bob.expect("marker").await;
}

#[tokio::test]
async fn last_event_id_parameter_ranks_between_the_header_and_resume() {
    let node = open_node().start().await;
    let id = Stream::open(&node, BOB).await.id;
    // Longer than the rest of a query may be.
    let other = format!("12345678..{}", "x".repeat(5000));
    for (ids, header) in [
        (format!("lastEventId={id}"), ""),
        (format!("resume={other}&lastEventId={id}"), ""),
        (format!("resume={id}&lastEventId="), ""),
        (format!("lastEventId={other}"), &id),
    ] {
        Stream::resume(&node, &format!("{BOB}&{ids}"), header, true).await;
    }
}

#[tokio::test]
async fn stream_resumes_with_a_new_session_after_an_expiry() {
    let node = NodeBuilder::new()
        .with_setting("limits.connections_per_minute_per_ip", 2)
        .toml_tables(CHANNELS_TOML)
        .start()
        .await;
    let log_in = async |ttl: u32| {
        let session = node
            .create_session_from_body(json!({"userId": "bob", "ttl": ttl}))
            .await;
        format!("subscribe=news&token={}", session.session_id)
    };
    let first = log_in(5).await;
    let mut bob = Stream::open(&node, &first).await;
    bob.expect_end("login_expired", true).await;
    node.emit_to_room("news", "missed", 0).await;
    Stream::get(&node, &first, &[("last-event-id", &bob.id)])
        .await
        .expect_error(401, "expired_session")
        .await;
    Stream::resume(&node, &log_in(600).await, &bob.id, true)
        .await
        .expect("missed")
        .await;
}
