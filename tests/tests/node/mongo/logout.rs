//! A session that ends in MongoDB closes its sockets within two seconds.

use std::time::{Duration, Instant};

use mongodb::Database;
use mongodb::bson::{Document, doc};
use serde_json::json;
use tidings_tests::mongod::Fail;
use tidings_tests::node::SessionCreds;
use tidings_tests::sio::{End, Failure};
use tidings_tests::{Express, Mongod, RunningNode, SILENCE, SioClient, assert_within, eventually};

use super::support::{
    alice_and_bob, beside, delete, figure, mongodb, noticed_by, of_its_own, refusal, seen, shared,
    store, store_for, with_sessions_from_before,
};

/// What is promised.
const WITHIN: Duration = Duration::from_secs(2);

/// The time counts from MongoDB's answer to the change: how long that takes is not the node's doing.
async fn ends(client: &mut SioClient) {
    let begun = Instant::now();
    assert_eq!(client.end().await, End::Disconnected);
    let took = begun.elapsed();
    assert!(took < WITHIN, "it took {took:?}");
}

/// A session is deleted, which ends its client.
async fn ends_with(client: &mut SioClient, database: &Database, session: &str) {
    delete(database, session).await;
    ends(client).await;
}

#[tokio::test]
async fn the_applications_logout_closes_its_sockets_and_no_others() {
    let mongo = Mongod::shared().await;
    let node = beside(mongo.uri()).start();
    let (node, express) = tokio::join!(node, Express::start(mongo.uri(), &[]));
    noticed_by(&node, "changeStream").await;
    let (alice, other) = (express.login("alice").await, express.login("alice").await);
    let mut client = node.connected(&alice.session).await;
    let mut others = node.connected(&other.session).await;
    // A visit moves the end and closes nothing.
    express.visit(&alice).await;
    client.silent_for(SILENCE).await;
    express.logout(&alice).await;
    ends(&mut client).await;
    assert_eq!(refusal(&node, &alice.session).await, "invalid_session");
    express.leave(&other).await;
    ends(&mut others).await;
    assert_eq!(refusal(&node, &other.session).await, "invalid_session");
}

#[tokio::test]
async fn on_a_server_alone_by_looking_again_and_again() {
    let mongod = Mongod::standalone().await;
    let database = mongod.database("app").await;
    let node = beside(&mongod.uri("app")).start().await;
    let mut embedded = node.client_of("alice").await;
    let alice = store(&database, "a", "alice").await;
    let bob = store(&database, "b", "bob").await;
    let mut client = node.connected(&alice).await;
    let mut bobs = node.connected(&bob).await;
    noticed_by(&node, "recheck").await;
    let message = mongodb(&node).await["logout"]["message"].clone();
    assert!(message.to_string().contains("no replica set"), "{message}");
    ends_with(&mut client, &database, "a").await;
    assert_eq!(refusal(&node, &alice).await, "invalid_session");
    // Another user's login under the same session is not bob's.
    store(&database, "b", "mallory").await;
    ends(&mut bobs).await;
    embedded.silent_for(SILENCE).await;
}

#[tokio::test]
async fn who_logs_in_again_under_the_same_session_is_let_in_at_once() {
    let (database, node) = shared().await;
    noticed_by(&node, "changeStream").await;
    let alice = store(&database, "a", "alice").await;
    let mut client = node.connected(&alice).await;
    ends_with(&mut client, &database, "a").await;
    assert_eq!(refusal(&node, &alice).await, "invalid_session");
    store(&database, "a", "alice").await;
    let begun = Instant::now();
    eventually("the new login counts", async || {
        node.client().auth(alice.auth()).connect().await.is_ok()
    })
    .await;
    assert_within(WITHIN, begun);
}

#[tokio::test]
async fn a_session_that_expires_or_is_prolonged_is_followed() {
    let (database, node) = shared().await;
    let sessions = database.collection::<Document>("sessions");
    noticed_by(&node, "changeStream").await;
    let lasts = Duration::from_secs(6);
    let longer = store_for(&database, "b", "alice", lasts).await;
    let mut longer = node.connected(&longer).await;
    let end = mongodb::bson::DateTime::from_millis(i64::MAX / 1000);
    let touch = doc! { "$set": { "expires": end } };
    let done = sessions.update_one(doc! { "_id": "b" }, touch).await;
    done.expect("a session can be touched");
    let short = store_for(&database, "a", "alice", lasts).await;
    let begun = Instant::now();
    let mut short = node.connected(&short).await;
    assert_eq!(short.end().await, End::Disconnected);
    let took = begun.elapsed();
    assert!(took < lasts + WITHIN, "{took:?}");
    longer.silent_for(Duration::from_secs(1)).await;
}

/// Many more changes at once than may wait, and most of sessions that nobody here lives under.
#[tokio::test]
async fn logouts_in_a_flood_of_changes_close_their_sockets_and_so_do_later_ones() {
    let (database, node) = shared().await;
    let sessions = database.collection::<Document>("sessions");
    noticed_by(&node, "changeStream").await;
    let login = json!({"cookie": {"originalMaxAge": null}, "userId": "alice"}).to_string();
    let end = mongodb::bson::DateTime::from_millis(i64::MAX / 1000);
    let all = (0..3000).map(|n| doc! { "_id": n.to_string(), "session": &login, "expires": end });
    let done = sessions.insert_many(all).await;
    done.expect("sessions can be stored");
    let mut clients = Vec::new();
    for n in 0..22 {
        let session = SessionCreds {
            session_id: (n * 130).to_string(),
            user_id: "alice".to_owned(),
        };
        clients.push(node.connected(&session).await);
    }
    let mut stays = clients.pop().expect("there are 22");
    let mut later = clients.pop().expect("there are 21");
    let visitor = json!({"cookie": {"originalMaxAge": null}}).to_string();
    let gone: Vec<_> = (0..20).map(|n| (n * 130).to_string()).collect();
    let is_gone = doc! { "$in": ["$_id", gone] };
    let change = doc! { "$set": {
        "session": { "$cond": [is_gone, &visitor, "$session"] }, "seen": 1,
    } };
    let done = sessions.update_many(doc! {}, vec![change]).await;
    let begun = Instant::now();
    assert_eq!(
        done.expect("sessions can be changed").modified_count,
        3000,
        "all of them change"
    );
    for client in &mut clients {
        assert_eq!(client.end().await, End::Disconnected);
    }
    let took = begun.elapsed();
    assert!(took < Duration::from_secs(10), "it took {took:?}");
    let change = doc! { "$set": { "session": visitor } };
    let done = sessions.update_one(doc! { "_id": "2600" }, change).await;
    assert_eq!(
        done.expect("a session can be changed").modified_count,
        1,
        "one changes"
    );
    assert_eq!(later.end().await, End::Disconnected);
    stays.silent_for(SILENCE).await;
}

#[tokio::test]
async fn a_logout_while_sessions_cannot_be_read_is_made_up_for() {
    let (mongod, database, node) = of_its_own().await;
    let sessions = database.collection::<Document>("sessions");
    let (alice, bob, mut client) = alice_and_bob(&node, &database).await;
    let mut others = node.connected(&bob).await;
    let failed = "tidings_mongodb_operations_total{outcome=\"failed\"}";
    let before = figure(&node, failed).await;
    mongod.fail(Fail::commands(["find"]).with_code(8)).await;
    let visitor = json!({"cookie": {"originalMaxAge": null}}).to_string();
    let change = doc! { "$set": { "session": visitor } };
    let done = sessions.update_one(doc! { "_id": "a" }, change).await;
    assert_eq!(
        done.expect("a session can be changed").modified_count,
        1,
        "one changes"
    );
    eventually("it is read again, which fails", async || {
        figure(&node, failed).await >= before + 2.0
    })
    .await;
    mongod.heal().await;
    assert_eq!(client.end().await, End::Disconnected);
    assert_eq!(refusal(&node, &alice).await, "invalid_session");
    others.silent_for(SILENCE).await;
}

#[tokio::test]
async fn a_stream_that_broke_goes_on_and_misses_no_logout() {
    let (mongod, database, node, [alice, _]) = with_sessions_from_before().await;
    let mut client = node.connected(&alice).await;
    let rounds = figure(&node, "tidings_mongodb_session_rounds_total").await;
    // The stream can be neither read nor opened while alice logs out.
    mongod
        .fail(Fail::commands(["getMore", "aggregate"]).by_closing())
        .await;
    noticed_by(&node, "nothing").await;
    delete(&database, "a").await;
    client.silent_for(SILENCE).await;
    mongod.heal().await;
    ends(&mut client).await;
    // It went on from its place: nobody's session was looked at in its stead.
    let after = figure(&node, "tidings_mongodb_session_rounds_total").await;
    assert_eq!(after, rounds);
}

#[tokio::test]
async fn a_stream_whose_place_is_lost_looks_at_every_session() {
    let (mongod, database, node) = of_its_own().await;
    let (_, bob, mut client) = alice_and_bob(&node, &database).await;
    let mut others = node.connected(&bob).await;
    let rounds = figure(&node, "tidings_mongodb_session_rounds_total").await;
    // ChangeStreamHistoryLost, whenever the stream is read or opened.
    mongod
        .fail(Fail::commands(["getMore"]).with_code(286))
        .await;
    eventually("a round is made", async || {
        figure(&node, "tidings_mongodb_session_rounds_total").await > rounds
    })
    .await;
    ends_with(&mut client, &database, "a").await;
    mongod.heal().await;
    seen(&node, true).await;
    others.silent_for(SILENCE).await;
}

#[tokio::test]
async fn a_user_without_the_right_to_change_streams_gets_rechecks() {
    let mongod = Mongod::with_users().await;
    let right = doc! { "role": "read", "db": "app" };
    mongod.add_user("app", "tidings", "pw", vec![right]).await;
    let database = mongod.database("app").await;
    let uri = format!("mongodb://tidings:pw@{}/app", mongod.address());
    let node = beside(&uri).start().await;
    let alice = store(&database, "a", "alice").await;
    let mut client = node.connected(&alice).await;
    noticed_by(&node, "recheck").await;
    ends_with(&mut client, &database, "a").await;
    node.emit(json!({"broadcast": true, "event": "e"})).await;
}

#[tokio::test]
async fn is_noticed_whatever_the_server_has_against_change_streams() {
    let mongod = Mongod::replica_set().await;
    let database = mongod.database("app").await;
    // Atlas' small tiers, and a position that is not there any more.
    for code in [8000, 136] {
        let refused = Fail::commands(["aggregate"]).with_code(code);
        mongod.fail(refused).await;
        let node = beside(&mongod.uri("app")).start().await;
        let alice = store(&database, "a", "alice").await;
        let mut client = node.connected(&alice).await;
        noticed_by(&node, "recheck").await;
        ends_with(&mut client, &database, "a").await;
        mongod.heal().await;
    }
}

/// The primary takes writes, and change streams wait for the secondary.
#[tokio::test]
async fn is_noticed_while_most_members_of_the_set_lag_behind() {
    let [mongod, mut secondary, _arbiter] = Mongod::with_arbiter().await;
    let database = mongod.database("app").await;
    let node = beside(&mongod.uri("app")).start().await;
    let (_, bob, mut client) = alice_and_bob(&node, &database).await;
    let mut others = node.connected(&bob).await;
    secondary.kill9();
    delete(&database, "a").await;
    assert_eq!(client.end().await, End::Disconnected);
    seen(&node, false).await;
    noticed_by(&node, "recheck").await;
    ends_with(&mut others, &database, "b").await;
}

/// While the shards are being told whose a session is, a client is asked to come again.
async fn connects_soon(node: &RunningNode, session: &SessionCreds) -> SioClient {
    let begun = Instant::now();
    loop {
        match node.client().auth(session.auth()).connect().await {
            Ok(client) => return client,
            Err(Failure::Closed(_)) if begun.elapsed() < WITHIN => {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            Err(failure) => panic!("{failure:?}"),
        }
    }
}

#[tokio::test]
async fn of_one_user_lets_another_in_under_the_same_session() {
    for mongod in [Mongod::replica_set().await, Mongod::standalone().await] {
        let database = mongod.database("app").await;
        let node = beside(&mongod.uri("app")).start().await;
        for round in 0..5 {
            let (before, after) = (format!("admin{round}"), format!("customer{round}"));
            let admin = store(&database, "a", &before).await;
            let mut first = connects_soon(&node, &admin).await;
            let customer = store(&database, "a", &after).await;
            let (mut second, ()) = tokio::join!(connects_soon(&node, &customer), ends(&mut first));
            second.silent_for(SILENCE).await;
        }
    }
}
