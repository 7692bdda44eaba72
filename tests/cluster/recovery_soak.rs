//! Recovery soak tests. Many unmodified JavaScript clients lose their connections and reconnect to
//! any node, while nodes are killed, frozen, restarted and partitioned. Each client must receive
//! every trade once and in order, or be told that recovery failed. `tests/clients/nothing-lost.mjs`
//! does the counting.
//!
//! Each scenario has a short and a long workload. `tests/run` has only the short ones with a failure
//! in a cluster.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tidings_tests::node::API_KEY;
use tidings_tests::{
    ClientScript, ClusterBuilder, RunningCluster, RunningScript, VirtualNetwork, cases,
};
use tokio::time::sleep;

/// Client load and fault timing of a scenario.
struct Workload {
    client_count: u32,
    /// Trades per second, over all users.
    trades_per_second: u32,
    /// Average time between forced disconnects of one client; 0 disables them.
    disconnect_interval_secs: u32,
    /// Delay before each reconnection attempt.
    reconnect_delay_secs: f32,
    /// Total duration of the scenario.
    duration: Duration,
    /// Time between faults, or the duration of a single fault.
    fault_interval: Duration,
}

/// A few clients with frequent disconnects.
const SHORT_WORKLOAD: Workload = Workload {
    client_count: 36,
    trades_per_second: 40,
    disconnect_interval_secs: 5,
    reconnect_delay_secs: 1.0,
    duration: Duration::from_secs(20),
    fault_interval: Duration::from_secs(8),
};

/// Returns the full-size workload. `TIDINGS_SOAK_SECONDS` overrides its duration.
fn long_workload() -> Workload {
    let duration_secs =
        std::env::var("TIDINGS_SOAK_SECONDS").map(|it| it.parse().expect("seconds"));
    Workload {
        client_count: 500,
        trades_per_second: 100,
        disconnect_interval_secs: 15,
        reconnect_delay_secs: 2.0,
        duration: Duration::from_secs(duration_secs.unwrap_or(300)),
        fault_interval: Duration::from_secs(30),
    }
}

/// Client script arguments that require every recovery to succeed, as it must with only one failure
/// at a time.
const REQUIRE_RECOVERY_SCRIPT_ARGS: &[&str] = &["--strict"];

impl Workload {
    /// Starts the clients and waits until trades flow.
    async fn start_clients(&self, cluster: &RunningCluster, more: &[&str]) -> RunningScript {
        let mut script = ClientScript::javascript("nothing-lost.mjs")
            .env("TIDINGS_API_KEY", API_KEY)
            .run_timeout(self.duration + Duration::from_secs(180));
        for name in cluster.node_names() {
            let node = &cluster[name];
            script = script.arg(format!("{},{}", node.public_url(), node.private_url()));
        }
        let options = [
            ("--clients", self.client_count.to_string()),
            ("--rate", self.trades_per_second.to_string()),
            ("--cut", self.disconnect_interval_secs.to_string()),
            ("--offline", self.reconnect_delay_secs.to_string()),
        ];
        for (name, value) in &options {
            script = script.args([name, value.as_str()]);
        }
        let mut script = script.args(more.iter().copied()).start();
        script.wait_for_line("SUBSCRIBED").await;
        script
    }
}

/// Stops the clients, asserts that no event was duplicated, reordered or silently lost, and returns
/// their statistics.
async fn stop_clients_and_verify_delivery(mut script: RunningScript, label: &str) -> Value {
    script.send_line("end").await;
    let stats = script.wait_for_line("FIGURES").await;
    eprintln!("{label}: {stats}");
    script.wait_for_success().await;
    let stats: Value = serde_json::from_str(&stats).expect("a line of JSON");
    for counter in ["repeated", "outOfOrder", "silentlyMissed"] {
        assert_eq!(stats[counter], 0, "{stats}");
    }
    assert!(stats["delivered"].as_u64() > Some(0), "{stats}");
    stats
}

/// Asserts that every recovery succeeded, no event was missed, and over 90 % of events were
/// committed.
fn assert_all_delivered(stats: &Value) {
    let count = |key: &str| stats[key].as_u64().expect("a number");
    assert!(count("unkept") * 10 < count("emitted"), "{stats}");
    for counter in ["toldFalse", "unkeptMissed", "missedWhereToldFalse"] {
        assert_eq!(stats[counter], 0, "{stats}");
    }
    assert!(stats["recoveries"].as_u64() > Some(0), "{stats}");
}

async fn start_with_trades_channel(cluster: ClusterBuilder) -> RunningCluster {
    let cluster = cluster
        .with_config_value("channels.trades.rooms", json!(["trades:{user}"]))
        .with_config_value("channels.trades.class", "recoverable")
        .with_config_value("drain.spread", "500ms")
        .start()
        .await;
    cluster.wait_for_slot_owners(&cluster.node_names()).await;
    cluster
}

async fn start_three_nodes() -> RunningCluster {
    start_with_trades_channel(ClusterBuilder::with_nodes(["a", "b", "c"])).await
}

mod client_disconnects {
    use super::*;

    cases! {
        #[ignore = "a soak test; tests/run --long runs it"]
        reconnecting_clients_miss_no_events: run_scenario(SHORT_WORKLOAD),
        #[ignore = "five minutes; tests/run --long runs it"]
        reconnecting_clients_miss_no_events_long: run_scenario(long_workload()),
    }

    async fn run_scenario(workload: Workload) {
        let cluster = start_three_nodes().await;
        let mut script = workload
            .start_clients(&cluster, REQUIRE_RECOVERY_SCRIPT_ARGS)
            .await;
        script.await_or_fail_on_exit(sleep(workload.duration)).await;
        assert_all_delivered(&stop_clients_and_verify_delivery(script, "cut off").await);
    }
}

mod node_crashes {
    use super::*;

    cases! {
        node_crashes_lose_no_events: run_scenario(start_three_nodes().await, SHORT_WORKLOAD),
        #[ignore = "five minutes; tests/run --long runs it"]
        node_crashes_lose_no_events_long: run_scenario(start_three_nodes().await, long_workload()),
        #[ignore = "a soak test; tests/run --long runs it"]
        single_node_crash_loses_no_events: run_scenario(start_with_trades_channel(ClusterBuilder::with_nodes(["a"])).await, SHORT_WORKLOAD),
    }

    /// Kills the nodes in turn, each after the previous one's slots are fully replicated again.
    async fn run_scenario(mut cluster: RunningCluster, workload: Workload) {
        let mut script = workload
            .start_clients(&cluster, REQUIRE_RECOVERY_SCRIPT_ARGS)
            .await;
        let faults = async {
            let (started_at, names) = (Instant::now(), cluster.node_names());
            for name in names.iter().cycle() {
                let killed = Instant::now();
                cluster[name].force_kill();
                sleep(workload.fault_interval / 4).await;
                cluster[name].start_again().await;
                let copied = cluster.wait_for_slot_owners(&names).await;
                eprintln!("{name} was killed; replicated {copied:?} after its restart");
                sleep(workload.fault_interval.saturating_sub(killed.elapsed())).await;
                if started_at.elapsed() > workload.duration {
                    break;
                }
            }
        };
        script.await_or_fail_on_exit(faults).await;
        assert_all_delivered(&stop_clients_and_verify_delivery(script, "killed").await);
    }
}

mod rolling_restart {
    use super::*;

    cases! {
        #[ignore = "a soak test; tests/run --long runs it"]
        rolling_restart_loses_no_events: run_scenario(SHORT_WORKLOAD),
        #[ignore = "minutes; tests/run --long runs it"]
        rolling_restart_loses_no_events_long: run_scenario(long_workload()),
    }

    async fn run_scenario(workload: Workload) {
        let mut cluster = start_three_nodes().await;
        let mut script = workload
            .start_clients(&cluster, REQUIRE_RECOVERY_SCRIPT_ARGS)
            .await;
        let faults = async {
            let names = cluster.node_names();
            for name in &names {
                cluster[name].restart().await;
                let copied = cluster.wait_for_slot_owners(&names).await;
                eprintln!("{name} was restarted; replicated {copied:?} later");
                sleep(workload.fault_interval / 8).await;
            }
        };
        script.await_or_fail_on_exit(faults).await;
        assert_all_delivered(&stop_clients_and_verify_delivery(script, "restarted").await);
    }
}

mod partition {
    use super::*;

    #[tokio::test]
    async fn partition_causes_no_undetected_event_loss() {
        run_scenario(SHORT_WORKLOAD).await;
    }

    #[tokio::test]
    #[ignore = "minutes; tests/run --long runs it"]
    async fn partition_causes_no_undetected_event_loss_long() {
        let fault_interval = Duration::from_secs(60);
        run_scenario(Workload {
            fault_interval,
            ..long_workload()
        })
        .await;
    }

    /// Isolates one node for a while. Both sides of the partition keep serving, and clients move
    /// between them.
    async fn run_scenario(workload: Workload) {
        let network = VirtualNetwork::with_namespaces(3);
        let cluster = start_with_trades_channel(
            ClusterBuilder::with_nodes(["a", "b", "c"]).in_network_namespaces(&network),
        )
        .await;
        let mut script = workload.start_clients(&cluster, &[]).await;
        let faults = async {
            sleep(workload.fault_interval / 4).await;
            network.isolate_namespace(2);
            sleep(workload.fault_interval).await;
            network.clear_faults();
            let healed = cluster.wait_until_nodes_synced().await;
            let copied = cluster.wait_for_slot_owners(&cluster.node_names()).await;
            eprintln!("in sync {healed:?} after healing, replicated {copied:?} later");
            sleep(workload.fault_interval / 4).await;
        };
        script.await_or_fail_on_exit(faults).await;
        let stats = stop_clients_and_verify_delivery(script, "parted").await;
        assert!(stats["recoveries"].as_u64() > Some(0), "{stats}");
    }
}

mod frozen_owner {
    use super::*;

    cases! {
        frozen_owner_loses_no_events: run_scenario(SHORT_WORKLOAD),
        #[ignore = "a minute; tests/run --long runs it"]
        frozen_owner_loses_no_events_long: run_scenario(long_workload()),
    }

    async fn run_scenario(workload: Workload) {
        let cluster = start_three_nodes().await;
        let more = [REQUIRE_RECOVERY_SCRIPT_ARGS, &["--timeout", "3"]].concat();
        let mut script = workload.start_clients(&cluster, &more).await;
        let faults = async {
            sleep(workload.fault_interval / 4).await;
            // Each node owns a third of all slots.
            cluster["a"].suspend();
            sleep(workload.fault_interval).await;
            cluster["a"].resume();
            let healed = cluster.wait_until_nodes_synced().await;
            let copied = cluster.wait_for_slot_owners(&cluster.node_names()).await;
            eprintln!("in sync {healed:?} after resuming, replicated {copied:?} later");
            sleep(workload.fault_interval / 4).await;
        };
        script.await_or_fail_on_exit(faults).await;
        assert_all_delivered(&stop_clients_and_verify_delivery(script, "stopped").await);
    }
}

mod reconnect_storm {
    use super::*;

    cases! {
        all_clients_of_killed_node_recover: run_scenario(200),
        #[ignore = "a minute; tests/run --long runs it"]
        thousands_of_clients_of_killed_node_recover: run_scenario(3000),
    }

    async fn run_scenario(client_count: u32) {
        tidings_tests::reserve_cores(2);
        let mut cluster = start_three_nodes().await;
        let workload = Workload {
            client_count,
            disconnect_interval_secs: 0,
            reconnect_delay_secs: 0.2,
            ..SHORT_WORKLOAD
        };
        let more = [
            REQUIRE_RECOVERY_SCRIPT_ARGS,
            &["--together", "--transports", "websocket"],
        ]
        .concat();
        let mut script = workload.start_clients(&cluster, &more).await;
        let faults = async {
            sleep(workload.fault_interval / 4).await;
            cluster["a"].force_kill();
            sleep(workload.fault_interval).await;
        };
        script.await_or_fail_on_exit(faults).await;
        let stats = stop_clients_and_verify_delivery(script, "all at once").await;
        assert_all_delivered(&stats);
        assert_eq!(stats["recoveries"], client_count, "{stats}");
    }
}
