//! Tests that ending a session closes its sockets, and only those, within two seconds.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tidings_tests::sio::SocketEnd;
use tidings_tests::{Node, SILENCE_PERIOD, assert_within};

/// Documented maximum time from logout to disconnect.
const MAX_LOGOUT_DELAY: Duration = Duration::from_secs(2);

#[tokio::test]
async fn deleting_session_closes_only_its_sockets() {
    let node = Node::new().start().await;
    let (one, two) = (node.session("alice").await, node.session("alice").await);
    let mut first = node.connect(&one).await;
    let mut second = node.connect(&one).await;
    let mut other = node.connect(&two).await;
    let start = Instant::now();
    node.end_session(&one).await;
    assert_eq!(first.wait_for_end().await, SocketEnd::Disconnected);
    assert_eq!(second.wait_for_end().await, SocketEnd::Disconnected);
    assert_within(MAX_LOGOUT_DELAY, start);
    let error = node.client().auth(one.auth()).connect_error().await;
    assert_eq!(error["data"]["code"], "invalid_session");
    other.assert_silent_for(SILENCE_PERIOD).await;
}

#[tokio::test]
async fn deleting_user_sessions_closes_all_their_sockets() {
    let node = Node::new().start().await;
    let mut alice_clients = Vec::new();
    for _ in 0..3 {
        let session = node.session("alice").await;
        alice_clients.push(node.connect(&session).await);
    }
    let mut bob = node.connect_new_session("bob").await;
    let start = Instant::now();
    let (status, response) = node
        .api("DELETE", "/api/v1/users/alice/sessions", Value::Null)
        .await;
    assert!(matches!(status, 200 | 204), "{status} {response}");
    for alice in &mut alice_clients {
        assert_eq!(alice.wait_for_end().await, SocketEnd::Disconnected);
    }
    assert_within(MAX_LOGOUT_DELAY, start);
    node.emit(json!({"user": "bob", "event": "still here", "args": [1]}))
        .await;
    bob.expect("still here").await;
}

#[tokio::test]
async fn session_deletion_survives_crash() {
    let mut node = Node::new().start().await;
    let alice = node.session("alice").await;
    node.end_session(&alice).await;
    node.kill9();
    node.start_again().await;
    let error = node.client().auth(alice.auth()).connect_error().await;
    assert_eq!(error["data"]["code"], "invalid_session");
}
