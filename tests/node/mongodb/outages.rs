//! Tests with MongoDB down, slow or rejecting requests. Clients that do not need it are unaffected,
//! the outage is reported, and the node recovers by itself.

use std::time::{Duration, Instant};

use mongodb::bson::{Document, doc};
use serde_json::{Value, json};
use tidings_tests::mongod::FailPoint;
use tidings_tests::{ConnectStorm, Mongod, RunningNode, check_latency, eventually};

use super::support::{
    MONGODB_TIMEOUT, assert_connect_fails_retryably, build_node_with_mongodb, fetch_health_status,
    fetch_metric_value, fetch_mongodb_health, mongodb_timeout_text,
    start_node_with_existing_sessions, start_node_with_own_mongod, start_node_with_shared_mongod,
    store_session, store_two_sessions_and_connect_alice, upsert_session,
    wait_for_logout_detection_method, wait_for_mongodb_health,
};
use tidings_tests::node::SessionCreds;

/// Asserts that a connected client still receives events promptly.
async fn assert_client_gets_events_promptly(
    node: &RunningNode,
    client: &mut tidings_tests::SioClient,
) {
    let start = Instant::now();
    node.emit(json!({"broadcast": true, "event": "still here", "args": [1]}))
        .await;
    client.expect_event("still here").await;
    check_latency(start.elapsed(), Duration::from_secs(1));
}

/// Retries until `session` connects, as a reconnecting client would.
async fn wait_until_session_connects(node: &RunningNode, session: &SessionCreds) {
    eventually("the session can connect", async || {
        node.client_builder()
            .auth(session.auth_payload())
            .connect()
            .await
            .is_ok()
    })
    .await;
}

#[tokio::test]
async fn node_starts_without_mongodb_and_reports_outage() {
    let mut mongod = Mongod::start_standalone().await;
    mongod.force_kill();
    let node = build_node_with_mongodb(&mongod.uri("app")).start().await;
    wait_for_mongodb_health(&node, false).await;
    let first = fetch_mongodb_health(&node).await;
    assert_eq!(fetch_health_status(&node).await, "degraded");
    let message = first["message"].as_str().expect("a reason");
    assert!(message.contains("cannot be reached"), "{message}");
    tokio::time::sleep(Duration::from_millis(1500)).await;
    let later = fetch_mongodb_health(&node).await;
    assert_eq!(
        later["since"], first["since"],
        "the start of the outage must not change"
    );
    mongod.start_after_stop().await;
    wait_for_mongodb_health(&node, true).await;
    assert_eq!(fetch_health_status(&node).await, "ok");
    assert_eq!(fetch_mongodb_health(&node).await["since"], Value::Null);
}

#[tokio::test]
async fn mongodb_crash_affects_only_uncached_sessions() {
    let mut mongod = Mongod::start_replica_set().await;
    let database = mongod.database("app").await;
    // Make cached sessions go stale immediately.
    let node = build_node_with_mongodb(&mongod.uri("app")).with_setting("session.cache", "1ms");
    let mut node = node.with_setting("session.recheck", "1ms").start().await;
    let (alice, bob, mut client) = store_two_sessions_and_connect_alice(&node, &database).await;
    mongod.force_kill();
    node.connect_client(&alice).await;
    assert_connect_fails_retryably(&node, &bob).await;
    wait_for_mongodb_health(&node, false).await;
    assert_client_gets_events_promptly(&node, &mut client).await;
    assert!(
        fetch_metric_value(&node, "tidings_mongodb_sessions_total{source=\"stale\"}").await >= 1.0
    );
    let refused = fetch_metric_value(
        &node,
        "tidings_mongodb_sessions_total{source=\"unavailable\"}",
    );
    assert!(refused.await >= 1.0);
    let unreachable = fetch_metric_value(
        &node,
        "tidings_mongodb_operations_total{outcome=\"unreachable\"}",
    );
    assert!(unreachable.await >= 1.0);
    drop(client);
    // The session cache survives a restart of the node.
    node.restart().await;
    let mut client = node.connect_client(&alice).await;
    mongod.start_after_stop().await;
    wait_until_session_connects(&node, &bob).await;
    wait_for_mongodb_health(&node, true).await;
    wait_for_logout_detection_method(&node, "changeStream").await;
    assert_client_gets_events_promptly(&node, &mut client).await;
}

#[tokio::test]
async fn slow_mongodb_times_out_without_blocking_others() {
    let mongod = Mongod::start_replica_set().await;
    let database = mongod.database("app").await;
    let node = build_node_with_mongodb(&mongod.uri("app"))
        .with_setting("mongodb.timeout", mongodb_timeout_text());
    let node = node.start().await;
    let (alice, bob, mut client) = store_two_sessions_and_connect_alice(&node, &database).await;
    mongod
        .enable_fail_point(FailPoint::commands(["find"]).with_delay(Duration::from_secs(10)))
        .await;
    let start = Instant::now();
    let refused = assert_connect_fails_retryably(&node, &bob);
    let (_, ()) = tokio::join!(
        refused,
        assert_client_gets_events_promptly(&node, &mut client)
    );
    check_latency(start.elapsed(), MONGODB_TIMEOUT + Duration::from_secs(2));
    node.connect_client(&alice).await;
    // MongoDB still answers pings, so only the slow queries can mark it degraded.
    wait_for_mongodb_health(&node, false).await;
    let message = fetch_mongodb_health(&node).await["message"].to_string();
    let expected = format!("no answer within {}", mongodb_timeout_text());
    assert!(message.contains(&expected), "{message}");
    assert!(
        fetch_metric_value(&node, "tidings_mongodb_operations_total{outcome=\"late\"}").await
            >= 1.0
    );
    mongod.clear_fail_point().await;
    wait_until_session_connects(&node, &bob).await;
    wait_for_mongodb_health(&node, true).await;
}

#[tokio::test]
async fn lookups_queue_beyond_the_timeout_while_mongodb_responds() {
    let mongod = Mongod::start_standalone().await;
    let database = mongod.database("app").await;
    let uri = mongod.uri("app");
    let separator = if uri.contains('?') { '&' } else { '?' };
    // Of two connections, one is for lookups.
    let node = build_node_with_mongodb(&format!("{uri}{separator}maxPoolSize=2"));
    let node = node.with_setting("mongodb.timeout", "3s").start().await;
    let mut sessions = Vec::new();
    for index in 0..8 {
        sessions.push(store_session(&database, &format!("session-{index}"), "ann").await);
    }
    let delay = FailPoint::commands(["find"]).with_delay(Duration::from_millis(500));
    mongod.enable_fail_point(delay).await;
    futures_util::future::join_all(sessions.iter().map(|it| node.connect_client(it))).await;
    let timeouts = "tidings_mongodb_operations_total{outcome=\"late\"}";
    assert_eq!(fetch_metric_value(&node, timeouts).await, 0.0);
}

#[tokio::test]
async fn frozen_mongodb_is_detected_and_recovers() {
    let mongod = Mongod::start_replica_set().await;
    let database = mongod.database("app").await;
    let node = build_node_with_mongodb(&mongod.uri("app"))
        .with_setting("mongodb.timeout", mongodb_timeout_text());
    let node = node.start().await;
    let (_, bob, mut client) = store_two_sessions_and_connect_alice(&node, &database).await;
    mongod.suspend_process();
    assert_connect_fails_retryably(&node, &bob).await;
    wait_for_mongodb_health(&node, false).await;
    wait_for_logout_detection_method(&node, "nothing").await;
    assert_client_gets_events_promptly(&node, &mut client).await;
    mongod.resume_process();
    wait_until_session_connects(&node, &bob).await;
    wait_for_mongodb_health(&node, true).await;
    wait_for_logout_detection_method(&node, "changeStream").await;
}

#[tokio::test]
async fn server_errors_do_not_invalidate_sessions() {
    let (mongod, database, node) = start_node_with_own_mongod().await;
    let bob = store_session(&database, "b", "bob").await;
    // Error codes ShutdownInProgress and InternalError.
    for code in [91, 1] {
        mongod
            .enable_fail_point(FailPoint::commands(["find"]).with_error_code(code))
            .await;
        assert_connect_fails_retryably(&node, &bob).await;
        mongod.clear_fail_point().await;
        wait_until_session_connects(&node, &bob).await;
        let sessions = database.collection::<Document>("sessions");
        let deleted = sessions.delete_many(doc! {}).await;
        deleted.expect("sessions can be deleted");
        wait_for_logout_detection_method(&node, "changeStream").await;
        eventually(
            "the deleted session is evicted from the cache",
            async || {
                let refused = node
                    .client_builder()
                    .auth(bob.auth_payload())
                    .connect()
                    .await;
                matches!(
                    refused,
                    Err(tidings_tests::sio::ConnectFailure::ConnectError(_))
                )
            },
        )
        .await;
        store_session(&database, "b", "bob").await;
    }
}

#[tokio::test]
async fn node_survives_primary_step_down() {
    let (mongod, _, node, [alice, bob]) = start_node_with_existing_sessions().await;
    let mut client = node.connect_client(&alice).await;
    // There must be no primary until the read of Bob's session has timed out.
    mongod.step_down_from_primary(Duration::from_secs(6)).await;
    assert_connect_fails_retryably(&node, &bob).await;
    node.connect_client(&alice).await;
    assert_client_gets_events_promptly(&node, &mut client).await;
    wait_until_session_connects(&node, &bob).await;
    wait_for_mongodb_health(&node, true).await;
    wait_for_logout_detection_method(&node, "changeStream").await;
}

#[tokio::test]
async fn wrong_password_is_reported_but_not_logged() {
    let mongod = Mongod::start_with_auth().await;
    let read = doc! { "role": "read", "db": "app" };
    let database = mongod.database("app").await;
    let bob = store_session(&database, "b", "bob").await;
    let uri = format!("mongodb://tidings:hunter2@{}/app", mongod.address());
    let node = build_node_with_mongodb(&uri).start().await;
    wait_for_mongodb_health(&node, false).await;
    assert_connect_fails_retryably(&node, &bob).await;
    let message = fetch_mongodb_health(&node).await["message"].to_string();
    assert!(message.contains("access was refused"), "{message}");
    assert!(!message.contains("hunter2") && !node.log_output().contains("hunter2"));
    mongod
        .add_user("app", "tidings", "hunter2", vec![read])
        .await;
    wait_until_session_connects(&node, &bob).await;
    wait_for_mongodb_health(&node, true).await;
}

#[tokio::test]
async fn malformed_session_is_reported_until_fixed() {
    let (database, node) = start_node_with_shared_mongod().await;
    let bob = store_session(&database, "b", "bob").await;
    for session in [json!("{"), json!(5), json!({"userId": [1]})] {
        let session = mongodb::bson::serialize_to_bson(&session).expect("convert JSON to BSON");
        upsert_session(&database, doc! { "_id": "b", "session": session }).await;
        assert_connect_fails_retryably(&node, &bob).await;
    }
    let message = fetch_mongodb_health(&node).await["message"].to_string();
    assert!(message.contains("user id is not a string"), "{message}");
    assert_eq!(fetch_health_status(&node).await, "degraded");
    // A change event can cause extra reads, so this is a lower bound.
    let malformed = fetch_metric_value(&node, "tidings_mongodb_sessions_malformed_total").await;
    assert!(malformed >= 3.0, "{malformed}");
    store_session(&database, "b", "bob").await;
    node.connect_client(&bob).await;
    wait_for_mongodb_health(&node, true).await;
}

/// Checks that a thousand users can connect at once, although their session reads together exceed
/// the limit on concurrent MongoDB operations.
#[tokio::test]
async fn thousand_simultaneous_users_all_connect() {
    let mongo = Mongod::new_database_on_shared_server().await;
    let database = mongo.database();
    // Connect speed depends on the machine and is not under test.
    let node = build_node_with_mongodb(mongo.uri())
        .with_setting("mongodb.timeout", "1m")
        .with_setting("auth.connect_timeout", "1h");
    let node = node.start().await;
    wait_for_logout_detection_method(&node, "changeStream").await;
    let end = mongodb::bson::DateTime::from_millis(i64::MAX / 1000);
    let session = |n: usize| {
        let session = json!({"cookie": {"originalMaxAge": null}, "userId": format!("u{n}")});
        doc! { "_id": format!("s{n}"), "session": session.to_string(), "expires": end }
    };
    let sessions = database.collection::<Document>("sessions");
    let result = sessions.insert_many((0..1000).map(session)).await;
    result.expect("sessions can be stored");
    let auth = |n| json!({ "sessionID": format!("s{n}"), "userId": format!("u{n}") });
    let mut storm = ConnectStorm::start(node.public_address(), 1000, auth);
    storm.expect_at_all_clients("40", r#""sid":"#).await;
    assert_eq!(fetch_health_status(&node).await, "ok");
    let busy = "tidings_mongodb_operations_total{outcome=\"busy\"}";
    assert_eq!(fetch_metric_value(&node, busy).await, 0.0);
}

/// Checks that the node connects to MongoDB over TLS only if it trusts the server's certificate.
/// The CA file and the credentials both come from the connection string.
#[tokio::test]
async fn tls_connection_requires_trusted_certificate() {
    tidings_tests::reserve_nodes(2);
    let mongod = Mongod::start_with_auth_and_tls().await;
    let roles = vec![doc! { "role": "read", "db": "app" }];
    mongod
        .add_user("app", "tidings", "its-password", roles)
        .await;
    let database = mongod.database("app").await;
    let alice = store_session(&database, "a", "alice").await;
    let uri = mongod.uri("app");
    let uri = uri.replace("mongodb://", "mongodb://tidings:its-password@");
    // The TLS handshake and authentication are slow on a busy machine.
    let node = build_node_with_mongodb(&uri)
        .with_setting("mongodb.timeout", "10s")
        .start()
        .await;
    node.connect_client(&alice).await;
    wait_for_mongodb_health(&node, true).await;
    assert!(!node.log_output().contains("its-password"));

    let untrusted = uri.split("&tlsCAFile").next().expect("URI prefix");
    let node = build_node_with_mongodb(untrusted)
        .with_setting("mongodb.timeout", "1s")
        .start()
        .await;
    wait_for_mongodb_health(&node, false).await;
    assert_connect_fails_retryably(&node, &alice).await;
}
