//! The I/O layer: executes the actions of [`crate::proto`] on QUIC links.
//!
//! | module | purpose |
//! |---|---|
//! | `udp_socket` | the UDP socket |
//! | `quic_timer` | connection timers |
//! | `endpoint` | QUIC endpoint and transport settings |
//! | `hello` | the handshake that identifies both ends of a link |
//! | `dial` | one connection attempt |
//! | `probe` | reachability check for diagnostics |
//! | `outbound` | a link to a peer: control frames, forwards, gossip, requests |
//! | `extension` | the stream of the application-defined protocol |
//! | `inbound` | a link from a peer |
//! | `send_queue` | per-peer queue, bounded in bytes |
//! | `client_tunnel`, `flow` | proxied client streams and their flow control |
//! | `relay`, `tunnel` | relaying through a third node: on the links, and at the socket |
//! | `driver` | executes the state machine's actions in order |
//!
//! **Invariant:** the state machine's lock is never held across an await, and one task executes its
//! actions, in order.

mod client_tunnel;
mod dial;
mod driver;
mod endpoint;
mod extension;
mod flow;
mod hello;
mod inbound;
mod outbound;
mod probe;
mod quic_timer;
mod relay;
mod send_queue;
mod stream;
mod tunnel;
mod udp_socket;

use std::{
    collections::{BTreeMap, HashMap},
    net::SocketAddr,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, RwLock,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use chitchat::ChitchatMessage;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    Application, Config,
    departed::DepartedNodes,
    extension::PeerGossip,
    identity::Identity,
    node_state::LocalState,
    proto::{Hello, LinkId, Node, NodeSettings},
};
pub use client_tunnel::ClientTunnel;
pub(crate) use driver::run as drive;
pub use endpoint::SOCKET_BUFFER_BYTES;
pub(crate) use endpoint::open;
use extension::AttachedExtension;
pub(crate) use inbound::serve;
pub(crate) use outbound::OutboundLink;
pub use outbound::RequestError;
pub use probe::{ProbeError, ProbeResponse, probe};
use relay::Relay;
pub(crate) use relay::select_paths;
pub use stream::length_prefixed;

/// Maximum number of unread gossip messages. Further ones are dropped, as a network would.
pub(crate) const GOSSIP_INBOX_CAPACITY: usize = 256;

/// An open link in either direction.
#[derive(Clone)]
pub(crate) enum Link {
    Outbound(Arc<OutboundLink>),
    Inbound(quinn::Connection),
}

/// State shared by all cluster tasks of one node.
pub(crate) struct Core {
    pub(crate) config: Config,
    pub(crate) application: Arc<dyn Application>,
    pub(crate) identity: Arc<Identity>,
    pub(crate) endpoint: quinn::Endpoint,
    /// The paths to peers, direct or through a third node.
    pub(crate) relay: Relay,
    /// The pure state machine.
    node: Mutex<Node>,
    /// Notified when the state machine has actions to execute.
    actions_ready: Notify,
    started: Instant,
    links: RwLock<LinkTable>,
    next_link_id: AtomicU64,
    /// This node's state, as published through gossip.
    pub(crate) local_state: watch::Sender<LocalState>,
    /// Time at which gossip last had a change to spread.
    gossip_updated_at_ms: AtomicU64,
    /// Passes incoming gossip messages to chitchat.
    pub(crate) gossip_in: mpsc::Sender<(SocketAddr, ChitchatMessage)>,
    /// Tasks that end with the cluster.
    pub(crate) tasks: TaskTracker,
    pub(crate) stop: CancellationToken,
    pub(crate) metrics: ClusterMetrics,
    /// The attached extension, if any.
    pub(crate) extension: watch::Sender<Option<Arc<AttachedExtension>>>,
    /// Extension entries gossiped by the live peers.
    pub(crate) peer_gossip: watch::Sender<Arc<Vec<PeerGossip>>>,
    /// Notified when an outbound link is up.
    pub(crate) linked: Notify,
    /// Notified when a peer is gone.
    pub(crate) peer_lost: Notify,
    /// Reasons why the node has not joined yet.
    pub(crate) join_problems: watch::Sender<Arc<Vec<String>>>,
    departed: Mutex<DepartedNodes>,
    /// Forwards received from each peer since it came up.
    received: Mutex<HashMap<Arc<str>, ReceivedStats>>,
}

/// Number and total size of the forwards received from one peer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReceivedStats {
    pub(crate) frames: u64,
    pub(crate) bytes: u64,
}

/// Open links, indexed by id, peer slot and address.
#[derive(Default)]
struct LinkTable {
    by_id: HashMap<LinkId, Link>,
    /// Outbound links for forwards, by peer slot.
    by_slot: BTreeMap<u8, Arc<OutboundLink>>,
    /// Outbound links for gossip, by address.
    by_address: HashMap<SocketAddr, Arc<OutboundLink>>,
}

impl LinkTable {
    /// Returns the links to the peers in `mask`.
    fn by_mask(&self, mask: u64) -> impl Iterator<Item = &Arc<OutboundLink>> {
        let links = self.by_slot.iter();
        links.filter_map(move |(slot, link)| (mask & (1_u64 << slot) != 0).then_some(link))
    }
}

/// Counters since startup.
#[derive(Debug, Default)]
pub(crate) struct ClusterMetrics {
    /// Forwards queued on links.
    pub(crate) forwarded: AtomicU64,
    /// Forwards dropped because a peer's queue was full.
    pub(crate) dropped: AtomicU64,
    /// Forwards received from peers.
    pub(crate) received: AtomicU64,
    /// Extension frames dropped because a peer's queue was full.
    pub(crate) extension_dropped: AtomicU64,
    /// Gossip messages dropped, in either direction.
    pub(crate) gossip_dropped: AtomicU64,
    /// Inbound connections that were rejected.
    pub(crate) refused: AtomicU64,
}

impl Core {
    pub(crate) fn new(
        config: Config,
        application: Arc<dyn Application>,
        identity: Arc<Identity>,
        endpoint: quinn::Endpoint,
        socket: Arc<udp_socket::QuicSocket>,
        gossip_in: mpsc::Sender<(SocketAddr, ChitchatMessage)>,
    ) -> Arc<Self> {
        let settings = NodeSettings {
            name: config.node.clone(),
            cluster: config.cluster.clone(),
            generation: config.generation,
            address: config.advertise,
            linger_ms: config.room_linger.as_millis() as u64,
            has_seeds: !config.seeds.is_empty(),
            may_be_alone: config.has_had_peers,
        };
        Arc::new(Self {
            node: Mutex::new(Node::new(settings, 0)),
            actions_ready: Notify::new(),
            started: Instant::now(),
            links: RwLock::default(),
            next_link_id: AtomicU64::new(1),
            local_state: watch::Sender::new(LocalState::default()),
            gossip_updated_at_ms: AtomicU64::new(0),
            gossip_in,
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
            metrics: ClusterMetrics::default(),
            extension: watch::Sender::new(None),
            peer_gossip: watch::Sender::new(Arc::default()),
            linked: Notify::new(),
            peer_lost: Notify::new(),
            join_problems: watch::Sender::default(),
            departed: Mutex::default(),
            received: Mutex::default(),
            config,
            application,
            identity,
            endpoint,
            relay: Relay::new(socket),
        })
    }

    /// Runs a closure on the state machine with the current time, and wakes the driver if that
    /// produced actions.
    pub(crate) fn update<T>(&self, apply: impl FnOnce(&mut Node, u64) -> T) -> T {
        let now = self.now_ms();
        let mut node = self.node();
        let result = apply(&mut node, now);
        let has_actions = node.has_actions();
        drop(node);
        if has_actions {
            self.actions_ready.notify_one();
        }
        result
    }

    /// Counts forwards received from a peer.
    pub(crate) fn record_received(&self, peer: &Arc<str>, frames: &[Bytes]) {
        self.metrics
            .received
            .fetch_add(frames.len() as u64, Ordering::Relaxed);
        let mut received = self.received();
        let stats = received.entry(peer.clone()).or_default();
        stats.frames += frames.len() as u64;
        stats.bytes += frames.iter().map(|frame| frame.len() as u64).sum::<u64>();
    }

    /// Returns the totals of forwards received from a peer.
    pub(crate) fn received_from(&self, peer: &str) -> ReceivedStats {
        self.received().get(peer).copied().unwrap_or_default()
    }

    /// Resets a departed peer's totals, so that they restart from zero if it returns.
    pub(crate) fn reset_received(&self, peer: &str) {
        self.received().remove(peer);
    }

    fn received(&self) -> MutexGuard<'_, HashMap<Arc<str>, ReceivedStats>> {
        self.received.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the departed nodes. No other lock may be taken while the guard is held.
    pub(crate) fn departed(&self) -> MutexGuard<'_, DepartedNodes> {
        self.departed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Asks the driver to tick the state machine soon, because it has time-dependent work.
    pub(crate) fn request_tick(&self) {
        self.actions_ready.notify_one();
    }

    /// Locks the state machine.
    pub(crate) fn node(&self) -> MutexGuard<'_, Node> {
        // After a panic, the next snapshots repair any partial update. That is better than a dead
        // node.
        self.node.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the milliseconds since startup.
    pub(crate) fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Converts milliseconds since startup to an `Instant`.
    pub(crate) fn instant_at(&self, ms: u64) -> tokio::time::Instant {
        (self.started + Duration::from_millis(ms)).into()
    }

    /// Records that the gossip state has changed, locally or at a peer.
    pub(crate) fn mark_gossip_updated(&self) {
        self.gossip_updated_at_ms
            .store(self.now_ms(), Ordering::Relaxed);
    }

    /// Returns the time at which the gossip state last changed.
    pub(crate) fn gossip_updated_at_ms(&self) -> u64 {
        self.gossip_updated_at_ms.load(Ordering::Relaxed)
    }

    pub(crate) fn next_link_id(&self) -> LinkId {
        LinkId(self.next_link_id.fetch_add(1, Ordering::Relaxed))
    }

    /// Returns the hello that this node sends first on a link.
    pub(crate) fn hello(&self) -> Hello {
        self.node().hello()
    }

    pub(crate) fn add_link(&self, id: LinkId, link: Link) {
        self.write_links().by_id.insert(id, link);
    }

    pub(crate) fn remove_link(&self, id: LinkId) {
        let mut links = self.write_links();
        links.by_id.remove(&id);
        links.by_address.retain(|_, link| link.id != id);
        links.by_slot.retain(|_, link| link.id != id);
    }

    pub(crate) fn link(&self, id: LinkId) -> Option<Link> {
        self.read_links().by_id.get(&id).cloned()
    }

    pub(crate) fn set_slot(&self, slot: u8, link: Option<Arc<OutboundLink>>) {
        let mut links = self.write_links();
        match link {
            Some(link) => links.by_slot.insert(slot, link),
            None => links.by_slot.remove(&slot),
        };
    }

    /// Routes gossip for `address` over `link`.
    pub(crate) fn set_address(&self, address: SocketAddr, link: Arc<OutboundLink>) {
        self.write_links().by_address.insert(address, link);
    }

    /// Returns whether there is a link for gossip to `address`.
    pub(crate) fn has_link_to(&self, address: SocketAddr) -> bool {
        self.read_links().by_address.contains_key(&address)
    }

    /// Returns the outbound link to the peer in `slot`.
    pub(crate) fn link_to_slot(&self, slot: u8) -> Option<Arc<OutboundLink>> {
        self.read_links().by_slot.get(&slot).cloned()
    }

    /// Returns the outbound link to a live peer.
    pub(crate) fn link_to_peer(&self, name: &str) -> Option<Arc<OutboundLink>> {
        let links = self.read_links();
        let mut present = links.by_slot.values();
        present.find(|link| *link.peer.name == *name).cloned()
    }

    /// Returns the slot of a linked peer.
    pub(crate) fn slot_of(&self, name: &str) -> Option<u8> {
        let links = self.read_links();
        let mut slots = links.by_slot.iter();
        Some(*slots.find(|(_, link)| *link.peer.name == *name)?.0)
    }

    /// Returns the names of the linked peers in `mask`.
    pub(crate) fn peer_names(&self, mask: u64) -> Vec<Arc<str>> {
        let links = self.read_links();
        let named = links.by_mask(mask).map(|link| link.peer.name.clone());
        named.collect()
    }

    /// Closes the forward queues, so that each link ends once its queue is drained. Returns the
    /// links.
    pub(crate) fn close_send_queues(&self) -> Vec<Arc<OutboundLink>> {
        let links = self.read_links();
        let links: Vec<_> = links.by_slot.values().cloned().collect();
        for link in &links {
            link.forward_queue.close();
        }
        links
    }

    /// Queues a forward for each peer in `mask`.
    pub(crate) fn forward(&self, mask: u64, frame: &Bytes) {
        let links = self.read_links();
        for link in links.by_mask(mask) {
            link.forwarded_frames.fetch_add(1, Ordering::Relaxed);
            let dropped = link.forward_queue.push(frame.clone());
            self.metrics.forwarded.fetch_add(1, Ordering::Relaxed);
            self.metrics.dropped.fetch_add(dropped, Ordering::Relaxed);
        }
    }

    /// Queues an extension frame for a peer, if it is linked.
    pub(crate) fn send_extension(&self, name: &str, frame: Bytes) {
        if let Some(link) = self.link_to_peer(name) {
            let dropped = link.extension_queue.push(frame);
            self.metrics
                .extension_dropped
                .fetch_add(dropped, Ordering::Relaxed);
        }
    }

    /// Queues a gossip message without blocking. Returns `false` if it was dropped.
    pub(crate) fn send_gossip(&self, to: SocketAddr, message: Bytes) -> bool {
        let link = self.read_links().by_address.get(&to).cloned();
        let Some(link) = link else {
            self.update(|node, now| node.request_dial(to, now));
            return false;
        };
        let is_sent = link.gossip.try_send(message).is_ok();
        if !is_sent {
            self.metrics.gossip_dropped.fetch_add(1, Ordering::Relaxed);
        }
        is_sent
    }

    fn read_links(&self) -> std::sync::RwLockReadGuard<'_, LinkTable> {
        self.links.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write_links(&self) -> std::sync::RwLockWriteGuard<'_, LinkTable> {
        self.links.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns a random number for jitter.
pub(crate) fn random() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    RandomState::new().hash_one(0)
}
