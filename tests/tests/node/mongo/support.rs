//! Shared helpers for the MongoDB tests.

use std::time::{Duration, SystemTime};

use mongodb::Database;
use mongodb::bson::{DateTime, Document, doc};
use serde_json::{Value, json};
use tidings_tests::node::SessionCreds;
use tidings_tests::sio::ConnectFailure;
use tidings_tests::{Mongod, Node, RunningNode, SioClient, eventually};

/// Returns a node configured to check sessions in the Express application's MongoDB.
pub(crate) fn node_with_mongodb(uri: &str) -> Node {
    Node::new().config("mongodb.uri", uri).config(
        "auth.secrets",
        json!(tidings_tests::express::COOKIE_SECRETS),
    )
}

/// Starts a node on a fresh database of the MongoDB server that all tests share.
pub(crate) async fn start_with_shared_mongod() -> (Database, RunningNode) {
    let mongo = Mongod::shared().await;
    let node = node_with_mongodb(mongo.uri()).start().await;
    (mongo.database(), node)
}

/// Starts a node on a dedicated replica set, which the test may kill or inject faults into.
pub(crate) async fn start_with_own_mongod() -> (Mongod, Database, RunningNode) {
    let mongod = Mongod::replica_set().await;
    let database = mongod.database("app").await;
    let node = node_with_mongodb(&mongod.uri("app")).start().await;
    (mongod, database, node)
}

/// Like `start_with_own_mongod`, with sessions for Alice and Bob that predate the node's change
/// stream. This avoids the second read that a late change event would cause.
pub(crate) async fn start_with_existing_sessions()
-> (Mongod, Database, RunningNode, [SessionCreds; 2]) {
    let mongod = Mongod::replica_set().await;
    let database = mongod.database("app").await;
    let alice = store_session(&database, "a", "alice").await;
    let bob = store_session(&database, "b", "bob").await;
    let node = node_with_mongodb(&mongod.uri("app")).start().await;
    wait_for_logout_detection(&node, "changeStream").await;
    (mongod, database, node, [alice, bob])
}

/// Waits for the change stream, stores sessions for Alice and Bob, and connects Alice.
pub(crate) async fn log_in_alice_and_bob(
    node: &RunningNode,
    database: &Database,
) -> (SessionCreds, SessionCreds, SioClient) {
    wait_for_logout_detection(node, "changeStream").await;
    let alice = store_session(database, "a", "alice").await;
    let bob = store_session(database, "b", "bob").await;
    let client = node.connect(&alice).await;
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
pub(crate) async fn mongodb_health(node: &RunningNode) -> Value {
    let health = node.health().await;
    health["mongodb"].clone()
}

/// Returns the overall status from `/health`.
pub(crate) async fn node_status(node: &RunningNode) -> Value {
    let health = node.get("/health").await;
    health["status"].clone()
}

/// Waits until the node reports MongoDB as `ok` (if `healthy`) or `degraded`.
pub(crate) async fn wait_for_mongodb_health(node: &RunningNode, healthy: bool) {
    let expected = if healthy { "ok" } else { "degraded" };
    let description = format!("MongoDB is {expected}");
    eventually(&description, async || {
        mongodb_health(node).await["status"] == expected
    })
    .await;
}

/// Waits until the node detects logouts by `method`: `changeStream`, `recheck` or `nothing`.
pub(crate) async fn wait_for_logout_detection(node: &RunningNode, method: &str) {
    let description = format!("logouts are detected by {method}");
    eventually(&description, async || {
        mongodb_health(node).await["logout"]["by"] == method
    })
    .await;
}

/// Returns the value of a metric. `name` includes the labels, if any.
pub(crate) async fn metric_value(node: &RunningNode, name: &str) -> f64 {
    let text = node.metrics().await;
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    let value = line.unwrap_or_else(|| panic!("no {name} in {text}"));
    value.trim().parse().expect("numeric metric value")
}

/// Returns the code of the CONNECT_ERROR with which `session` is rejected.
pub(crate) async fn connect_error_code(node: &RunningNode, session: &SessionCreds) -> String {
    let error = node.client().auth(session.auth()).connect_error().await;
    error["data"]["code"].as_str().expect("a code").to_owned()
}

/// Asserts that the connection is closed without a CONNECT_ERROR, so that the client would retry.
pub(crate) async fn assert_connect_unavailable(node: &RunningNode, session: &SessionCreds) {
    match node.client().auth(session.auth()).connect().await {
        Err(ConnectFailure::Closed(_)) => {}
        Err(other) => panic!("expected a retryable close, got {other:?}"),
        Ok(_) => panic!("expected a retryable close, but the client connected"),
    }
}
