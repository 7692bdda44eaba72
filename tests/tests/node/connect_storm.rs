//! Tests that no client is rejected when thousands connect at once, as after a restart.

use serde_json::json;
use tidings_tests::{NodeBuilder, SioClient};
use tokio::task::JoinSet;

/// Number of clients, chosen to exceed the control plane's queue capacity.
const CLIENT_COUNT: usize = 5000;

/// Checks that thousands of simultaneous connects all succeed, although each has to wait for the
/// client's recovery state to be persisted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_simultaneous_connects_are_accepted() {
    let node = NodeBuilder::new()
        .with_setting("auth.mode", "none")
        // Connect speed depends on the machine and is not under test.
        .with_setting("auth.connect_timeout", "60s")
        .start()
        .await;
    let mut connecting = JoinSet::new();
    for number in 0..CLIENT_COUNT {
        let connector = node
            .client_builder()
            .auth(json!({"userId": format!("u{number}")}));
        connecting.spawn(async move { connector.connect().await });
    }
    let mut clients: Vec<SioClient> = Vec::new();
    while let Some(result) = connecting.join_next().await {
        clients.push(result.expect("no panic").unwrap_or_else(|failure| {
            panic!(
                "connect failed after {} clients: {failure:?}",
                clients.len()
            )
        }));
    }
    assert!(clients.iter().all(|client| client.recovery_id().is_some()));
    node.emit(json!({"broadcast": true, "event": "welcome"}))
        .await;
    for client in &mut clients {
        client.expect_event("welcome").await;
    }
}
