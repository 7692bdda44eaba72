//! Tests for `tidings migrate`, which creates the required indexes idempotently and under a lock.

use mongodb::bson::{Document, doc};
use mongodb::{Database, IndexModel};
use serde_json::Value;
use tidings_tests::{Mongod, NodeBuilder};

async fn list_index_names(database: &Database, collection: &str) -> Vec<String> {
    let collection = database.collection::<Document>(collection);
    collection.list_index_names().await.unwrap_or_default()
}

#[tokio::test]
async fn migrate_creates_missing_indexes_and_reports_existing() {
    let mongo = Mongod::new_database_on_shared_server().await;
    let database = mongo.database();
    // Creating a collection can be slow on a busy MongoDB.
    let node = NodeBuilder::new()
        .with_setting("mongodb.uri", mongo.uri())
        .with_setting("mongodb.timeout", "15s");

    let (status, output, error) = node.run_cli(&["migrate", "--dry-run"], "");
    assert!(status.success(), "{error}");
    assert!(output.contains("would be created"), "{output}");
    assert!(
        output.contains("WARNING: sessions has no TTL index"),
        "{output}"
    );
    assert!(list_index_names(&database, "trades").await.is_empty());

    // Run two migrations concurrently. One waits for the other.
    let (first, second) = std::thread::scope(|scope| {
        let migrate = || node.run_cli(&["migrate"], "");
        let other = scope.spawn(migrate);
        (migrate(), other.join().expect("task does not panic"))
    });
    for (status, output, error) in [&first, &second] {
        assert!(status.success(), "{output}{error}");
    }
    assert_eq!(
        list_index_names(&database, "trades").await,
        ["_id_", "userId_1__id_-1"]
    );
    assert_eq!(
        list_index_names(&database, "portfolios").await,
        ["_id_", "userId_1"]
    );

    let expire = mongodb::options::IndexOptions::builder()
        .expire_after(std::time::Duration::ZERO)
        .build();
    let model = IndexModel::builder()
        .keys(doc! { "expires": 1 })
        .options(expire);
    let sessions = database.collection::<Document>("sessions");
    let created = sessions.create_index(model.build()).await;
    created.expect("create index");
    let output = node.run_cli_expecting_success(&["migrate"], "");
    assert!(output.contains("exists: userId_1__id_-1"), "{output}");
    assert!(!output.contains("WARNING"), "{output}");

    let newer = doc! { "$set": { "version": 99_i64 } };
    let rows = database.collection::<Document>("tidings_migrations");
    let changed = rows.update_one(doc! { "_id": "schema", "version": 1_i64 }, newer);
    assert_eq!(changed.await.expect("MongoDB writes").modified_count, 1);
    let (status, _, error) = node.run_cli(&["migrate"], "");
    assert_eq!(status.code(), Some(1));
    assert!(
        error.contains("the database is at migration version 99"),
        "{error}"
    );
}

#[tokio::test]
async fn migrate_reports_unconfigured_or_unreachable_mongodb() {
    let output = NodeBuilder::new().run_cli_expecting_success(&["migrate"], "");
    assert!(output.contains("nothing to migrate"), "{output}");
    let node = NodeBuilder::new()
        .with_setting("mongodb.uri", "mongodb://127.0.0.1:9/app")
        .with_setting("mongodb.timeout", "300ms");
    let (status, _, error) = node.run_cli(&["migrate"], "");
    assert_eq!(status.code(), Some(69), "{error}");
}

/// `migrate` creates nothing in the sessions collection, so it needs no index privileges there.
/// Also checks that an unreadable collection is logged only once.
#[tokio::test]
async fn migrate_needs_no_index_privilege_on_sessions() {
    let mongod = Mongod::start_with_auth().await;
    let database = mongod.database("app").await;
    let privilege = |collection: &str, actions: &[&str]| {
        doc! {
            "resource": { "db": "app", "collection": collection }, "actions": actions,
        }
    };
    let role = doc! {
        "createRole": "tidings",
        "roles": [],
        "privileges": [
            privilege("sessions", &["find"]),
            privilege("trades", &["listIndexes", "createIndex"]),
            privilege("portfolios", &["listIndexes", "createIndex"]),
            privilege("watchlists", &["listIndexes", "createIndex"]),
            privilege("tidings_leases", &["find", "insert", "update"]),
            privilege("tidings_migrations", &["find", "insert", "update"]),
        ],
    };
    let created = database.run_command(role).await;
    created.expect("create role");
    mongod
        .add_user(
            "app",
            "tidings",
            "pw",
            vec![doc! { "role": "tidings" , "db": "app" }],
        )
        .await;
    let uri = format!("mongodb://tidings:pw@{}/app", mongod.address());
    let node = NodeBuilder::new()
        .with_setting("mongodb.uri", uri)
        .with_setting("mongodb.timeout", "15s");
    let (status, output, error) = node.run_cli(&["migrate"], "");
    assert!(status.success(), "{error}");
    assert!(output.contains("cannot check whether"), "{output}");
    assert!(
        list_index_names(&database, "trades").await.len() == 2,
        "{output}"
    );

    let node = node.start().await;
    let mut alice = node.connect_with_new_session("alice").await;
    for _ in 0..2 {
        let ack = alice
            .emit_and_await_reply("subscribe:trades", Value::Null)
            .await;
        assert_eq!(ack["error"]["code"], "unavailable", "{ack}");
    }
    let log = node.log_output();
    assert_eq!(
        log.matches("may not read this collection").count(),
        1,
        "{log}"
    );
}
