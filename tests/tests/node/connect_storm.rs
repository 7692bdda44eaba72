//! Tests that no client is rejected when thousands connect at once, as after a restart.

use serde_json::json;
use tidings_tests::{Node, SioClient};
use tokio::task::JoinSet;

/// Number of clients, chosen to exceed the control plane's queue capacity.
const CLIENTS: usize = 5000;

/// Each connect has to wait for its recovery record to be persisted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_simultaneous_connects_are_accepted() {
    let node = Node::new()
        .config("auth.mode", "none")
        // Connect speed depends on the machine and is not under test.
        .config("auth.connect_timeout", "60s")
        .start()
        .await;
    let mut connecting = JoinSet::new();
    for number in 0..CLIENTS {
        let connector = node.client().auth(json!({"userId": format!("u{number}")}));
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
    assert!(clients.iter().all(|client| client.pid().is_some()));
    node.emit(json!({"broadcast": true, "event": "welcome"}))
        .await;
    for client in &mut clients {
        client.expect("welcome").await;
    }
}
