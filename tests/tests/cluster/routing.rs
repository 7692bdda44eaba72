//! Tests of routing between nodes: joining, emits from any node to any target, acknowledgements,
//! and no forwarding to nodes without subscribers.

use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};
use tidings_tests::{Cluster, RunningCluster, RunningNode, SILENCE_PERIOD, SioClient};

/// A channel with one recoverable room per item.
pub(crate) const ALERTS_CHANNEL_CONFIG: &str = "
[channels.alerts]
rooms = ['alert:{item}']
class = 'recoverable'
params.item = {}
";

async fn three_nodes() -> RunningCluster {
    Cluster::of(["a", "b", "c"]).start().await
}

/// Connects one client per node: alice on a, bob on b, carol on c.
async fn clients(cluster: &RunningCluster) -> [SioClient; 3] {
    [
        cluster["a"].connect_as("alice").await,
        cluster["b"].connect_as("bob").await,
        cluster["c"].connect_as("carol").await,
    ]
}

mod nodes {
    use super::*;

    #[tokio::test]
    async fn ready_nodes_know_each_other() {
        let cluster = three_nodes().await;
        for name in cluster.names() {
            let status = cluster[name].cluster_status().await;
            assert_eq!(status["clustered"], true);
            assert_eq!(status["node"]["name"], name);
            assert_eq!(status["node"]["state"], "ready");
            let peers = status["peers"].as_array().expect("a list");
            assert_eq!(peers.len(), 2, "{status:#}");
            for peer in peers {
                let other = peer["name"].as_str().expect("a name");
                assert_eq!(peer["address"], cluster[other].cluster_address());
                assert!(peer["roundTripMs"].as_f64().is_some_and(|ms| ms < 1000.0));
            }
        }
        let table = cluster["a"].run_ok(&["cluster", "status"], "");
        for row in ["a (this node)", "b", "c"] {
            assert!(
                table.lines().any(|line| line.starts_with(row)),
                "{row} is not in\n{table}"
            );
        }
    }

    #[tokio::test]
    async fn node_joins_without_restarting_others() {
        let mut cluster = Cluster::of(["a", "b"]).start().await;
        let mut alice = cluster["a"].news_subscriber("alice", "x").await;
        let new_node = cluster.new_member("c").start().await;
        // A ready node has exchanged room interest with its peers.
        let mut carol = new_node.news_subscriber("carol", "x").await;
        new_node.emit_to_room("news:x", "from-c", 1).await;
        alice.expect("from-c").await;
        cluster["a"].emit_to_room("news:x", "from-a", 1).await;
        carol.expect("from-c").await;
        carol.expect("from-a").await;
        cluster.add("c", new_node);
        cluster.wait_for_sync().await;
    }

    #[tokio::test]
    async fn nodes_gossip_connection_counts() {
        let cluster = three_nodes().await;
        let _alice = cluster["a"].connect_as("alice").await;
        let _also = cluster["a"].connect_as("alice").await;
        tidings_tests::eventually("b knows of a's two clients", async || {
            cluster["b"].peer_status("a").await["connections"] == 2
        })
        .await;
    }
}

mod emits {
    use super::*;

    #[tokio::test]
    async fn emits_reach_every_target_kind_from_any_node() {
        let cluster = three_nodes().await;
        let [mut alice, mut bob, mut carol] = clients(&cluster).await;
        alice.subscribe_news("x").await;
        carol.subscribe_news("x").await;
        for name in cluster.names() {
            for (target, reached) in [
                (json!({"room": "news:x"}), [true, false, true]),
                (json!({"user": "bob"}), [false, true, false]),
                (json!({"users": ["alice", "bob"]}), [true, true, false]),
                (json!({"room": carol.sid()}), [false, false, true]),
                (json!({"broadcast": true}), [true, true, true]),
                (
                    json!({"broadcast": true, "except": ["news:x"]}),
                    [false, true, false],
                ),
                (
                    json!({"broadcast": true, "except": [bob.sid()]}),
                    [true, false, true],
                ),
                (
                    json!({"room": "news:x", "except": ["user:carol"]}),
                    [true, false, false],
                ),
                (
                    json!({"room": "news:x", "volatile": true}),
                    [true, false, true],
                ),
            ] {
                let mut emit = target.clone();
                emit["event"] = json!("e");
                emit["data"] = json!([name, target]);
                cluster[name].emit(emit.clone()).await;
                for (client, reached) in [&mut alice, &mut bob, &mut carol].into_iter().zip(reached)
                {
                    if reached {
                        let event = client.expect("e").await;
                        assert_eq!(event.args[0], emit["data"]);
                    }
                }
            }
        }
        for client in [&mut alice, &mut bob, &mut carol] {
            client.assert_silent_for(SILENCE_PERIOD).await;
        }
    }

    #[tokio::test]
    async fn emit_to_mixed_room_classes_is_delivered_once() {
        let cluster = Cluster::of(["a", "b"])
            .config("channels.prices.rooms", json!(["price:{item}"]))
            .config("channels.prices.class", "conflated")
            .config("channels.prices.interval", "1ms")
            .config("channels.prices.params.item", json!({}))
            .tables(ALERTS_CHANNEL_CONFIG)
            .start()
            .await;
        let mut clients = [
            cluster["a"].news_subscriber("alice", "x").await,
            cluster["b"].news_subscriber("bob", "x").await,
        ];
        for client in &mut clients {
            for channel in ["prices", "alerts"] {
                client.subscribe(channel, json!({"item": "x"})).await;
            }
        }
        for rooms in [
            ["news:x", "price:x", "alert:x"],
            ["price:x", "alert:x", "news:x"],
            ["alert:x", "news:x", "price:x"],
            ["price:x", "news:x", "alert:x"],
        ] {
            let emit = json!({"rooms": rooms, "event": "e", "data": rooms});
            cluster["a"].emit(emit).await;
            for client in &mut clients {
                assert_eq!(client.expect("e").await.args[0], json!(rooms));
            }
        }
        for client in &mut clients {
            client.assert_silent_for(SILENCE_PERIOD).await;
        }
    }

    #[tokio::test]
    async fn emits_keep_emitter_order() {
        let cluster = Cluster::of(["a", "b"]).start().await;
        let mut bob = cluster["b"].news_subscriber("bob", "x").await;
        let count = 500;
        for n in 0..count {
            let target = match n % 3 {
                0 => json!({"room": "news:x"}),
                1 => json!({"user": "bob"}),
                _ => json!({"broadcast": true}),
            };
            let mut emit = target;
            emit["event"] = json!("n");
            emit["data"] = json!(n);
            cluster["a"].emit(emit).await;
        }
        for n in 0..count {
            assert_eq!(bob.expect("n").await.args[0], n);
        }
    }

    /// A node that was frozen receives both events at once, and the live one takes the shorter path
    /// through it.
    #[tokio::test]
    async fn live_emit_does_not_overtake_committed_one() {
        let cluster = Cluster::of(["a", "b", "c"])
            .tables(ALERTS_CHANNEL_CONFIG)
            .start()
            .await;
        let mut carol = cluster["c"].connect_as("carol").await;
        // A third of these rooms commit without the frozen node.
        let items: Vec<String> = (0..16).map(|item| item.to_string()).collect();
        for item in &items {
            carol.subscribe("alerts", json!({"item": item})).await;
        }
        let both = async |item: &String| {
            let recoverable =
                json!({"room": format!("alert:{item}"), "event": "kept", "data": item});
            cluster["a"].emit(recoverable).await;
            let live = json!({"user": "carol", "event": "live", "data": item});
            cluster["a"].emit(live).await;
        };
        // Retry, since a live event waits only 50 ms for its predecessor and a busy machine may
        // exceed that.
        for _ in 0..4 {
            cluster["c"].freeze();
            tokio::join!(join_all(items.iter().map(both)), async {
                tokio::time::sleep(Duration::from_millis(400)).await;
                cluster["c"].thaw();
            });
            let (mut recoverable, mut is_in_order) = (Vec::new(), true);
            for _ in 0..2 * items.len() {
                let event = carol.next_event().await;
                match event.name == "kept" {
                    true => recoverable.push(event.args[0].clone()),
                    false => is_in_order &= recoverable.contains(&event.args[0]),
                }
            }
            if is_in_order {
                return;
            }
        }
        panic!("live events overtook recoverable ones in every attempt");
    }

    #[tokio::test]
    async fn large_arguments_are_forwarded() {
        let cluster = Cluster::of(["a", "b"]).start().await;
        let mut bob = cluster["b"].connect_as("bob").await;
        let large = "x".repeat(500_000);
        cluster["a"]
            .emit(json!({"user": "bob", "event": "large", "data": large}))
            .await;
        assert_eq!(bob.expect("large").await.args[0], large);
    }
}

mod acknowledgements {
    use super::*;

    #[tokio::test]
    async fn acks_are_collected_from_all_nodes() {
        let cluster = three_nodes().await;
        let [mut alice, mut bob, mut carol] = clients(&cluster).await;
        let request =
            json!({"broadcast": true, "event": "q", "data": 1, "ack": {"timeoutMs": 5000}});
        let emitting = cluster["b"].api("POST", "/api/v1/emit", request);
        let acking = async {
            for client in [&mut alice, &mut bob, &mut carol] {
                let event = client.expect("q").await;
                let id = event.id.expect("event has no ack id");
                let sid = client.sid().to_owned();
                client.ack(id, json!([sid])).await;
            }
        };
        let ((status, response), ()) = tokio::join!(emitting, acking);
        assert_eq!(status, 200, "{response}");
        let mut sids: Vec<&str> = responses(&response).collect();
        let mut expected = [alice.sid(), bob.sid(), carol.sid()];
        sids.sort_unstable();
        expected.sort_unstable();
        assert_eq!(sids, expected, "{response}");
        assert_eq!(response["missing"], json!([]), "{response}");
    }

    #[tokio::test]
    async fn missing_acks_are_listed_with_received_ones() {
        let cluster = three_nodes().await;
        let [mut alice, bob, carol] = clients(&cluster).await;
        let request =
            json!({"broadcast": true, "event": "q", "data": 1, "ack": {"timeoutMs": 700}});
        let emitting = cluster["c"].api("POST", "/api/v1/emit", request);
        let acking = async {
            let id = alice.expect("q").await.id.expect("event has no ack id");
            alice.ack(id, json!(["here"])).await;
        };
        let ((status, response), ()) = tokio::join!(emitting, acking);
        assert_eq!(status, 200, "{response}");
        assert_eq!(
            responses(&response).collect::<Vec<_>>(),
            ["here"],
            "{response}"
        );
        let missing = response["missing"].as_array().expect("a list");
        for client in [&bob, &carol] {
            assert!(missing.contains(&json!(client.sid())), "{response}");
        }
        assert_eq!(missing.len(), 2, "{response}");
    }

    fn responses(response: &Value) -> impl Iterator<Item = &str> {
        let responses = response["responses"].as_array().expect("a list");
        responses
            .iter()
            .map(|response| response.as_str().expect("a string"))
    }
}

mod interest {
    use super::*;

    /// Returns the number of bytes that `from` has forwarded to the node `to`.
    async fn forwarded_bytes(from: &RunningNode, to: &str) -> u64 {
        from.peer_status(to).await["forwardedBytes"]
            .as_u64()
            .expect("a number")
    }

    #[tokio::test]
    async fn live_emits_go_only_to_interested_nodes() {
        let cluster = three_nodes().await;
        let mut bob = cluster["b"].news_subscriber("bob", "x").await;
        let mut carol = cluster["c"].news_subscriber("carol", "y").await;
        let before = forwarded_bytes(&cluster["a"], "c").await;
        let total = cluster["c"].cluster_status().await["totals"]["received"].clone();
        for n in 0..50 {
            cluster["a"].emit_to_room("news:x", "n", n).await;
            cluster["a"]
                .emit(json!({"user": "bob", "event": "n", "data": n}))
                .await;
            cluster["a"].emit_to_room(bob.sid(), "n", n).await;
        }
        for n in 0..50 {
            for _ in 0..3 {
                assert_eq!(bob.expect("n").await.args[0], n);
            }
        }
        assert!(forwarded_bytes(&cluster["a"], "b").await > 150 * 20);
        assert_eq!(forwarded_bytes(&cluster["a"], "c").await, before);
        let now = cluster["c"].cluster_status().await["totals"]["received"].clone();
        assert_eq!(
            now, total,
            "emits were forwarded to a node without subscribers"
        );
        cluster["a"].emit_to_room("news:y", "y", 0).await;
        carol.expect("y").await;
        assert!(forwarded_bytes(&cluster["a"], "c").await > before);
    }

    #[tokio::test]
    async fn interest_expires_after_last_subscriber_leaves() {
        let cluster = Cluster::of(["a", "b"]).start().await;
        let bob = cluster["b"].news_subscriber("bob", "x").await;
        let mut remaining = cluster["b"].news_subscriber("ben", "y").await;
        let rooms = || async { cluster["a"].peer_status("b").await["rooms"].as_u64() };
        let with_both = rooms().await.expect("a number");
        bob.disconnect().await;
        tidings_tests::eventually("a has forgotten b's rooms", async || {
            rooms().await.is_some_and(|now| now + 1 < with_both)
        })
        .await;
        let before = forwarded_bytes(&cluster["a"], "b").await;
        cluster["a"].emit_to_room("news:x", "gone", 1).await;
        cluster["a"]
            .emit(json!({"user": "bob", "event": "gone", "data": 1}))
            .await;
        tokio::time::sleep(SILENCE_PERIOD).await;
        assert_eq!(forwarded_bytes(&cluster["a"], "b").await, before);
        cluster["a"].emit_to_room("news:y", "y", 1).await;
        remaining.expect("y").await;
    }
}
