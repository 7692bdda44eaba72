//! Steps that tests of recovery share, with numbered trades as events.

use std::time::Duration;

use serde_json::{Value, json};

use crate::{ClusterBuilder, RecoveryToken, RunningCluster, RunningNode, SioClient};

/// Starts the cluster with a recoverable `trades` channel, and waits until its slots have owners.
pub async fn start_with_trades_channel(cluster: ClusterBuilder) -> RunningCluster {
    let cluster = cluster.with_config_value("channels.trades.rooms", json!(["trades:{user}"]));
    let cluster = cluster.with_config_value("channels.trades.class", "recoverable");
    let cluster = cluster.start().await;
    cluster.wait_for_slot_owners(&cluster.node_names()).await;
    cluster
}

/// Connects a client as `user` and subscribes it to the user's trades.
pub async fn subscribe_to_trades(node: &RunningNode, user: &str) -> SioClient {
    let mut client = node.connect_as_user(user).await;
    client.subscribe("trades", Value::Null).await;
    assert!(
        client.recovery_id().is_some(),
        "client must have a pid for recovery"
    );
    client
}

/// Emits a trade as a backend would: retries with the same idempotency key until it is accepted.
pub async fn emit_trade(node: &RunningNode, user: &str, n: usize) -> Value {
    let emit = json!({
        "room": format!("trades:{user}"),
        "event": "trade:executed",
        "data": {"n": n},
        "id": format!("{user} {n}"),
    });
    for _ in 0..100 {
        let (status, response) = node.api_request("POST", "/api/v1/emit", emit.clone()).await;
        if status == 202 {
            return response;
        }
        assert_eq!(status, 503, "{response}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("trade {n} of {user} was not accepted");
}

/// Asserts that the next events are the trades with these numbers.
pub async fn expect_trades(client: &mut SioClient, trades: std::ops::Range<usize>) {
    for n in trades {
        let event = client.expect_event("trade:executed").await;
        assert_eq!(event.args[0], json!({"n": n}));
    }
}

/// Reconnects a client to `node` with the pid and offset of its previous connection.
pub async fn reconnect_with_recovery_token(
    node: &RunningNode,
    user: &str,
    recovery: &RecoveryToken,
) -> SioClient {
    let client = node.client_builder().auth(json!({"userId": user}));
    let client = client.with_recovery_token(recovery).connect().await;
    client.expect("failed to reconnect")
}

/// Emits `count` trades for alice, numbered from `first`.
pub async fn emit_trades(node: &RunningNode, first: u64, count: u64) {
    for n in first..first + count {
        node.report_executed_trade("alice", json!({"n": n})).await;
    }
}
