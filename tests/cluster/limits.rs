//! Tests that limits apply cluster-wide, and overshoot by no more than what arrives within one
//! counter sync.

use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;
use tidings_tests::{
    ClusterBuilder, RawHttpClient, RunningCluster, RunningNode, SioClient, check_latency,
    eventually, eventually_within,
};
use tokio::time::MissedTickBehavior;

const EVENT_LIMIT_CONFIG_KEY: &str = "limits.events_per_minute_per_user";

/// Time until all nodes know one node's count. There are three steps of at most 100 ms each: the
/// node's report, the cluster's forwarding, and the key owner's update. Doubled for a busy machine.
const MAX_COUNTER_SYNC_DELAY: Duration = Duration::from_millis(600);

const NODE_NAMES: [&str; 3] = ["a", "b", "c"];

/// Starts three nodes with the setting `key` set to `limit`.
async fn start_cluster_with_limit(key: &str, limit: usize) -> RunningCluster {
    let cluster = ClusterBuilder::with_nodes(NODE_NAMES)
        .with_config_value(key, limit)
        .with_config_value("log.level", "info,tidings_dataplane::limits=trace")
        .start()
        .await;
    cluster.wait_for_rate_limit_owners().await;
    cluster
}

/// Waits until `node` knows that the other nodes have counted `count` for the only key of a `kind`
/// of limit, which is the key's first letter.
async fn wait_for_remote_count(node: &RunningNode, kind: char, count: usize) {
    let field = format!("kind={kind} ");
    let latest_count = || {
        let log = node.log_output();
        let line = log.lines().rfind(|line| line.contains(&field))?;
        line.rsplit_once("count=")?.1.parse().ok()
    };
    let what = format!("the other nodes' count of kind {kind} is {count}");
    eventually(&what, async || latest_count().unwrap_or(0) == count).await;
}

/// Makes attempts on each node in turn, and returns which ones passed. An attempt waits until its
/// node knows of those that passed before.
async fn attempt_on_nodes_in_turn(
    cluster: &RunningCluster,
    kind: char,
    mut attempt: impl AsyncFnMut(usize) -> bool,
) -> Vec<bool> {
    let (mut results, mut counts) = (Vec::new(), [0; NODE_NAMES.len()]);
    for index in (0..NODE_NAMES.len()).cycle().take(12) {
        // A node is told only of the keys that it counts itself.
        if counts[index] > 0 {
            let remote_count = counts.iter().sum::<usize>() - counts[index];
            wait_for_remote_count(&cluster[NODE_NAMES[index]], kind, remote_count).await;
        }
        let has_passed = attempt(index).await;
        counts[index] += usize::from(has_passed);
        results.push(has_passed);
    }
    results
}

fn assert_only_first_attempts_passed(results: &[bool], limit: usize) {
    let expected: Vec<_> = (0..results.len()).map(|turn| turn < limit).collect();
    assert_eq!(results, expected);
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
    let send_event = async |node: usize| is_event_allowed(&mut clients[node]).await;
    let results = attempt_on_nodes_in_turn(&cluster, 'e', send_event).await;
    assert_only_first_attempts_passed(&results, 7);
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
                let mut passed = 0;
                let mut ticker = tokio::time::interval(EVENT_INTERVAL);
                ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
                for _ in 0..EVENTS_PER_MINUTE_LIMIT {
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
    assert!(
        (EVENTS_PER_MINUTE_LIMIT..3 * EVENTS_PER_MINUTE_LIMIT).contains(&passed),
        "{passed} events passed"
    );
    let overshoot_per_node = (passed - EVENTS_PER_MINUTE_LIMIT) as u32 / 3;
    check_latency(overshoot_per_node * EVENT_INTERVAL, MAX_COUNTER_SYNC_DELAY);
}

#[tokio::test]
async fn connection_rate_limit_is_cluster_wide() {
    let cluster = start_cluster_with_limit("limits.connections_per_minute_per_ip", 6).await;
    let connect = async |node: usize| is_handshake_allowed(&cluster[NODE_NAMES[node]]).await;
    let results = attempt_on_nodes_in_turn(&cluster, 'h', connect).await;
    assert_only_first_attempts_passed(&results, 6);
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
    let log_in = async |node: usize| {
        let response = cluster[NODE_NAMES[node]].log_in("alice", "wrong").await;
        assert!([401, 429].contains(&response.status), "{response:?}");
        response.status == 401
    };
    let results = attempt_on_nodes_in_turn(&cluster, 'u', log_in).await;
    assert_only_first_attempts_passed(&results, 4);
    for name in NODE_NAMES {
        let log = cluster[name].log_output();
        assert!(!log.contains("alice"), "the login name is logged:\n{log}");
    }
}

mod subscriptions {
    use tokio::sync::Mutex;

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
        }
        for (name, client) in NODE_NAMES.into_iter().zip(&mut clients) {
            wait_for_remote_count(&cluster[name], 's', 2).await;
            let refused = try_subscribe(client, "D").await;
            assert_eq!(refused.as_deref(), Some("subscription_limit"));
        }
        let first = clients.remove(0);
        first.disconnect().await;
        let [second, third] = &mut clients[..] else {
            panic!("expected two clients")
        };
        wait_for_remote_count(&cluster["b"], 's', 1).await;
        wait_for_remote_count(&cluster["c"], 's', 1).await;
        assert_eq!(try_subscribe(second, "D").await, None);
        wait_for_remote_count(&cluster["c"], 's', 2).await;
        assert!(try_subscribe(third, "E").await.is_some());
    }

    #[tokio::test]
    async fn rooms_of_a_socket_on_another_node_count_once() {
        let cluster = start_cluster_with_limit(SUBSCRIPTION_LIMIT_CONFIG_KEY, 4).await;
        let mut clients = connect_to_each_node(&cluster, "alice").await;
        for (index, client) in clients.iter_mut().enumerate() {
            for topic in ["A", "B", "C"] {
                assert_eq!(try_subscribe(client, topic).await, None);
                wait_for_remote_count(&cluster[NODE_NAMES[index]], 's', 3 * index).await;
            }
        }
        assert_eq!(try_subscribe(&mut clients[2], "D").await, None);
        let refused = try_subscribe(&mut clients[1], "E").await;
        assert_eq!(refused.as_deref(), Some("subscription_limit"));
        assert_eq!(try_subscribe(&mut clients[1], "D").await, None);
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
        wait_for_remote_count(&cluster["b"], 's', 1).await;
        cluster["a"].force_kill();
        assert!(try_subscribe(&mut clients[1], "C").await.is_some());
        let client = Mutex::new(&mut clients[1]);
        eventually_within(Duration::from_secs(60), "the counts expire", async || {
            // Slow enough to stay below the limit of events.
            tokio::time::sleep(Duration::from_secs(1)).await;
            try_subscribe(*client.lock().await, "C").await.is_none()
        })
        .await;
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
    cluster.start_again(&NODE_NAMES).await;
    cluster.wait_until_nodes_synced().await;
    cluster.wait_for_rate_limit_owners().await;
    let mut alice = cluster["b"].connect_as_user("alice").await;
    // The first event is counted before the other nodes' counts are known.
    is_event_allowed(&mut alice).await;
    wait_for_remote_count(&cluster["b"], 'e', 5).await;
    assert!(!is_event_allowed(&mut alice).await);
}
