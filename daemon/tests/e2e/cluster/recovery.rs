//! Tests of recovery across nodes. A client gets its missed events once and in order on whichever
//! node it reconnects to, even after node failures, or is told that recovery failed.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_dataplane::cursor::slot::slot_of_room;
use tidings_harness::sio::{ConnectFailure, SioClientBuilder};
use tidings_harness::trades::{
    emit_trade, expect_trades, reconnect_with_recovery_token, start_with_trades_channel,
    subscribe_to_trades,
};
use tidings_harness::{
    ClusterBuilder, EXPECT_NOTHING_DURATION, IncomingMessage, RecoveryToken, RunningCluster,
    RunningNode, SioClient,
};

const USER_COUNT: usize = 12;

async fn start_three_nodes() -> RunningCluster {
    start_with_trades_channel(ClusterBuilder::with_nodes(["a", "b", "c"])).await
}

#[tokio::test]
async fn emit_reports_replica_count_and_is_idempotent() {
    let cluster = start_three_nodes().await;
    for user in 0..USER_COUNT {
        let user = format!("u{user}");
        let first = emit_trade(&cluster["a"], &user, 0).await;
        assert_eq!(
            (&first["copies"], &first["kept"]),
            (&json!(2), &json!(true))
        );
        let retry = emit_trade(&cluster["b"], &user, 0).await;
        assert_eq!(
            retry["offset"], first["offset"],
            "the idempotency key must be known on every node"
        );
        let path = format!("/api/v1/rooms/trades:{user}/history");
        let (status, history) = cluster["c"].api_request("GET", &path, Value::Null).await;
        assert_eq!(status, 200, "{history}");
        assert_eq!(history["events"].as_array().expect("a list").len(), 1);
        assert_eq!(history["events"][0]["offset"], first["offset"]);
        assert_eq!(history["events"][0]["args"], json!([{"n": 0}]));
    }
}

#[tokio::test]
async fn subscriber_on_any_node_gets_each_event_once() {
    let cluster = start_three_nodes().await;
    for user in 0..USER_COUNT {
        let user = format!("u{user}");
        let mut at_a = subscribe_to_trades(&cluster["a"], &user).await;
        let mut at_b = subscribe_to_trades(&cluster["b"], &user).await;
        for (n, node) in ["a", "b", "c"].into_iter().enumerate() {
            emit_trade(&cluster[node], &user, n).await;
        }
        expect_trades(&mut at_a, 0..3).await;
        expect_trades(&mut at_b, 0..3).await;
    }
}

#[tokio::test]
async fn client_recovers_on_another_node() {
    let cluster = start_three_nodes().await;
    for user in 0..USER_COUNT {
        let user = format!("u{user}");
        let mut client = subscribe_to_trades(&cluster["a"], &user).await;
        emit_trade(&cluster["b"], &user, 0).await;
        expect_trades(&mut client, 0..1).await;
        let mut recovery = client.drop_connection();
        let mut seen = 1;
        for node in ["b", "c", "a"] {
            emit_trade(&cluster["c"], &user, seen).await;
            emit_trade(&cluster["a"], &user, seen + 1).await;
            let mut client = reconnect_with_recovery_token(&cluster[node], &user, &recovery).await;
            assert!(client.is_recovered(), "at {node}");
            expect_trades(&mut client, seen..seen + 2).await;
            emit_trade(&cluster["b"], &user, seen + 2).await;
            expect_trades(&mut client, seen + 2..seen + 3).await;
            seen += 3;
            recovery = client.drop_connection();
        }
    }
}

/// Reconnects as a real client does, which tries again if the node closes its transport. The node
/// does that if the slot of the broadcasts stays without an owner for 3 s.
async fn reconnect_during_failover(
    node: &RunningNode,
    user: &str,
    recovery: &RecoveryToken,
) -> SioClient {
    let client = node.client_builder().auth(json!({"userId": user}));
    let client = client.with_recovery_token(recovery);
    for _ in 0..5 {
        match client.connect().await {
            Err(ConnectFailure::TransportClosed(_)) => {}
            result => return result.expect("failed to reconnect"),
        }
    }
    panic!("the node stays unavailable for {user}");
}

#[tokio::test]
async fn a_client_whose_node_was_killed_misses_nothing() {
    let mut cluster = start_three_nodes().await;
    let mut clients = Vec::new();
    for user in 0..USER_COUNT {
        let user = format!("u{user}");
        let mut client = subscribe_to_trades(&cluster["a"], &user).await;
        emit_trade(&cluster["b"], &user, 0).await;
        expect_trades(&mut client, 0..1).await;
        clients.push((user, client));
    }
    for (user, _) in &clients {
        emit_trade(&cluster["a"], user, 1).await;
    }
    cluster["a"].force_kill();
    for (user, client) in clients {
        let recovery = client.drop_connection();
        emit_trade(&cluster["b"], &user, 2).await;
        let mut client = reconnect_during_failover(&cluster["c"], &user, &recovery).await;
        assert!(client.is_recovered(), "{user}");
        expect_trades(&mut client, 1..3).await;
        let last = emit_trade(&cluster["b"], &user, 3).await;
        assert_eq!(
            last["kept"], true,
            "two of three nodes must be enough to commit: {last}"
        );
        expect_trades(&mut client, 3..4).await;
        client
            .assert_no_event_for(EXPECT_NOTHING_DURATION / 3)
            .await;
    }
    cluster["a"].start_again().await;
    cluster.wait_for_slot_owners(&["a", "b", "c"]).await;
}

#[tokio::test]
async fn committed_events_survive_crash_of_all_nodes() {
    let mut cluster = start_three_nodes().await;
    let mut recoveries = Vec::new();
    for user in 0..USER_COUNT {
        let user = format!("u{user}");
        let mut client = subscribe_to_trades(&cluster["a"], &user).await;
        emit_trade(&cluster["b"], &user, 0).await;
        expect_trades(&mut client, 0..1).await;
        let response = emit_trade(&cluster["c"], &user, 1).await;
        assert_eq!(response["kept"], true);
        recoveries.push((user, client.drop_connection()));
    }
    for name in ["a", "b", "c"] {
        cluster[name].force_kill();
    }
    cluster.start_again(&["a", "b", "c"]).await;
    cluster.wait_for_slot_owners(&["a", "b", "c"]).await;
    for (user, recovery) in recoveries {
        let mut client = reconnect_with_recovery_token(&cluster["b"], &user, &recovery).await;
        assert!(client.is_recovered(), "{user}");
        emit_trade(&cluster["c"], &user, 2).await;
        expect_trades(&mut client, 1..3).await;
    }
}

#[tokio::test]
async fn rolling_restart_loses_no_events() {
    let mut cluster = start_three_nodes().await;
    let users: Vec<_> = (0..USER_COUNT).map(|user| format!("u{user}")).collect();
    let mut recoveries = Vec::new();
    for user in &users {
        let client = subscribe_to_trades(&cluster["a"], user).await;
        recoveries.push(client.drop_connection());
    }
    for (seen, (name, other)) in [("a", "b"), ("b", "c"), ("c", "a")].into_iter().enumerate() {
        cluster[name].restart().await;
        cluster.wait_for_slot_owners(&["a", "b", "c"]).await;
        for (user, recovery) in users.iter().zip(&mut recoveries) {
            let response = emit_trade(&cluster[other], user, seen).await;
            assert_eq!(
                (&response["copies"], &response["kept"]),
                (&json!(2), &json!(true))
            );
            let mut client = reconnect_with_recovery_token(&cluster[name], user, recovery).await;
            assert!(client.is_recovered(), "{user} at {name}");
            expect_trades(&mut client, seen..seen + 1).await;
            *recovery = client.drop_connection();
        }
    }
}

/// Checks that a CONNECT gets only one reply. While a peer is frozen, the CONNECT waits for that
/// peer to confirm the client's rooms. Meanwhile its recovery record may be written again because
/// the slot's owner changed.
#[tokio::test]
async fn connect_gets_one_reply_while_peer_is_frozen() {
    let cluster = start_three_nodes().await;
    // No CONNECT is answered while the owner of the broadcasts is frozen.
    let view = cluster["a"].slot_ownership().await;
    let owner = &view["slots"][usize::from(slot_of_room(""))]["ownerName"];
    let frozen = &cluster[if *owner == "c" { "b" } else { "c" }];
    frozen.suspend();
    let mut clients = tokio::task::JoinSet::new();
    for n in 0..400 {
        let connector = cluster["a"].client_builder();
        clients.spawn(async move { connect_and_count_replies(connector, n).await });
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let replies = clients.join_all().await;
    frozen.resume();
    let answered = replies.iter().filter(|replies| **replies > 0).count();
    assert!(
        answered > 100,
        "only {answered} clients got a CONNECT reply"
    );
    let duplicated = replies.iter().filter(|replies| **replies > 1).count();
    assert_eq!(duplicated, 0, "clients got more than one CONNECT reply");
}

/// Sends a CONNECT and counts the replies within five seconds.
async fn connect_and_count_replies(connector: SioClientBuilder, n: usize) -> usize {
    let mut ws = connector
        .open_engine_connection()
        .await
        .expect("an engine connection");
    ws.send(format!("40{{\"userId\":\"user{n}\"}}")).await;
    let mut replies = 0;
    let all = async {
        while let IncomingMessage::Text(packet) = ws.recv().await {
            replies += usize::from(packet.starts_with("40"));
        }
    };
    let _ = tokio::time::timeout(Duration::from_secs(5), all).await;
    replies
}

#[tokio::test]
async fn recovery_fails_after_history_is_lost() {
    let mut cluster = start_with_trades_channel(ClusterBuilder::with_nodes(["a", "b"])).await;
    let client = subscribe_to_trades(&cluster["a"], "alice").await;
    emit_trade(&cluster["a"], "alice", 0).await;
    let recovery = client.drop_connection();
    for name in ["a", "b"] {
        cluster[name].force_kill();
        std::fs::remove_dir_all(cluster[name].data_dir())
            .expect("failed to remove the data directory");
    }
    cluster.start_again(&["a", "b"]).await;
    cluster.wait_for_slot_owners(&["a", "b"]).await;
    let mut client = reconnect_with_recovery_token(&cluster["b"], "alice", &recovery).await;
    assert!(!client.is_recovered());
    client.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
}
