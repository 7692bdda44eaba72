//! Tests that real clients reconnect by themselves after a node restart.

use serde_json::{Value, json};
use tidings_tests::trades::emit_trades;
use tidings_tests::{BackgroundScript, ClientScript, NodeBuilder, RunningNode, cases};

async fn wait_until_user_connected(node: &RunningNode, user: &str, script: &BackgroundScript) {
    script
        .wait_until("the client is connected", async || {
            let details = node.api_get(&format!("/api/v1/users/{user}")).await;
            details["count"] == 1
        })
        .await;
}

#[tokio::test]
async fn sessions_and_keys_survive_restart() {
    let mut node = NodeBuilder::new().start().await;
    let session = node.create_session("alice").await;
    let create = ["key", "create", "shop", "--scope", "emit", "--json"];
    let out = node.run_cli_expecting_success(&create, "");
    let created: Value = serde_json::from_str(&out).expect("valid JSON");
    let key = created["key"]
        .as_str()
        .expect("the key is printed")
        .to_owned();
    node.restart().await;
    let mut alice = node.connect_client(&session).await;
    let body = json!({"user": "alice", "event": "e", "args": [1]}).to_string();
    let response = node
        .request_with_api_key(&key, "POST", "/api/v1/emit", &body)
        .await;
    assert_eq!(response.status, 202, "{}", response.text());
    alice.expect_event("e").await;
}

#[tokio::test]
async fn javascript_clients_reconnect_after_restart() {
    let mut node = NodeBuilder::new().start().await;
    for transports in ["websocket", "polling", "polling,websocket"] {
        // Use a new user each time, since the previous client may still be counted.
        let user = format!("user-of-{transports}");
        let session = node.create_session(&user).await;
        let script = ClientScript::javascript("return.mjs").arg(node.public_url());
        let script = script
            .with_session(&node, &session)
            .args(["--transports", transports]);
        let script = script.spawn();
        wait_until_user_connected(&node, &user, &script).await;
        node.restart().await;
        wait_until_user_connected(&node, &user, &script).await;
        node.emit(json!({"user": user, "event": "welcome-back", "data": 1}))
            .await;
        script.finish().await;
    }
}

#[tokio::test]
async fn python_clients_reconnect_after_restart() {
    let mut node = NodeBuilder::new().start().await;
    for client in ["asyncio", "threads"] {
        let user = format!("user-of-{client}");
        let session = node.create_session(&user).await;
        let script = ClientScript::python("session.py").arg(node.public_url());
        let script = script
            .with_session(&node, &session)
            .args(["--client", client, "--restart"]);
        let script = script.spawn();
        wait_until_user_connected(&node, &user, &script).await;
        node.restart().await;
        wait_until_user_connected(&node, &user, &script).await;
        node.emit(json!({"user": user, "event": "welcome-back", "data": 1}))
            .await;
        script.finish().await;
    }
}

/// Waits until the JavaScript client has joined `quote:READY`. That is its second subscription,
/// which proves that its first one was acknowledged.
async fn wait_until_subscribed(node: &RunningNode, script: &BackgroundScript) {
    script
        .wait_until("the client is subscribed", async || {
            let room = node.api_get("/api/v1/rooms/quote:READY").await;
            room["count"] == 1
        })
        .await;
}

/// Restarts the node while trades flow. The JavaScript client must see each trade exactly once.
async fn assert_javascript_client_recovers(transports: &str) {
    let mut node = NodeBuilder::new().start().await;
    let session = node.create_session("alice").await;
    let script = ClientScript::javascript("recover.mjs")
        .arg(node.public_url())
        .args(["--transports", transports, "--last", "60", "--drops", "3"])
        .with_session(&node, &session);
    let script = script.spawn();
    for round in 0..3 {
        // Wait for the client to reconnect, so that it sees each restart as a separate drop.
        wait_until_subscribed(&node, &script).await;
        emit_trades(&node, round * 20, 15).await;
        if round == 1 {
            node.force_kill();
            node.start_again().await;
        } else {
            node.restart().await;
        }
        emit_trades(&node, round * 20 + 15, 5).await;
    }
    wait_until_subscribed(&node, &script).await;
    emit_trades(&node, 60, 1).await;
    script.finish().await;
}

cases! {
    javascript_client_recovers_over_websocket: assert_javascript_client_recovers("websocket"),
    javascript_client_recovers_over_polling: assert_javascript_client_recovers("polling"),
    javascript_client_recovers_with_upgrade: assert_javascript_client_recovers("polling,websocket"),
}
