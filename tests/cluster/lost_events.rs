//! Tests that the clients who have missed a peer's live events reconnect, and that no others do.

use serde_json::{Value, json};
use tidings_tests::{ClusterBuilder, SioClient};

/// Each client's room, and whether the client is to be closed.
type Expected = [(&'static str, bool); 2];

/// Makes `emits` at one node during a long outage of the other, which has a client in each room.
async fn assert_outage_closes(emits: impl FnOnce(&[SioClient]) -> Vec<Value>, expected: Expected) {
    let builder = ClusterBuilder::with_nodes(["a", "b"])
        .with_config_value("cluster.grace_period", "1s")
        .with_config_value("drain.spread", "0s");
    let (cluster, network) = builder.start_on_emulated_network().await;
    let mut clients = Vec::new();
    for (topic, _) in expected {
        clients.push(cluster["b"].connect_news_subscriber(topic, topic).await);
    }
    // Its close shows that the node has handled the report.
    let mut witness = cluster["b"].connect_news_subscriber("ann", "witness").await;

    network.disconnect("b");
    cluster["a"].emit_to_room("news:witness", "lost", 0).await;
    cluster.wait_for_peer_liveness("a", "b", false).await;
    cluster["a"].wait_for_log("dropped live events").await;
    for mut emit in emits(&clients) {
        emit["event"] = json!("lost");
        cluster["a"].emit(emit).await;
    }
    network.reconnect("b");
    witness.wait_for_disconnect().await;
    cluster.wait_until_nodes_synced().await;
    for (mut client, (topic, is_closed)) in clients.into_iter().zip(expected) {
        if is_closed {
            client.wait_for_disconnect().await;
        } else {
            let room = format!("news:{topic}");
            cluster["a"].emit_to_room(&room, "next", 0).await;
            client.expect_event("next").await;
        }
    }
}

#[tokio::test]
async fn lost_event_closes_only_the_members_of_its_room() {
    let volatile = json!({"room": "news:y", "volatile": true});
    let emits = vec![json!({"room": "news:x"}), volatile];
    assert_outage_closes(|_| emits, [("x", true), ("y", false)]).await;
}

#[tokio::test]
async fn lost_event_to_a_socket_closes_that_socket() {
    let emits = |clients: &[SioClient]| vec![json!({"room": clients[1].sid()})];
    assert_outage_closes(emits, [("x", false), ("y", true)]).await;
}

#[tokio::test]
async fn lost_event_to_several_rooms_closes_their_members() {
    let emits = vec![json!({"rooms": ["news:x", "news:y"]})];
    assert_outage_closes(|_| emits, [("x", true), ("y", true)]).await;
}

#[tokio::test]
async fn losses_in_more_rooms_than_a_peer_lists_close_all_clients() {
    let others = (0..1100).map(|it| json!({"room": format!("news:{it}")}));
    let emits = others.chain([json!({"room": "news:x"})]).collect();
    assert_outage_closes(|_| emits, [("x", true), ("y", true)]).await;
}
