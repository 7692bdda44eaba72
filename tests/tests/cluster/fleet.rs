//! An orchestrator for tests: it starts replicas with identical settings, empty disks and new
//! addresses, keeps a seed name up to date, and tells the clients' balancer which nodes serve.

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
const WITH_HOSTS: &str = r#"mount --bind "$0" /etc/hosts && exec "$@""#;
/// Runs another program in the daemon's place: `sh -c SCRIPT OTHER PROGRAM ARGS…`.
const WITH_PROGRAM: &str = r#"shift && exec "$0" "$@""#;

pub(super) struct Replica {
    pub(super) node: RunningNode,
    place: usize,
}

pub(super) struct Fleet {
    /// From the oldest to the newest.
    pub(super) replicas: Vec<Replica>,
    clients: Option<RunningScript>,
    next_place: usize,
    key: String,
    home: tempfile::TempDir,
    network: Network,
}

impl Fleet {
    /// Prepares for `capacity` replicas over the whole test.
    pub(super) fn new(capacity: usize) -> Fleet {
        Fleet {
            replicas: Vec::new(),
            clients: None,
            next_place: 0,
            key: new_key(),
            home: tempfile::tempdir().expect("a temporary directory can be made"),
            network: Network::of(capacity),
        }
    }

    /// Starts three replicas, and waits until they keep events.
    pub(super) async fn of_three(capacity: usize) -> Fleet {
        let mut fleet = Fleet::new(capacity);
        fleet.add(3).await;
        fleet.settled().await;
        fleet
    }

    fn path(&self, name: &str) -> String {
        self.home.path().join(name).display().to_string()
    }

    /// Sets the program that replicas run from their next start on.
    pub(super) fn use_program(&self, program: &std::path::Path) {
        let link = self.path("tidings");
        let _ = fs::remove_file(&link);
        std::os::unix::fs::symlink(program, link).expect("a link can be made");
    }

    /// The settings of the next replica. Only its name and address are its own.
    pub(super) fn next_node(&mut self) -> (usize, Node) {
        let place = self.next_place;
        self.next_place += 1;
        let address = self.network.address(place);
        let (hosts, program) = (self.path("hosts"), self.path("tidings"));
        let mut through = vec!["ip", "netns", "exec", self.network.namespace(place)];
        through.extend(["sh", "-c", WITH_HOSTS, &hosts]);
        if fs::exists(&program).unwrap_or(false) {
            through.extend(["sh", "-c", WITH_PROGRAM, &program]);
        }
        let node = Node::in_memory().through(&through);
        let key = node.file("cluster.key", &self.key);
        let node = node
            .config("node.name", format!("replica-{place}"))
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
        (place, node)
    }

    /// Starts replicas at once, and waits until they are ready.
    pub(super) async fn add(&mut self, count: usize) {
        let nodes = (0..count).map(|_| self.next_node()).collect();
        self.start(nodes).await;
    }

    /// Starts these replicas at once, and waits until they are ready.
    pub(super) async fn start(&mut self, nodes: Vec<(usize, Node)>) {
        for mut replica in self.launch(nodes) {
            replica.node.wait_until_listening().await;
            self.replicas.push(replica);
        }
        self.update_balancer().await;
    }

    /// Lists these replicas under the seed name, and starts them without waiting.
    pub(super) fn launch(&self, nodes: Vec<(usize, Node)>) -> Vec<Replica> {
        let running = self.replicas.iter().map(|replica| replica.place);
        let places = running.chain(nodes.iter().map(|(place, _)| *place));
        let line = |place| format!("{} gateway.test\n", self.network.address(place));
        fs::write(self.path("hosts"), places.map(line).collect::<String>())
            .expect("the hosts file can be written");
        let launched = nodes.into_iter().map(|(place, node)| {
            let node = node.launch();
            Replica { node, place }
        });
        launched.collect()
    }

    /// Lets nothing pass between these future replicas and the running ones.
    pub(super) fn cut_off_from_replicas(&self, nodes: &[(usize, Node)]) {
        for (place, _) in nodes {
            for replica in &self.replicas {
                self.network.cut(*place, replica.place);
            }
        }
    }

    /// Sends SIGTERM to these replicas at once. Each must exit with 0.
    pub(super) async fn terminate(&mut self, range: std::ops::Range<usize>) -> Vec<Replica> {
        let mut stopped: Vec<Replica> = self.replicas.drain(range).collect();
        stopped.iter().for_each(|it| it.node.signal_term());
        self.update_balancer().await;
        for Replica { node, .. } in &mut stopped {
            let status = node.ended(STOP_TIMEOUT).await;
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
                self.network.cut(one.place, other.place);
            }
        }
        self.until("the minority accepts events", async |fleet| {
            let views = join_all(fleet.replicas[..count].iter().map(|it| it.node.slots())).await;
            let sum = |key: &str| -> f64 {
                let figures = views.iter().map(|view| view["figures"][key].as_f64());
                figures.flatten().sum()
            };
            let has_lost_quorum = sum("underCopiedSlots") == 256.0;
            has_lost_quorum && (fleet.clients.is_none() || sum("unconfirmedRooms") >= 5.0)
        })
        .await;
    }

    pub(super) fn heal(&self) {
        self.network.heal();
    }

    /// Waits until exactly the running replicas are counted, and hold all slots with two copies.
    pub(super) async fn settled(&self) {
        self.until("the cluster is settled", async |fleet| {
            let views = fleet.views().await;
            let is_complete = |view: &Value| {
                let counted = view["counted"].as_array().expect("a list");
                counted.len() == views.len() && counted.iter().all(|node| node["ready"] == true)
            };
            views.iter().all(is_complete) && is_copied(&views)
        })
        .await;
    }

    /// Waits until the running replicas hold all slots with two copies, so that another may fail.
    pub(super) async fn copied(&self) {
        self.until("all slots have two copies", async |fleet| {
            is_copied(&fleet.views().await)
        })
        .await;
    }

    async fn views(&self) -> Vec<Value> {
        join_all(self.replicas.iter().map(|it| it.node.slots())).await
    }

    async fn until(&self, what: &str, condition: impl AsyncFn(&Fleet) -> bool) {
        let begun = Instant::now();
        while !condition(self).await {
            if begun.elapsed() > SETTLE_TIMEOUT {
                let mut views = self.views().await;
                views
                    .iter_mut()
                    .for_each(|view| view["slots"] = Value::Null);
                let log = self.replicas[0].node.log();
                panic!("not within {SETTLE_TIMEOUT:?}: {what}: {views:#?}\n{log}");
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
            clients.tell(&line).await;
        }
    }

    /// Starts `tests/clients/elastic.mjs`, and waits until events flow.
    pub(super) async fn start_clients(&mut self, count: usize) {
        let script = Script::node("elastic.mjs")
            .env("TIDINGS_API_KEY", API_KEY)
            .deadline(Duration::from_secs(3600))
            .arg(count.to_string());
        let mut script = script.args(self.urls().iter().map(String::as_str)).start();
        script.says("SUBSCRIBED").await;
        self.clients = Some(script);
    }

    /// Ends the clients, asserts what must hold whatever happened, and returns their counts.
    pub(super) async fn audit(&mut self) -> Value {
        let mut clients = self.clients.take().expect("the clients were started");
        clients.tell("END").await;
        let result: Value = serde_json::from_str(&clients.says("RESULT").await).expect("JSON");
        eprintln!("{result}");
        clients.ended().await;
        for none in [
            "loggedOut",
            "keptLost",
            "lostSilently",
            "repeated",
            "reordered",
        ] {
            assert_eq!(result[none], 0, "{none}: {result}");
        }
        assert_eq!(result["isSettled"], true, "{result}");
        assert!(result["recovered"].as_u64() > Some(0), "{result}");
        result
    }
}

impl Drop for Fleet {
    /// All drain at once, so that none hands its slots to another.
    fn drop(&mut self) {
        self.replicas.iter().for_each(|it| it.node.dismiss());
    }
}

/// Whether these views of the slots, one of each running node, show all slots kept by those nodes.
fn is_copied(views: &[Value]) -> bool {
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
        let figures = &view["figures"];
        let is_zero = |key: &str| figures[key].as_f64().unwrap_or(0.0) == 0.0;
        ["underCopiedSlots", "openingSlots", "unconfirmedRooms"]
            .into_iter()
            .all(is_zero)
            && !is_zero("ownedSlots")
    };
    owned.clone().count() == 256 && owned.clone().all(is_safe) && views.iter().all(is_idle)
}
