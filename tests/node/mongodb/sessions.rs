//! Tests that clients can authenticate with the sessions that Express stores in MongoDB.

use std::time::Duration;

use futures_util::future::join_all;
use mongodb::bson::doc;
use serde_json::json;
use tidings_tests::express::{COOKIE_SECRETS, SESSION_ENCRYPTION_KEY};
use tidings_tests::{ExpressApp, Mongod, NodeBuilder};

use super::support::{
    build_node_with_mongodb, connect_expecting_error_code, fetch_metric_value,
    start_node_with_shared_mongod, store_session, store_session_with_ttl, upsert_session,
    wait_for_logout_detection_method,
};

const SESSION_READS_METRIC: &str = "tidings_mongodb_sessions_total{source=\"read\"}";

/// Asserts that an Express login can connect through `auth` and through its cookie alone, and that
/// a wrong user id is rejected.
async fn assert_express_login_works(node: NodeBuilder, uri: &str, args: &[&str]) {
    let (node, express) = tokio::join!(node.start(), ExpressApp::start(uri, args));
    let alice = express.login("alice").await;
    let mut by_auth = node.connect_client(&alice.session).await;
    let by_cookie = node.client_builder().header("Cookie", &alice.cookie);
    let mut by_cookie = by_cookie.connect().await.expect("connect with cookie");
    node.emit(json!({"user": "alice", "event": "hello", "data": 1}))
        .await;
    by_auth.expect_event("hello").await;
    by_cookie.expect_event("hello").await;
    let auth = json!({"sessionID": alice.session.session_id, "userId": "mallory"});
    let error = node
        .client_builder()
        .auth(auth)
        .expect_connect_error()
        .await;
    assert_eq!(error["data"]["code"], "user_mismatch");
}

#[tokio::test]
async fn login_works_with_json_string_sessions() {
    let mongo = Mongod::new_database_on_shared_server().await;
    assert_express_login_works(
        build_node_with_mongodb(mongo.uri()),
        mongo.uri(),
        &["--touch-after", "60"],
    )
    .await;
}

#[tokio::test]
async fn login_works_with_document_sessions_custom_id_and_passport() {
    let mongo = Mongod::new_database_on_shared_server().await;
    let node = build_node_with_mongodb(mongo.uri())
        .with_setting("session.document_id", "sess:{sid}")
        .with_setting("session.user_field", "passport.user");
    let args = ["--documents", "--transform", "sess", "--passport"];
    assert_express_login_works(node, mongo.uri(), &args).await;
}

#[tokio::test]
async fn login_works_with_kruptein_encrypted_sessions_and_hashed_ids() {
    let mongo = Mongod::new_database_on_shared_server().await;
    let node = build_node_with_mongodb(mongo.uri())
        .with_setting("session.document_id", "{sha256}")
        .with_setting("session.secret", SESSION_ENCRYPTION_KEY);
    let args = ["--crypto", "kruptein", "--transform", "sha256"];
    assert_express_login_works(node, mongo.uri(), &args).await;
}

#[tokio::test]
async fn login_works_with_web_crypto_encrypted_sessions() {
    let mongo = Mongod::new_database_on_shared_server().await;
    let node = build_node_with_mongodb(mongo.uri());
    let secret = node.write_file("session-secret", SESSION_ENCRYPTION_KEY);
    let node = node.with_setting("session.secret_file", secret);
    assert_express_login_works(node, mongo.uri(), &["--crypto", "web"]).await;
}

#[tokio::test]
async fn old_cookie_secret_works_until_removed() {
    let mongo = Mongod::new_database_on_shared_server().await;
    let express = ExpressApp::start(mongo.uri(), &[]).await;
    let alice = express.login("alice").await;
    let [this_year, last_year] = COOKIE_SECRETS;
    let next_year = "the secret of next year";
    let mut node = build_node_with_mongodb(mongo.uri())
        .with_setting("auth.secrets", json!([next_year, this_year]))
        .start()
        .await;
    let client = node.client_builder().header("Cookie", &alice.cookie);
    client.connect().await.expect("both secrets verify");
    node.set_config_value("auth.secrets", json!([next_year, last_year]));
    node.restart().await;
    let client = node.client_builder().header("Cookie", &alice.cookie);
    let error = client.expect_connect_error().await;
    assert_eq!(error["data"]["code"], "invalid_session");
}

/// Checks that a session still works if its other data holds `1e999` or the lone surrogate
/// `\ud83d`, which `JSON.stringify` emits for a string truncated inside an emoji.
#[tokio::test]
async fn unusual_json_in_session_data_is_ignored() {
    let (database, node) = start_node_with_shared_mongod().await;
    let mut alice = store_session(&database, "a", "alice").await;
    for (id, extra) in [("cut", r#""draft \ud83d""#), ("big", "1e999")] {
        let session = format!(r#"{{"cookie":{{}},"draft":{extra},"userId":"alice"}}"#);
        upsert_session(&database, doc! { "_id": id, "session": session }).await;
        alice.session_id = id.to_owned();
        node.connect_client(&alice).await;
    }
}

#[tokio::test]
async fn expired_unknown_and_anonymous_sessions_are_rejected() {
    let (database, node) = start_node_with_shared_mongod().await;
    let mut alice = store_session(&database, "a", "alice").await;
    upsert_session(
        &database,
        doc! { "_id": "visitor", "session": "{\"cookie\":{}}" },
    )
    .await;
    let expired = store_session_with_ttl(&database, "old", "alice", Duration::ZERO).await;
    assert_eq!(
        connect_expecting_error_code(&node, &expired).await,
        "expired_session"
    );
    for id in ["nobodys", "visitor"] {
        alice.session_id = id.to_owned();
        assert_eq!(
            connect_expecting_error_code(&node, &alice).await,
            "invalid_session",
            "{id}"
        );
    }
}

#[tokio::test]
async fn embedded_sessions_take_precedence_over_mongodb() {
    let mongo = Mongod::new_database_on_shared_server().await;
    store_session(&mongo.database(), "same", "mallory").await;
    let node = build_node_with_mongodb(mongo.uri()).start().await;
    let body = json!({"userId": "alice", "sessionID": "same"});
    let alice = node.create_session_from_body(body).await;
    node.connect_client(&alice).await;
    assert_eq!(fetch_metric_value(&node, SESSION_READS_METRIC).await, 0.0);
}

#[tokio::test]
async fn thousand_connects_with_one_session_need_one_database_read() {
    let mongo = Mongod::new_database_on_shared_server().await;
    // Store the session before the change stream starts, or its change event could cause a second
    // read.
    let alice = store_session(&mongo.database(), "a", "alice").await;
    let node = build_node_with_mongodb(mongo.uri()).start().await;
    wait_for_logout_detection_method(&node, "changeStream").await;
    for _ in 0..10 {
        let clients = (0..100).map(|_| node.connect_client(&alice));
        let clients = join_all(clients).await;
        assert_eq!(clients.len(), 100);
    }
    assert_eq!(fetch_metric_value(&node, SESSION_READS_METRIC).await, 1.0);
}
