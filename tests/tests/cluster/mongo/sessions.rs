//! Tests that an application's MongoDB sessions are accepted and revoked on every node.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::json;
use tidings_tests::express::COOKIE_SECRETS;
use tidings_tests::sio::SocketEnd;
use tidings_tests::{Cluster, ExpressApp, Mongod, RunningNode, eventually};

/// Guaranteed maximum time from a logout until its sockets are closed.
const LOGOUT_PROPAGATION_LIMIT: Duration = Duration::from_secs(2);

const NAMES: [&str; 3] = ["a", "b", "c"];

async fn wait_for_change_stream(node: &RunningNode) {
    eventually("logouts are detected by change stream", async || {
        let health = node.health().await;
        health["mongodb"]["logout"]["by"] == "changeStream"
    })
    .await;
}

#[tokio::test]
async fn login_and_logout_apply_on_all_nodes() {
    let mongo = Mongod::shared().await;
    let cluster = Cluster::of(NAMES)
        .config("auth.mode", "session")
        .config("auth.secrets", json!(COOKIE_SECRETS))
        .config("mongodb.uri", mongo.uri())
        .start();
    let (cluster, express) = tokio::join!(cluster, ExpressApp::start(mongo.uri(), &[]));
    for name in NAMES {
        wait_for_change_stream(&cluster[name]).await;
    }
    let (alice, other) = (express.login("alice").await, express.login("alice").await);
    let mut by_auth = join_all(NAMES.map(|name| cluster[name].connect(&alice.session))).await;
    let by_cookie = NAMES.map(|name| {
        let client = cluster[name].client().header("Cookie", &alice.cookie);
        async move {
            client
                .connect()
                .await
                .expect("failed to connect with the cookie")
        }
    });
    by_auth.extend(join_all(by_cookie).await);
    let mut others = join_all(NAMES.map(|name| cluster[name].connect(&other.session))).await;
    express.logout(&alice).await;
    let started_at = Instant::now();
    for client in &mut by_auth {
        assert_eq!(client.wait_for_end().await, SocketEnd::Disconnected);
    }
    let elapsed = started_at.elapsed();
    assert!(
        elapsed < LOGOUT_PROPAGATION_LIMIT,
        "the last socket ended after {elapsed:?}"
    );
    for name in NAMES {
        let client = cluster[name].client().auth(alice.session.auth());
        let error = client.connect_error().await;
        assert_eq!(error["data"]["code"], "invalid_session");
    }
    cluster["a"]
        .emit(json!({"user": "alice", "event": "still here", "args": [1]}))
        .await;
    for client in &mut others {
        client.expect("still here").await;
    }
}
