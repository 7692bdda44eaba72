//! Tests that limits apply cluster-wide, and overshoot by no more than what arrives within one
//! counter sync.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::json;
use tidings_tests::{ClusterBuilder, RawHttpClient, RunningCluster, RunningNode, SioClient};

const EVENT_LIMIT_CONFIG_KEY: &str = "limits.events_per_minute_per_user";

/// Time until all nodes know one node's count. There are three steps of at most 100 ms each: the
/// node's report, the cluster's forwarding, and the key owner's update. Doubled for a busy machine.
const COUNTER_SYNC_DELAY: Duration = Duration::from_millis(600);

const NODE_NAMES: [&str; 3] = ["a", "b", "c"];

/// Starts three nodes with the setting `key` set to `limit`.
async fn start_cluster_with_limit(key: &str, limit: usize) -> RunningCluster {
    let cluster = ClusterBuilder::with_nodes(NODE_NAMES)
        .with_config_value(key, limit)
        .start()
        .await;
    cluster.wait_for_rate_limit_owners().await;
    cluster
}

/// Connects one client of `user` to each node.
async fn connect_to_each_node(cluster: &RunningCluster, user: &str) -> Vec<SioClient> {
    let clients = NODE_NAMES.map(|name| cluster[name].connect_as_user(user));
    join_all(clients).await
}

/// Sends an event and returns whether it passed the rate limit.
async fn is_event_allowed(client: &mut SioClient) -> bool {
    let reply = client
        .emit_and_await_reply("subscribe:news", json!({"topic": "all"}))
        .await;
    if reply["ok"] == false {
        assert_eq!(reply["error"]["code"], "rate_limited", "{reply}");
    }
    reply["ok"] == true
}

#[tokio::test]
async fn event_limit_is_exact_across_nodes_for_slow_sender() {
    let cluster = start_cluster_with_limit(EVENT_LIMIT_CONFIG_KEY, 7).await;
    let mut clients = connect_to_each_node(&cluster, "alice").await;
    let mut passed = 0;
    for turn in 0..12 {
        passed += usize::from(is_event_allowed(&mut clients[turn % 3]).await);
        tokio::time::sleep(COUNTER_SYNC_DELAY).await;
    }
    assert_eq!(passed, 7);
    let mut bob = connect_to_each_node(&cluster, "bob").await;
    assert!(
        is_event_allowed(&mut bob[2]).await,
        "other users must be unaffected"
    );
}

#[tokio::test]
async fn concurrent_burst_overshoots_limit_by_bounded_amount() {
    const EVENTS_PER_MINUTE_LIMIT: usize = 100;
    const EVENT_INTERVAL: Duration = Duration::from_millis(40);
    let cluster = start_cluster_with_limit(EVENT_LIMIT_CONFIG_KEY, EVENTS_PER_MINUTE_LIMIT).await;
    let hammered = connect_to_each_node(&cluster, "alice")
        .await
        .into_iter()
        .map(|mut client| {
            tokio::spawn(async move {
                let (started_at, mut passed) = (Instant::now(), 0);
                let mut ticker = tokio::time::interval(EVENT_INTERVAL);
                while started_at.elapsed() < 110 * EVENT_INTERVAL {
                    ticker.tick().await;
                    passed += usize::from(is_event_allowed(&mut client).await);
                }
                passed
            })
        });
    let mut passed = 0;
    for client in hammered.collect::<Vec<_>>() {
        passed += client.await.expect("client task failed");
    }
    // Three independent nodes would allow 300.
    let bound = EVENTS_PER_MINUTE_LIMIT
        + 3 * (COUNTER_SYNC_DELAY.as_millis() / EVENT_INTERVAL.as_millis()) as usize;
    println!("{passed} events passed; the limit is {EVENTS_PER_MINUTE_LIMIT}, the bound {bound}");
    assert!(
        (EVENTS_PER_MINUTE_LIMIT..=bound).contains(&passed),
        "{passed} events passed; the bound is {bound}"
    );
}

#[tokio::test]
async fn connection_rate_limit_is_cluster_wide() {
    let cluster = start_cluster_with_limit("limits.connections_per_minute_per_ip", 6).await;
    let mut passed = 0;
    for turn in 0..12 {
        passed += usize::from(is_handshake_allowed(&cluster[NODE_NAMES[turn % 3]]).await);
        tokio::time::sleep(COUNTER_SYNC_DELAY).await;
    }
    assert_eq!(passed, 6);
}

async fn is_handshake_allowed(node: &RunningNode) -> bool {
    let target = "/socket.io/?EIO=4&transport=polling";
    let status = RawHttpClient::get(node.public_address(), target)
        .await
        .status;
    assert!(status == 200 || status == 429, "{status}");
    status == 200
}

#[tokio::test]
async fn login_rate_limit_is_cluster_wide() {
    let cluster = start_cluster_with_limit("limits.logins_per_minute_per_user", 4).await;
    let mut statuses = Vec::new();
    for turn in 0..9 {
        let node = &cluster[NODE_NAMES[turn % 3]];
        statuses.push(node.log_in("alice", "wrong").await.status);
        tokio::time::sleep(COUNTER_SYNC_DELAY).await;
    }
    assert_eq!(statuses, [401, 401, 401, 401, 429, 429, 429, 429, 429]);
}

mod subscriptions {
    use super::*;

    const SUBSCRIPTION_LIMIT_CONFIG_KEY: &str = "limits.subscriptions_per_user";

    /// Subscribes to a topic, and returns the error code if that is rejected.
    async fn try_subscribe(client: &mut SioClient, topic: &str) -> Option<String> {
        let params = json!({"topic": topic});
        let reply = client.emit_and_await_reply("subscribe:news", params).await;
        reply["error"]["code"].as_str().map(str::to_owned)
    }

    #[tokio::test]
    async fn subscription_limit_is_cluster_wide_and_freed_on_disconnect() {
        let cluster = start_cluster_with_limit(SUBSCRIPTION_LIMIT_CONFIG_KEY, 3).await;
        let mut clients = connect_to_each_node(&cluster, "alice").await;
        for (at, topic) in ["A", "B", "C"].iter().enumerate() {
            assert_eq!(try_subscribe(&mut clients[at], topic).await, None);
            tokio::time::sleep(COUNTER_SYNC_DELAY).await;
        }
        for client in &mut clients {
            let refused = try_subscribe(client, "D").await;
            assert_eq!(refused.as_deref(), Some("subscription_limit"));
        }
        let first = clients.remove(0);
        first.disconnect().await;
        let [second, third] = &mut clients[..] else {
            panic!("expected two clients")
        };
        tokio::time::sleep(COUNTER_SYNC_DELAY).await;
        assert_eq!(try_subscribe(second, "D").await, None);
        tokio::time::sleep(COUNTER_SYNC_DELAY).await;
        assert!(try_subscribe(third, "E").await.is_some());
    }

    /// Checks that subscription counts are refreshed periodically, so that they stay in force after
    /// a single sync between nodes has expired.
    #[tokio::test]
    async fn subscription_counts_do_not_expire_while_subscribed() {
        let cluster = start_cluster_with_limit(SUBSCRIPTION_LIMIT_CONFIG_KEY, 2).await;
        let mut clients = connect_to_each_node(&cluster, "alice").await;
        assert_eq!(try_subscribe(&mut clients[0], "A").await, None);
        assert_eq!(try_subscribe(&mut clients[1], "B").await, None);
        tokio::time::sleep(Duration::from_secs(35)).await;
        assert!(try_subscribe(&mut clients[1], "C").await.is_some());
    }

    /// Checks that the subscription counts of a dead node expire after half a minute.
    #[tokio::test]
    async fn subscription_counts_of_dead_node_expire() {
        let mut cluster = start_cluster_with_limit(SUBSCRIPTION_LIMIT_CONFIG_KEY, 2).await;
        let mut clients = connect_to_each_node(&cluster, "alice").await;
        assert_eq!(try_subscribe(&mut clients[0], "A").await, None);
        assert_eq!(try_subscribe(&mut clients[1], "B").await, None);
        tokio::time::sleep(COUNTER_SYNC_DELAY).await;
        cluster["a"].force_kill();
        assert!(try_subscribe(&mut clients[1], "C").await.is_some());
        tokio::time::sleep(Duration::from_secs(31)).await;
        assert_eq!(try_subscribe(&mut clients[1], "C").await, None);
        cluster["a"].start_again().await;
    }
}

#[tokio::test]
async fn persisted_counts_are_resynced_after_restart() {
    let mut cluster = start_cluster_with_limit(EVENT_LIMIT_CONFIG_KEY, 5).await;
    let mut clients = connect_to_each_node(&cluster, "alice").await;
    for _ in 0..5 {
        assert!(is_event_allowed(&mut clients[0]).await);
    }
    drop(clients);
    // Stop all nodes, so that the counts survive only on disk.
    for name in NODE_NAMES {
        assert!(cluster[name].terminate_and_wait().await.success());
    }
    for name in NODE_NAMES {
        cluster[name].start_again().await;
    }
    cluster.wait_until_nodes_synced().await;
    cluster.wait_for_rate_limit_owners().await;
    let mut alice = cluster["b"].connect_as_user("alice").await;
    // The first event is counted before the other nodes' counts are known.
    is_event_allowed(&mut alice).await;
    tokio::time::sleep(COUNTER_SYNC_DELAY).await;
    assert!(!is_event_allowed(&mut alice).await);
}
