//! Tests that ending a session in MongoDB closes its sockets within two seconds.

use std::time::{Duration, Instant};

use mongodb::Database;
use mongodb::bson::{Document, doc};
use serde_json::json;
use tidings_tests::mongod::FailPoint;
use tidings_tests::node::SessionCreds;
use tidings_tests::sio::{ConnectFailure, DisconnectKind};
use tidings_tests::{
    DEFAULT_TIMEOUT, EXPECT_NOTHING_DURATION, ExpressApp, Mongod, RunningNode, SioClient,
    check_latency, eventually,
};

use super::support::{
    build_node_with_mongodb, connect_expecting_error_code, delete_session, fetch_metric_value,
    fetch_mongodb_health, start_node_with_existing_sessions, start_node_with_own_mongod,
    start_node_with_shared_mongod, store_session, store_session_with_ttl,
    store_two_sessions_and_connect_alice, wait_for_logout_detection_method,
    wait_for_mongodb_health,
};

/// Documented maximum time from logout to disconnect.
const MAX_LOGOUT_DELAY: Duration = Duration::from_secs(2);

/// Asserts that `client` is disconnected within `MAX_LOGOUT_DELAY`. Call it after MongoDB has
/// acknowledged the change, so that write latency is not counted.
async fn expect_disconnect(client: &mut SioClient) {
    let start = Instant::now();
    assert_eq!(
        client.wait_for_disconnect().await,
        DisconnectKind::ServerDisconnect
    );
    let took = start.elapsed();
    check_latency(took, MAX_LOGOUT_DELAY);
}

async fn delete_session_and_expect_disconnect(
    client: &mut SioClient,
    database: &Database,
    session: &str,
) {
    delete_session(database, session).await;
    expect_disconnect(client).await;
}

#[tokio::test]
async fn express_logout_closes_only_its_sockets() {
    let mongo = Mongod::new_database_on_shared_server().await;
    let node = build_node_with_mongodb(mongo.uri()).start();
    let (node, express) = tokio::join!(node, ExpressApp::start(mongo.uri(), &[]));
    wait_for_logout_detection_method(&node, "changeStream").await;
    let (alice, other) = (express.login("alice").await, express.login("alice").await);
    let mut client = node.connect_client(&alice.session).await;
    let mut others = node.connect_client(&other.session).await;
    // A visit extends the session and closes nothing.
    express.extend_session_expiry(&alice).await;
    client.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
    express.logout(&alice).await;
    expect_disconnect(&mut client).await;
    assert_eq!(
        connect_expecting_error_code(&node, &alice.session).await,
        "invalid_session"
    );
    express.clear_session_user(&other).await;
    expect_disconnect(&mut others).await;
    assert_eq!(
        connect_expecting_error_code(&node, &other.session).await,
        "invalid_session"
    );
}

#[tokio::test]
async fn logout_keeps_only_its_offline_sockets_from_recovering() {
    let (database, node) = start_node_with_shared_mongod().await;
    let next = store_session(&database, "next", "alice").await;
    for (id, is_logged_out) in [("ended", true), ("kept", false)] {
        let session = store_session(&database, id, "alice").await;
        let client = node.connect_client(&session).await;
        let path = format!("/api/v1/sockets/{}", client.sid());
        let token = client.drop_connection();
        eventually("the client is offline", async || {
            node.api_request("GET", &path, json!(null)).await.0 == 404
        })
        .await;
        if is_logged_out {
            delete_session(&database, id).await;
        }
        let builder = node.client_builder().auth(next.auth_payload());
        let client = builder
            .with_recovery_token(&token)
            .connect()
            .await
            .expect("connect");
        assert_eq!(client.is_recovered(), !is_logged_out, "{id}");
    }
}

#[tokio::test]
async fn standalone_server_detects_logout_by_polling() {
    let mongod = Mongod::start_standalone().await;
    let database = mongod.database("app").await;
    let node = build_node_with_mongodb(&mongod.uri("app")).start().await;
    let mut embedded = node.connect_with_new_session("alice").await;
    let alice = store_session(&database, "a", "alice").await;
    let bob = store_session(&database, "b", "bob").await;
    let mut client = node.connect_client(&alice).await;
    let mut bob_client = node.connect_client(&bob).await;
    wait_for_logout_detection_method(&node, "recheck").await;
    let message = fetch_mongodb_health(&node).await["logout"]["message"].clone();
    assert!(
        message.to_string().contains("not a replica set"),
        "{message}"
    );
    delete_session_and_expect_disconnect(&mut client, &database, "a").await;
    assert_eq!(
        connect_expecting_error_code(&node, &alice).await,
        "invalid_session"
    );
    // Reusing the session id for another user ends Bob's session.
    store_session(&database, "b", "mallory").await;
    expect_disconnect(&mut bob_client).await;
    embedded.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
}

#[tokio::test]
async fn relogin_with_same_session_id_is_accepted_promptly() {
    let (database, node) = start_node_with_shared_mongod().await;
    wait_for_logout_detection_method(&node, "changeStream").await;
    let alice = store_session(&database, "a", "alice").await;
    let mut client = node.connect_client(&alice).await;
    delete_session_and_expect_disconnect(&mut client, &database, "a").await;
    assert_eq!(
        connect_expecting_error_code(&node, &alice).await,
        "invalid_session"
    );
    store_session(&database, "a", "alice").await;
    let start = Instant::now();
    eventually("the new login is accepted", async || {
        node.client_builder()
            .auth(alice.auth_payload())
            .connect()
            .await
            .is_ok()
    })
    .await;
    check_latency(start.elapsed(), MAX_LOGOUT_DELAY);
}

#[tokio::test]
async fn session_expiry_and_extension_are_tracked() {
    let (database, node) = start_node_with_shared_mongod().await;
    let sessions = database.collection::<Document>("sessions");
    wait_for_logout_detection_method(&node, "changeStream").await;
    let ttl = Duration::from_secs(6);
    let longer = store_session_with_ttl(&database, "b", "alice", ttl).await;
    let mut longer = node.connect_client(&longer).await;
    let end = mongodb::bson::DateTime::from_millis(i64::MAX / 1000);
    let touch = doc! { "$set": { "expires": end } };
    let result = sessions.update_one(doc! { "_id": "b" }, touch).await;
    result.expect("a session can be touched");
    let short = store_session_with_ttl(&database, "a", "alice", ttl).await;
    let start = Instant::now();
    let mut short = node.connect_client(&short).await;
    assert_eq!(
        short.wait_for_disconnect().await,
        DisconnectKind::ServerDisconnect
    );
    let took = start.elapsed();
    check_latency(took, ttl + MAX_LOGOUT_DELAY);
    longer.assert_no_event_for(Duration::from_secs(1)).await;
}

/// Checks that logouts are detected when a bulk update overflows the node's queue of session
/// changes, mostly with sessions that have no socket on the node.
#[tokio::test]
async fn logouts_are_detected_during_and_after_bulk_update() {
    let (database, node) = start_node_with_shared_mongod().await;
    let sessions = database.collection::<Document>("sessions");
    wait_for_logout_detection_method(&node, "changeStream").await;
    let login = json!({"cookie": {"originalMaxAge": null}, "userId": "alice"}).to_string();
    let end = mongodb::bson::DateTime::from_millis(i64::MAX / 1000);
    let all = (0..3000).map(|n| doc! { "_id": n.to_string(), "session": &login, "expires": end });
    let result = sessions.insert_many(all).await;
    result.expect("sessions can be stored");
    let mut clients = Vec::new();
    for n in 0..22 {
        let session = SessionCreds {
            session_id: (n * 130).to_string(),
            user_id: "alice".to_owned(),
        };
        clients.push(node.connect_client(&session).await);
    }
    let mut unaffected = clients.pop().expect("at least one client");
    let mut later = clients.pop().expect("at least one client");
    let visitor = json!({"cookie": {"originalMaxAge": null}}).to_string();
    let logged_out: Vec<_> = (0..20).map(|n| (n * 130).to_string()).collect();
    let is_logged_out = doc! { "$in": ["$_id", logged_out] };
    let change = doc! { "$set": {
        "session": { "$cond": [is_logged_out, &visitor, "$session"] }, "seen": 1,
    } };
    let result = sessions.update_many(doc! {}, vec![change]).await;
    let start = Instant::now();
    assert_eq!(
        result.expect("sessions can be changed").modified_count,
        3000,
        "all sessions must be modified"
    );
    for client in &mut clients {
        assert_eq!(
            client.wait_for_disconnect().await,
            DisconnectKind::ServerDisconnect
        );
    }
    let took = start.elapsed();
    check_latency(took, Duration::from_secs(10));
    let change = doc! { "$set": { "session": visitor } };
    let result = sessions.update_one(doc! { "_id": "2600" }, change).await;
    assert_eq!(
        result.expect("a session can be changed").modified_count,
        1,
        "one session must be modified"
    );
    assert_eq!(
        later.wait_for_disconnect().await,
        DisconnectKind::ServerDisconnect
    );
    unaffected
        .assert_no_event_for(EXPECT_NOTHING_DURATION)
        .await;
}

#[tokio::test]
async fn logout_during_read_failure_is_applied_later() {
    let (mongod, database, node) = start_node_with_own_mongod().await;
    let sessions = database.collection::<Document>("sessions");
    let (alice, bob, mut client) = store_two_sessions_and_connect_alice(&node, &database).await;
    let mut others = node.connect_client(&bob).await;
    let failed = "tidings_mongodb_operations_total{outcome=\"failed\"}";
    let before = fetch_metric_value(&node, failed).await;
    mongod
        .enable_fail_point(FailPoint::commands(["find"]).with_error_code(8))
        .await;
    let visitor = json!({"cookie": {"originalMaxAge": null}}).to_string();
    let change = doc! { "$set": { "session": visitor } };
    let result = sessions.update_one(doc! { "_id": "a" }, change).await;
    assert_eq!(
        result.expect("a session can be changed").modified_count,
        1,
        "one session must be modified"
    );
    eventually("rereading the session fails", async || {
        fetch_metric_value(&node, failed).await >= before + 2.0
    })
    .await;
    mongod.clear_fail_point().await;
    assert_eq!(
        client.wait_for_disconnect().await,
        DisconnectKind::ServerDisconnect
    );
    assert_eq!(
        connect_expecting_error_code(&node, &alice).await,
        "invalid_session"
    );
    others.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
}

#[tokio::test]
async fn resumed_change_stream_misses_no_logout() {
    let (mongod, database, node, [alice, _]) = start_node_with_existing_sessions().await;
    let mut client = node.connect_client(&alice).await;
    let rounds = fetch_metric_value(&node, "tidings_mongodb_session_rounds_total").await;
    // The change stream can be neither read nor reopened while Alice logs out.
    mongod
        .enable_fail_point(FailPoint::commands(["getMore", "aggregate"]).with_connection_drop())
        .await;
    wait_for_logout_detection_method(&node, "nothing").await;
    delete_session(&database, "a").await;
    client.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
    mongod.clear_fail_point().await;
    expect_disconnect(&mut client).await;
    // The stream resumed from its token, so no full recheck was needed.
    let after = fetch_metric_value(&node, "tidings_mongodb_session_rounds_total").await;
    assert_eq!(after, rounds);
}

#[tokio::test]
async fn lost_resume_token_rechecks_all_sessions() {
    let (mongod, database, node) = start_node_with_own_mongod().await;
    let (_, bob, mut client) = store_two_sessions_and_connect_alice(&node, &database).await;
    let mut others = node.connect_client(&bob).await;
    let rounds = fetch_metric_value(&node, "tidings_mongodb_session_rounds_total").await;
    // Fail every `getMore` with ChangeStreamHistoryLost.
    mongod
        .enable_fail_point(FailPoint::commands(["getMore"]).with_error_code(286))
        .await;
    eventually("all sessions are rechecked", async || {
        fetch_metric_value(&node, "tidings_mongodb_session_rounds_total").await > rounds
    })
    .await;
    delete_session_and_expect_disconnect(&mut client, &database, "a").await;
    mongod.clear_fail_point().await;
    wait_for_mongodb_health(&node, true).await;
    others.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
}

#[tokio::test]
async fn falls_back_to_polling_without_change_stream_privilege() {
    let mongod = Mongod::start_with_auth().await;
    let role = doc! { "role": "read", "db": "app" };
    mongod.add_user("app", "tidings", "pw", vec![role]).await;
    let database = mongod.database("app").await;
    let uri = format!("mongodb://tidings:pw@{}/app", mongod.address());
    let node = build_node_with_mongodb(&uri).start().await;
    let alice = store_session(&database, "a", "alice").await;
    let mut client = node.connect_client(&alice).await;
    wait_for_logout_detection_method(&node, "recheck").await;
    delete_session_and_expect_disconnect(&mut client, &database, "a").await;
    node.emit(json!({"broadcast": true, "event": "e"})).await;
}

#[tokio::test]
async fn falls_back_to_polling_when_change_streams_are_rejected() {
    let mongod = Mongod::start_replica_set().await;
    let database = mongod.database("app").await;
    // Error codes for Atlas' small tiers and for a lost oplog position.
    for code in [8000, 136] {
        let refused = FailPoint::commands(["aggregate"]).with_error_code(code);
        mongod.enable_fail_point(refused).await;
        let node = build_node_with_mongodb(&mongod.uri("app")).start().await;
        let alice = store_session(&database, "a", "alice").await;
        let mut client = node.connect_client(&alice).await;
        wait_for_logout_detection_method(&node, "recheck").await;
        delete_session_and_expect_disconnect(&mut client, &database, "a").await;
        mongod.clear_fail_point().await;
    }
}

/// Checks that a logout is detected while the replica set's secondary is down. The primary still
/// accepts writes, but change streams stall until the secondary catches up.
#[tokio::test]
async fn logout_is_detected_while_replica_set_majority_lags() {
    let [mongod, mut secondary, _arbiter] = Mongod::start_replica_set_with_arbiter().await;
    let database = mongod.database("app").await;
    let node = build_node_with_mongodb(&mongod.uri("app")).start().await;
    let (_, bob, mut client) = store_two_sessions_and_connect_alice(&node, &database).await;
    let mut others = node.connect_client(&bob).await;
    secondary.force_kill();
    delete_session(&database, "a").await;
    assert_eq!(
        client.wait_for_disconnect().await,
        DisconnectKind::ServerDisconnect
    );
    wait_for_mongodb_health(&node, false).await;
    wait_for_logout_detection_method(&node, "recheck").await;
    delete_session_and_expect_disconnect(&mut others, &database, "b").await;
}

/// Connects, retrying while the node closes connections because the session's new owner is still
/// propagating to the shards.
async fn connect_with_retry(node: &RunningNode, session: &SessionCreds) -> SioClient {
    let start = Instant::now();
    loop {
        match node
            .client_builder()
            .auth(session.auth_payload())
            .connect()
            .await
        {
            Ok(client) => return client,
            Err(ConnectFailure::TransportClosed(_)) if start.elapsed() < DEFAULT_TIMEOUT => {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            Err(failure) => panic!("{failure:?}"),
        }
    }
}

#[tokio::test]
async fn session_id_can_be_reused_by_another_user() {
    for mongod in [
        Mongod::start_replica_set().await,
        Mongod::start_standalone().await,
    ] {
        let database = mongod.database("app").await;
        let node = build_node_with_mongodb(&mongod.uri("app")).start().await;
        for round in 0..5 {
            let (before, after) = (format!("admin{round}"), format!("customer{round}"));
            let admin = store_session(&database, "a", &before).await;
            let mut first = connect_with_retry(&node, &admin).await;
            let customer = store_session(&database, "a", &after).await;
            let (mut second, ()) = tokio::join!(
                connect_with_retry(&node, &customer),
                expect_disconnect(&mut first)
            );
            second.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
        }
    }
}
