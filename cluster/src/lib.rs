//! Cluster membership and transport: one shared key, gossip for membership, and QUIC links for all
//! other traffic.
//!
//! | module | purpose |
//! |---|---|
//! | `proto` | PURE state machine: interest, members, link lifecycle, counters |
//! | `net` | links between nodes: QUIC with mutual TLS, dialing, framing, bounded queues |
//! | `gossip` | chitchat transport over the links |
//! | `membership` | feeds gossip's view to the state machine, and publishes this node's state |
//! | [`address`] | hosts and ports in the settings; the advertised address |
//! | [`founding`] | PURE: how a node comes to belong to a cluster |
//! | `contacts` | PURE: the nodes that this one has met without linking to them |
//! | `seeds` | discovery, and diagnosis of why a node has not joined |
//! | `peer_version` | PURE: which versions may be peers |
//! | [`compression`] | PURE: DEFLATE, for gossip and for an extension's frames |
//! | `departed` | PURE: limits how many departed nodes are listed, dialed and gossiped |
//! | [`extension`] | an application-defined protocol carried by links and gossip |
//! | `identity`, `key` | node certificates, and the cluster key that signs them |
//! | [`link_quality`] | PURE: packet loss and delay towards each peer |
//! | `status` | cluster status for operators |
//! | [`hash`] | hash functions that are stable across nodes and versions |
//! | [`aligned_timer`] | timer ticks shared by polling tasks |
//! | `sim` | deterministic simulation of many nodes over lossy links |
//!
//! Terms:
//!
//! - *Interest* is the set of rooms in which a node has members.
//! - A *link* to a peer is a connection that this node dialed and that only this node sends on. The
//!   peer sends on a link of its own.
//! - A *forward* is an application frame sent to the peers that are interested in its rooms.
//! - The *ack watermark* is this node's latest room join that every ready peer has acknowledged.
//!
//! Guarantees:
//!
//! - **Payloads are opaque bytes.** This crate knows nothing of Socket.IO, sessions or channels.
//! - **Nothing is persisted.** This crate and `tidings-storage` are independent of each other.
//! - **One integration point.** The daemon uses this crate from one module. What a peer sends is
//!   applied there and never forwarded again.
//! - **A slow peer blocks no sender.** Unsent data waits in bounded queues, one per peer.
//! - **A short outage only delays forwards.** They arrive once and in order, or not at all.

pub mod address;
pub mod aligned_timer;
pub mod compression;
mod contacts;
mod departed;
pub mod extension;
pub mod founding;
mod gossip;
pub mod hash;
mod identity;
mod key;
pub mod link_quality;
mod membership;
mod net;
mod node_state;
mod peer_version;
pub mod proto;
mod seeds;
#[cfg(test)]
mod sim;
mod status;
#[cfg(test)]
mod tests;

use std::{future::Future, io, net::SocketAddr, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use chitchat::ChitchatHandle;
use futures_util::FutureExt;
use tokio::sync::mpsc;

pub use contacts::AccountSource;
use founding::{Decision, Standing};
use gossip::GossipTransport;
use identity::TlsIdentity;
pub use key::{ClusterKey, KeyError};
pub use net::{
    ClientTunnel, ProbeError, ProbeResponse, RequestError, SOCKET_BUFFER_BYTES,
    encode_length_prefixed, probe_cluster_node,
};
use net::{ClusterCore, GOSSIP_INBOX_CAPACITY};
pub use node_state::SettingsSummary;
use proto::{GossipFault, LostTopics, NodeLifecycle, RoomKey};
pub use status::{PeerStatus, Status, TrafficTotals};

/// A boxed `Send` future.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Configuration of a cluster node.
#[derive(Clone, Debug)]
pub struct Config {
    /// The cluster's name. Nodes of other clusters are rejected.
    pub cluster_name: String,
    /// Tells apart clusters with the same name and key. An empty label matches any other.
    pub cluster_label: String,
    /// This node's name, a host name that must be unique in the cluster.
    pub node_name: Arc<str>,
    /// Generation of this node, which must increase with every restart.
    pub node_generation: u64,
    /// The program's version, shown to operators.
    pub program_version: String,
    /// UDP address to listen on.
    pub listen_address: SocketAddr,
    /// Address at which peers reach this node. Port 0 stands for the listening port.
    pub advertised_address: SocketAddr,
    /// The key that authenticates cluster members.
    pub cluster_key: ClusterKey,
    /// Nodes to contact first, as `host` or `host:port`. Names are re-resolved periodically.
    pub seeds: Vec<String>,
    /// `cluster.size`, if it is set. With fewer nodes, seed names are resolved more often.
    pub cluster_size: Option<usize>,
    /// The cluster that the node's store belongs to.
    pub standing: Standing,
    /// Whether the stored roster has had another voter. Such a node becomes ready even if no seed
    /// answers. Any other waits for [`Cluster::confirm_roster`], and for a peer if it has seeds.
    pub was_cluster_member: bool,
    /// Time for which a room stays announced to peers after its last member left.
    pub empty_room_retention: Duration,
    /// Maximum bytes of forwarded frames that are queued for one peer.
    pub max_peer_queue_bytes: usize,
    /// Time for which forwarded frames are held for a peer that is dead or has no link.
    pub grace_period: Duration,
}

impl Config {
    /// Returns the minimum number of nodes.
    pub fn expected_node_count(&self) -> usize {
        self.cluster_size.unwrap_or(1)
    }
}

/// Error starting the cluster. Nothing is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The cluster key is invalid.
    #[error("invalid cluster key: {0}")]
    InvalidKey(#[from] KeyError),
    /// The socket could not be bound.
    #[error("cannot listen on {address}: {source}")]
    Bind {
        /// The listen address.
        address: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// Gossip did not start.
    #[error("cannot start gossip: {0}")]
    GossipStartFailed(String),
}

/// Another node, identified by its name and by the generation of its current run.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Peer {
    /// The peer's node name.
    pub name: Arc<str>,
    /// Generation of the peer, which increases with each of its restarts.
    pub generation: u64,
}

/// An event for the application. Events are delivered in order.
#[derive(Clone, Debug)]
pub enum ClusterEvent {
    /// A peer has joined.
    PeerUp(Peer),
    /// A peer has left or failed. Frames are still queued for it until it expires.
    PeerDown(Arc<str>),
    /// Frames are no longer queued for a peer that is down, because it has left or its grace period
    /// is over. Not sent if a peer of that name comes up first.
    PeerExpired(Arc<str>),
    /// All ready peers have acknowledged this node's room joins up to this sequence number.
    AckedJoinSeqChanged(u64),
    /// The other nodes' share of a cluster-wide counter has changed.
    RemoteCountsChanged {
        /// The counter's key, as passed to [`Cluster::set_local_counter_share`].
        counter_key: Bytes,
        /// The counts, as pairs of remaining lifetime in milliseconds and amount.
        amounts_with_ttl: Vec<(u32, u32)>,
    },
}

/// Callbacks from the cluster into the application.
pub trait ApplicationCallbacks: Send + Sync + 'static {
    /// Delivers frames that a peer forwarded, in order. Applies backpressure: the peer's next
    /// frames wait until the future completes.
    fn deliver_frames<'a>(&'a self, from: &'a Peer, frames: Vec<Bytes>) -> BoxFuture<'a, ()>;

    /// Called for each link from a peer, which may have taken this node for dead before. The
    /// link's forwarded and extension frames wait for the future, which is dropped if the link closes.
    /// Notifying `release_forwards` ends the wait of the forwarded frames sooner.
    fn prepare_for_frames<'a>(
        &'a self,
        _from: &'a Peer,
        _release_forwards: &'a tokio::sync::Notify,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }

    /// Reports that frames from [`Cluster::forward_with_topic`] were lost, before any later frame of
    /// that peer is delivered. Must not block.
    fn on_frames_lost(&self, _from: &Peer, _topics: &LostTopics) {}

    /// Handles a peer's request and returns the response. The future is dropped if the peer cancels
    /// the request.
    fn handle_request<'a>(&'a self, from: &'a Peer, request: Bytes) -> BoxFuture<'a, Bytes>;

    /// Serves a client whose byte stream a peer tunnels to this node. `head` describes the client,
    /// and must be answered before any client data is exchanged.
    fn serve_tunneled_client<'a>(
        &'a self,
        from: &'a Peer,
        head: Bytes,
        tunnel: ClientTunnel,
    ) -> BoxFuture<'a, ()>;

    /// Called for each cluster event. Must not block.
    fn on_event(&self, event: ClusterEvent);
}

/// No application: frames and events are ignored, and responses are empty.
impl ApplicationCallbacks for () {
    fn deliver_frames<'a>(&'a self, _: &'a Peer, _: Vec<Bytes>) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }

    fn handle_request<'a>(&'a self, _: &'a Peer, _: Bytes) -> BoxFuture<'a, Bytes> {
        Box::pin(async { Bytes::new() })
    }

    fn serve_tunneled_client<'a>(
        &'a self,
        _: &'a Peer,
        _: Bytes,
        _: ClientTunnel,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }

    fn on_event(&self, _: ClusterEvent) {}
}

/// Results of a request sent to several peers.
#[derive(Clone, Debug, Default)]
pub struct PeerResponses {
    /// The responses, ordered by peer name.
    pub responses: Vec<(Arc<str>, Bytes)>,
    /// Peers that did not respond, with the reason.
    pub failed_peers: Vec<(Arc<str>, RequestError)>,
}

/// Handle to this node's cluster membership. Cheap to clone.
#[derive(Clone)]
pub struct Cluster {
    core: Arc<ClusterCore>,
    gossip: Arc<ChitchatHandle>,
}

impl Cluster {
    /// Starts listening, gossiping and dialing. The node is `joining` until
    /// [`Cluster::wait_until_ready`] returns.
    ///
    /// Must be called within a tokio runtime.
    pub async fn start(
        mut config: Config,
        application: Arc<dyn ApplicationCallbacks>,
    ) -> Result<Self, StartError> {
        let identity = TlsIdentity::new(config.cluster_key.clone(), &config.node_name)?;
        let (endpoint, socket) = net::open_quic_endpoint(
            address::choose_bind_address(config.listen_address, config.advertised_address),
            &identity,
        )?;
        config.listen_address = endpoint.local_addr().unwrap_or(config.listen_address);
        if config.advertised_address.port() == 0 {
            config
                .advertised_address
                .set_port(config.listen_address.port());
        }
        let (gossip_in, incoming) = mpsc::channel(GOSSIP_INBOX_CAPACITY);
        let core = ClusterCore::new(config, application, endpoint, socket, gossip_in);
        let links = GossipTransport::new(core.clone(), incoming);
        let gossip = Arc::new(membership::start_gossip(&core, links).await?);
        core.spawn_vital("peer listener", net::accept_connections(core.clone()));
        core.spawn_vital("link monitor", net::run_link_monitor(core.clone()));
        core.spawn_vital("cluster", net::drive(core.clone()));
        core.spawn_vital("path selection", net::run_path_selection_loop(core.clone()));
        core.spawn_vital(
            "gossip sync",
            membership::run_gossip_sync(core.clone(), gossip.clone()),
        );
        core.spawn_vital("discovery", run_discovery(core.clone(), gossip.clone()));
        core.spawn_vital("gossip", gossip.termination_watcher().map(drop));
        tracing::info!(cluster = core.config.cluster_name, node = %core.config.node_name,
            listen = %core.config.listen_address, advertise = %core.config.advertised_address, "joining the cluster");
        Ok(Self { core, gossip })
    }

    /// Returns the address at which peers reach this node.
    pub fn address(&self) -> SocketAddr {
        self.core.config.advertised_address
    }

    /// Returns this node's name.
    pub fn node_name(&self) -> &Arc<str> {
        &self.core.config.node_name
    }

    /// Waits until a blank node can join or found a cluster. The caller must store the decision, and
    /// then call [`Cluster::set_standing`].
    pub async fn decide_on_cluster(&self, accounts: AccountSource) -> Decision {
        self.core.survey_until_decided(accounts).await
    }

    /// Tells other nodes which cluster this one belongs to, and describes its data for the operator
    /// of a node that belongs to another.
    pub fn set_standing(&self, standing: Standing, holdings: &str) {
        let own = &mut self.core.contacts.lock().own;
        (own.standing, own.holdings) = (standing, holdings.into());
        self.core.cluster_found_notify.notify_one();
    }

    /// Records that this node has its cluster's roster, without which it does not become ready.
    pub fn confirm_roster(&self) {
        self.core
            .update_state_machine(|node, now| node.confirm_roster(now));
    }

    /// Waits until this node and its peers know in which rooms each other has members.
    pub async fn wait_until_ready(&self) {
        let mut local_state = self.core.local_gossip_state.subscribe();
        let _ = local_state
            .wait_for(|local_state| local_state.lifecycle != NodeLifecycle::Joining)
            .await;
    }

    /// Sets whether this node lacks a quorum that it should wait for before it becomes ready. Has no
    /// effect on a ready node, so call it right after the start: joining takes at least half a second.
    pub fn set_awaits_quorum(&self, awaits_quorum: bool) {
        self.core
            .update_state_machine(|node, now| node.set_awaits_quorum(awaits_quorum, now));
    }

    /// Returns why this node has not joined its cluster yet, one sentence for each seed. Empty for
    /// the first seconds after startup.
    pub fn cluster_join_problems(&self) -> Arc<Vec<String>> {
        self.core.cluster_join_problems.borrow().clone()
    }

    /// Returns whether any live peer lacks a link to or from this node.
    pub fn has_unlinked_peer(&self) -> bool {
        let peers = self.core.state_machine().peer_snapshots();
        let mut alive = peers.iter().filter(|peer| peer.is_alive);
        alive.any(|peer| !peer.has_outbound_link || !peer.has_inbound_link)
            || self
                .gossip_faults()
                .iter()
                .any(|it| it.1 == GossipFault::CannotDial)
    }

    /// Returns the nodes that have accepted this node's link, but have not answered its gossip for
    /// 20 s.
    pub fn gossip_faults(&self) -> Vec<(Arc<str>, GossipFault)> {
        self.core
            .state_machine()
            .gossip_faults(self.core.uptime_ms())
    }

    /// Returns this node's lifecycle state.
    pub fn lifecycle(&self) -> NodeLifecycle {
        self.core.local_gossip_state.borrow().lifecycle
    }

    /// Announces that a room has its first member on this node. Never blocks.
    ///
    /// Returns the join's sequence number. All peers know of the join once
    /// [`Cluster::acked_join_seq`] has reached it.
    pub fn join_room(&self, room: RoomKey) -> u64 {
        self.core
            .update_state_machine(|node, now| node.join_room(room, now))
    }

    /// Announces that a room has lost its last member on this node. Never blocks.
    pub fn leave_room(&self, room: RoomKey) {
        self.core
            .update_state_machine(|node, now| node.leave_room(room, now));
    }

    /// Returns the sequence number of this node's latest room join that all ready peers have
    /// acknowledged.
    pub fn acked_join_seq(&self) -> u64 {
        self.core.state_machine().acked_join_seq()
    }

    /// Returns the sequence number of the latest change to the set of rooms in which this node has
    /// members.
    pub fn last_room_change_seq(&self) -> u64 {
        self.core.state_machine().last_room_change_seq()
    }

    /// Returns a bit mask of the live peers that have, or may have, members in any of `rooms`.
    pub fn interested_peer_mask(&self, rooms: &[RoomKey]) -> u64 {
        self.core.state_machine().interested_peer_mask(rooms)
    }

    /// Returns a bit mask of the peers to which a frame for `rooms` must be forwarded: the
    /// interested ones, and dead ones during their grace period.
    pub fn recipient_mask(&self, rooms: &[RoomKey]) -> u64 {
        self.core
            .recipient_mask(&self.core.forward_queues.read(), rooms)
    }

    /// Like [`Self::recipient_mask`], for a frame that is about to be forwarded with `topic`. Counts
    /// it as lost for the peers whose grace period is over, whatever their rooms.
    pub fn select_recipients(&self, rooms: &[RoomKey], topic: Option<RoomKey>) -> u64 {
        // Under one lock, so that a returning peer gets either the frame or the report.
        let queues = self.core.forward_queues.read();
        if topic.is_some() {
            queues.push(0, &Bytes::new(), topic);
        }
        self.core.recipient_mask(&queues, rooms)
    }

    /// Queues a frame of 1 byte to 32 MiB for each peer in the mask `peers`, in order. Never blocks:
    /// frames for a peer that does not keep up are dropped.
    pub fn forward_frame(&self, peers: u64, frame: &[u8]) {
        self.forward_with_topic(peers, None, frame);
    }

    /// Replaces a frame for the peers that have not acknowledged it. Some may have received it.
    pub fn replace_frame(&self, old: &[u8], new: &[u8]) {
        self.core.replace_frame(old, new);
    }

    /// Like [`Self::forward_frame`], for peers from [`Self::select_recipients`]. One that misses the
    /// frame learns of `topic` through [`ApplicationCallbacks::on_frames_lost`].
    pub fn forward_with_topic(&self, peers: u64, topic: Option<RoomKey>, frame: &[u8]) {
        if peers != 0 {
            let queues = self.core.forward_queues.read();
            self.core.forward_frame(&queues, peers, frame, topic);
        }
    }

    /// Returns the size of a peer's queue.
    pub fn max_forward_queue_bytes(&self) -> usize {
        self.core.config.max_peer_queue_bytes
    }

    /// Returns the most bytes that wait for any of `peers`, or `None` if none of them is reachable.
    pub fn forward_backlog_bytes(&self, peers: u64) -> Option<usize> {
        self.core.forward_queues.read().longest_backlog_bytes(peers)
    }

    /// Returns a value that changes whenever frames forwarded to `peer` may have been lost: the id of
    /// the link to it, and the number of frames that its queue has dropped.
    pub fn forwarding_epoch(&self, peer: &str) -> Option<(u64, u64)> {
        let link = self.core.link_to_peer(peer)?;
        let queue = self.core.forward_queues.read().stats_of_peer(peer);
        Some((link.id.0, queue.dropped_count))
    }

    /// Sends a request to one peer and waits up to `timeout` for the response.
    pub async fn request_peer(
        &self,
        peer: &str,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, RequestError> {
        let link = self
            .core
            .link_to_peer(peer)
            .ok_or(RequestError::Unreachable)?;
        tokio::time::timeout(timeout, link.request(request))
            .await
            .unwrap_or(Err(RequestError::Timeout))
    }

    /// Sends a request that copies much data to or from a peer. It times out only when it stalls.
    pub async fn request_transfer(
        &self,
        peer: &str,
        request: Bytes,
        priority: extension::Priority,
    ) -> Result<Bytes, RequestError> {
        let link = self
            .core
            .link_to_peer(peer)
            .ok_or(RequestError::Unreachable)?;
        link.transfer(request, priority).await
    }

    /// Sends a request to several peers concurrently. A peer that dies meanwhile is not waited for.
    pub async fn request_peers(
        &self,
        peers: &[Arc<str>],
        request: Bytes,
        timeout: Duration,
    ) -> PeerResponses {
        let mut requests = tokio::task::JoinSet::new();
        for peer in peers {
            let (cluster, peer, request) = (self.clone(), peer.clone(), request.clone());
            requests.spawn(async move {
                let response = cluster.request_peer(&peer, request, timeout).await;
                (peer, response)
            });
        }
        let mut responses = PeerResponses::default();
        while let Some(joined) = requests.join_next().await {
            match joined {
                Ok((peer, Ok(response))) => responses.responses.push((peer, response)),
                Ok((peer, Err(error))) => responses.failed_peers.push((peer, error)),
                Err(_) => {}
            }
        }
        responses.responses.sort_by(|a, b| a.0.cmp(&b.0));
        responses.failed_peers.sort_by(|a, b| a.0.cmp(&b.0));
        responses
    }

    /// Proxies a client's request to the peer that holds its connection.
    ///
    /// There is no timeout: dropping the future cancels the request at the peer, and losing the
    /// link fails it.
    pub async fn proxy_client_request(
        &self,
        peer: &str,
        request: Bytes,
    ) -> Result<Bytes, RequestError> {
        let link = self
            .core
            .link_to_peer(peer)
            .ok_or(RequestError::Unreachable)?;
        link.proxy_client_request(request).await
    }

    /// Opens a tunnel for a client to the peer that holds its connection. The peer replies before
    /// any client data is exchanged; see [`ClientTunnel::recv_header`].
    pub async fn open_client_tunnel(
        &self,
        peer: &str,
        head: &[u8],
    ) -> Result<ClientTunnel, RequestError> {
        let link = self
            .core
            .link_to_peer(peer)
            .ok_or(RequestError::Unreachable)?;
        link.open_tunnel(head).await
    }

    /// Sets this node's share of the cluster-wide counter `key`. Each part is a lifetime in
    /// milliseconds and an amount.
    pub fn set_local_counter_share(&self, key: Bytes, parts: Vec<(u32, u32)>) {
        self.core
            .update_state_machine(|node, now| node.set_local_counter_share(key, &parts, now));
        self.core.request_tick();
    }

    /// Publishes this node's number of clients.
    pub fn set_client_count(&self, load: usize) {
        self.core
            .local_gossip_state
            .send_if_modified(|local_state| {
                let changed = local_state.client_count != load;
                local_state.client_count = load;
                changed
            });
    }

    /// Publishes a summary of the settings that should be the same on all nodes. It appears in
    /// the [`Status`] of every node.
    pub fn set_settings_summary(&self, summary: SettingsSummary) {
        self.core
            .local_gossip_state
            .send_modify(|own| own.settings_summary = Some(summary));
    }

    /// Sets the addresses of former peers, which are contacted in addition to the seeds.
    pub fn set_remembered_addresses(&self, addresses: Vec<SocketAddr>) {
        self.core.remembered_addresses.send_replace(addresses);
    }

    /// Returns the addresses of the live peers.
    pub fn live_peer_addresses(&self) -> Vec<SocketAddr> {
        self.core.state_machine().peer_addresses().collect()
    }

    /// Returns the sum of the numbers of rooms in which each peer has members.
    pub fn peer_room_count(&self) -> usize {
        self.core.state_machine().peer_room_count()
    }

    /// Returns the names of the live peers.
    pub fn live_peer_names(&self) -> Vec<Arc<str>> {
        let peers = self.core.state_machine().peer_snapshots();
        let alive = peers.into_iter().filter(|peer| peer.is_alive);
        alive.map(|peer| peer.name).collect()
    }

    /// Returns the known peers whose latest run has announced its shutdown.
    pub fn stopped_peer_names(&self) -> Vec<Arc<str>> {
        self.core.departed_nodes().stopped_names()
    }

    /// Returns the peers that have just appeared. If this node was cut off, other nodes that it still
    /// takes for dead may follow them.
    pub fn regained_peer_names(&self) -> Vec<Arc<str>> {
        let now_ms = self.core.uptime_ms();
        self.core.state_machine().regained_peer_names(now_ms)
    }

    /// Returns whether this process has just resumed from a pause, and so does not know yet what
    /// its peers have decided without it.
    pub fn has_just_resumed(&self) -> bool {
        let now_ms = self.core.uptime_ms();
        self.core
            .state_machine()
            .listening_deadline_ms(now_ms)
            .is_some()
    }

    /// Returns a peer bit mask that selects only `peer`, or 0 if nothing is forwarded to it.
    pub fn mask_of_peer(&self, peer: &str) -> u64 {
        self.core.forward_queues.read().mask_of_peer(peer)
    }

    /// Returns for how long no frame for `peer` has been dropped, or `None` if they are dropped now.
    pub fn time_without_forward_gap(&self, peer: &str) -> Option<Duration> {
        self.core.forward_queues.read().time_without_gap(peer)
    }

    /// Returns the peers, dead or alive, that have lost their link and are in their grace period.
    pub fn interrupted_peer_names(&self) -> Vec<Arc<str>> {
        self.core.forward_queues.read().interrupted_peer_names()
    }

    /// Returns the names of the linked peers in `mask`.
    pub fn peer_names_in_mask(&self, mask: u64) -> Vec<Arc<str>> {
        self.core.peer_names_in_mask(mask)
    }

    /// Returns the estimated memory of the frames that wait to be sent to peers or to be processed
    /// by the extension. A frame counts once for each queue that holds it.
    pub fn queued_bytes(&self) -> usize {
        let forwarded_bytes = self.core.forward_queues.read().memory_bytes();
        forwarded_bytes + self.core.send_queue_bytes() + self.core.unprocessed_extension_bytes()
    }

    /// Ends the grace period of the dead peers, to free memory. Returns whether frames were dropped.
    pub fn drop_frames_for_dead_peers(&self) -> bool {
        let mut dropped_count = 0;
        self.core.update_forward_queues(|queues, now| {
            dropped_count = queues.expire_dead_peers(now);
            dropped_count
        });
        dropped_count > 0
    }

    /// Returns the cluster's status as seen from this node.
    pub async fn status(&self) -> Status {
        status::collect_status(&self.core, &self.gossip).await
    }

    /// Announces that this node is draining and accepts no new clients.
    pub fn start_draining(&self) {
        self.core
            .update_state_machine(|node, now| node.start_draining(now));
    }

    /// Leaves the cluster: notifies the peers, briefly waits for queued frames to be sent, and
    /// closes the links.
    pub async fn stop(&self) {
        const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
        const CLOSE_GRACE_PERIOD: Duration = Duration::from_millis(250);
        self.core
            .local_gossip_state
            .send_modify(|local_state| local_state.is_shutting_down = true);
        let flush_deadline = tokio::time::Instant::now() + FLUSH_TIMEOUT;
        // The announcement needs the links. A peer that misses it sees an outage, and holds frames.
        tokio::time::sleep(gossip::GOSSIP_INTERVAL + CLOSE_GRACE_PERIOD).await;
        let links = self.core.close_send_queues();
        let sent = async {
            for link in &links {
                link.connection.closed().await;
            }
        };
        let _ = tokio::time::timeout_at(flush_deadline, sent).await;
        self.core.shutdown_token.cancel();
        let _ = self.gossip.initiate_shutdown();
        self.core.tasks.close();
        self.core.quic_endpoint.close(0_u32.into(), b"leaves");
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, self.core.tasks.wait()).await;
        // Without a timeout, a pending dial would delay the shutdown until it fails.
        let _ = tokio::time::timeout(CLOSE_GRACE_PERIOD, self.core.quic_endpoint.wait_idle()).await;
    }
}

/// Runs seed discovery until the cluster stops.
async fn run_discovery(core: Arc<ClusterCore>, gossip: Arc<ChitchatHandle>) {
    let discovery = seeds::run_seed_discovery(&core, &gossip);
    core.shutdown_token.run_until_cancelled(discovery).await;
}
