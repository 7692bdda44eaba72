//! Several Tidings daemons that are one cluster: started together, killed, stopped, started again
//! by name.
//!
//! ```no_run
//! # async fn f() {
//! use tidings_tests::Cluster;
//!
//! let mut cluster = Cluster::of(["a", "b", "c"]).start().await;
//! let mut alice = cluster["b"].guest("alice").await;
//! cluster["c"].kill9();
//! # }
//! ```

use std::ops::{Index, IndexMut};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::netns::Network;
use crate::{DEFAULT_TIMEOUT, Node, RunningNode, SioClient, port};

/// The port of every node that has an address to itself.
const CLUSTER_PORT: u16 = 7946;

/// How long the slots may need to find owners and copies; a debug build on a busy machine is slow.
const SLOT_ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(60);

/// What every node's clients can subscribe to: `subscribe:news {topic}` joins the live room
/// `news:TOPIC`.
const NEWS_CHANNEL_CONFIG: &str = "[channels.news]\nrooms = [\"news:{topic}\"]\n";

/// A cluster to be: its nodes, and what all of them are told.
pub struct Cluster {
    /// In the order of their start.
    nodes: Vec<(&'static str, Node)>,
    /// The text of the key that they share.
    key: String,
}

/// A running cluster. Its nodes are found by name, `cluster["a"]`.
pub struct RunningCluster {
    nodes: Vec<(&'static str, RunningNode)>,
    key: String,
}

impl Cluster {
    /// Nodes of these names, on loopback.
    pub fn of<const N: usize>(names: [&'static str; N]) -> Cluster {
        let key = new_key();
        let node = |name| (name, cluster_node(name, &key).config("cluster.size", N));
        Cluster {
            nodes: names.map(node).into(),
            key,
        }
    }

    /// Puts each node into a namespace of a network, in order.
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

    /// Sets a key of the configuration file of every node.
    pub fn config(mut self, key: &str, value: impl Into<Value>) -> Cluster {
        let value = value.into();
        for (_, node) in &mut self.nodes {
            *node = std::mem::take(node).config(key, value.clone());
        }
        self
    }

    /// Appends tables to the configuration file of every node.
    pub fn tables(mut self, toml: &str) -> Cluster {
        for (_, node) in &mut self.nodes {
            *node = std::mem::take(node).tables(toml);
        }
        self
    }

    /// Lets each node be reached by the others elsewhere than where it listens.
    pub fn advertise(mut self, addresses: &[String]) -> Cluster {
        for ((_, node), address) in self.nodes.iter_mut().zip(addresses) {
            *node = std::mem::take(node).config("cluster.advertise", address.clone());
        }
        self
    }

    /// Starts the first, then all others at once, and waits until all know each other.
    pub async fn start(self) -> RunningCluster {
        let mut nodes = self.nodes.into_iter();
        let (name, node) = nodes.next().expect("a cluster has a node");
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
            // One that listens on a port of the system's choice comes back on the same.
            if own.starts_with("127.") {
                node.reconfigure("cluster.listen", own);
            }
            // Itself it need not ask, and one alone has nobody to ask.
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
    /// A further node of the cluster, to be configured and started.
    pub fn new_member(&self, name: &str) -> Node {
        let addresses: Vec<&str> = self
            .nodes
            .iter()
            .map(|(_, node)| node.cluster_address())
            .collect();
        cluster_node(name, &self.key).config("cluster.seeds", json!(addresses))
    }

    /// A node that has started is one of the cluster's from here on.
    pub fn add(&mut self, name: &'static str, node: RunningNode) {
        self.nodes.push((name, node));
    }

    /// The text of the key that all had at the start.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Gives a node another key file for its next start.
    pub fn change_key(&mut self, name: &str, key: &str) {
        self[name].replace_file("cluster.key", key);
    }

    /// The names of all nodes.
    pub fn names(&self) -> Vec<&'static str> {
        self.nodes.iter().map(|(name, _)| *name).collect()
    }

    /// Waits until every node knows every other and their rooms; returns how long that took.
    pub async fn wait_for_sync(&self) -> Duration {
        self.wait_for_sync_without(&[]).await
    }

    /// The same of all nodes but some, which the others take for gone.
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
                "not in step within {DEFAULT_TIMEOUT:?}: {lagging:#}"
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until a node takes a peer for gone, or there again; returns how long that took.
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
                "{observer} does not see within {DEFAULT_TIMEOUT:?} that {peer} is alive: {alive}"
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        started_at.elapsed()
    }

    /// Waits until every slot has an owner that all these nodes agree on and that is one of them,
    /// with as many copies as there are to be; returns how long that took.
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
                "no owners and copies of all slots within {SLOT_ASSIGNMENT_TIMEOUT:?}: {:#?}",
                views.iter().map(slot_summary).collect::<Vec<_>>()
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Gives the nodes, which know each other, the time to agree on who counts what: it follows
    /// what is known of the others with the next rounds of gossip.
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
    /// All drain at once: each waits for what the others still have to say to it.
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

/// Whether these answers about slots, one of each node, agree on owners among the nodes.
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

/// How many slots each node owns, and the figures.
fn slot_summary(slots: &Value) -> Value {
    let mut counts = std::collections::BTreeMap::<String, u32>::new();
    for slot in slots["slots"].as_array().into_iter().flatten() {
        *counts.entry(slot["ownerName"].to_string()).or_default() += 1;
    }
    json!({"owners": counts, "figures": slots["figures"]})
}

impl RunningNode {
    /// Who owns which slot of recoverable rooms, as this node sees it.
    pub async fn slots(&self) -> Value {
        let (status, slots) = self.api("GET", "/api/v1/cluster/slots", Value::Null).await;
        assert_eq!(status, 200, "{slots}");
        slots
    }

    /// The cluster as this node sees it.
    pub async fn cluster_status(&self) -> Value {
        let (status, view) = self.api("GET", "/api/v1/cluster", Value::Null).await;
        assert_eq!(status, 200, "{view}");
        view
    }

    /// A peer as this node sees it: the latest start that is known; `null` if there is none.
    pub async fn peer_status(&self, peer: &str) -> Value {
        let view = self.cluster_status().await;
        let peers = view["peers"].as_array().cloned().unwrap_or_default();
        let generations = peers.into_iter().filter(|it| it["name"] == peer);
        let latest = generations.max_by_key(|it| it["generation"].as_u64());
        latest.unwrap_or_default()
    }

    /// A client of a node that takes everybody at their word.
    pub async fn connect_as(&self, user: &str) -> SioClient {
        let connecting = self.client().auth(json!({"userId": user}));
        connecting.connect().await.expect("anybody may connect")
    }

    /// The same, subscribed to `news:TOPIC`.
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

/// The text of a new key.
pub fn new_key() -> String {
    Node::new().run_ok(&["cluster", "key"], "")
}

/// A node of a cluster on loopback, which takes clients at their word and limits nobody.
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
