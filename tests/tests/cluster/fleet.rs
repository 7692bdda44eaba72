//! A test orchestrator. It starts replicas with identical settings, empty disks and new addresses,
//! keeps the seed name up to date, and tells the clients' load balancer which nodes are serving.

use std::fs;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::{Value, json};
use tidings_tests::cluster::new_key;
use tidings_tests::node::API_KEY;
use tidings_tests::{Network, Node, RunningNode, RunningScript, Script};

/// Longest wait for the cluster to settle; many debug builds on few cores are slow.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(90);
/// Longest wait for a node to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(40);

/// Gives the daemon a hosts file of its own: `sh -c SCRIPT HOSTS PROGRAM ARGS…`.
const BIND_HOSTS_SCRIPT: &str = r#"mount --bind "$0" /etc/hosts && exec "$@""#;
/// Runs another program in the daemon's place: `sh -c SCRIPT OTHER PROGRAM ARGS…`.
const SWAP_PROGRAM_SCRIPT: &str = r#"shift && exec "$0" "$@""#;

pub(super) struct Replica {
    pub(super) node: RunningNode,
    netns_index: usize,
}

pub(super) struct Fleet {
    /// Running replicas, oldest first.
    pub(super) replicas: Vec<Replica>,
    clients: Option<RunningScript>,
    next_netns_index: usize,
    key: String,
    dir: tempfile::TempDir,
    network: Network,
}

impl Fleet {
    /// Creates a fleet that can start `capacity` replicas over the whole test.
    pub(super) fn new(capacity: usize) -> Fleet {
        Fleet {
            replicas: Vec::new(),
            clients: None,
            next_netns_index: 0,
            key: new_key(),
            dir: tempfile::tempdir().expect("failed to create a temporary directory"),
            network: Network::of(capacity),
        }
    }

    /// Starts three replicas and waits until they can commit events.
    pub(super) async fn with_three_replicas(capacity: usize) -> Fleet {
        let mut fleet = Fleet::new(capacity);
        fleet.add(3).await;
        fleet.wait_until_settled().await;
        fleet
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    /// Sets the program that replicas run from their next start on.
    pub(super) fn use_program(&self, program: &std::path::Path) {
        let link = self.path("tidings");
        let _ = fs::remove_file(&link);
        std::os::unix::fs::symlink(program, link).expect("failed to create the symlink");
    }

    /// Returns the namespace index and builder for the next replica. Only its name and address are
    /// unique.
    pub(super) fn next_node(&mut self) -> (usize, Node) {
        let netns_index = self.next_netns_index;
        self.next_netns_index += 1;
        let address = self.network.address(netns_index);
        let (hosts, program) = (self.path("hosts"), self.path("tidings"));
        let mut wrapper = vec!["ip", "netns", "exec", self.network.namespace(netns_index)];
        wrapper.extend(["sh", "-c", BIND_HOSTS_SCRIPT, &hosts]);
        if fs::exists(&program).unwrap_or(false) {
            wrapper.extend(["sh", "-c", SWAP_PROGRAM_SCRIPT, &program]);
        }
        let node = Node::in_memory().wrapper(&wrapper);
        let key = node.file("cluster.key", &self.key);
        let node = node
            .config("node.name", format!("replica-{netns_index}"))
            .config("listen.public", format!("{address}:8080"))
            .config("listen.private", format!("{address}:8081"))
            .config("listen.insecure_private", true)
            .config("cluster.listen", format!("{address}:7946"))
            .config("cluster.key", key)
            .config("cluster.seeds", json!(["gateway.test:7946"]))
            .config("cluster.size", 3)
            .config("drain.spread", "500ms")
            .config("drain.deadline", "25s")
            .config("recovery.window", "1h")
            .config("recovery.entries_per_room", 100_000)
            .config("channels.trades.rooms", json!(["trades:{user}"]))
            .config("channels.trades.class", "recoverable");
        (netns_index, node)
    }

    /// Starts `count` new replicas in parallel, and waits until they are ready.
    pub(super) async fn add(&mut self, count: usize) {
        let nodes = (0..count).map(|_| self.next_node()).collect();
        self.start(nodes).await;
    }

    /// Starts the given replicas in parallel, and waits until they are ready.
    pub(super) async fn start(&mut self, nodes: Vec<(usize, Node)>) {
        for mut replica in self.launch(nodes) {
            replica.node.wait_until_listening().await;
            self.replicas.push(replica);
        }
        self.update_balancer().await;
    }

    /// Lists these replicas under the seed name, and starts them without waiting.
    pub(super) fn launch(&self, nodes: Vec<(usize, Node)>) -> Vec<Replica> {
        let running = self.replicas.iter().map(|replica| replica.netns_index);
        let indices = running.chain(nodes.iter().map(|(netns_index, _)| *netns_index));
        let line = |netns_index| format!("{} gateway.test\n", self.network.address(netns_index));
        fs::write(self.path("hosts"), indices.map(line).collect::<String>())
            .expect("failed to write the hosts file");
        let launched = nodes.into_iter().map(|(netns_index, node)| {
            let node = node.launch();
            Replica { node, netns_index }
        });
        launched.collect()
    }

    /// Cuts the network between these not yet started replicas and the running ones.
    pub(super) fn cut_off_from_replicas(&self, nodes: &[(usize, Node)]) {
        for (netns_index, _) in nodes {
            for replica in &self.replicas {
                self.network.cut(*netns_index, replica.netns_index);
            }
        }
    }

    /// Sends SIGTERM to these replicas at once. Each must exit with 0.
    pub(super) async fn terminate(&mut self, range: std::ops::Range<usize>) -> Vec<Replica> {
        let mut stopped: Vec<Replica> = self.replicas.drain(range).collect();
        stopped.iter().for_each(|it| it.node.signal_term());
        self.update_balancer().await;
        for Replica { node, .. } in &mut stopped {
            let status = node.wait_for_exit(STOP_TIMEOUT).await;
            assert!(status.success(), "{status}:\n{}", node.log());
        }
        stopped
    }

    /// Kills the oldest replica.
    pub(super) async fn kill_oldest(&mut self) {
        self.replicas.remove(0).node.kill9();
        self.update_balancer().await;
    }

    /// Cuts the oldest replicas off from the others. Clients and backends still reach all.
    pub(super) async fn partition(&self, count: usize) {
        let (minority, majority) = self.replicas.split_at(count);
        for one in minority {
            for other in majority {
                self.network.cut(one.netns_index, other.netns_index);
            }
        }
        self.wait_until("the minority accepts events", async |fleet| {
            let views = join_all(fleet.replicas[..count].iter().map(|it| it.node.slots())).await;
            let sum = |key: &str| -> f64 {
                let metrics = views.iter().map(|view| view["figures"][key].as_f64());
                metrics.flatten().sum()
            };
            let has_lost_quorum = sum("underCopiedSlots") == 256.0;
            has_lost_quorum && (fleet.clients.is_none() || sum("unconfirmedRooms") >= 5.0)
        })
        .await;
    }

    pub(super) fn heal(&self) {
        self.network.heal();
    }

    /// Waits until the roster consists of exactly the running replicas, and every slot has two
    /// copies on them.
    pub(super) async fn wait_until_settled(&self) {
        self.wait_until("the cluster is settled", async |fleet| {
            let views = fleet.views().await;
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
            is_fully_replicated(&fleet.views().await)
        })
        .await;
    }

    async fn views(&self) -> Vec<Value> {
        join_all(self.replicas.iter().map(|it| it.node.slots())).await
    }

    async fn wait_until(&self, what: &str, condition: impl AsyncFn(&Fleet) -> bool) {
        let started_at = Instant::now();
        while !condition(self).await {
            if started_at.elapsed() > SETTLE_TIMEOUT {
                let mut views = self.views().await;
                views
                    .iter_mut()
                    .for_each(|view| view["slots"] = Value::Null);
                let log = self.replicas[0].node.log();
                panic!("timed out after {SETTLE_TIMEOUT:?} waiting for: {what}: {views:#?}\n{log}");
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    fn urls(&self) -> Vec<String> {
        let nodes = self.replicas.iter().map(|replica| &replica.node);
        let pair = |node: &RunningNode| format!("{},{}", node.public_url(), node.private_url());
        nodes.map(pair).collect()
    }

    async fn update_balancer(&mut self) {
        let line = format!("NODES {}", self.urls().join(" "));
        if let Some(clients) = &mut self.clients {
            clients.send_line(&line).await;
        }
    }

    /// Starts `tests/clients/elastic.mjs`, and waits until events flow.
    pub(super) async fn start_clients(&mut self, count: usize) {
        let script = Script::node("elastic.mjs")
            .env("TIDINGS_API_KEY", API_KEY)
            .deadline(Duration::from_secs(3600))
            .arg(count.to_string());
        let mut script = script.args(self.urls().iter().map(String::as_str)).start();
        script.wait_for_line("SUBSCRIBED").await;
        self.clients = Some(script);
    }

    /// Stops the clients, asserts the delivery invariants, and returns the clients' statistics.
    pub(super) async fn audit(&mut self) -> Value {
        let mut clients = self.clients.take().expect("clients were not started");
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

impl Drop for Fleet {
    /// Drains all replicas in parallel, so that none hands its slots over to another.
    fn drop(&mut self) {
        self.replicas
            .iter()
            .for_each(|it| it.node.signal_term_if_running());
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
