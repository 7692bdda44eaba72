//! Tests that ending a session closes its sockets, and only those, within two seconds.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tidings_harness::sio::DisconnectKind;
use tidings_harness::{EXPECT_NOTHING_DURATION, NodeBuilder, check_latency};

/// Documented maximum time from logout to disconnect.
const MAX_LOGOUT_DELAY: Duration = Duration::from_secs(2);

#[tokio::test]
async fn deleting_session_closes_only_its_sockets() {
    let node = NodeBuilder::new().start().await;
    let (one, two) = (
        node.create_session("alice").await,
        node.create_session("alice").await,
    );
    let mut first = node.connect_client(&one).await;
    let mut second = node.connect_client(&one).await;
    let mut other = node.connect_client(&two).await;
    let start = Instant::now();
    node.delete_session(&one).await;
    assert_eq!(
        first.wait_for_disconnect().await,
        DisconnectKind::ServerDisconnect
    );
    assert_eq!(
        second.wait_for_disconnect().await,
        DisconnectKind::ServerDisconnect
    );
    check_latency(start.elapsed(), MAX_LOGOUT_DELAY);
    let error = node
        .client_builder()
        .auth(one.auth_payload())
        .expect_connect_error()
        .await;
    assert_eq!(error["data"]["code"], "invalid_session");
    other.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
}

#[tokio::test]
async fn deleting_user_sessions_closes_all_their_sockets() {
    let node = NodeBuilder::new().start().await;
    let mut alice_clients = Vec::new();
    for _ in 0..3 {
        let session = node.create_session("alice").await;
        alice_clients.push(node.connect_client(&session).await);
    }
    let mut bob = node.connect_with_new_session("bob").await;
    let start = Instant::now();
    let (status, response) = node
        .api_request("DELETE", "/api/v1/users/alice/sessions", Value::Null)
        .await;
    assert!(matches!(status, 200 | 204), "{status} {response}");
    for alice in &mut alice_clients {
        assert_eq!(
            alice.wait_for_disconnect().await,
            DisconnectKind::ServerDisconnect
        );
    }
    check_latency(start.elapsed(), MAX_LOGOUT_DELAY);
    node.emit(json!({"user": "bob", "event": "still here", "args": [1]}))
        .await;
    bob.expect_event("still here").await;
}

#[tokio::test]
async fn session_deletion_survives_crash() {
    let mut node = NodeBuilder::new().start().await;
    let alice = node.create_session("alice").await;
    node.delete_session(&alice).await;
    node.force_kill();
    node.start_again().await;
    let error = node
        .client_builder()
        .auth(alice.auth_payload())
        .expect_connect_error()
        .await;
    assert_eq!(error["data"]["code"], "invalid_session");
}
