//! What one emitter says after an event of a recoverable room comes after that at all nodes, though
//! the one comes from the emitter's node and the other from the room's owner.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::{Value, json};
use tidings_tests::{Cluster, SioClient};

const CHANNELS: &str = "
[channels.kept]
rooms = ['kept:{topic}']
class = 'recoverable'
params.topic = {}
[channels.chat]
rooms = ['chat']
";

/// Some of them at each owner.
const TOPICS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

/// In one request: an event of a recoverable room, then one of a live room, and so on.
const EVENTS: usize = 40;

const ROUNDS: usize = 10;

/// How long a live event waits at a peer, which a busy machine may need now and then.
const WAITS: Duration = Duration::from_millis(50);

/// Says whether all came in order. None may overtake before it has waited.
async fn expect_all(client: &mut SioClient, round: usize, sent: Instant) -> bool {
    let (mut came, mut is_in_order) = (Vec::new(), true);
    for _ in 0..EVENTS {
        let event = client.expect("e").await;
        assert_eq!(event.args[0][0], json!(round));
        let n = event.args[0][1].as_u64().expect("a number");
        let earlier = (0..n).step_by(2).all(|kept| came.contains(&kept));
        if n % 2 == 1 && !earlier {
            assert!(sent.elapsed() >= WAITS, "{n} came after {came:?} only");
            is_in_order = false;
        }
        came.push(n);
    }
    is_in_order
}

#[tokio::test]
async fn of_an_emitter_holds_on_all_nodes() {
    let cluster = Cluster::of(["a", "b", "c"]).tables(CHANNELS).start().await;
    cluster.owned_by(&cluster.names()).await;
    let mut clients = Vec::new();
    for name in cluster.names() {
        let mut client = cluster[name].guest(name).await;
        for topic in TOPICS {
            client.subscribe("kept", json!({"topic": topic})).await;
        }
        client.subscribe("chat", json!({})).await;
        clients.push(client);
    }
    let mut overtaken = Vec::new();
    for round in 0..ROUNDS {
        let emits = (0..EVENTS).map(|n| {
            let room = match n % 2 {
                0 => format!("kept:{}", TOPICS[n / 2 % TOPICS.len()]),
                _ => "chat".to_owned(),
            };
            json!({"room": room, "event": "e", "data": [round, n]})
        });
        let batch: Value = emits.collect();
        let sent = Instant::now();
        let post = cluster["a"].post("emit/batch", batch);
        let expected = clients.iter_mut().map(|it| expect_all(it, round, sent));
        let (_, in_order) = tokio::join!(post, join_all(expected));
        if in_order.contains(&false) {
            overtaken.push(round);
        }
    }
    assert!(overtaken.len() <= 2, "out of order in rounds {overtaken:?}");
}
