//! Tests of routing between nodes: joining, emits from any node to any target, acknowledgements,
//! and no forwarding to nodes without subscribers.

use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};
use tidings_harness::cluster::ALERTS_CHANNEL_CONFIG;
use tidings_harness::{
    ClusterBuilder, EXPECT_NOTHING_DURATION, RunningCluster, RunningNode, SioClient,
};

async fn start_three_nodes() -> RunningCluster {
    ClusterBuilder::with_nodes(["a", "b", "c"])
        .start_settled()
        .await
}

/// Connects one client per node: alice on a, bob on b, carol on c.
async fn connect_client_per_node(cluster: &RunningCluster) -> [SioClient; 3] {
    [
        cluster["a"].connect_as_user("alice").await,
        cluster["b"].connect_as_user("bob").await,
        cluster["c"].connect_as_user("carol").await,
    ]
}

mod nodes {
    use super::*;

    #[tokio::test]
    async fn ready_nodes_know_each_other() {
        let cluster = start_three_nodes().await;
        for name in cluster.node_names() {
            let status = cluster[name].cluster_status().await;
            assert_eq!(status["clustered"], true);
            assert_eq!(status["node"]["name"], name);
            assert_eq!(status["node"]["state"], "ready");
            let peers = status["peers"].as_array().expect("a list");
            assert_eq!(peers.len(), 2, "{status:#}");
            for peer in peers {
                let other = peer["name"].as_str().expect("a name");
                assert_eq!(peer["address"], cluster[other].cluster_address());
                // A stall during the handshake inflates the first estimate.
                tidings_harness::eventually("the round-trip time is plausible", async || {
                    let peer = cluster[name].peer_status(other).await;
                    peer["roundTripMs"].as_f64().is_some_and(|ms| ms < 1000.0)
                })
                .await;
            }
        }
        let table = cluster["a"].run_cli_expecting_success(&["cluster", "status"], "");
        for row in ["a (this node)", "b", "c"] {
            assert!(
                table.lines().any(|line| line.starts_with(row)),
                "{row} is not in\n{table}"
            );
        }
    }

    #[tokio::test]
    async fn node_joins_without_restarting_others() {
        tidings_harness::reserve_nodes(3);
        let mut cluster = ClusterBuilder::with_nodes(["a", "b"]).start_settled().await;
        let mut alice = cluster["a"].connect_news_subscriber("alice", "x").await;
        let new_node = cluster.new_member_builder("c").start().await;
        // A ready node has exchanged room interest with its peers.
        let mut carol = new_node.connect_news_subscriber("carol", "x").await;
        new_node.emit_to_room("news:x", "from-c", 1).await;
        alice.expect_event("from-c").await;
        cluster["a"].emit_to_room("news:x", "from-a", 1).await;
        carol.expect_event("from-c").await;
        carol.expect_event("from-a").await;
        cluster.add_node("c", new_node);
        cluster.wait_until_nodes_synced().await;
        cluster.wait_until_slots_settled().await;
    }

    #[tokio::test]
    async fn nodes_gossip_connection_counts() {
        let cluster = start_three_nodes().await;
        let _alice = cluster["a"].connect_as_user("alice").await;
        let _also = cluster["a"].connect_as_user("alice").await;
        tidings_harness::eventually("b knows of a's two clients", async || {
            cluster["b"].peer_status("a").await["connections"] == 2
        })
        .await;
    }
}

mod emits {
    use super::*;

    #[tokio::test]
    async fn emits_reach_every_target_kind_from_any_node() {
        let cluster = start_three_nodes().await;
        let [mut alice, mut bob, mut carol] = connect_client_per_node(&cluster).await;
        alice.subscribe_news("x").await;
        carol.subscribe_news("x").await;
        for name in cluster.node_names() {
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
                        let event = client.expect_event("e").await;
                        assert_eq!(event.args[0], emit["data"]);
                    }
                }
            }
        }
        for client in [&mut alice, &mut bob, &mut carol] {
            client.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
        }
    }

    #[tokio::test]
    async fn emit_to_rooms_of_different_classes_is_delivered_once() {
        let cluster = ClusterBuilder::with_nodes(["a", "b"])
            .with_config_value("channels.prices.rooms", json!(["price:{item}"]))
            .with_config_value("channels.prices.open", true)
            .with_config_value("channels.prices.class", "conflated")
            .with_config_value("channels.prices.interval", "1ms")
            .with_config_value("channels.prices.params.item", json!({}))
            .with_toml_tables(ALERTS_CHANNEL_CONFIG)
            .start_settled()
            .await;
        let mut clients = [
            cluster["a"].connect_news_subscriber("alice", "x").await,
            cluster["b"].connect_news_subscriber("bob", "x").await,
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
                assert_eq!(client.expect_event("e").await.args[0], json!(rooms));
            }
        }
        for client in &mut clients {
            client.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
        }
    }

    #[tokio::test]
    async fn emits_keep_emitter_order() {
        let cluster = ClusterBuilder::with_nodes(["a", "b"]).start_settled().await;
        let mut bob = cluster["b"].connect_news_subscriber("bob", "x").await;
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
            assert_eq!(bob.expect_event("n").await.args[0], n);
        }
    }

    /// Freezes the subscriber's node, so that on resuming it receives a recoverable event and a
    /// later live event at once. The live event takes the shorter path through the node, but must
    /// not be delivered first.
    #[tokio::test]
    async fn live_emit_does_not_overtake_committed_one() {
        let cluster = ClusterBuilder::with_nodes(["a", "b", "c"])
            .with_toml_tables(ALERTS_CHANNEL_CONFIG)
            .start_settled()
            .await;
        let mut carol = cluster["c"].connect_news_subscriber("carol", "x").await;
        // A third of these rooms commit without the frozen node.
        let items: Vec<String> = (0..16).map(|item| item.to_string()).collect();
        for item in &items {
            carol.subscribe("alerts", json!({"item": item})).await;
        }
        let both = async |item: &String| {
            let recoverable =
                json!({"room": format!("alert:{item}"), "event": "kept", "data": item});
            cluster["a"].emit(recoverable).await;
            let live = json!({"room": "news:x", "event": "live", "data": item});
            cluster["a"].emit(live).await;
        };
        // Retry, since a live event waits only 50 ms for its predecessor and a busy machine may
        // exceed that.
        for _ in 0..4 {
            cluster["c"].suspend();
            tokio::join!(join_all(items.iter().map(both)), async {
                tokio::time::sleep(Duration::from_millis(400)).await;
                cluster["c"].resume();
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
        let cluster = ClusterBuilder::with_nodes(["a", "b"]).start_settled().await;
        let mut bob = cluster["b"].connect_as_user("bob").await;
        let large = "x".repeat(500_000);
        cluster["a"]
            .emit(json!({"user": "bob", "event": "large", "data": large}))
            .await;
        assert_eq!(bob.expect_event("large").await.args[0], large);
    }
}

mod acknowledgements {
    use super::*;

    #[tokio::test]
    async fn acks_are_collected_from_all_nodes() {
        let cluster = start_three_nodes().await;
        let [mut alice, mut bob, mut carol] = connect_client_per_node(&cluster).await;
        let request =
            json!({"broadcast": true, "event": "q", "data": 1, "ack": {"timeoutMs": 5000}});
        let emitting = cluster["b"].api_request("POST", "/api/v1/emit", request);
        let acking = async {
            for client in [&mut alice, &mut bob, &mut carol] {
                let event = client.expect_event("q").await;
                let id = event.ack_id.expect("event has no ack id");
                let sid = client.sid().to_owned();
                client.send_ack(id, json!([sid])).await;
            }
        };
        let ((status, response), ()) = tokio::join!(emitting, acking);
        assert_eq!(status, 200, "{response}");
        let mut sids: Vec<&str> = ack_response_strings(&response).collect();
        let mut expected = [alice.sid(), bob.sid(), carol.sid()];
        sids.sort_unstable();
        expected.sort_unstable();
        assert_eq!(sids, expected, "{response}");
        assert_eq!(response["missing"], json!([]), "{response}");
    }

    #[tokio::test]
    async fn ack_result_lists_both_missing_and_received_acks() {
        let cluster = start_three_nodes().await;
        let [mut alice, bob, carol] = connect_client_per_node(&cluster).await;
        let request =
            json!({"broadcast": true, "event": "q", "data": 1, "ack": {"timeoutMs": 4000}});
        let emitting = cluster["c"].api_request("POST", "/api/v1/emit", request);
        let acking = async {
            let id = alice
                .expect_event("q")
                .await
                .ack_id
                .expect("event has no ack id");
            alice.send_ack(id, json!(["here"])).await;
        };
        let ((status, response), ()) = tokio::join!(emitting, acking);
        assert_eq!(status, 200, "{response}");
        assert_eq!(
            ack_response_strings(&response).collect::<Vec<_>>(),
            ["here"],
            "{response}"
        );
        let missing = response["missing"].as_array().expect("a list");
        for client in [&bob, &carol] {
            assert!(missing.contains(&json!(client.sid())), "{response}");
        }
        assert_eq!(missing.len(), 2, "{response}");
    }

    fn ack_response_strings(response: &Value) -> impl Iterator<Item = &str> {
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

    /// Waits until `from` no longer forwards all emits to `to`, as it does for two seconds after a
    /// stall of its own, and while a link is being replaced.
    async fn wait_until_emits_are_filtered(from: &RunningNode, to: &str) {
        tidings_harness::eventually(
            "an emit without subscribers stays on its node",
            async || {
                let before = from.peer_status(to).await;
                from.emit_to_room("news:nobody", "probe", 0).await;
                from.peer_status(to).await["forwarded"] == before["forwarded"]
            },
        )
        .await;
    }

    #[tokio::test]
    async fn live_emits_go_only_to_nodes_with_subscribers() {
        let cluster = start_three_nodes().await;
        let mut bob = cluster["b"].connect_news_subscriber("bob", "x").await;
        let mut carol = cluster["c"].connect_news_subscriber("carol", "y").await;
        wait_until_emits_are_filtered(&cluster["a"], "c").await;
        // Frames keep their order, so both nodes have counted all earlier ones when this arrives.
        cluster["a"].emit_to_room("news:y", "start", 0).await;
        carol.expect_event("start").await;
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
                assert_eq!(bob.expect_event("n").await.args[0], n);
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
        carol.expect_event("y").await;
        assert!(forwarded_bytes(&cluster["a"], "c").await > before);
    }

    #[tokio::test]
    async fn forwarding_to_node_stops_after_last_subscriber_leaves() {
        let cluster = ClusterBuilder::with_nodes(["a", "b"]).start_settled().await;
        let bob = cluster["b"].connect_news_subscriber("bob", "x").await;
        let mut remaining = cluster["b"].connect_news_subscriber("ben", "y").await;
        let rooms = || async { cluster["a"].peer_status("b").await["rooms"].as_u64() };
        let with_both = rooms().await.expect("a number");
        bob.disconnect().await;
        tidings_harness::eventually("a has forgotten b's rooms", async || {
            rooms().await.is_some_and(|now| now + 1 < with_both)
        })
        .await;
        let before = forwarded_bytes(&cluster["a"], "b").await;
        cluster["a"].emit_to_room("news:x", "gone", 1).await;
        cluster["a"]
            .emit(json!({"user": "bob", "event": "gone", "data": 1}))
            .await;
        tokio::time::sleep(EXPECT_NOTHING_DURATION).await;
        assert_eq!(forwarded_bytes(&cluster["a"], "b").await, before);
        cluster["a"].emit_to_room("news:y", "y", 1).await;
        remaining.expect_event("y").await;
    }
}
