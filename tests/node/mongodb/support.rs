//! Shared helpers for the MongoDB tests.

use std::time::{Duration, SystemTime};

use mongodb::Database;
use mongodb::bson::{DateTime, Document, doc};
use serde_json::{Value, json};
use tidings_tests::node::SessionCreds;
use tidings_tests::sio::ConnectFailure;
use tidings_tests::{Mongod, NodeBuilder, RunningNode, SioClient, eventually};

/// `mongodb.timeout` for tests that wait for it to pass but also need ordinary operations to
/// succeed. It outlasts the pauses of a busy machine.
pub(crate) const MONGODB_TIMEOUT: Duration = Duration::from_secs(4);

/// Returns [`MONGODB_TIMEOUT`] as it appears in the configuration and in messages.
pub(crate) fn mongodb_timeout_text() -> String {
    format!("{}s", MONGODB_TIMEOUT.as_secs())
}

/// Returns a node configured to check sessions in the Express application's MongoDB.
pub(crate) fn build_node_with_mongodb(uri: &str) -> NodeBuilder {
    NodeBuilder::new()
        .with_setting("mongodb.uri", uri)
        .with_setting(
            "auth.secrets",
            json!(tidings_tests::express::COOKIE_SECRETS),
        )
}

/// Starts a node on a fresh database of the MongoDB server that all tests share.
pub(crate) async fn start_node_with_shared_mongod() -> (Database, RunningNode) {
    let mongo = Mongod::new_database_on_shared_server().await;
    let node = build_node_with_mongodb(mongo.uri()).start().await;
    (mongo.database(), node)
}

/// Starts a node on a dedicated replica set, which the test may kill or inject faults into.
pub(crate) async fn start_node_with_own_mongod() -> (Mongod, Database, RunningNode) {
    let mongod = Mongod::start_replica_set().await;
    let database = mongod.database("app").await;
    let node = build_node_with_mongodb(&mongod.uri("app")).start().await;
    (mongod, database, node)
}

/// Starts a node on a dedicated replica set that already holds sessions for Alice and Bob. Storing
/// them before the node's change stream starts avoids the second read that a late change event
/// would cause.
pub(crate) async fn start_node_with_existing_sessions()
-> (Mongod, Database, RunningNode, [SessionCreds; 2]) {
    let mongod = Mongod::start_replica_set().await;
    let database = mongod.database("app").await;
    let alice = store_session(&database, "a", "alice").await;
    let bob = store_session(&database, "b", "bob").await;
    let node = build_node_with_mongodb(&mongod.uri("app")).start().await;
    wait_for_logout_detection_method(&node, "changeStream").await;
    (mongod, database, node, [alice, bob])
}

/// Waits until the node watches MongoDB for logouts, stores sessions for Alice and Bob, and
/// connects Alice.
pub(crate) async fn store_two_sessions_and_connect_alice(
    node: &RunningNode,
    database: &Database,
) -> (SessionCreds, SessionCreds, SioClient) {
    wait_for_logout_detection_method(node, "changeStream").await;
    let alice = store_session(database, "a", "alice").await;
    let bob = store_session(database, "b", "bob").await;
    let client = node.connect_client(&alice).await;
    (alice, bob, client)
}

/// Stores a session in connect-mongo's format, valid for one hour.
pub(crate) async fn store_session(database: &Database, id: &str, user: &str) -> SessionCreds {
    store_session_with_ttl(database, id, user, Duration::from_secs(3600)).await
}

/// Stores a session that expires after `ttl`.
pub(crate) async fn store_session_with_ttl(
    database: &Database,
    id: &str,
    user: &str,
    ttl: Duration,
) -> SessionCreds {
    let session = json!({"cookie": {"originalMaxAge": null}, "userId": user}).to_string();
    let expires = DateTime::from_system_time(SystemTime::now() + ttl);
    upsert_session(
        database,
        doc! { "_id": id, "session": session, "expires": expires },
    )
    .await;
    SessionCreds {
        session_id: id.to_owned(),
        user_id: user.to_owned(),
    }
}

pub(crate) async fn insert_documents(
    database: &Database,
    collection: &str,
    documents: impl IntoIterator<Item = Document>,
) {
    let result = database.collection(collection).insert_many(documents).await;
    result.expect("MongoDB writes");
}

/// Inserts or replaces a raw session document.
pub(crate) async fn upsert_session(database: &Database, document: Document) {
    let sessions = database.collection::<Document>("sessions");
    let id = doc! { "_id": document.get("_id") };
    let result = sessions.replace_one(id, document).upsert(true).await;
    result.expect("a session can be stored");
}

/// Deletes a session, as a logout does.
pub(crate) async fn delete_session(database: &Database, id: &str) {
    let sessions = database.collection::<Document>("sessions");
    let result = sessions.delete_one(doc! { "_id": id }).await;
    assert_eq!(result.expect("a session can be deleted").deleted_count, 1);
}

/// Returns the `mongodb` section of the detailed health report.
pub(crate) async fn fetch_mongodb_health(node: &RunningNode) -> Value {
    let health = node.fetch_health_report().await;
    health["mongodb"].clone()
}

/// Returns the overall status from `/health`.
pub(crate) async fn fetch_health_status(node: &RunningNode) -> Value {
    let health = node.api_get("/health").await;
    health["status"].clone()
}

/// Waits until the node reports MongoDB as `ok` (if `healthy`) or `degraded`.
pub(crate) async fn wait_for_mongodb_health(node: &RunningNode, healthy: bool) {
    let expected = if healthy { "ok" } else { "degraded" };
    let description = format!("MongoDB is {expected}");
    eventually(&description, async || {
        fetch_mongodb_health(node).await["status"] == expected
    })
    .await;
}

/// Waits until the node detects logouts by `method`: `changeStream`, `recheck` or `nothing`.
pub(crate) async fn wait_for_logout_detection_method(node: &RunningNode, method: &str) {
    let description = format!("logouts are detected by {method}");
    eventually(&description, async || {
        fetch_mongodb_health(node).await["logout"]["by"] == method
    })
    .await;
}

/// Returns the value of a metric. `name` includes the labels, if any.
pub(crate) async fn fetch_metric_value(node: &RunningNode, name: &str) -> f64 {
    let text = node.fetch_metrics_page().await;
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    let value = line.unwrap_or_else(|| panic!("no {name} in {text}"));
    value.trim().parse().expect("numeric metric value")
}

/// Returns the code of the CONNECT_ERROR with which `session` is rejected.
pub(crate) async fn connect_expecting_error_code(
    node: &RunningNode,
    session: &SessionCreds,
) -> String {
    let error = node
        .client_builder()
        .auth(session.auth_payload())
        .expect_connect_error()
        .await;
    error["data"]["code"].as_str().expect("a code").to_owned()
}

/// Asserts that the connection is closed without a CONNECT_ERROR, so that the client would retry.
pub(crate) async fn assert_connect_fails_retryably(node: &RunningNode, session: &SessionCreds) {
    match node
        .client_builder()
        .auth(session.auth_payload())
        .connect()
        .await
    {
        Err(ConnectFailure::TransportClosed(_)) => {}
        Err(other) => panic!("expected a retryable close, got {other:?}"),
        Ok(_) => panic!("expected a retryable close, but the client connected"),
    }
}
