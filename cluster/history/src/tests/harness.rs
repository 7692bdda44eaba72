//! Test harness: an in-memory store, and nodes that run on it.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;

use super::relay::UdpRelay;
use crate::slots::rows::{RowChanges, decode_membership, memory::MemoryRows};
use crate::slots::{Entry, EntryBody, LogLimits, NodeId, RoomLimitsFn, SlotNo};
use crate::{
    AppendReceipt, History, HistoryConfig, HistoryError, HistoryEvent, HistoryStats, HistoryStore,
    HistoryStoreError, RoomSubscription, slot_by_name,
};
use tidings_cluster::{
    Application, BoxFuture, ClientTunnel, Cluster, ClusterEvent, ClusterKey, Config, Peer,
    StartError,
};

/// The contents of a `MemoryStore`.
#[derive(Debug, Default)]
struct StoredRows {
    rows: MemoryRows,
    table: Option<Arc<[u8]>>,
    roster: Option<Arc<[u8]>>,
    node_id: Option<NodeId>,
}

/// An in-memory `HistoryStore` that can be made slow or failing.
#[derive(Debug, Default)]
pub(super) struct MemoryStore {
    contents: Mutex<StoredRows>,
    pub(super) is_failing: AtomicBool,
    pub(super) delay_us: AtomicU64,
    pub(super) store_count: AtomicU64,
}

impl MemoryStore {
    async fn write(
        &self,
        write: impl FnOnce(&mut StoredRows) + Send,
    ) -> Result<(), HistoryStoreError> {
        let delay = self.delay_us.load(Relaxed);
        if delay > 0 {
            tokio::time::sleep(Duration::from_micros(delay)).await;
        }
        if self.is_failing.load(Relaxed) {
            return Err(HistoryStoreError("the disk is full".into()));
        }
        write(&mut self.contents.lock().unwrap());
        Ok(())
    }
}

impl HistoryStore for MemoryStore {
    fn store(&self, changes: Arc<RowChanges>) -> BoxFuture<'_, Result<(), HistoryStoreError>> {
        self.store_count.fetch_add(1, Relaxed);
        Box::pin(self.write(move |contents| contents.rows.store(&changes)))
    }

    fn sync_promises(&self, table: Arc<[u8]>) -> BoxFuture<'_, Result<(), HistoryStoreError>> {
        Box::pin(self.write(move |contents| contents.table = Some(table)))
    }

    fn sync_membership(&self, roster: Arc<[u8]>) -> BoxFuture<'_, Result<(), HistoryStoreError>> {
        Box::pin(self.write(move |contents| contents.roster = Some(roster)))
    }

    fn store_node_id(&self, id: NodeId) -> BoxFuture<'_, Result<(), HistoryStoreError>> {
        Box::pin(self.write(move |contents| contents.node_id = Some(id)))
    }
}

/// A cluster application that ignores everything.
struct NoopApplication;

impl Application for NoopApplication {
    fn deliver<'a>(&'a self, _from: &'a Peer, _frames: Vec<Bytes>) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }

    fn handle_request<'a>(&'a self, _from: &'a Peer, _question: Bytes) -> BoxFuture<'a, Bytes> {
        Box::pin(async { Bytes::new() })
    }

    fn handle_tunnel<'a>(&'a self, _: &'a Peer, _: Bytes, _: ClientTunnel) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }

    fn on_event(&self, _change: ClusterEvent) {}
}

/// Three nodes that share all slots, with two replicas of each.
pub(super) struct ThreeNodeCluster {
    pub(super) key: String,
    pub(super) hosts: Vec<Host>,
    pub(super) nodes: Vec<Node>,
}

impl ThreeNodeCluster {
    pub(super) async fn start(size: u64) -> Self {
        let hosts = (1..=3).map(|id| Host::new(id, size));
        Self::start_on(hosts.collect()).await
    }

    /// Like [`ThreeNodeCluster::start`], but behind relays that can partition the network.
    pub(super) async fn start_behind_relays(size: u64) -> Self {
        let mut hosts = Vec::new();
        for id in 1..=3 {
            hosts.push(Host::new(id, size).behind_relay().await);
        }
        Self::start_on(hosts).await
    }

    async fn start_on(hosts: Vec<Host>) -> Self {
        let key = ClusterKey::generate().unwrap();
        let nodes = Vec::new();
        let mut trio = Self { key, hosts, nodes };
        for at in 0..3 {
            let seeds: Vec<SocketAddr> = trio.hosts[..at].iter().map(Host::address).collect();
            let node = trio.hosts[at].join(&trio.key, &seeds).await;
            trio.nodes.push(node);
        }
        trio.wait_until_balanced(3).await;
        trio
    }

    /// Kills all nodes, and starts them again on their disks.
    pub(super) async fn restart_all(&mut self) {
        self.nodes.clear();
        let seeds: Vec<SocketAddr> = self.hosts.iter().map(Host::address).collect();
        for host in &mut self.hosts {
            let others: Vec<_> = seeds
                .iter()
                .copied()
                .filter(|it| *it != host.address())
                .collect();
            let node = host.join(&self.key, &others).await;
            self.nodes.push(node);
        }
        self.wait_until_balanced(3).await;
    }

    /// Waits until every slot has a quorum-committed owner and a follower, and at least `share`
    /// nodes own a fair share.
    pub(super) async fn wait_until_balanced(&self, share: usize) {
        let started_at = Instant::now();
        loop {
            let stats: Vec<HistoryStats> = self.nodes.iter().map(|it| it.history.stats()).collect();
            let owned: u64 = stats.iter().map(|it| it.owned_slots).sum();
            // Shares are uneven, but none is tiny.
            let ready = stats.iter().filter(|it| it.owned_slots > 40).count();
            if owned == 256
                && ready >= share
                && stats.iter().all(|it| it.under_replicated_slots == 0)
            {
                return;
            }
            assert!(started_at.elapsed() < Duration::from_secs(20), "{stats:?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Returns the index of a slot's owner, according to the first node.
    pub(super) async fn owner(&self, slot: SlotNo) -> usize {
        let status = self.nodes[0].history.status().await;
        let owner = status[usize::from(slot)]
            .owner
            .clone()
            .expect("the slot has an owner");
        let mut hosts = self.hosts.iter();
        hosts
            .position(|host| host.id == owner.0)
            .expect("the owner is one of the hosts")
    }

    /// Partitions a node from the others.
    pub(super) fn isolate(&self, at: usize) {
        let relay = |host: &Host| host.relay.clone().expect("the host is behind a relay");
        for other in self.hosts.iter().filter(|it| it.id != self.hosts[at].id) {
            relay(other).block(self.hosts[at].listen_addr);
            relay(&self.hosts[at]).block(other.listen_addr);
        }
    }

    /// Removes all partitions.
    pub(super) fn heal(&self) {
        let relays = self.hosts.iter().filter_map(|host| host.relay.as_ref());
        relays.for_each(|relay| relay.heal());
    }

    /// Kills a node and removes it from the cluster's lists.
    pub(super) fn kill(&mut self, at: usize) {
        drop(self.nodes.remove(at));
        self.hosts.remove(at);
    }
}

/// The state of a node that survives restarts.
pub(super) struct Host {
    pub(super) id: NodeId,
    boot: u64,
    pub(super) size: u64,
    /// Whether the machine has lost power since the last start.
    pub(super) is_unclean: bool,
    pub(super) disk: Arc<MemoryStore>,
    /// The listening address. The port is assigned at the first start.
    listen_addr: SocketAddr,
    /// The relay in front of the node, if the test needs partitions.
    relay: Option<Arc<UdpRelay>>,
}

impl Host {
    pub(super) fn new(id: u64, size: u64) -> Self {
        Self {
            id: NodeId(id),
            boot: 1_800_000_000_000,
            size,
            is_unclean: false,
            disk: Arc::default(),
            listen_addr: ([127, 0, 0, 1], 0).into(),
            relay: None,
        }
    }

    /// Starts the node as a cluster member on its own runtime, and waits until it is ready.
    pub(super) async fn join(&mut self, key: &str, seeds: &[SocketAddr]) -> Node {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().unwrap();
        let config = Config {
            cluster: "test".into(),
            node: format!("node{}", self.id.0).into(),
            generation: self.boot + 1,
            version: String::new(),
            listen: self.listen_addr,
            advertise: self.address(),
            key: ClusterKey::from_pem(key).unwrap(),
            seeds: seeds.iter().map(SocketAddr::to_string).collect(),
            size: 1,
            has_had_peers: true,
            room_linger: Duration::from_secs(1),
            queue_bytes: 1 << 20,
        };
        let cluster = loop {
            let started = runtime.spawn(Cluster::start(config.clone(), Arc::new(NoopApplication)));
            match started.await.unwrap() {
                // A node that was just killed may still hold the socket.
                Err(StartError::Bind { .. }) => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                started => break started.unwrap(),
            }
        };
        if self.relay.is_none() {
            self.listen_addr = cluster.address();
        }
        let entered = runtime.enter();
        let mut node = self.start(Some(cluster.clone()));
        drop(entered);
        node.runtime = Some(runtime);
        cluster.ready().await;
        node.cluster = Some(cluster);
        node
    }

    /// Returns the address at which peers reach the node.
    pub(super) fn address(&self) -> SocketAddr {
        let relay = self.relay.as_ref();
        relay.map_or(self.listen_addr, |relay| relay.address())
    }

    /// Puts a `UdpRelay` in front of the node.
    async fn behind_relay(mut self) -> Self {
        let free = std::net::UdpSocket::bind(self.listen_addr).unwrap();
        self.listen_addr = free.local_addr().unwrap();
        self.relay = Some(UdpRelay::start(self.listen_addr).await);
        self
    }

    /// Returns the stored voters and forgotten ids.
    pub(super) fn stored_roster(&self) -> (BTreeSet<NodeId>, BTreeSet<NodeId>) {
        let contents = self.disk.contents.lock().unwrap();
        let stored = decode_membership(contents.roster.as_deref().unwrap_or_default()).unwrap();
        (stored.voters, stored.forgotten)
    }

    /// Starts the node from its stored state.
    pub(super) fn start(&mut self, cluster: Option<Cluster>) -> Node {
        self.boot += 1;
        let contents = self.disk.contents.lock().unwrap();
        let stored_slots = contents.rows.load(contents.table.as_deref()).unwrap();
        let roster = contents.roster.as_deref();
        let membership = roster.map_or_else(Default::default, |it| decode_membership(it).unwrap());
        self.id = contents.node_id.unwrap_or(self.id);
        drop(contents);
        let config = HistoryConfig {
            node: self.id,
            boot: self.boot,
            previous_boot: Some(self.boot - 1),
            cluster_size: self.size,
            remove_after: Duration::from_secs(300),
            requires_quorum: false,
            recovery_window: Duration::from_secs(60),
            limits: LogLimits {
                id_ttl_ms: 60_000,
                max_watermarks: 1000,
                max_memory_bytes: u64::MAX,
            },
            room_limits: RoomLimitsFn::default(),
            stored_slots,
            membership,
            unclean_shutdown: std::mem::take(&mut self.is_unclean),
            seed: self.id.0.wrapping_mul(1000).wrapping_add(self.boot),
            slot_of: slot_by_name(),
        };
        let (history, events) = History::start(config, self.disk.clone(), cluster);
        Node {
            history,
            events,
            boot: self.boot,
            cluster: None,
            runtime: None,
        }
    }
}

/// A running node.
pub(super) struct Node {
    pub(super) history: History,
    pub(super) events: mpsc::Receiver<HistoryEvent>,
    pub(super) boot: u64,
    pub(super) cluster: Option<Cluster>,
    runtime: Option<Runtime>,
}

impl Drop for Node {
    /// Stops without notifying peers, as if the process had been killed.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Node {
    /// Waits until the node's statistics satisfy the predicate.
    pub(super) async fn wait_until(&self, what: &str, predicate: impl Fn(&HistoryStats) -> bool) {
        let started_at = Instant::now();
        while !predicate(&self.history.stats()) {
            assert!(
                started_at.elapsed() < Duration::from_secs(20),
                "{what}: {:?}",
                self.history.stats()
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub(super) async fn join(&self, room: &str) -> RoomSubscription {
        let joining = self.history.subscribe(bytes(room));
        joining.wait().await.unwrap()
    }

    /// Emits an event, and retries with the same id while the slot is unavailable.
    pub(super) async fn emit(&self, room: &str, id: &str) -> AppendReceipt {
        for _ in 0..5 {
            match self.try_emit(room, id).await {
                Ok(receipt) => return receipt,
                Err(HistoryError::Unavailable) => {}
                Err(other) => panic!("{other}"),
            }
        }
        let (failure, stats) = (self.history.storage_failure(), self.history.stats());
        panic!("no owner: {failure:?} {stats:?}")
    }

    pub(super) async fn try_emit(
        &self,
        room: &str,
        id: &str,
    ) -> Result<AppendReceipt, HistoryError> {
        let (room, id) = (bytes(room), bytes(id));
        let submitted = self.history.submit(room, id.clone(), id).await;
        submitted.await.map_err(|_| HistoryError::Closed)?
    }

    /// Receives the payloads of the next `count` entries.
    pub(super) async fn next_payloads(&mut self, count: usize) -> Vec<String> {
        let mut next_payloads = Vec::new();
        while next_payloads.len() < count {
            let event = tokio::time::timeout(Duration::from_secs(10), self.events.recv());
            match event
                .await
                .expect("an event arrives in time")
                .expect("the driver runs")
            {
                HistoryEvent::Deliver { entries, .. } => {
                    next_payloads.extend(entries.iter().map(|it| payload_text(it)))
                }
                HistoryEvent::FeedInterrupted { room, .. } => {
                    panic!("the feed of {room:?} was interrupted")
                }
                _ => {}
            }
        }
        next_payloads
    }
}

pub(super) fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// Returns an entry's payload as a string.
pub(super) fn payload_text(entry: &Entry) -> String {
    match &entry.body {
        EntryBody::Event { payload, .. } => {
            String::from_utf8_lossy(payload.as_ref().map_or(b"", |it| &it[..])).into_owned()
        }
        EntryBody::Record { .. } => String::new(),
    }
}
