//! Tests that a live event does not overtake the same emitter's earlier recoverable event on any
//! node, although one is sent by the emitter's node and the other by the room's owner.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::{Value, json};
use tidings_tests::{ClusterBuilder, SioClient};

const CHANNELS_CONFIG: &str = "
[channels.kept]
rooms = ['kept:{topic}']
open = true
class = 'recoverable'
params.topic = {}
[channels.chat]
rooms = ['chat']
class = 'live'
";

/// Topics of the recoverable rooms: enough that every node owns some of the rooms.
const TOPICS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

/// Number of events per request, alternating between recoverable and live rooms.
const EVENTS_PER_BATCH: usize = 40;

const ROUND_COUNT: usize = 10;

/// Maximum time that a node holds a live event back for an earlier recoverable event. A busy
/// machine occasionally exceeds it.
const MAX_LIVE_EVENT_HOLD_TIME: Duration = Duration::from_millis(50);

/// Receives one batch of events and returns whether it was in order. Asserts that no event overtook
/// another before `MAX_LIVE_EVENT_HOLD_TIME` had passed.
async fn receive_batch_and_check_order(
    client: &mut SioClient,
    round: usize,
    sent_at: Instant,
) -> bool {
    let (mut received, mut is_in_order) = (Vec::new(), true);
    for _ in 0..EVENTS_PER_BATCH {
        let event = client.expect_event("e").await;
        assert_eq!(event.args[0][0], json!(round));
        let n = event.args[0][1].as_u64().expect("a number");
        let earlier = (0..n)
            .step_by(2)
            .all(|recoverable| received.contains(&recoverable));
        if n % 2 == 1 && !earlier {
            assert!(
                sent_at.elapsed() >= MAX_LIVE_EVENT_HOLD_TIME,
                "event {n} overtook without waiting; received so far: {received:?}"
            );
            is_in_order = false;
        }
        received.push(n);
    }
    is_in_order
}

#[tokio::test]
async fn emitter_order_is_preserved_on_all_nodes() {
    let cluster = ClusterBuilder::with_nodes(["a", "b", "c"])
        .with_toml_tables(CHANNELS_CONFIG)
        .start()
        .await;
    cluster.wait_for_slot_owners(&cluster.node_names()).await;
    let mut clients = Vec::new();
    for name in cluster.node_names() {
        let mut client = cluster[name].connect_as_user(name).await;
        for topic in TOPICS {
            client.subscribe("kept", json!({"topic": topic})).await;
        }
        client.subscribe("chat", json!({})).await;
        clients.push(client);
    }
    let mut overtaken = Vec::new();
    for round in 0..ROUND_COUNT {
        let emits = (0..EVENTS_PER_BATCH).map(|n| {
            let room = match n % 2 {
                0 => format!("kept:{}", TOPICS[n / 2 % TOPICS.len()]),
                _ => "chat".to_owned(),
            };
            json!({"room": room, "event": "e", "data": [round, n]})
        });
        let batch: Value = emits.collect();
        let sent_at = Instant::now();
        let post = cluster["a"].api_post("emit/batch", batch);
        let expected = clients
            .iter_mut()
            .map(|it| receive_batch_and_check_order(it, round, sent_at));
        let (_, in_order) = tokio::join!(post, join_all(expected));
        if in_order.contains(&false) {
            overtaken.push(round);
        }
    }
    assert!(overtaken.len() <= 2, "out of order in rounds {overtaken:?}");
}
