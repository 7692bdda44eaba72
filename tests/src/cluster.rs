//! Test cluster of several daemons, which can be started together, and killed, frozen or restarted
//! by name.
//!
//! ```no_run
//! # async fn f() {
//! use tidings_tests::Cluster;
//!
//! let mut cluster = Cluster::of(["a", "b", "c"]).start().await;
//! let mut alice = cluster["b"].connect_as("alice").await;
//! cluster["c"].kill9();
//! # }
//! ```

use std::ops::{Index, IndexMut};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::netns::Network;
use crate::{DEFAULT_TIMEOUT, Node, RunningNode, SioClient, port};

/// Cluster port of nodes that run in their own network namespace.
const CLUSTER_PORT: u16 = 7946;

/// Time allowed for all slots to get owners and replicas. A debug build on a busy machine is slow.
const SLOT_ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(60);

/// Channel configured on every node: `subscribe:news {topic}` joins the live room `news:TOPIC`.
const NEWS_CHANNEL_CONFIG: &str = "[channels.news]\nrooms = [\"news:{topic}\"]\n";

/// Builder for a test cluster.
pub struct Cluster {
    /// Nodes in start order.
    nodes: Vec<(&'static str, Node)>,
    /// Contents of the shared cluster key file.
    key: String,
}

/// A running cluster. Index it by node name: `cluster["a"]`.
pub struct RunningCluster {
    nodes: Vec<(&'static str, RunningNode)>,
    key: String,
}

impl Cluster {
    /// Creates a cluster of nodes with these names, on loopback.
    pub fn of<const N: usize>(names: [&'static str; N]) -> Cluster {
        let key = new_key();
        let node = |name| (name, cluster_node(name, &key).config("cluster.size", N));
        Cluster {
            nodes: names.map(node).into(),
            key,
        }
    }

    /// Runs each node in a namespace of `network`, in order.
    pub fn in_network(mut self, network: &Network) -> Cluster {
        for (index, (_, node)) in self.nodes.iter_mut().enumerate() {
            let old = std::mem::take(node);
            let address = network.address(index);
            *node = old
                .in_netns(network.namespace(index))
                .config("listen.public", format!("{address}:0"))
                .config("listen.private", format!("{address}:0"))
                .config("listen.insecure_private", true)
                .config("cluster.listen", format!("{address}:{CLUSTER_PORT}"));
        }
        self
    }

    /// Sets a configuration key on every node.
    pub fn config(mut self, key: &str, value: impl Into<Value>) -> Cluster {
        let value = value.into();
        for (_, node) in &mut self.nodes {
            *node = std::mem::take(node).config(key, value.clone());
        }
        self
    }

    /// Appends TOML tables to every node's configuration file.
    pub fn tables(mut self, toml: &str) -> Cluster {
        for (_, node) in &mut self.nodes {
            *node = std::mem::take(node).tables(toml);
        }
        self
    }

    /// Sets each node's `cluster.advertise` address, in order.
    pub fn advertise(mut self, addresses: &[String]) -> Cluster {
        for ((_, node), address) in self.nodes.iter_mut().zip(addresses) {
            *node = std::mem::take(node).config("cluster.advertise", address.clone());
        }
        self
    }

    /// Starts the first node, then all others in parallel, and waits until all are in sync.
    pub async fn start(self) -> RunningCluster {
        let mut nodes = self.nodes.into_iter();
        let (name, node) = nodes.next().expect("a cluster needs at least one node");
        let first = node.start().await;
        let seed = first.cluster_address().to_owned();
        let others = nodes.map(|(name, node)| {
            let node = node.config("cluster.seeds", json!([seed]));
            async move { (name, node.start().await) }
        });
        let mut all = vec![(name, first)];
        all.extend(join_all(others).await);
        let addresses: Vec<String> = all
            .iter()
            .map(|(_, node)| node.cluster_address().to_owned())
            .collect();
        for (_, node) in &mut all {
            let own = node.cluster_address().to_owned();
            // Pin the port, so that the node restarts on the same one.
            if own.starts_with("127.") {
                node.reconfigure("cluster.listen", own);
            }
            // Seed each node with all other nodes, but not with itself.
            let others = addresses
                .iter()
                .filter(|address| **address != node.cluster_address());
            let others: Vec<&String> = others.collect();
            node.reconfigure("cluster.seeds", json!(others));
        }
        let cluster = RunningCluster {
            nodes: all,
            key: self.key,
        };
        cluster.wait_for_sync().await;
        cluster
    }
}

impl RunningCluster {
    /// Returns a builder for an additional node, seeded with the existing ones.
    pub fn new_member(&self, name: &str) -> Node {
        let addresses: Vec<&str> = self
            .nodes
            .iter()
            .map(|(_, node)| node.cluster_address())
            .collect();
        cluster_node(name, &self.key).config("cluster.seeds", json!(addresses))
    }

    /// Adds a running node under `name`.
    pub fn add(&mut self, name: &'static str, node: RunningNode) {
        self.nodes.push((name, node));
    }

    /// Returns the cluster key that all nodes started with.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Replaces a node's key file. Takes effect at its next start.
    pub fn change_key(&mut self, name: &str, key: &str) {
        self[name].replace_file("cluster.key", key);
    }

    /// Returns the names of all nodes.
    pub fn names(&self) -> Vec<&'static str> {
        self.nodes.iter().map(|(name, _)| *name).collect()
    }

    /// Waits until every node is linked to every other and knows its rooms. Returns the time taken.
    pub async fn wait_for_sync(&self) -> Duration {
        self.wait_for_sync_without(&[]).await
    }

    /// Like [`Self::wait_for_sync`], but the `excluded` nodes must be considered dead by the rest.
    pub async fn wait_for_sync_without(&self, excluded: &[&str]) -> Duration {
        let started_at = Instant::now();
        loop {
            let mut lagging = None;
            for (name, node) in self
                .nodes
                .iter()
                .filter(|(name, _)| !excluded.contains(name))
            {
                let view = node.cluster_status().await;
                if !self.is_synced(name, &view, excluded) {
                    lagging = Some(view);
                    break;
                }
            }
            let Some(lagging) = lagging else {
                return started_at.elapsed();
            };
            assert!(
                started_at.elapsed() < DEFAULT_TIMEOUT,
                "cluster not in sync within {DEFAULT_TIMEOUT:?}: {lagging:#}"
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until `observer` considers `peer` alive or dead, as given. Returns the time taken.
    pub async fn wait_for_peer_liveness(
        &self,
        observer: &str,
        peer: &str,
        alive: bool,
    ) -> Duration {
        let started_at = Instant::now();
        while self[observer].peer_status(peer).await["alive"] != json!(alive) {
            assert!(
                started_at.elapsed() < DEFAULT_TIMEOUT,
                "{observer} did not report {peer} with alive = {alive} within {DEFAULT_TIMEOUT:?}"
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        started_at.elapsed()
    }

    /// Waits until `nodes` agree that every slot is owned by one of them and is fully replicated.
    /// Returns the time taken.
    pub async fn wait_for_slot_owners(&self, nodes: &[&str]) -> Duration {
        let started_at = Instant::now();
        loop {
            let mut views = Vec::new();
            for node in nodes {
                views.push(self[*node].slots().await);
            }
            if owners_agree(&views, nodes) {
                return started_at.elapsed();
            }
            assert!(
                started_at.elapsed() < SLOT_ASSIGNMENT_TIMEOUT,
                "slots not owned and replicated within {SLOT_ASSIGNMENT_TIMEOUT:?}: {:#?}",
                views.iter().map(slot_summary).collect::<Vec<_>>()
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Sleeps until the nodes can be expected to agree on which of them owns each rate-limit
    /// counter. That follows membership within a few gossip rounds.
    pub async fn wait_for_counter_owners(&self) {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }

    fn is_synced(&self, name: &str, view: &Value, excluded: &[&str]) -> bool {
        let mut others = self
            .nodes
            .iter()
            .filter(|(other, _)| *other != name && !excluded.contains(other));
        let none = Vec::new();
        let peers = view["peers"].as_array().unwrap_or(&none);
        let alive = || peers.iter().filter(|peer| peer["alive"] == true);
        let is_known = |other: &str| {
            alive().any(|peer| {
                peer["name"] == other
                    && ["linked", "heard", "inStep"]
                        .iter()
                        .all(|key| peer[*key] == true)
                    && peer["state"] == "ready"
                    && peer["behind"] == 0
            })
        };
        let is_expected = |peer: &Value| excluded.iter().all(|name| peer["name"] != **name);
        others.all(|(other, _)| is_known(other)) && alive().all(is_expected)
    }
}

impl Drop for RunningCluster {
    /// Drains all nodes in parallel, since each waits for messages from the others.
    fn drop(&mut self) {
        for (_, node) in &self.nodes {
            node.signal_term_if_running();
        }
    }
}

impl Index<&str> for RunningCluster {
    type Output = RunningNode;

    fn index(&self, name: &str) -> &RunningNode {
        let found = self.nodes.iter().find(|(it, _)| *it == name);
        &found.unwrap_or_else(|| panic!("no node {name}")).1
    }
}

impl IndexMut<&str> for RunningCluster {
    fn index_mut(&mut self, name: &str) -> &mut RunningNode {
        let found = self.nodes.iter_mut().find(|(it, _)| *it == name);
        &mut found.unwrap_or_else(|| panic!("no node {name}")).1
    }
}

/// Returns whether the slot views, one per node, agree on owners among `nodes` and show no
/// under-replicated slots.
fn owners_agree(views: &[Value], nodes: &[&str]) -> bool {
    let owners = |slots: &Value| {
        let slots = slots["slots"].as_array().expect("a list");
        let owner = |slot: &Value| (slot["ownerName"].clone(), slot["epoch"].clone());
        slots.iter().map(owner).collect::<Vec<_>>()
    };
    let first = owners(&views[0]);
    views
        .iter()
        .all(|slots| slots["figures"]["underCopiedSlots"] == 0.0 && owners(slots) == first)
        && first
            .iter()
            .all(|(name, _)| nodes.iter().any(|node| name == node))
}

/// Summarizes a slot view for failure messages: slots per owner, and the metrics.
fn slot_summary(slots: &Value) -> Value {
    let mut counts = std::collections::BTreeMap::<String, u32>::new();
    for slot in slots["slots"].as_array().into_iter().flatten() {
        *counts.entry(slot["ownerName"].to_string()).or_default() += 1;
    }
    json!({"owners": counts, "figures": slots["figures"]})
}

impl RunningNode {
    /// Returns this node's view of slot ownership (`GET /api/v1/cluster/slots`).
    pub async fn slots(&self) -> Value {
        let (status, slots) = self.api("GET", "/api/v1/cluster/slots", Value::Null).await;
        assert_eq!(status, 200, "{slots}");
        slots
    }

    /// Returns this node's view of the cluster (`GET /api/v1/cluster`).
    pub async fn cluster_status(&self) -> Value {
        let (status, view) = self.api("GET", "/api/v1/cluster", Value::Null).await;
        assert_eq!(status, 200, "{view}");
        view
    }

    /// Returns this node's status entry for the latest generation of `peer`, or `null` if it has
    /// none.
    pub async fn peer_status(&self, peer: &str) -> Value {
        let view = self.cluster_status().await;
        let peers = view["peers"].as_array().cloned().unwrap_or_default();
        let generations = peers.into_iter().filter(|it| it["name"] == peer);
        let latest = generations.max_by_key(|it| it["generation"].as_u64());
        latest.unwrap_or_default()
    }

    /// Connects a client as `user`, on a node with authentication disabled.
    pub async fn connect_as(&self, user: &str) -> SioClient {
        let connecting = self.client().auth(json!({"userId": user}));
        connecting
            .connect()
            .await
            .expect("failed to connect without credentials")
    }

    /// Connects a client as `user` and subscribes it to `news:TOPIC`.
    pub async fn news_subscriber(&self, user: &str, topic: &str) -> SioClient {
        let mut client = self.connect_as(user).await;
        client.subscribe_news(topic).await;
        client
    }
}

impl SioClient {
    /// Subscribes to `news:TOPIC`.
    pub async fn subscribe_news(&mut self, topic: &str) {
        self.subscribe("news", json!({"topic": topic})).await;
    }
}

/// Generates a cluster key.
pub fn new_key() -> String {
    Node::new().run_ok(&["cluster", "key"], "")
}

/// Returns a builder for a cluster node on loopback, without authentication or per-user limits.
pub fn cluster_node(name: &str, key: &str) -> Node {
    let node = Node::new();
    let key = node.file("cluster.key", key);
    node.config("node.name", name)
        .config("auth.mode", "none")
        .config("limits.events_per_minute_per_user", 0)
        .config("limits.subscriptions_per_user", 0)
        .config("cluster.key", key)
        .config("cluster.listen", port::address())
        .tables(NEWS_CHANNEL_CONFIG)
}
