//! Who is online, as an application learns it from the hooks `connect` and `disconnect`.

use std::{collections::BTreeSet, time::Duration};

use serde_json::{Value, json};
use tidings_tests::{Hooked, Node, RunningNode};
use tokio::time::sleep;

async fn node(server: &Hooked) -> RunningNode {
    let tables = server.tables(&["connect", "disconnect"]);
    Node::new().tables(&tables).start().await
}

/// Those who are online, for an application that follows `docs/hooks.md`, or one that knows of no `others`.
fn online(server: &Hooked, knows_others: bool) -> BTreeSet<String> {
    let mut online = BTreeSet::new();
    for event in server.events() {
        let user = event["user"].as_str().expect("it has a user").to_owned();
        if event["event"] == "connect" || knows_others && event["others"] == true {
            online.insert(user);
        } else {
            online.remove(&user);
        }
    }
    online
}

#[tokio::test]
async fn who_loads_a_page_anew_stays_online() {
    let server = Hooked::start(|_| Value::Null).await;
    let node = node(&server).await;
    let session = node.session("ann").await;
    for leaves_first in [true, false] {
        let page = node.connected(&session).await;
        match leaves_first {
            true => page.disconnect().await,
            false => drop(page.cut()),
        }
        sleep(Duration::from_millis(200)).await;
    }
    let page = node.connected(&session).await;
    server.heard("disconnect", 2).await;
    assert!(
        online(&server, false).contains("ann"),
        "{:?}",
        server.events()
    );
    page.disconnect().await;
    let ends = server.heard("disconnect", 3).await;
    assert!(ends.iter().all(|end| end["others"] == false), "{ends:?}");
    assert_eq!(online(&server, true), BTreeSet::new());
}

#[tokio::test]
async fn who_closes_one_page_of_two_stays_online() {
    let server = Hooked::start(|_| Value::Null).await;
    let node = node(&server).await;
    let session = node.session("ann").await;
    let (one, two) = (
        node.connected(&session).await,
        node.connected(&session).await,
    );
    one.disconnect().await;
    let end = server.heard("disconnect", 1).await.remove(0);
    assert_eq!(end["others"], true);
    assert!(online(&server, true).contains("ann"));
    two.disconnect().await;
    let end = server.heard("disconnect", 2).await.remove(1);
    assert_eq!(end["others"], false);
    assert_eq!(online(&server, true), BTreeSet::new());
}

#[tokio::test]
async fn who_was_not_let_in_does_not_leave() {
    let server = Hooked::start(|event| match event["user"].as_str() {
        Some("eve") => json!({"refuse": {"message": "no"}}),
        _ => Value::Null,
    });
    let mut server = server.await;
    let node = node(&server).await;
    let eve = node.client().auth(node.session("eve").await.auth());
    eve.connect_error().await;
    let ann = node.session("ann").await;
    server.down().await;
    // The application never hears of this one.
    assert!(node.client().auth(ann.auth()).connect().await.is_err());
    server.up().await;
    node.connected(&ann).await.disconnect().await;
    let ends = server.heard("disconnect", 1).await;
    sleep(Duration::from_millis(500)).await;
    assert_eq!(ends[0]["user"], "ann");
    assert_eq!(server.heard("disconnect", 1).await.len(), 1);
}
