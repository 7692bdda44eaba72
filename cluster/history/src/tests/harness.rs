//! Test harness: an in-memory store, and nodes that run on it.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::Mutex;
use tidings_cluster::{
    BoxFuture, Cluster, ClusterKey, Config, StartError,
    founding::{ClusterId, StoredRoster},
};
use tokio::{runtime::Runtime, sync::mpsc};

use super::relay::UdpRelay;
use crate::{
    AppendReceipt, History, HistoryConfig, HistoryError, HistoryEvent, HistoryStats, HistoryStore,
    HistoryStoreError, RoomSubscription, StartMode, default_room_to_slot_fn,
    slots::{
        Entry, EntryBody, LogLimits, NodeId, RoomLimitsFn, SlotNo,
        rows::{RowChanges, decode_membership, memory::InMemoryRowStore},
    },
};

const FOUNDER: NodeId = NodeId(1);
const CLUSTER_ID: ClusterId = ClusterId(1);

/// The contents of a `MemoryStore`.
#[derive(Debug, Default)]
struct StoreContents {
    rows: InMemoryRowStore,
    promise_table: Option<Arc<[u8]>>,
    encoded_membership: Option<Arc<[u8]>>,
    node_id: Option<NodeId>,
}

/// An in-memory `HistoryStore` that can be made slow or failing.
#[derive(Debug, Default)]
pub(super) struct MemoryStore {
    contents: Mutex<StoreContents>,
    pub(super) should_fail_writes: AtomicBool,
    pub(super) write_delay_us: AtomicU64,
    /// Writes wait while a test holds this lock.
    pub(super) write_gate: tokio::sync::Mutex<()>,
    pub(super) row_write_count: AtomicU64,
}

impl MemoryStore {
    async fn write(
        &self,
        write: impl FnOnce(&mut StoreContents) + Send,
    ) -> Result<(), HistoryStoreError> {
        drop(self.write_gate.lock().await);
        let delay = self.write_delay_us.load(Relaxed);
        if delay > 0 {
            tokio::time::sleep(Duration::from_micros(delay)).await;
        }
        if self.should_fail_writes.load(Relaxed) {
            return Err(HistoryStoreError("the disk is full".into()));
        }
        write(&mut self.contents.lock());
        Ok(())
    }
}

impl HistoryStore for MemoryStore {
    fn store_rows(&self, changes: Arc<RowChanges>) -> BoxFuture<'_, Result<(), HistoryStoreError>> {
        self.row_write_count.fetch_add(1, Relaxed);
        Box::pin(self.write(move |contents| contents.rows.store_changes(&changes)))
    }

    fn persist_epoch_promises(
        &self,
        table: Arc<[u8]>,
    ) -> BoxFuture<'_, Result<(), HistoryStoreError>> {
        Box::pin(self.write(move |contents| contents.promise_table = Some(table)))
    }

    fn persist_membership(
        &self,
        roster: Arc<[u8]>,
    ) -> BoxFuture<'_, Result<(), HistoryStoreError>> {
        Box::pin(self.write(move |contents| contents.encoded_membership = Some(roster)))
    }

    fn store_node_id(&self, id: NodeId) -> BoxFuture<'_, Result<(), HistoryStoreError>> {
        Box::pin(self.write(move |contents| contents.node_id = Some(id)))
    }
}

/// Three nodes that share all slots, with two replicas of each.
pub(super) struct ThreeNodeCluster {
    pub(super) cluster_key_pem: String,
    pub(super) hosts: Vec<Host>,
    pub(super) nodes: Vec<Node>,
}

impl ThreeNodeCluster {
    pub(super) async fn start(size: u64) -> Self {
        let hosts = (1..=3).map(|id| Host::new(id, size));
        Self::start_on_hosts(hosts.collect()).await
    }

    /// Like [`ThreeNodeCluster::start`], but behind relays that can partition the network.
    pub(super) async fn start_behind_relays(size: u64) -> Self {
        let mut hosts = Vec::new();
        for id in 1..=3 {
            hosts.push(Host::new(id, size).with_udp_relay().await);
        }
        Self::start_on_hosts(hosts).await
    }

    async fn start_on_hosts(hosts: Vec<Host>) -> Self {
        let cluster_key_pem = ClusterKey::generate().unwrap();
        let nodes = Vec::new();
        let mut trio = Self {
            cluster_key_pem,
            hosts,
            nodes,
        };
        for at in 0..3 {
            let seeds: Vec<SocketAddr> = trio.hosts[..at].iter().map(Host::address).collect();
            let node = trio.hosts[at]
                .start_in_cluster(&trio.cluster_key_pem, &seeds)
                .await;
            trio.nodes.push(node);
        }
        trio.wait_until_slots_balanced(3).await;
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
            let node = host.start_in_cluster(&self.cluster_key_pem, &others).await;
            self.nodes.push(node);
        }
        self.wait_until_slots_balanced(3).await;
    }

    /// Waits until every slot has a quorum-committed owner and a follower, and at least `share`
    /// nodes own a fair share.
    pub(super) async fn wait_until_slots_balanced(&self, share: usize) {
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
    pub(super) async fn slot_owner_index(&self, slot: SlotNo) -> usize {
        let status = self.nodes[0].history.slot_statuses().await;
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
    pub(super) fn isolate_node(&self, at: usize) {
        let relay = |host: &Host| host.udp_relay.clone().expect("the host is behind a relay");
        for other in self.hosts.iter().filter(|it| it.id != self.hosts[at].id) {
            relay(other).block_peer(self.hosts[at].listen_addr);
            relay(&self.hosts[at]).block_peer(other.listen_addr);
        }
    }

    /// Removes all partitions.
    pub(super) fn heal_partitions(&self) {
        let relays = self.hosts.iter().filter_map(|host| host.udp_relay.as_ref());
        relays.for_each(|relay| relay.unblock_all_peers());
    }

    /// Kills a node and removes it from the cluster's lists.
    pub(super) fn kill_node(&mut self, at: usize) {
        drop(self.nodes.remove(at));
        self.hosts.remove(at);
    }
}

/// The state of a node that survives restarts.
pub(super) struct Host {
    pub(super) id: NodeId,
    boot_number: u64,
    pub(super) cluster_size: u64,
    /// Whether the machine has lost power since the last start.
    pub(super) had_unclean_shutdown: bool,
    pub(super) may_salvage_logs: bool,
    pub(super) disk: Arc<MemoryStore>,
    /// The listening address. The port is assigned at the first start.
    listen_addr: SocketAddr,
    /// The relay in front of the node, if the test needs partitions.
    udp_relay: Option<Arc<UdpRelay>>,
}

impl Host {
    pub(super) fn new(id: u64, cluster_size: u64) -> Self {
        Self {
            id: NodeId(id),
            boot_number: 1_800_000_000_000,
            cluster_size,
            had_unclean_shutdown: false,
            may_salvage_logs: false,
            disk: Arc::default(),
            listen_addr: ([127, 0, 0, 1], 0).into(),
            udp_relay: None,
        }
    }

    /// Starts the node as a cluster member on its own runtime, and waits until it is ready.
    pub(super) async fn start_in_cluster(&mut self, key: &str, seeds: &[SocketAddr]) -> Node {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().unwrap();
        let config = Config {
            cluster_name: "test".into(),
            cluster_label: String::new(),
            node_name: format!("node{}", self.id.0).into(),
            node_generation: self.boot_number + 1,
            program_version: String::new(),
            listen_address: self.listen_addr,
            advertised_address: self.address(),
            cluster_key: ClusterKey::from_pem(key).unwrap(),
            seeds: seeds.iter().map(SocketAddr::to_string).collect(),
            cluster_size: None,
            standing: tidings_cluster::founding::Standing::Unidentified,
            was_cluster_member: true,
            empty_room_retention: Duration::from_secs(1),
            max_peer_queue_bytes: 1 << 20,
            grace_period: Duration::from_secs(10),
        };
        let cluster = loop {
            let started = runtime.spawn(Cluster::start(config.clone(), Arc::new(())));
            match started.await.unwrap() {
                // A node that was just killed may still hold the socket.
                Err(StartError::Bind { .. }) => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                started => break started.unwrap(),
            }
        };
        if self.udp_relay.is_none() {
            self.listen_addr = cluster.address();
        }
        let entered = runtime.enter();
        let mut node = self.start(Some(cluster.clone()));
        drop(entered);
        node.runtime = Some(runtime);
        cluster.wait_until_ready().await;
        node.cluster = Some(cluster);
        node
    }

    /// Returns the address at which peers reach the node.
    pub(super) fn address(&self) -> SocketAddr {
        let relay = self.udp_relay.as_ref();
        relay.map_or(self.listen_addr, |relay| relay.address())
    }

    /// Puts a `UdpRelay` in front of the node.
    async fn with_udp_relay(mut self) -> Self {
        let free = std::net::UdpSocket::bind(self.listen_addr).unwrap();
        self.listen_addr = free.local_addr().unwrap();
        self.udp_relay = Some(UdpRelay::start(self.listen_addr).await);
        self
    }

    /// Returns the stored voters and forgotten ids.
    pub(super) fn stored_voters_and_forgotten_ids(&self) -> (BTreeSet<NodeId>, BTreeSet<NodeId>) {
        let contents = self.disk.contents.lock();
        let stored =
            decode_membership(contents.encoded_membership.as_deref().unwrap_or_default()).unwrap();
        (stored.voters, stored.forgotten_nodes)
    }

    /// Starts the node from its stored state.
    pub(super) fn start(&mut self, cluster: Option<Cluster>) -> Node {
        self.boot_number += 1;
        let contents = self.disk.contents.lock();
        let stored_slots = contents
            .rows
            .load_slots(contents.promise_table.as_deref())
            .unwrap();
        let roster = contents.encoded_membership.as_deref();
        let membership = roster.map_or_else(Default::default, |it| decode_membership(it).unwrap());
        self.id = contents.node_id.unwrap_or(self.id);
        drop(contents);
        let has_lost_history = false;
        let start = match (&cluster, membership.stored_roster(self.id)) {
            (None, _) => StartMode::Standalone { has_lost_history },
            (Some(_), StoredRoster::Alone) if self.id == FOUNDER => StartMode::Founder {
                id: CLUSTER_ID,
                has_lost_history,
            },
            _ => StartMode::Member,
        };
        let config = HistoryConfig {
            start,
            node_id: self.id,
            boot_number: self.boot_number,
            previous_boot_number: Some(self.boot_number - 1),
            cluster_size: self.cluster_size,
            remove_dead_node_after: Duration::from_secs(300),
            requires_quorum: Some(false),
            grace_period: Duration::ZERO,
            recovery_window: Duration::from_secs(60),
            log_limits: LogLimits {
                emit_id_ttl_ms: 60_000,
                max_trim_watermarks: 1000,
                max_memory_bytes: u64::MAX,
            },
            room_limits: RoomLimitsFn::default(),
            is_same_event: <[u8]>::eq,
            stored_slots,
            membership,
            had_unclean_shutdown: std::mem::take(&mut self.had_unclean_shutdown),
            may_salvage_logs: self.may_salvage_logs,
            was_absent: false,
            rng_seed: self.id.0.wrapping_mul(1000).wrapping_add(self.boot_number),
            room_to_slot: default_room_to_slot_fn(),
        };
        let (history, events) = History::start(config, self.disk.clone(), cluster);
        Node {
            history,
            events,
            boot_number: self.boot_number,
            cluster: None,
            runtime: None,
        }
    }
}

/// A running node.
pub(super) struct Node {
    pub(super) history: History,
    pub(super) events: mpsc::Receiver<HistoryEvent>,
    pub(super) boot_number: u64,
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
    pub(super) async fn wait_for_stats(
        &self,
        what: &str,
        predicate: impl Fn(&HistoryStats) -> bool,
    ) {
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

    pub(super) async fn join_room(&self, room: &str) -> RoomSubscription {
        let joining = self.history.subscribe(bytes_from_str(room));
        joining.wait().await.unwrap()
    }

    /// Emits an event, and retries with the same id while the slot is unavailable.
    pub(super) async fn emit(&self, room: &str, id: &str) -> AppendReceipt {
        for _ in 0..5 {
            match self.try_emit(room, id).await {
                Ok(receipt) => return receipt,
                Err(HistoryError::SlotUnavailable) => {}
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
        let (room, id) = (bytes_from_str(room), bytes_from_str(id));
        let submitted = self.history.submit_append(room, id.clone(), id, None).await;
        submitted.await.map_err(|_| HistoryError::ShuttingDown)?
    }

    /// Receives the payloads of the next `count` entries.
    pub(super) async fn recv_payloads(&mut self, count: usize) -> Vec<String> {
        let mut next_payloads = Vec::new();
        while next_payloads.len() < count {
            let event = tokio::time::timeout(Duration::from_secs(10), self.events.recv());
            match event
                .await
                .expect("an event arrives in time")
                .expect("the driver runs")
            {
                HistoryEvent::DeliverEntries { entries, .. } => {
                    next_payloads.extend(entries.iter().map(|(_, it)| payload_text(it)))
                }
                HistoryEvent::RoomFeedInterrupted { room, .. } => {
                    panic!("the feed of {room:?} was interrupted")
                }
                _ => {}
            }
        }
        next_payloads
    }
}

pub(super) fn bytes_from_str(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// Returns an entry's payload as a string.
pub(super) fn payload_text(entry: &Entry) -> String {
    match &entry.body {
        EntryBody::Event { payload, .. } => {
            String::from_utf8_lossy(payload.as_ref().map_or(b"", |it| &it[..])).into_owned()
        }
        EntryBody::RecoveryRecordChange { .. } => String::new(),
    }
}
