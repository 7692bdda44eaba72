//! A test orchestrator. It starts replicas with identical settings, empty disks and new addresses,
//! keeps the seed name up to date, and tells the clients' load balancer which nodes are serving.

use std::fs;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::{Value, json};
use tidings_tests::cluster::generate_cluster_key;
use tidings_tests::node::API_KEY;
use tidings_tests::{ClientScript, NodeBuilder, RunningNode, RunningScript, VirtualNetwork};

/// Longest wait for the cluster to settle; many debug builds on few cores are slow.
const CLUSTER_SETTLE_TIMEOUT: Duration = Duration::from_secs(90);
/// Longest wait for a node to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(40);

/// Shell script that gives the daemon its own `/etc/hosts`. Usage:
/// `sh -c SCRIPT HOSTS PROGRAM ARGS…`.
const MOUNT_HOSTS_FILE_SCRIPT: &str = r#"mount --bind "$0" /etc/hosts && exec "$@""#;
/// Shell script that runs the binary `OTHER` instead of the daemon. Usage:
/// `sh -c SCRIPT OTHER PROGRAM ARGS…`.
const RUN_OTHER_BINARY_SCRIPT: &str = r#"shift && exec "$0" "$@""#;

pub(super) struct Replica {
    pub(super) node: RunningNode,
    netns_index: usize,
}

pub(super) struct ReplicaFleet {
    /// Running replicas, oldest first.
    pub(super) replicas: Vec<Replica>,
    client_script: Option<RunningScript>,
    next_netns_index: usize,
    cluster_key: String,
    dir: tempfile::TempDir,
    network: VirtualNetwork,
}

impl ReplicaFleet {
    /// Creates a fleet that can start `capacity` replicas over the whole test.
    pub(super) fn new(capacity: usize) -> ReplicaFleet {
        tidings_tests::reserve_nodes(capacity);
        ReplicaFleet {
            replicas: Vec::new(),
            client_script: None,
            next_netns_index: 0,
            cluster_key: generate_cluster_key(),
            dir: tempfile::tempdir().expect("failed to create a temporary directory"),
            network: VirtualNetwork::with_namespaces(capacity),
        }
    }

    /// Starts three replicas and waits until they can commit events.
    pub(super) async fn start_with_three_replicas(capacity: usize) -> ReplicaFleet {
        let mut fleet = ReplicaFleet::new(capacity);
        fleet.add_replicas(3).await;
        fleet.wait_until_settled().await;
        fleet
    }

    fn temp_file_path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    /// Sets the program that replicas run from their next start on.
    pub(super) fn set_daemon_binary(&self, program: &std::path::Path) {
        let link = self.temp_file_path("tidings");
        let _ = fs::remove_file(&link);
        std::os::unix::fs::symlink(program, link).expect("failed to create the symlink");
    }

    /// Returns the namespace index and builder for the next replica. Only its name and address are
    /// unique.
    pub(super) fn next_replica_builder(&mut self) -> (usize, NodeBuilder) {
        let netns_index = self.next_netns_index;
        self.next_netns_index += 1;
        let address = self.network.namespace_address(netns_index);
        let (hosts, program) = (self.temp_file_path("hosts"), self.temp_file_path("tidings"));
        let mut wrapper = vec![
            "ip",
            "netns",
            "exec",
            self.network.namespace_name(netns_index),
        ];
        wrapper.extend(["sh", "-c", MOUNT_HOSTS_FILE_SCRIPT, &hosts]);
        if fs::exists(&program).unwrap_or(false) {
            wrapper.extend(["sh", "-c", RUN_OTHER_BINARY_SCRIPT, &program]);
        }
        let node = NodeBuilder::on_tmpfs().wrapper_command(&wrapper);
        let key = node.write_file("cluster.key", &self.cluster_key);
        let node = node
            .with_setting("node.name", format!("replica-{netns_index}"))
            .with_setting("listen.public", format!("{address}:8080"))
            .with_setting("listen.private", format!("{address}:8081"))
            .with_setting("listen.insecure_private", true)
            .with_setting("cluster.listen", format!("{address}:7946"))
            .with_setting("cluster.key", key)
            .with_setting("cluster.seeds", json!(["gateway.test:7946"]))
            .with_setting("cluster.size", 3)
            .with_setting("drain.spread", "500ms")
            .with_setting("drain.deadline", "25s")
            .with_setting("recovery.window", "1h")
            .with_setting("recovery.entries_per_room", 100_000)
            .with_setting("channels.trades.rooms", json!(["trades:{user}"]))
            .with_setting("channels.trades.class", "recoverable");
        (netns_index, node)
    }

    /// Starts `count` new replicas in parallel, and waits until they are ready.
    pub(super) async fn add_replicas(&mut self, count: usize) {
        let nodes = (0..count).map(|_| self.next_replica_builder()).collect();
        self.start_replicas(nodes).await;
    }

    /// Starts the given replicas in parallel, and waits until they are ready.
    pub(super) async fn start_replicas(&mut self, nodes: Vec<(usize, NodeBuilder)>) {
        for mut replica in self.start_replicas_without_waiting(nodes) {
            replica.node.wait_until_listening().await;
            self.replicas.push(replica);
        }
        self.update_load_balancer().await;
    }

    /// Adds the addresses of `nodes` to the seed host name, and starts them without waiting until
    /// they listen.
    pub(super) fn start_replicas_without_waiting(
        &self,
        nodes: Vec<(usize, NodeBuilder)>,
    ) -> Vec<Replica> {
        let running = self.replicas.iter().map(|replica| replica.netns_index);
        let indices = running.chain(nodes.iter().map(|(netns_index, _)| *netns_index));
        let line = |netns_index| {
            format!(
                "{} gateway.test\n",
                self.network.namespace_address(netns_index)
            )
        };
        fs::write(
            self.temp_file_path("hosts"),
            indices.map(line).collect::<String>(),
        )
        .expect("failed to write the hosts file");
        let launched = nodes.into_iter().map(|(netns_index, node)| {
            let node = node.start_without_waiting();
            Replica { node, netns_index }
        });
        launched.collect()
    }

    /// Cuts the network between these not yet started replicas and the running ones.
    pub(super) fn isolate_from_running_replicas(&self, nodes: &[(usize, NodeBuilder)]) {
        for (netns_index, _) in nodes {
            for replica in &self.replicas {
                self.network.cut_link(*netns_index, replica.netns_index);
            }
        }
    }

    /// Sends SIGTERM to these replicas at once. Each must exit with 0.
    pub(super) async fn terminate_replicas(
        &mut self,
        range: std::ops::Range<usize>,
    ) -> Vec<Replica> {
        let mut stopped: Vec<Replica> = self.replicas.drain(range).collect();
        stopped.iter().for_each(|it| it.node.send_sigterm());
        self.update_load_balancer().await;
        for Replica { node, .. } in &mut stopped {
            let status = node.wait_for_exit(STOP_TIMEOUT).await;
            assert!(status.success(), "{status}:\n{}", node.log_output());
        }
        stopped
    }

    /// Kills the oldest replica.
    pub(super) async fn kill_oldest_replica(&mut self) {
        self.replicas.remove(0).node.force_kill();
        self.update_load_balancer().await;
    }

    /// Cuts the oldest replicas off from the others. Clients and backends still reach all.
    pub(super) async fn partition_oldest_replicas(&self, count: usize) {
        let (minority, majority) = self.replicas.split_at(count);
        for one in minority {
            for other in majority {
                self.network.cut_link(one.netns_index, other.netns_index);
            }
        }
        self.wait_until("the minority accepts events", async |fleet| {
            let views = join_all(
                fleet.replicas[..count]
                    .iter()
                    .map(|it| it.node.slot_ownership()),
            )
            .await;
            let sum = |key: &str| -> f64 {
                let metrics = views.iter().map(|view| view["figures"][key].as_f64());
                metrics.flatten().sum()
            };
            let has_lost_quorum = sum("underCopiedSlots") == 256.0;
            has_lost_quorum && (fleet.client_script.is_none() || sum("unconfirmedRooms") >= 5.0)
        })
        .await;
    }

    pub(super) fn heal_network(&self) {
        self.network.clear_faults();
    }

    /// Waits until the roster consists of exactly the running replicas, and every slot has two
    /// copies on them.
    pub(super) async fn wait_until_settled(&self) {
        self.wait_until("the cluster is settled", async |fleet| {
            let views = fleet.fetch_slot_status_per_node().await;
            let is_complete = |view: &Value| {
                let counted = view["counted"].as_array().expect("a list");
                counted.len() == views.len() && counted.iter().all(|node| node["ready"] == true)
            };
            views.iter().all(is_complete) && is_fully_replicated(&views)
        })
        .await;
    }

    /// Waits until every slot has two copies on running replicas, so that another failure is
    /// tolerated.
    pub(super) async fn wait_until_replicated(&self) {
        self.wait_until("all slots have two copies", async |fleet| {
            is_fully_replicated(&fleet.fetch_slot_status_per_node().await)
        })
        .await;
    }

    async fn fetch_slot_status_per_node(&self) -> Vec<Value> {
        join_all(self.replicas.iter().map(|it| it.node.slot_ownership())).await
    }

    async fn wait_until(&self, what: &str, condition: impl AsyncFn(&ReplicaFleet) -> bool) {
        let started_at = Instant::now();
        while !condition(self).await {
            if started_at.elapsed() > CLUSTER_SETTLE_TIMEOUT {
                let mut views = self.fetch_slot_status_per_node().await;
                views
                    .iter_mut()
                    .for_each(|view| view["slots"] = Value::Null);
                let log = self.replicas[0].node.log_output();
                panic!(
                    "timed out after {CLUSTER_SETTLE_TIMEOUT:?} waiting for: {what}: {views:#?}\n{log}"
                );
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    fn public_and_private_urls(&self) -> Vec<String> {
        let nodes = self.replicas.iter().map(|replica| &replica.node);
        let pair = |node: &RunningNode| format!("{},{}", node.public_url(), node.private_url());
        nodes.map(pair).collect()
    }

    async fn update_load_balancer(&mut self) {
        let line = format!("NODES {}", self.public_and_private_urls().join(" "));
        if let Some(clients) = &mut self.client_script {
            clients.send_line(&line).await;
        }
    }

    /// Starts `tests/clients/elastic.mjs`, and waits until events flow.
    pub(super) async fn start_clients(&mut self, count: usize) {
        let script = ClientScript::javascript("elastic.mjs")
            .env("TIDINGS_API_KEY", API_KEY)
            .run_timeout(Duration::from_secs(3600))
            .arg(count.to_string());
        let mut script = script
            .args(self.public_and_private_urls().iter().map(String::as_str))
            .start();
        script.wait_for_line("SUBSCRIBED").await;
        self.client_script = Some(script);
    }

    /// Stops the clients, asserts the delivery invariants, and returns the clients' statistics.
    pub(super) async fn stop_clients_and_verify_delivery(&mut self) -> Value {
        let mut clients = self.client_script.take().expect("clients were not started");
        clients.send_line("END").await;
        let result: Value =
            serde_json::from_str(&clients.wait_for_line("RESULT").await).expect("JSON");
        eprintln!("{result}");
        clients.wait_for_success().await;
        for counter in [
            "loggedOut",
            "keptLost",
            "lostSilently",
            "repeated",
            "reordered",
        ] {
            assert_eq!(result[counter], 0, "{counter}: {result}");
        }
        assert_eq!(result["isSettled"], true, "{result}");
        assert!(result["recovered"].as_u64() > Some(0), "{result}");
        result
    }
}

impl Drop for ReplicaFleet {
    /// Drains all replicas in parallel, so that none hands its slots over to another.
    fn drop(&mut self) {
        self.replicas
            .iter()
            .for_each(|it| it.node.send_sigterm_if_running());
    }
}

/// Returns whether the slot views, one per running node, show every slot fully replicated on those
/// nodes.
fn is_fully_replicated(views: &[Value]) -> bool {
    let is_running = |id: &Value| views.iter().any(|view| view["node"] == *id);
    let owned = views.iter().flat_map(|view| {
        let slots = view["slots"].as_array().expect("a list").iter();
        slots.map(|slot| &slot["owned"]).filter(|it| !it.is_null())
    });
    let is_safe = |owned: &Value| {
        let copies = owned["copies"].as_array().expect("a list");
        owned["kept"] == true && copies.len() == 2 && copies.iter().all(is_running)
    };
    let is_idle = |view: &Value| {
        let metrics = &view["figures"];
        let is_zero = |key: &str| metrics[key].as_f64().unwrap_or(0.0) == 0.0;
        ["underCopiedSlots", "openingSlots", "unconfirmedRooms"]
            .into_iter()
            .all(is_zero)
            && !is_zero("ownedSlots")
    };
    owned.clone().count() == 256 && owned.clone().all(is_safe) && views.iter().all(is_idle)
}
