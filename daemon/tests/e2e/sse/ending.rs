//! Some ends are final, and all others keep `EventSource` retrying.

use std::collections::HashSet;

use serde_json::json;
use tidings_harness::{NodeBuilder, RunningNode, eventually};

use super::{BOB, client::Stream, open_node};
use crate::removal::hook::ManualHook;

async fn assert_finished(node: &RunningNode, query: &str, id: &str) {
    assert_eq!(
        Stream::get(node, query, &[("last-event-id", id)])
            .await
            .status(),
        204
    );
}

#[tokio::test]
async fn until_is_final_once_the_client_has_the_event() {
    let node = open_node().start().await;
    let query = format!("{BOB}&until=done");
    let mut bob = Stream::open(&node, &query).await;
    let first_id = bob.id.clone();
    node.emit_to_room("news", "done", "x".repeat(50_000)).await;
    node.emit_to_room("news", "late", 0).await;
    for _ in 0..2 {
        bob.expect("done").await;
        assert_finished(&node, &query, &bob.id).await;
        bob.expect_end("until", false).await;
        bob = Stream::resume(&node, &query, &first_id, true).await;
    }
}

#[tokio::test]
async fn logout_and_disconnect_are_final() {
    let node = NodeBuilder::new().start().await;
    let session = node.create_session("bob").await;
    let query = format!("token={}", session.session_id);
    for close in [Some(false), Some(true), None] {
        let mut bob = Stream::open(&node, &query).await;
        match close {
            Some(close) => drop(
                node.api_post("users/bob/disconnect", json!({"close": close}))
                    .await,
            ),
            None => node.delete_session(&session).await,
        }
        bob.expect_end("server_disconnect", false).await;
        assert_finished(&node, &query, &bob.id).await;
    }
}

#[tokio::test]
async fn retry_after_a_logout_does_not_count_against_the_address() {
    let node = NodeBuilder::new()
        .with_setting("limits.connections_per_minute_per_ip", 2)
        .start()
        .await;
    for _ in 0..2 {
        let session = node.create_session("bob").await;
        let query = format!("token={}", session.session_id);
        let mut bob = Stream::open(&node, &query).await;
        node.delete_session(&session).await;
        bob.expect_end("server_disconnect", false).await;
        assert_finished(&node, &query, &bob.id).await;
    }
}

#[tokio::test]
async fn disconnect_from_connect_hook_is_final() {
    let hook = ManualHook::bind().await;
    let node = open_node().toml_tables(&hook.toml("connect")).start().await;
    for close in [false, true] {
        let answer = async {
            hook.next_call()
                .await
                .respond(json!({"do": [{"disconnect": close}]}))
                .await
        };
        let (mut bob, ()) = tokio::join!(Stream::get(&node, BOB, &[]), answer);
        while bob.next().await["event"] != "disconnect" {}
        assert_finished(&node, BOB, &bob.id).await;
    }
}

#[tokio::test]
async fn drain_spreads_the_retries() {
    let node = open_node().start().await;
    let (mut streams, mut delays) = (Vec::new(), HashSet::new());
    for _ in 0..6 {
        streams.push(Stream::open(&node, BOB).await);
    }
    node.send_sigterm();
    for mut stream in streams {
        stream.expect_end("shutting_down", true).await;
        delays.insert(stream.retry_ms);
    }
    assert!(delays.len() > 1 && delays.iter().all(|it| (1000..3000).contains(it)));
}

#[tokio::test]
async fn rate_limits_ask_for_a_later_retry() {
    for limit in [
        "connections_per_minute_per_ip",
        "events_per_minute_per_user",
    ] {
        let node = open_node()
            .with_setting(&format!("limits.{limit}"), 1)
            .start()
            .await;
        let _first = Stream::open(&node, "userId=bob&subscribe=news").await;
        let mut second = Stream::get(&node, BOB, &[]).await;
        second.expect_end("rate_limited", true).await;
        assert!(second.retry_ms > 6000 && second.id.is_empty());
    }
}

#[tokio::test]
async fn slow_reader_is_closed_and_resumes() {
    let node = open_node()
        .with_setting("limits.backlog", "2MiB")
        .start()
        .await;
    let bob = Stream::open(&node, BOB).await;
    eventually("the stream is closed", async || {
        node.emit_to_room("user:bob", "bulk", "x".repeat(500_000))
            .await;
        node.api_get("/api/v1/sockets").await["sockets"] == json!([])
    })
    .await;
    Stream::resume(&node, BOB, &bob.id, true).await;
}
