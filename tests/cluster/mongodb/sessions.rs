//! Tests that an application's MongoDB sessions are accepted and revoked on every node.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::json;
use tidings_tests::express::COOKIE_SECRETS;
use tidings_tests::sio::DisconnectKind;
use tidings_tests::{ClusterBuilder, ExpressApp, Mongod, RunningNode, check_latency, eventually};

/// Guaranteed maximum time from a logout until its sockets are closed.
const MAX_LOGOUT_PROPAGATION_TIME: Duration = Duration::from_secs(2);

const NODE_NAMES: [&str; 3] = ["a", "b", "c"];

async fn wait_for_change_stream(node: &RunningNode) {
    eventually("logouts are detected by change stream", async || {
        let health = node.fetch_health_report().await;
        health["mongodb"]["logout"]["by"] == "changeStream"
    })
    .await;
}

#[tokio::test]
async fn login_and_logout_apply_on_all_nodes() {
    tidings_tests::reserve_nodes(3);
    let mongo = Mongod::new_database_on_shared_server().await;
    let cluster = ClusterBuilder::with_nodes(NODE_NAMES)
        .with_config_value("auth.mode", "session")
        .with_config_value("auth.secrets", json!(COOKIE_SECRETS))
        .with_config_value("mongodb.uri", mongo.uri())
        .start();
    let (cluster, express) = tokio::join!(cluster, ExpressApp::start(mongo.uri(), &[]));
    for name in NODE_NAMES {
        wait_for_change_stream(&cluster[name]).await;
    }
    let (alice, other) = (express.login("alice").await, express.login("alice").await);
    let mut by_auth =
        join_all(NODE_NAMES.map(|name| cluster[name].connect_client(&alice.session))).await;
    let by_cookie = NODE_NAMES.map(|name| {
        let client = cluster[name]
            .client_builder()
            .header("Cookie", &alice.cookie);
        async move {
            client
                .connect()
                .await
                .expect("failed to connect with the cookie")
        }
    });
    by_auth.extend(join_all(by_cookie).await);
    let mut others =
        join_all(NODE_NAMES.map(|name| cluster[name].connect_client(&other.session))).await;
    express.logout(&alice).await;
    let started_at = Instant::now();
    for client in &mut by_auth {
        assert_eq!(
            client.wait_for_disconnect().await,
            DisconnectKind::ServerDisconnect
        );
    }
    let elapsed = started_at.elapsed();
    check_latency(elapsed, MAX_LOGOUT_PROPAGATION_TIME);
    for name in NODE_NAMES {
        let client = cluster[name]
            .client_builder()
            .auth(alice.session.auth_payload());
        let error = client.expect_connect_error().await;
        assert_eq!(error["data"]["code"], "invalid_session");
    }
    cluster["a"]
        .emit(json!({"user": "alice", "event": "still here", "args": [1]}))
        .await;
    for client in &mut others {
        client.expect_event("still here").await;
    }
}
