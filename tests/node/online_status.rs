//! Tests that an application can track who is online from the `connect` and `disconnect` hooks.

use std::{collections::BTreeSet, time::Duration};

use serde_json::json;
use tidings_tests::{MockWebhookServer, NodeBuilder, RunningNode, eventually};
use tokio::time::sleep;

async fn start_node_with_connection_hooks(server: &MockWebhookServer) -> RunningNode {
    let tables = server.config_toml(&["connect", "disconnect"]);
    NodeBuilder::new().toml_tables(&tables).start().await
}

/// Computes the online users from the recorded hook events, as `docs/hooks.md` recommends.
fn compute_online_users(server: &MockWebhookServer) -> BTreeSet<String> {
    let mut online = BTreeSet::new();
    for event in server.received_events() {
        let user = event["user"].as_str().expect("event has a user").to_owned();
        if event["event"] == "connect" || event["others"] == true {
            online.insert(user);
        } else {
            online.remove(&user);
        }
    }
    online
}

#[tokio::test]
async fn user_stays_online_across_page_reload() {
    let server = MockWebhookServer::start(|_| json!({})).await;
    let node = start_node_with_connection_hooks(&server).await;
    let session = node.create_session("ann").await;
    for disconnects_cleanly in [true, false] {
        let page = node.connect_client(&session).await;
        match disconnects_cleanly {
            true => page.disconnect().await,
            false => drop(page.drop_connection()),
        }
        eventually("the node has removed the socket", async || {
            node.api_get("/api/v1/users/ann").await["sockets"] == json!([])
        })
        .await;
    }
    let page = node.connect_client(&session).await;
    server.wait_for_events("disconnect", 2).await;
    assert!(
        compute_online_users(&server).contains("ann"),
        "{:?}",
        server.received_events()
    );
    page.disconnect().await;
    let disconnects = server.wait_for_events("disconnect", 3).await;
    let others: Vec<_> = disconnects.iter().map(|end| &end["others"]).collect();
    assert_eq!(others, [true, true, false]);
    assert_eq!(compute_online_users(&server), BTreeSet::new());
}

#[tokio::test]
async fn user_stays_online_until_last_page_closes() {
    let server = MockWebhookServer::start(|_| json!({})).await;
    let node = start_node_with_connection_hooks(&server).await;
    let session = node.create_session("ann").await;
    let (one, two) = (
        node.connect_client(&session).await,
        node.connect_client(&session).await,
    );
    one.disconnect().await;
    let end = server.wait_for_events("disconnect", 1).await.remove(0);
    assert_eq!(end["others"], true);
    assert!(compute_online_users(&server).contains("ann"));
    two.disconnect().await;
    let end = server.wait_for_events("disconnect", 2).await.remove(1);
    assert_eq!(end["others"], false);
    assert_eq!(compute_online_users(&server), BTreeSet::new());
}

#[tokio::test]
async fn rejected_client_triggers_no_disconnect_hook() {
    let server = MockWebhookServer::start(|event| match event["user"].as_str() {
        Some("eve") => json!({"refuse": {"message": "no"}}),
        _ => json!({}),
    });
    let mut server = server.await;
    let node = start_node_with_connection_hooks(&server).await;
    let eve = node
        .client_builder()
        .auth(node.create_session("eve").await.auth_payload());
    eve.expect_connect_error().await;
    let ann = node.create_session("ann").await;
    server.shutdown().await;
    // The hook server is down, so it never sees this connect.
    assert!(
        node.client_builder()
            .auth(ann.auth_payload())
            .connect()
            .await
            .is_err()
    );
    server.listen().await;
    node.connect_client(&ann).await.disconnect().await;
    let disconnects = server.wait_for_events("disconnect", 1).await;
    sleep(Duration::from_millis(500)).await;
    assert_eq!(disconnects[0]["user"], "ann");
    assert_eq!(server.wait_for_events("disconnect", 1).await.len(), 1);
}
