//! The I/O layer: executes the actions of [`crate::proto`] on QUIC links.
//!
//! | module | purpose |
//! |---|---|
//! | `udp_socket` | the UDP socket, which can send packets through relays |
//! | `endpoint` | QUIC endpoint and transport settings |
//! | `hello` | the handshake that identifies both ends of a link |
//! | `idle` | closes silent links that QUIC would keep |
//! | `dial` | one connection attempt |
//! | `survey` | meets nodes that may not link, and finds the cluster of a blank node |
//! | `probe` | reachability check for diagnostics |
//! | `gossip` | carries gossip messages to and from chitchat |
//! | `outbound` | a link to a peer: control frames, forwards, gossip, requests |
//! | `extension` | the streams of the application-defined protocol |
//! | `version_check` | refuses nodes that are too old |
//! | `frame_gate` | holds back a new link's frames for the application |
//! | `inbound` | a link from a peer |
//! | `forward_queues`, `forward_stream` | forwarded frames, which outlast links and short outages |
//! | `transfer` | requests that copy much data |
//! | `send_queue` | a link's queue for other frames, bounded in bytes |
//! | `client_tunnel`, `flow` | proxied client streams and their flow control |
//! | `relay`, `tunnel` | relaying through a third node: on the links, and at the socket |
//! | `link_monitor` | measures loss and delay, and probes lossy paths |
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
mod forward_queues;
mod forward_stream;
mod frame_gate;
mod gossip;
mod hello;
mod idle;
mod inbound;
mod link_monitor;
mod outbound;
mod probe;
mod relay;
mod send_queue;
mod stream;
mod survey;
mod transfer;
mod tunnel;
mod udp_socket;
mod version_check;

use std::{
    collections::{BTreeMap, HashMap},
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use chitchat::ChitchatMessage;
use parking_lot::{Mutex, MutexGuard, RwLock};
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    ApplicationCallbacks, Config,
    contacts::Contacts,
    departed::DepartedNodes,
    extension::PeerGossip,
    node_state::LocalGossipState,
    peer_version::RefusedPeers,
    proto::{Hello, LinkId, Node, NodeSettings, RoomKey},
};
pub use client_tunnel::ClientTunnel;
pub(crate) use driver::run as drive;
pub use endpoint::SOCKET_BUFFER_BYTES;
pub(crate) use endpoint::open_quic_endpoint;
use extension::AttachedExtension;
use forward_queues::ForwardQueues;
use forward_stream::ProgressBySender;
pub(crate) use inbound::accept_connections;
pub(crate) use link_monitor::run_link_monitor;
pub(crate) use outbound::OutboundLink;
pub use outbound::RequestError;
pub use probe::{ProbeError, ProbeResponse, probe_cluster_node};
use relay::PacketRelay;
pub(crate) use relay::run_path_selection_loop;
pub use stream::encode_length_prefixed;

/// Maximum number of unread gossip messages. Further ones are dropped, as a network would.
pub(crate) const GOSSIP_INBOX_CAPACITY: usize = 256;

/// An open link in either direction.
#[derive(Clone)]
pub(crate) enum Link {
    Outbound(Arc<OutboundLink>),
    Inbound(quinn::Connection),
}

impl Link {
    fn connection(&self) -> &quinn::Connection {
        match self {
            Self::Outbound(link) => &link.connection,
            Self::Inbound(connection) => connection,
        }
    }
}

/// State shared by all cluster tasks of one node.
pub(crate) struct ClusterCore {
    pub(crate) config: Config,
    pub(crate) app_callbacks: Arc<dyn ApplicationCallbacks>,
    pub(crate) quic_endpoint: quinn::Endpoint,
    /// The paths to peers, direct or through a third node.
    pub(crate) packet_relay: PacketRelay,
    /// The cluster protocol's state machine, which does no I/O.
    state_machine: Mutex<Node>,
    /// Notified when the state machine has actions to execute.
    actions_ready_notify: Notify,
    started_at: Instant,
    links: RwLock<LinkTable>,
    /// Frames for each peer. Locked before the state machine.
    pub(crate) forward_queues: RwLock<ForwardQueues>,
    /// How far each peer's forwarded frames have been delivered.
    progress_by_sender: Mutex<ProgressBySender>,
    next_link_id: AtomicU64,
    /// This node's state, as published through gossip.
    pub(crate) local_gossip_state: watch::Sender<LocalGossipState>,
    /// Time at which gossip last had a change to spread.
    gossip_updated_at_ms: AtomicU64,
    /// Passes incoming gossip messages to chitchat.
    pub(crate) incoming_gossip_tx: mpsc::Sender<(SocketAddr, ChitchatMessage)>,
    /// Tasks that end with the cluster.
    pub(crate) tasks: TaskTracker,
    pub(crate) shutdown_token: CancellationToken,
    pub(crate) metrics: ClusterMetrics,
    /// The attached extension, if any.
    pub(crate) protocol_extension: watch::Sender<Option<Arc<AttachedExtension>>>,
    /// Extension entries gossiped by the live peers.
    pub(crate) peer_gossip: watch::Sender<Arc<Vec<PeerGossip>>>,
    /// Notified when an outbound link is up.
    pub(crate) link_up_tx: watch::Sender<()>,
    /// Notified when a peer is gone.
    pub(crate) peer_lost_notify: Notify,
    /// Reasons why the node has not joined yet.
    pub(crate) cluster_join_problems: watch::Sender<Arc<Vec<String>>>,
    /// Addresses of former peers, which discovery contacts in addition to the seeds.
    pub(crate) remembered_addresses: watch::Sender<Vec<SocketAddr>>,
    departed_nodes: Mutex<DepartedNodes>,
    refused_peers: Mutex<RefusedPeers>,
    /// No other lock may be taken while this one is held.
    pub(crate) contacts: Mutex<Contacts>,
    /// Notified when a dialer tells a standing that was not known.
    survey_notify: Notify,
    /// Notified when a blank node has got its cluster.
    pub(crate) cluster_found_notify: Notify,
    /// Totals of the forwarded frames received from each peer since it came up.
    received_stats_by_peer: Mutex<HashMap<Arc<str>, ReceivedFrameStats>>,
}

/// Number and total size of the forwarded frames received from one peer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReceivedFrameStats {
    pub(crate) frame_count: u64,
    pub(crate) total_bytes: u64,
}

/// Open links, indexed by id and by peer slot.
#[derive(Default)]
struct LinkTable {
    by_id: HashMap<LinkId, Link>,
    /// Outbound links that carry forwarded frames, by the peer's slot (its bit position in peer
    /// masks).
    outbound_by_peer_slot: BTreeMap<u8, Arc<OutboundLink>>,
}

impl LinkTable {
    /// Returns the links to the peers in `mask`.
    fn links_in_peer_mask(&self, mask: u64) -> impl Iterator<Item = &Arc<OutboundLink>> {
        let links = self.outbound_by_peer_slot.iter();
        links.filter_map(move |(slot, link)| (mask & (1_u64 << slot) != 0).then_some(link))
    }
}

/// Cluster traffic counters of this node since startup.
#[derive(Debug, Default)]
pub(crate) struct ClusterMetrics {
    /// Frames queued for forwarding to peers.
    pub(crate) forwarded_frames: AtomicU64,
    /// Frames that were not forwarded because a peer's queue was full or had expired.
    pub(crate) dropped_frames: AtomicU64,
    /// Forwarded frames received from peers.
    pub(crate) received_frames: AtomicU64,
    /// Extension frames dropped because a peer's queue was full.
    pub(crate) dropped_extension_frames: AtomicU64,
    /// Gossip messages dropped, in either direction.
    pub(crate) dropped_gossip_messages: AtomicU64,
    /// Inbound connections that were rejected.
    pub(crate) rejected_connections: AtomicU64,
}

impl ClusterCore {
    pub(crate) fn new(
        config: Config,
        app_callbacks: Arc<dyn ApplicationCallbacks>,
        quic_endpoint: quinn::Endpoint,
        socket: Arc<udp_socket::QuicSocket>,
        incoming_gossip_tx: mpsc::Sender<(SocketAddr, ChitchatMessage)>,
    ) -> Arc<Self> {
        let settings = NodeSettings {
            name: config.node_name.clone(),
            cluster_name: config.cluster_name.clone(),
            cluster_label: config.cluster_label.clone(),
            generation: config.node_generation,
            address: config.advertised_address,
            empty_room_retention_ms: config.empty_room_retention.as_millis() as u64,
            // The first node often has no seeds. After a restart, its former peers take their place.
            has_seeds: !config.seeds.is_empty() || config.was_cluster_member,
            may_start_alone: config.was_cluster_member,
            awaits_roster: !config.was_cluster_member,
        };
        Arc::new(Self {
            state_machine: Mutex::new(Node::new(settings, 0)),
            actions_ready_notify: Notify::new(),
            started_at: Instant::now(),
            links: RwLock::default(),
            forward_queues: RwLock::new(ForwardQueues::new(
                config.max_peer_queue_bytes,
                config.grace_period,
            )),
            progress_by_sender: Mutex::default(),
            next_link_id: AtomicU64::new(1),
            local_gossip_state: watch::Sender::new(LocalGossipState::default()),
            gossip_updated_at_ms: AtomicU64::new(0),
            incoming_gossip_tx,
            tasks: TaskTracker::new(),
            shutdown_token: CancellationToken::new(),
            metrics: ClusterMetrics::default(),
            protocol_extension: watch::Sender::new(None),
            peer_gossip: watch::Sender::new(Arc::default()),
            link_up_tx: watch::Sender::default(),
            peer_lost_notify: Notify::new(),
            cluster_join_problems: watch::Sender::default(),
            remembered_addresses: watch::Sender::default(),
            departed_nodes: Mutex::default(),
            refused_peers: Mutex::default(),
            contacts: Mutex::new(Contacts::new(config.standing)),
            survey_notify: Notify::new(),
            cluster_found_notify: Notify::new(),
            received_stats_by_peer: Mutex::default(),
            config,
            app_callbacks,
            quic_endpoint,
            packet_relay: PacketRelay::new(socket),
        })
    }

    /// Runs a closure on the state machine with the current time, and wakes the driver if that
    /// produced actions.
    pub(crate) fn update_state_machine<T>(&self, apply: impl FnOnce(&mut Node, u64) -> T) -> T {
        let now = self.uptime_ms();
        let mut node = self.state_machine();
        let result = apply(&mut node, now);
        let has_actions = node.has_actions();
        drop(node);
        if has_actions {
            self.actions_ready_notify.notify_one();
        }
        result
    }

    /// Adds forwarded frames received from a peer to the metrics and to that peer's totals.
    pub(crate) fn record_received_frames(&self, peer: &Arc<str>, frames: &[Bytes]) {
        self.metrics
            .received_frames
            .fetch_add(frames.len() as u64, Ordering::Relaxed);
        let mut received = self.received_stats_by_peer();
        let stats = received.entry(peer.clone()).or_default();
        stats.frame_count += frames.len() as u64;
        stats.total_bytes += frames.iter().map(|frame| frame.len() as u64).sum::<u64>();
    }

    /// Returns the totals of the forwarded frames received from a peer.
    pub(crate) fn received_stats_of_peer(&self, peer: &str) -> ReceivedFrameStats {
        self.received_stats_by_peer()
            .get(peer)
            .copied()
            .unwrap_or_default()
    }

    /// Resets the totals of frames received from a departed peer, so that they restart from zero if
    /// it returns.
    pub(crate) fn reset_received_stats(&self, peer: &str) {
        self.received_stats_by_peer().remove(peer);
    }

    fn received_stats_by_peer(&self) -> MutexGuard<'_, HashMap<Arc<str>, ReceivedFrameStats>> {
        self.received_stats_by_peer.lock()
    }

    /// Locks the departed nodes. No other lock may be taken while the guard is held.
    pub(crate) fn departed_nodes(&self) -> MutexGuard<'_, DepartedNodes> {
        self.departed_nodes.lock()
    }

    /// Asks the driver to tick the state machine soon, because it has time-dependent work.
    pub(crate) fn request_tick(&self) {
        self.actions_ready_notify.notify_one();
    }

    /// Locks the state machine.
    pub(crate) fn state_machine(&self) -> MutexGuard<'_, Node> {
        // After a panic, the next snapshots repair any partial update. That is better than a dead
        // node.
        self.state_machine.lock()
    }

    /// Returns the milliseconds since startup.
    pub(crate) fn uptime_ms(&self) -> u64 {
        self.started_at.elapsed().as_millis() as u64
    }

    /// Converts milliseconds since startup to an `Instant`.
    pub(crate) fn instant_from_uptime_ms(&self, ms: u64) -> tokio::time::Instant {
        (self.started_at + Duration::from_millis(ms)).into()
    }

    /// Records that the gossip state has changed, locally or at a peer.
    pub(crate) fn mark_gossip_updated(&self) {
        self.gossip_updated_at_ms
            .store(self.uptime_ms(), Ordering::Relaxed);
    }

    /// Returns the time at which the gossip state last changed.
    pub(crate) fn gossip_updated_at_ms(&self) -> u64 {
        self.gossip_updated_at_ms.load(Ordering::Relaxed)
    }

    pub(crate) fn next_link_id(&self) -> LinkId {
        LinkId(self.next_link_id.fetch_add(1, Ordering::Relaxed))
    }

    /// Returns the hello that this node sends first on a link.
    pub(crate) fn local_hello_message(&self) -> Hello {
        Hello {
            program_version: Some(self.config.program_version.as_str().into()),
            ..self.state_machine().local_hello_message()
        }
    }

    pub(crate) fn add_link(&self, id: LinkId, link: Link) {
        let connection = link.connection().clone();
        self.tasks.spawn(idle::close_when_idle(connection));
        self.write_lock_links().by_id.insert(id, link);
    }

    pub(crate) fn remove_link(&self, id: LinkId) {
        let mut links = self.write_lock_links();
        links.by_id.remove(&id);
        links.outbound_by_peer_slot.retain(|_, link| link.id != id);
    }

    pub(crate) fn link_by_id(&self, id: LinkId) -> Option<Link> {
        self.read_lock_links().by_id.get(&id).cloned()
    }

    pub(crate) fn set_link_for_peer_slot(&self, slot: u8, link: Option<Arc<OutboundLink>>) {
        let mut links = self.write_lock_links();
        match link {
            Some(link) => links.outbound_by_peer_slot.insert(slot, link),
            None => links.outbound_by_peer_slot.remove(&slot),
        };
    }

    /// Returns the outbound link to the peer in `slot`.
    pub(crate) fn link_to_peer_slot(&self, slot: u8) -> Option<Arc<OutboundLink>> {
        self.read_lock_links()
            .outbound_by_peer_slot
            .get(&slot)
            .cloned()
    }

    /// Returns the outbound link to a live peer.
    pub(crate) fn link_to_peer(&self, name: &str) -> Option<Arc<OutboundLink>> {
        let links = self.read_lock_links();
        let mut present = links.outbound_by_peer_slot.values();
        present
            .find(|link| *link.peer_hello.node_name == *name)
            .cloned()
    }

    /// Returns the names of the linked peers in `mask`.
    pub(crate) fn peer_names_in_mask(&self, mask: u64) -> Vec<Arc<str>> {
        let links = self.read_lock_links();
        let named = links
            .links_in_peer_mask(mask)
            .map(|link| link.peer_hello.node_name.clone());
        named.collect()
    }

    /// Closes the queues of forwarded frames, so that each outbound link ends once its queue is
    /// drained. Returns those links.
    pub(crate) fn close_send_queues(&self) -> Vec<Arc<OutboundLink>> {
        self.forward_queues.write().close();
        let links = self.read_lock_links();
        links.outbound_by_peer_slot.values().cloned().collect()
    }

    /// Returns the estimated memory of the send queues of all links.
    pub(crate) fn send_queue_bytes(&self) -> usize {
        let link_bytes = |link: &Link| match link {
            Link::Outbound(link) => {
                link.extension_queues.memory_bytes() + link.relay_frame_queue.memory_bytes()
            }
            Link::Inbound(_) => 0,
        };
        self.read_lock_links().by_id.values().map(link_bytes).sum()
    }

    /// Runs a closure on the queues with the current time, and counts the drops that it returns.
    pub(crate) fn update_forward_queues(&self, apply: impl FnOnce(&mut ForwardQueues, u64) -> u64) {
        let dropped = apply(&mut self.forward_queues.write(), self.uptime_ms());
        self.metrics
            .dropped_frames
            .fetch_add(dropped, Ordering::Relaxed);
    }

    /// Returns the mask of the live or held peers that may have members in `rooms`.
    pub(crate) fn recipient_mask(&self, queues: &ForwardQueues, rooms: &[RoomKey]) -> u64 {
        let now = self.uptime_ms();
        queues.peer_mask() & !self.state_machine().uninterested_peer_mask(rooms, now)
    }

    /// Replaces a frame in the queues that still have it.
    pub(crate) fn replace_frame(&self, old: &[u8], new: &[u8]) {
        let (old, new) = (encode_length_prefixed(old), encode_length_prefixed(new));
        self.forward_queues.read().replace(&old, &new);
    }

    /// Spawns a task that must run until the cluster stops.
    pub(crate) fn spawn_vital(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let stop = self.shutdown_token.clone();
        self.tasks.spawn(tidings_util::vital::supervise(
            name,
            move || stop.is_cancelled(),
            work,
        ));
    }

    /// Queues an application frame for forwarding to each peer in `mask`.
    pub(crate) fn forward_frame(
        &self,
        queues: &ForwardQueues,
        mask: u64,
        frame: &[u8],
        topic: Option<RoomKey>,
    ) {
        let count = u64::from((mask & queues.peer_mask()).count_ones());
        let dropped = if count == 0 {
            queues.push(0, &Bytes::new(), topic)
        } else if (1..=stream::MAX_FRAME_BYTES).contains(&frame.len()) {
            queues.push(mask, &encode_length_prefixed(frame), topic)
        } else {
            // It would break each link that it is sent on.
            tracing::warn!(
                bytes = frame.len(),
                "dropped an event of a size that peers reject"
            );
            count
        };
        self.metrics
            .forwarded_frames
            .fetch_add(count, Ordering::Relaxed);
        self.metrics
            .dropped_frames
            .fetch_add(dropped, Ordering::Relaxed);
    }

    fn read_lock_links(&self) -> parking_lot::RwLockReadGuard<'_, LinkTable> {
        self.links.read()
    }

    fn write_lock_links(&self) -> parking_lot::RwLockWriteGuard<'_, LinkTable> {
        self.links.write()
    }
}

/// Returns a random number for jitter.
pub(crate) fn random_u64() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    RandomState::new().hash_one(0)
}
