//! Test cluster of several daemons, which can be started together, and killed, frozen or restarted
//! by name.
//!
//! ```no_run
//! # async fn f() {
//! use tidings_harness::ClusterBuilder;
//!
//! let mut cluster = ClusterBuilder::with_nodes(["a", "b", "c"]).start().await;
//! let mut alice = cluster["b"].connect_as_user("alice").await;
//! cluster["c"].force_kill();
//! # }
//! ```

use std::net::SocketAddr;
use std::ops::{Index, IndexMut};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::netns::VirtualNetwork;
use crate::{DEFAULT_TIMEOUT, EmulatedNetwork, NodeBuilder, RunningNode, SioClient, port};

/// A channel with one recoverable room per item.
pub const ALERTS_CHANNEL_CONFIG: &str = "
[channels.alerts]
rooms = ['alert:{item}']
open = true
class = 'recoverable'
params.item = {}
";

/// Cluster port of nodes that run in their own network namespace.
const CLUSTER_PORT: u16 = 7946;

/// Time allowed for all slots to get owners and replicas. A debug build on a busy machine is slow.
const SLOT_ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(60);

/// Channel configured on every node: `subscribe:news {topic}` joins the live room `news:TOPIC`.
const NEWS_CHANNEL_CONFIG: &str =
    "[channels.news]\nrooms = [\"news:{topic}\"]\nclass = \"live\"\nopen = true\n";

/// Builder for a test cluster.
pub struct ClusterBuilder {
    /// Nodes in start order.
    nodes: Vec<(&'static str, NodeBuilder)>,
    /// Contents of the shared cluster key file.
    cluster_key: String,
}

/// A running cluster. Index it by node name: `cluster["a"]`.
pub struct RunningCluster {
    nodes: Vec<(&'static str, RunningNode)>,
    cluster_key: String,
    /// The emulated network, if any. Declared after `nodes`, which need it while they drain.
    network: Option<Arc<EmulatedNetwork>>,
}

impl ClusterBuilder {
    /// Creates a cluster of nodes with these names, on loopback.
    pub fn with_nodes<const N: usize>(names: [&'static str; N]) -> ClusterBuilder {
        crate::reserve_nodes(N);
        let cluster_key = generate_cluster_key();
        let node = |name| {
            (
                name,
                cluster_node_builder(name, &cluster_key).with_setting("cluster.size", N),
            )
        };
        ClusterBuilder {
            nodes: names.map(node).into(),
            cluster_key,
        }
    }

    /// Runs each node in a namespace of `network`, in order.
    pub fn in_network_namespaces(mut self, network: &VirtualNetwork) -> ClusterBuilder {
        for (index, (_, node)) in self.nodes.iter_mut().enumerate() {
            let old = std::mem::take(node);
            let address = network.namespace_address(index);
            *node = old
                .in_netns(network.namespace_name(index))
                .with_setting("listen.public", format!("{address}:0"))
                .with_setting("listen.private", format!("{address}:0"))
                .with_setting("listen.insecure_private", true)
                .with_setting("cluster.listen", format!("{address}:{CLUSTER_PORT}"));
        }
        self
    }

    /// Sets a configuration key on every node.
    pub fn with_config_value(mut self, key: &str, value: impl Into<Value>) -> ClusterBuilder {
        let value = value.into();
        for (_, node) in &mut self.nodes {
            *node = std::mem::take(node).with_setting(key, value.clone());
        }
        self
    }

    /// Appends TOML tables to every node's configuration file.
    pub fn with_toml_tables(mut self, toml: &str) -> ClusterBuilder {
        for (_, node) in &mut self.nodes {
            *node = std::mem::take(node).toml_tables(toml);
        }
        self
    }

    /// Sets each node's `cluster.advertise` address, in order.
    pub fn with_advertise_addresses(mut self, addresses: &[String]) -> ClusterBuilder {
        for ((_, node), address) in self.nodes.iter_mut().zip(addresses) {
            *node = std::mem::take(node).with_setting("cluster.advertise", address.clone());
        }
        self
    }

    /// Starts all nodes with the first as their seed, and waits until all are in sync.
    pub async fn start(self) -> RunningCluster {
        self.start_on(None).await
    }

    /// Like [`Self::start`], and then waits until the nodes have opened their slots. That work would
    /// otherwise count against the test's first deadlines.
    pub async fn start_settled(self) -> RunningCluster {
        let cluster = self.start().await;
        cluster.wait_until_slots_settled().await;
        cluster
    }

    /// Like [`Self::start`], with all traffic between the nodes on an emulated network, which is
    /// perfect at first. Nodes can restart on it, but cannot be added.
    pub async fn start_on_emulated_network(mut self) -> (RunningCluster, Arc<EmulatedNetwork>) {
        let free_address = || SocketAddr::from(([127, 0, 0, 1], port::find_free_port()));
        let names = self.nodes.iter().map(|(name, _)| *name);
        let hosts: Vec<_> = names.map(|name| (name, free_address())).collect();
        let network = Arc::new(EmulatedNetwork::start(&hosts, 0));
        for ((_, node), (name, listen)) in self.nodes.iter_mut().zip(hosts) {
            let advertised = network.advertised_address(name);
            *node = std::mem::take(node)
                .with_setting("cluster.listen", listen.to_string())
                .with_setting("cluster.advertise", advertised.to_string());
        }
        (self.start_on(Some(Arc::clone(&network))).await, network)
    }

    async fn start_on(self, network: Option<Arc<EmulatedNetwork>>) -> RunningCluster {
        let address_of = |name: &str, node: &RunningNode| match &network {
            Some(network) => network.advertised_address(name).to_string(),
            None => node.cluster_address().to_owned(),
        };
        let (first_name, first) = self
            .nodes
            .first()
            .expect("a cluster needs at least one node");
        let seed = first
            .setting("cluster.advertise")
            .or(first.setting("cluster.listen"));
        let (first_name, seeds) = (*first_name, json!([seed]));
        let starts = self.nodes.into_iter().map(|(name, node)| {
            let node = match name == first_name {
                true => node,
                false => node.with_setting("cluster.seeds", seeds.clone()),
            };
            async move { (name, node.start().await) }
        });
        let mut all = join_all(starts).await;
        let addresses: Vec<String> = all
            .iter()
            .map(|(name, node)| address_of(name, node))
            .collect();
        for (name, node) in &mut all {
            let own = address_of(name, node);
            // Pin the port, so that the node restarts on the same one.
            if network.is_none() && own.starts_with("127.") {
                node.set_config_value("cluster.listen", own.as_str());
            }
            // Seed each node with all other nodes, but not with itself.
            let others = addresses.iter().filter(|address| **address != own);
            let others: Vec<&String> = others.collect();
            node.set_config_value("cluster.seeds", json!(others));
        }
        let cluster = RunningCluster {
            nodes: all,
            cluster_key: self.cluster_key,
            network,
        };
        cluster.wait_until_nodes_synced().await;
        cluster
    }
}

impl RunningCluster {
    /// Returns a builder for an additional node, seeded with the existing ones.
    pub fn new_member_builder(&self, name: &str) -> NodeBuilder {
        assert!(
            self.network.is_none(),
            "cannot add a node to an emulated network"
        );
        let addresses: Vec<&str> = self
            .nodes
            .iter()
            .map(|(_, node)| node.cluster_address())
            .collect();
        cluster_node_builder(name, &self.cluster_key)
            .with_setting("cluster.seeds", json!(addresses))
    }

    /// Adds a running node under `name`.
    pub fn add_node(&mut self, name: &'static str, node: RunningNode) {
        self.nodes.push((name, node));
    }

    /// Starts stopped nodes together, because none is ready without the others.
    pub async fn start_again(&mut self, names: &[&str]) {
        for name in names {
            self[*name].start_again_without_waiting();
        }
        for name in names {
            self[*name].wait_until_listening().await;
        }
    }

    /// Returns the cluster key that all nodes started with.
    pub fn cluster_key(&self) -> &str {
        &self.cluster_key
    }

    /// Replaces a node's key file. Takes effect at its next start.
    pub fn replace_key_file(&mut self, name: &str, key: &str) {
        self[name].replace_file("cluster.key", key);
    }

    /// Returns the names of all nodes.
    pub fn node_names(&self) -> Vec<&'static str> {
        self.nodes.iter().map(|(name, _)| *name).collect()
    }

    /// Waits until every node is connected to every other node and knows which rooms that node has
    /// subscribers in. Returns the time taken.
    pub async fn wait_until_nodes_synced(&self) -> Duration {
        self.wait_until_synced_excluding(&[]).await
    }

    /// Like [`Self::wait_until_nodes_synced`], but the `excluded` nodes must be considered dead by
    /// the rest.
    pub async fn wait_until_synced_excluding(&self, excluded: &[&str]) -> Duration {
        let started_at = Instant::now();
        loop {
            let mut lagging = None;
            for (name, node) in self
                .nodes
                .iter()
                .filter(|(name, _)| !excluded.contains(name))
            {
                let view = node.cluster_status().await;
                if !self.is_node_synced(name, &view, excluded) {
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

    /// Waits until node `observer` reports node `peer` as alive (if `alive` is true) or dead.
    /// Returns the time taken.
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
                views.push(self[*node].slot_ownership().await);
            }
            if nodes_agree_on_slot_owners(&views, nodes) {
                return started_at.elapsed();
            }
            assert!(
                started_at.elapsed() < SLOT_ASSIGNMENT_TIMEOUT,
                "slots not owned and replicated within {SLOT_ASSIGNMENT_TIMEOUT:?}: {:#?}",
                views
                    .iter()
                    .map(summarize_slot_ownership)
                    .collect::<Vec<_>>()
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Waits until every node has taken over slots, and all slots are fully replicated. In contrast,
    /// [`Self::wait_for_slot_owners`] can return before a new node has begun to take its share.
    pub async fn wait_until_slots_settled(&self) {
        for (name, node) in &self.nodes {
            let what = format!("{name} owns slots and opens no more");
            crate::eventually_within(SLOT_ASSIGNMENT_TIMEOUT, &what, async || {
                let view = node.slot_ownership().await;
                let figures = &view["figures"];
                figures["ownedSlots"].as_f64() > Some(0.0) && figures["openingSlots"] == 0.0
            })
            .await;
        }
        self.wait_for_slot_owners(&self.node_names()).await;
    }

    /// Sleeps through the second in which the owners of rate-limit counters send no sums after a
    /// membership change (`REBALANCE_GRACE_MS`). The nodes must already be synced.
    pub async fn wait_for_rate_limit_owners(&self) {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }

    fn is_node_synced(&self, name: &str, view: &Value, excluded: &[&str]) -> bool {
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
            node.send_sigterm_if_running();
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

/// Returns whether the slot views, one per node, name the same owner for each slot, all owners are
/// among `nodes`, and no slot is under-replicated.
fn nodes_agree_on_slot_owners(views: &[Value], nodes: &[&str]) -> bool {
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
fn summarize_slot_ownership(slots: &Value) -> Value {
    let mut counts = std::collections::BTreeMap::<String, u32>::new();
    for slot in slots["slots"].as_array().into_iter().flatten() {
        *counts.entry(slot["ownerName"].to_string()).or_default() += 1;
    }
    json!({"owners": counts, "figures": slots["figures"]})
}

impl RunningNode {
    /// Returns this node's view of slot ownership (`GET /api/v1/cluster/slots`).
    pub async fn slot_ownership(&self) -> Value {
        let (status, slots) = self
            .api_request("GET", "/api/v1/cluster/slots", Value::Null)
            .await;
        assert_eq!(status, 200, "{slots}");
        slots
    }

    /// Returns this node's view of the cluster (`GET /api/v1/cluster`).
    pub async fn cluster_status(&self) -> Value {
        let (status, view) = self
            .api_request("GET", "/api/v1/cluster", Value::Null)
            .await;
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
    pub async fn connect_as_user(&self, user: &str) -> SioClient {
        let connecting = self.client_builder().auth(json!({"userId": user}));
        connecting
            .connect()
            .await
            .expect("failed to connect without credentials")
    }

    /// Connects a client as `user` and subscribes it to `news:TOPIC`.
    pub async fn connect_news_subscriber(&self, user: &str, topic: &str) -> SioClient {
        let mut client = self.connect_as_user(user).await;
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
pub fn generate_cluster_key() -> String {
    NodeBuilder::new().run_cli_expecting_success(&["cluster", "key"], "")
}

/// Returns a builder for a cluster node on loopback, without authentication or per-user limits.
pub fn cluster_node_builder(name: &str, key: &str) -> NodeBuilder {
    let node = NodeBuilder::new();
    let key = node.write_file("cluster.key", key);
    node.with_setting("node.name", name)
        .with_setting("auth.mode", "none")
        .with_setting("limits.events_per_minute_per_user", 0)
        .with_setting("limits.subscriptions_per_user", 0)
        .with_setting("cluster.key", key)
        .with_setting("cluster.size", 1)
        .with_setting("cluster.listen", port::free_loopback_address())
        .toml_tables(NEWS_CHANNEL_CONFIG)
}
