//! Tests that no client is rejected when thousands connect at once, as after a restart.

use serde_json::json;
use tidings_tests::{ConnectStorm, NodeBuilder};

/// Number of clients, chosen to exceed the control plane's queue capacity.
const CLIENT_COUNT: usize = 5000;

/// Checks that thousands of simultaneous connects all succeed, although each has to wait for the
/// client's recovery state to be persisted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_simultaneous_connects_are_accepted() {
    tidings_tests::reserve_cores(2);
    let node = NodeBuilder::new()
        .with_setting("auth.mode", "none")
        // Connect speed depends on the machine and is not under test.
        .with_setting("auth.connect_timeout", "1h")
        .start()
        .await;
    let auth = |number| json!({ "userId": format!("u{number}") });
    let mut storm = ConnectStorm::start(node.public_address(), CLIENT_COUNT, auth);
    storm.expect_at_all_clients("40", r#""pid":"#).await;
    node.emit(json!({"broadcast": true, "event": "welcome"}))
        .await;
    storm.expect_at_all_clients("42", r#"["welcome""#).await;
}
