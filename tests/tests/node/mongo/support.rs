//! What tests with MongoDB have in common.

use std::time::{Duration, SystemTime};

use mongodb::Database;
use mongodb::bson::{DateTime, Document, doc};
use serde_json::{Value, json};
use tidings_tests::node::SessionCreds;
use tidings_tests::sio::ConnectFailure;
use tidings_tests::{Mongod, Node, RunningNode, SioClient, eventually};

/// A node beside an application that keeps its logins there.
pub(crate) fn node_with_mongodb(uri: &str) -> Node {
    Node::new().config("mongodb.uri", uri).config(
        "auth.secrets",
        json!(tidings_tests::express::COOKIE_SECRETS),
    )
}

/// A database on the server that all tests share, and a node beside it.
pub(crate) async fn start_with_shared_mongod() -> (Database, RunningNode) {
    let mongo = Mongod::shared().await;
    let node = node_with_mongodb(mongo.uri()).start().await;
    (mongo.database(), node)
}

/// A replica set that a test may treat badly, its database, and a node beside it.
pub(crate) async fn start_with_own_mongod() -> (Mongod, Database, RunningNode) {
    let mongod = Mongod::replica_set().await;
    let database = mongod.database("app").await;
    let node = node_with_mongodb(&mongod.uri("app")).start().await;
    (mongod, database, node)
}

/// The same, with sessions of Alice and Bob that are older than the node's change stream. Told of a session's
/// storing only after its first read, a node reads it again.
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

/// Alice and Bob have sessions, and Alice's client is connected; the node hears of logouts at once.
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

/// Stores a session as connect-mongo does, good for an hour.
pub(crate) async fn store_session(database: &Database, id: &str, user: &str) -> SessionCreds {
    store_session_with_ttl(database, id, user, Duration::from_secs(3600)).await
}

/// Stores a session that lasts so long.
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

/// Writes new documents to a collection.
pub(crate) async fn insert_documents(
    database: &Database,
    collection: &str,
    documents: impl IntoIterator<Item = Document>,
) {
    let result = database.collection(collection).insert_many(documents).await;
    result.expect("MongoDB writes");
}

/// Stores a document of a session as it is.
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

/// MongoDB in detailed health.
pub(crate) async fn mongodb_health(node: &RunningNode) -> Value {
    let health = node.health().await;
    health["mongodb"].clone()
}

/// The node's status.
pub(crate) async fn node_status(node: &RunningNode) -> Value {
    let health = node.get("/health").await;
    health["status"].clone()
}

/// Waits until MongoDB is seen to be well, or not.
pub(crate) async fn wait_for_mongodb_health(node: &RunningNode, healthy: bool) {
    let expected = if healthy { "ok" } else { "degraded" };
    let description = format!("MongoDB is {expected}");
    eventually(&description, async || {
        mongodb_health(node).await["status"] == expected
    })
    .await;
}

/// Waits until logouts are noticed in this way.
pub(crate) async fn wait_for_logout_detection(node: &RunningNode, method: &str) {
    let description = format!("logouts are noticed by {method}");
    eventually(&description, async || {
        mongodb_health(node).await["logout"]["by"] == method
    })
    .await;
}

/// A figure of the metrics, with its labels if it has any.
pub(crate) async fn metric_value(node: &RunningNode, name: &str) -> f64 {
    let text = node.metrics().await;
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    let value = line.unwrap_or_else(|| panic!("no {name} in {text}"));
    value.trim().parse().expect("a figure is a number")
}

/// Why a session is refused for good.
pub(crate) async fn connect_error_code(node: &RunningNode, session: &SessionCreds) -> String {
    let error = node.client().auth(session.auth()).connect_error().await;
    error["data"]["code"].as_str().expect("a code").to_owned()
}

/// A session cannot be checked: the client may come again.
pub(crate) async fn assert_connect_unavailable(node: &RunningNode, session: &SessionCreds) {
    match node.client().auth(session.auth()).connect().await {
        Err(ConnectFailure::Closed(_)) => {}
        Err(other) => panic!("it should be told to come again, was {other:?}"),
        Ok(_) => panic!("it should be told to come again, but it connected"),
    }
}
