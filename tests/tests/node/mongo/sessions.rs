//! Tests that clients can authenticate with the sessions that Express stores in MongoDB.

use std::time::Duration;

use futures_util::future::join_all;
use mongodb::bson::doc;
use serde_json::json;
use tidings_tests::express::{COOKIE_SECRETS, SESSION_ENCRYPTION_KEY};
use tidings_tests::{ExpressApp, Mongod, Node};

use super::support::{
    connect_error_code, metric_value, node_with_mongodb, start_with_shared_mongod, store_session,
    store_session_with_ttl, upsert_session, wait_for_logout_detection,
};

const SESSION_READS_METRIC: &str = "tidings_mongodb_sessions_total{source=\"read\"}";

/// Asserts that an Express login can connect through `auth` and through its cookie alone, and that
/// a wrong user id is rejected.
async fn assert_express_login_works(node: Node, uri: &str, args: &[&str]) {
    let (node, express) = tokio::join!(node.start(), ExpressApp::start(uri, args));
    let alice = express.login("alice").await;
    let mut by_auth = node.connect(&alice.session).await;
    let by_cookie = node.client().header("Cookie", &alice.cookie);
    let mut by_cookie = by_cookie.connect().await.expect("connect with cookie");
    node.emit(json!({"user": "alice", "event": "hello", "data": 1}))
        .await;
    by_auth.expect("hello").await;
    by_cookie.expect("hello").await;
    let auth = json!({"sessionID": alice.session.session_id, "userId": "mallory"});
    let error = node.client().auth(auth).connect_error().await;
    assert_eq!(error["data"]["code"], "user_mismatch");
}

#[tokio::test]
async fn sessions_stored_as_json_strings() {
    let mongo = Mongod::shared().await;
    assert_express_login_works(
        node_with_mongodb(mongo.uri()),
        mongo.uri(),
        &["--touch-after", "60"],
    )
    .await;
}

#[tokio::test]
async fn sessions_stored_as_documents_with_custom_id_and_passport() {
    let mongo = Mongod::shared().await;
    let node = node_with_mongodb(mongo.uri())
        .config("session.document_id", "sess:{sid}")
        .config("session.user_field", "passport.user");
    let args = ["--documents", "--transform", "sess", "--passport"];
    assert_express_login_works(node, mongo.uri(), &args).await;
}

#[tokio::test]
async fn sessions_encrypted_with_kruptein_and_hashed_ids() {
    let mongo = Mongod::shared().await;
    let node = node_with_mongodb(mongo.uri())
        .config("session.document_id", "{sha256}")
        .config("session.secret", SESSION_ENCRYPTION_KEY);
    let args = ["--crypto", "kruptein", "--transform", "sha256"];
    assert_express_login_works(node, mongo.uri(), &args).await;
}

#[tokio::test]
async fn sessions_encrypted_with_web_crypto() {
    let mongo = Mongod::shared().await;
    let node = node_with_mongodb(mongo.uri());
    let secret = node.file("session-secret", SESSION_ENCRYPTION_KEY);
    let node = node.config("session.secret_file", secret);
    assert_express_login_works(node, mongo.uri(), &["--crypto", "web"]).await;
}

#[tokio::test]
async fn old_cookie_secret_works_until_removed() {
    let mongo = Mongod::shared().await;
    let express = ExpressApp::start(mongo.uri(), &[]).await;
    let alice = express.login("alice").await;
    let [this_year, last_year] = COOKIE_SECRETS;
    let next_year = "the secret of next year";
    let mut node = node_with_mongodb(mongo.uri())
        .config("auth.secrets", json!([next_year, this_year]))
        .start()
        .await;
    let client = node.client().header("Cookie", &alice.cookie);
    client.connect().await.expect("both secrets verify");
    node.reconfigure("auth.secrets", json!([next_year, last_year]));
    node.restart().await;
    let client = node.client().header("Cookie", &alice.cookie);
    let error = client.connect_error().await;
    assert_eq!(error["data"]["code"], "invalid_session");
}

/// `JSON.stringify` encodes a string truncated inside an emoji with the lone surrogate `\ud83d`.
#[tokio::test]
async fn unusual_json_in_session_data_is_ignored() {
    let (database, node) = start_with_shared_mongod().await;
    let mut alice = store_session(&database, "a", "alice").await;
    for (id, extra) in [("cut", r#""draft \ud83d""#), ("big", "1e999")] {
        let session = format!(r#"{{"cookie":{{}},"draft":{extra},"userId":"alice"}}"#);
        upsert_session(&database, doc! { "_id": id, "session": session }).await;
        alice.session_id = id.to_owned();
        node.connect(&alice).await;
    }
}

#[tokio::test]
async fn expired_unknown_and_anonymous_sessions_are_rejected() {
    let (database, node) = start_with_shared_mongod().await;
    let mut alice = store_session(&database, "a", "alice").await;
    upsert_session(
        &database,
        doc! { "_id": "visitor", "session": "{\"cookie\":{}}" },
    )
    .await;
    let expired = store_session_with_ttl(&database, "old", "alice", Duration::ZERO).await;
    assert_eq!(connect_error_code(&node, &expired).await, "expired_session");
    for id in ["nobodys", "visitor"] {
        alice.session_id = id.to_owned();
        assert_eq!(
            connect_error_code(&node, &alice).await,
            "invalid_session",
            "{id}"
        );
    }
}

#[tokio::test]
async fn embedded_sessions_take_precedence_over_mongodb() {
    let mongo = Mongod::shared().await;
    store_session(&mongo.database(), "same", "mallory").await;
    let node = node_with_mongodb(mongo.uri()).start().await;
    let body = json!({"userId": "alice", "sessionID": "same"});
    let alice = node.session_with(body).await;
    node.connect(&alice).await;
    assert_eq!(metric_value(&node, SESSION_READS_METRIC).await, 0.0);
}

#[tokio::test]
async fn thousand_connects_with_one_session_read_once() {
    let mongo = Mongod::shared().await;
    // Store the session before the change stream starts, or its change event could cause a second
    // read.
    let alice = store_session(&mongo.database(), "a", "alice").await;
    let node = node_with_mongodb(mongo.uri()).start().await;
    wait_for_logout_detection(&node, "changeStream").await;
    for _ in 0..10 {
        let clients = (0..100).map(|_| node.connect(&alice));
        let clients = join_all(clients).await;
        assert_eq!(clients.len(), 100);
    }
    assert_eq!(metric_value(&node, SESSION_READS_METRIC).await, 1.0);
}
