//! Tests that an application can track who is online from the `connect` and `disconnect` hooks.

use std::{collections::BTreeSet, time::Duration};

use serde_json::{Value, json};
use tidings_tests::{HookServer, Node, RunningNode};
use tokio::time::sleep;

async fn node(server: &HookServer) -> RunningNode {
    let tables = server.config_toml(&["connect", "disconnect"]);
    Node::new().tables(&tables).start().await
}

/// Replays the hook events to compute the online users, either as `docs/hooks.md` recommends or
/// ignoring the `others` field.
fn online(server: &HookServer, uses_others_field: bool) -> BTreeSet<String> {
    let mut online = BTreeSet::new();
    for event in server.events() {
        let user = event["user"].as_str().expect("event has a user").to_owned();
        if event["event"] == "connect" || uses_others_field && event["others"] == true {
            online.insert(user);
        } else {
            online.remove(&user);
        }
    }
    online
}

#[tokio::test]
async fn user_stays_online_across_page_reload() {
    let server = HookServer::start(|_| Value::Null).await;
    let node = node(&server).await;
    let session = node.session("ann").await;
    for disconnects_cleanly in [true, false] {
        let page = node.connect(&session).await;
        match disconnects_cleanly {
            true => page.disconnect().await,
            false => drop(page.drop_connection()),
        }
        sleep(Duration::from_millis(200)).await;
    }
    let page = node.connect(&session).await;
    server.wait_for_events("disconnect", 2).await;
    assert!(
        online(&server, false).contains("ann"),
        "{:?}",
        server.events()
    );
    page.disconnect().await;
    let disconnects = server.wait_for_events("disconnect", 3).await;
    assert!(
        disconnects.iter().all(|end| end["others"] == false),
        "{disconnects:?}"
    );
    assert_eq!(online(&server, true), BTreeSet::new());
}

#[tokio::test]
async fn user_stays_online_until_last_page_closes() {
    let server = HookServer::start(|_| Value::Null).await;
    let node = node(&server).await;
    let session = node.session("ann").await;
    let (one, two) = (node.connect(&session).await, node.connect(&session).await);
    one.disconnect().await;
    let end = server.wait_for_events("disconnect", 1).await.remove(0);
    assert_eq!(end["others"], true);
    assert!(online(&server, true).contains("ann"));
    two.disconnect().await;
    let end = server.wait_for_events("disconnect", 2).await.remove(1);
    assert_eq!(end["others"], false);
    assert_eq!(online(&server, true), BTreeSet::new());
}

#[tokio::test]
async fn rejected_client_triggers_no_disconnect_hook() {
    let server = HookServer::start(|event| match event["user"].as_str() {
        Some("eve") => json!({"refuse": {"message": "no"}}),
        _ => Value::Null,
    });
    let mut server = server.await;
    let node = node(&server).await;
    let eve = node.client().auth(node.session("eve").await.auth());
    eve.connect_error().await;
    let ann = node.session("ann").await;
    server.shutdown().await;
    // The hook server is down, so it never sees this connect.
    assert!(node.client().auth(ann.auth()).connect().await.is_err());
    server.listen().await;
    node.connect(&ann).await.disconnect().await;
    let disconnects = server.wait_for_events("disconnect", 1).await;
    sleep(Duration::from_millis(500)).await;
    assert_eq!(disconnects[0]["user"], "ann");
    assert_eq!(server.wait_for_events("disconnect", 1).await.len(), 1);
}
