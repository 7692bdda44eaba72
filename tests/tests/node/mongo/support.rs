//! What tests with MongoDB have in common.

use std::time::{Duration, SystemTime};

use mongodb::Database;
use mongodb::bson::{DateTime, Document, doc};
use serde_json::{Value, json};
use tidings_tests::node::SessionCreds;
use tidings_tests::sio::Failure;
use tidings_tests::{Mongod, Node, RunningNode, SioClient, eventually};

/// A node beside an application that keeps its logins there.
pub(crate) fn beside(uri: &str) -> Node {
    Node::new()
        .config("mongodb.uri", uri)
        .config("auth.secrets", json!(tidings_tests::express::SECRETS))
}

/// A database on the server that all tests share, and a node beside it.
pub(crate) async fn shared() -> (Database, RunningNode) {
    let mongo = Mongod::shared().await;
    let node = beside(mongo.uri()).start().await;
    (mongo.database(), node)
}

/// A replica set that a test may treat badly, its database, and a node beside it.
pub(crate) async fn of_its_own() -> (Mongod, Database, RunningNode) {
    let mongod = Mongod::replica_set().await;
    let database = mongod.database("app").await;
    let node = beside(&mongod.uri("app")).start().await;
    (mongod, database, node)
}

/// The same, with sessions of Alice and Bob that are older than the node's change stream. Told of a session's
/// storing only after its first read, a node reads it again.
pub(crate) async fn with_sessions_from_before() -> (Mongod, Database, RunningNode, [SessionCreds; 2])
{
    let mongod = Mongod::replica_set().await;
    let database = mongod.database("app").await;
    let alice = store(&database, "a", "alice").await;
    let bob = store(&database, "b", "bob").await;
    let node = beside(&mongod.uri("app")).start().await;
    noticed_by(&node, "changeStream").await;
    (mongod, database, node, [alice, bob])
}

/// Alice and Bob have sessions, and Alice's client is connected; the node hears of logouts at once.
pub(crate) async fn alice_and_bob(
    node: &RunningNode,
    database: &Database,
) -> (SessionCreds, SessionCreds, SioClient) {
    noticed_by(node, "changeStream").await;
    let alice = store(database, "a", "alice").await;
    let bob = store(database, "b", "bob").await;
    let client = node.connected(&alice).await;
    (alice, bob, client)
}

/// Stores a session as connect-mongo does, good for an hour.
pub(crate) async fn store(database: &Database, id: &str, user: &str) -> SessionCreds {
    store_for(database, id, user, Duration::from_secs(3600)).await
}

/// Stores a session that lasts so long.
pub(crate) async fn store_for(
    database: &Database,
    id: &str,
    user: &str,
    ttl: Duration,
) -> SessionCreds {
    let session = json!({"cookie": {"originalMaxAge": null}, "userId": user}).to_string();
    let expires = DateTime::from_system_time(SystemTime::now() + ttl);
    put(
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
pub(crate) async fn write(
    database: &Database,
    collection: &str,
    documents: impl IntoIterator<Item = Document>,
) {
    let done = database.collection(collection).insert_many(documents).await;
    done.expect("MongoDB writes");
}

/// Stores a document of a session as it is.
pub(crate) async fn put(database: &Database, document: Document) {
    let sessions = database.collection::<Document>("sessions");
    let id = doc! { "_id": document.get("_id") };
    let done = sessions.replace_one(id, document).upsert(true).await;
    done.expect("a session can be stored");
}

/// Deletes a session, as a logout does.
pub(crate) async fn delete(database: &Database, id: &str) {
    let sessions = database.collection::<Document>("sessions");
    let done = sessions.delete_one(doc! { "_id": id }).await;
    assert_eq!(done.expect("a session can be deleted").deleted_count, 1);
}

/// MongoDB in detailed health.
pub(crate) async fn mongodb(node: &RunningNode) -> Value {
    let health = node.health().await;
    health["mongodb"].clone()
}

/// The node's status.
pub(crate) async fn status(node: &RunningNode) -> Value {
    let health = node.get("/health").await;
    health["status"].clone()
}

/// Waits until MongoDB is seen to be well, or not.
pub(crate) async fn seen(node: &RunningNode, well: bool) {
    let wanted = if well { "ok" } else { "degraded" };
    let what = format!("MongoDB is {wanted}");
    eventually(&what, async || mongodb(node).await["status"] == wanted).await;
}

/// Waits until logouts are noticed in this way.
pub(crate) async fn noticed_by(node: &RunningNode, by: &str) {
    let what = format!("logouts are noticed by {by}");
    eventually(&what, async || mongodb(node).await["logout"]["by"] == by).await;
}

/// A figure of the metrics, with its labels if it has any.
pub(crate) async fn figure(node: &RunningNode, name: &str) -> f64 {
    let text = node.metrics().await;
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    let value = line.unwrap_or_else(|| panic!("no {name} in {text}"));
    value.trim().parse().expect("a figure is a number")
}

/// Why a session is refused for good.
pub(crate) async fn refusal(node: &RunningNode, session: &SessionCreds) -> String {
    let error = node.client().auth(session.auth()).connect_error().await;
    error["data"]["code"].as_str().expect("a code").to_owned()
}

/// A session cannot be checked: the client may come again.
pub(crate) async fn unavailable(node: &RunningNode, session: &SessionCreds) {
    match node.client().auth(session.auth()).connect().await {
        Err(Failure::Closed(_)) => {}
        Err(other) => panic!("it should be told to come again, was {other:?}"),
        Ok(_) => panic!("it should be told to come again, but it connected"),
    }
}
