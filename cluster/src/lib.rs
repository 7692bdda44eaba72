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
//! | `seeds` | discovery, and diagnosis of why a node has not joined |
//! | `departed` | PURE: limits how many departed nodes are listed, dialed and gossiped |
//! | [`extension`] | an application-defined protocol carried by links and gossip |
//! | `identity`, `key` | node certificates, and the cluster key that signs them |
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

pub mod address;
pub mod aligned_timer;
mod departed;
pub mod extension;
mod gossip;
pub mod hash;
mod identity;
mod key;
mod membership;
mod net;
mod node_state;
pub mod proto;
mod seeds;
#[cfg(test)]
mod sim;
mod status;

use std::{future::Future, io, net::SocketAddr, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use chitchat::ChitchatHandle;
use tokio::sync::mpsc;

use gossip::GossipTransport;
use identity::{CERT_RENEW_INTERVAL, Identity};
pub use key::{ClusterKey, KeyError};
pub use net::{
    ClientTunnel, ProbeError, ProbeResponse, RequestError, SOCKET_BUFFER_BYTES, length_prefixed,
    probe,
};
use net::{Core, GOSSIP_INBOX_CAPACITY};
use proto::{Lifecycle, RoomKey};
pub use status::{PeerStatus, Status, Totals};

/// A boxed `Send` future.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Configuration of a cluster node.
#[derive(Clone, Debug)]
pub struct Config {
    /// The cluster's name. Nodes of other clusters are rejected.
    pub cluster: String,
    /// This node's name, a host name that must be unique in the cluster.
    pub node: Arc<str>,
    /// Number of this run of the node; must be higher than that of every earlier run.
    pub generation: u64,
    /// The program's version, shown to operators.
    pub version: String,
    /// UDP address to listen on.
    pub listen: SocketAddr,
    /// Address at which peers reach this node. Port 0 stands for the listening port.
    pub advertise: SocketAddr,
    /// The key that authenticates cluster members.
    pub key: ClusterKey,
    /// Nodes to contact first, as `host` or `host:port`. Names are re-resolved periodically.
    pub seeds: Vec<String>,
    /// Expected number of nodes. With fewer, seed names are resolved more often.
    pub size: usize,
    /// Whether the node's data shows that it was part of a cluster. Such a node becomes ready even
    /// if no seed answers; a new one only if the settings make it the founder.
    pub has_had_peers: bool,
    /// Time for which a room stays announced to peers after its last member left.
    pub room_linger: Duration,
    /// Maximum bytes of forwards queued for one peer.
    pub queue_bytes: usize,
}

/// Error starting the cluster. Nothing is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The cluster key is invalid.
    #[error("invalid cluster key: {0}")]
    Key(#[from] KeyError),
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
    Gossip(String),
}

/// One run (generation) of another node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Peer {
    /// The peer's node name.
    pub name: Arc<str>,
    /// Number of this run of the peer.
    pub generation: u64,
}

/// An event for the application. Events are delivered in order.
#[derive(Clone, Debug)]
pub enum ClusterEvent {
    /// A peer has joined.
    PeerUp(Peer),
    /// A peer has left or failed.
    PeerDown(Arc<str>),
    /// All ready peers have acknowledged this node's room joins up to this sequence number.
    AckWatermark(u64),
    /// The other nodes' counts for a key have changed.
    RemoteCounts {
        /// The key, as passed to [`Cluster::set_count`].
        key: Bytes,
        /// The counts, as pairs of remaining lifetime in milliseconds and amount.
        parts: Vec<(u32, u32)>,
    },
}

/// Callbacks from the cluster into the application.
pub trait Application: Send + Sync + 'static {
    /// Delivers frames that a peer forwarded, in order. Applies backpressure: the peer's next
    /// frames wait until the future completes.
    fn deliver<'a>(&'a self, from: &'a Peer, frames: Vec<Bytes>) -> BoxFuture<'a, ()>;

    /// Handles a peer's request and returns the response. The future is dropped if the peer cancels
    /// the request.
    fn handle_request<'a>(&'a self, from: &'a Peer, request: Bytes) -> BoxFuture<'a, Bytes>;

    /// Serves a client that a peer tunnels to this node. Must reply to `head` before any client
    /// data is exchanged.
    fn handle_tunnel<'a>(
        &'a self,
        from: &'a Peer,
        head: Bytes,
        tunnel: ClientTunnel,
    ) -> BoxFuture<'a, ()>;

    /// Called for each cluster event. Must not block.
    fn on_event(&self, event: ClusterEvent);
}

/// Results of a request sent to several peers.
#[derive(Clone, Debug, Default)]
pub struct Responses {
    /// The responses, ordered by peer name.
    pub responses: Vec<(Arc<str>, Bytes)>,
    /// Peers that did not respond, with the reason.
    pub missing: Vec<(Arc<str>, RequestError)>,
}

/// Handle to this node's cluster membership. Cheap to clone.
#[derive(Clone)]
pub struct Cluster {
    core: Arc<Core>,
    gossip: Arc<ChitchatHandle>,
}

impl Cluster {
    /// Starts listening, gossiping and dialing. The node is `joining` until [`Cluster::ready`]
    /// returns.
    ///
    /// Must be called within a tokio runtime.
    pub async fn start(
        mut config: Config,
        application: Arc<dyn Application>,
    ) -> Result<Self, StartError> {
        let identity = Identity::new(config.key.clone(), &config.node)?;
        let (endpoint, socket) = net::open(
            address::bind_address(config.listen, config.advertise),
            &identity,
        )?;
        config.listen = endpoint.local_addr().unwrap_or(config.listen);
        if config.advertise.port() == 0 {
            config.advertise.set_port(config.listen.port());
        }
        let (gossip_in, incoming) = mpsc::channel(GOSSIP_INBOX_CAPACITY);
        let core = Core::new(config, application, identity, endpoint, socket, gossip_in);
        let links = GossipTransport::new(core.clone(), incoming);
        let gossip = Arc::new(membership::start(&core, links).await?);
        core.tasks.spawn(net::serve(core.clone()));
        core.tasks.spawn(net::drive(core.clone()));
        core.tasks.spawn(net::select_paths(core.clone()));
        core.tasks
            .spawn(membership::run(core.clone(), gossip.clone()));
        core.tasks
            .spawn(renew_certificate_periodically(core.clone()));
        core.tasks
            .spawn(run_discovery(core.clone(), gossip.clone()));
        tracing::info!(cluster = core.config.cluster, node = %core.config.node,
            listen = %core.config.listen, advertise = %core.config.advertise, "joining the cluster");
        Ok(Self { core, gossip })
    }

    /// Returns the address at which peers reach this node.
    pub fn address(&self) -> SocketAddr {
        self.core.config.advertise
    }

    /// Returns this node's name.
    pub fn node(&self) -> &Arc<str> {
        &self.core.config.node
    }

    /// Waits until this node has exchanged room interest with its peers. A new node with seeds
    /// waits until it has met another node, unless the settings make it the founder.
    pub async fn ready(&self) {
        let mut local_state = self.core.local_state.subscribe();
        let _ = local_state
            .wait_for(|local_state| local_state.lifecycle != Lifecycle::Joining)
            .await;
    }

    /// Returns why the node has not joined yet, one sentence for each seed. Empty for the first
    /// seconds.
    pub fn join_problems(&self) -> Arc<Vec<String>> {
        self.core.join_problems.borrow().clone()
    }

    /// Returns whether any live peer lacks a link to or from this node.
    pub fn has_unlinked_peer(&self) -> bool {
        let peers = self.core.node().peers();
        let mut alive = peers.iter().filter(|peer| peer.alive);
        alive.any(|peer| !peer.has_outbound_link || !peer.has_inbound_link)
    }

    /// Returns this node's lifecycle state.
    pub fn lifecycle(&self) -> Lifecycle {
        self.core.local_state.borrow().lifecycle
    }

    /// Announces that a room has its first member on this node. Never blocks.
    ///
    /// Returns the join's sequence number. All peers know of the join once
    /// [`Cluster::ack_watermark`] has reached it.
    pub fn join(&self, room: RoomKey) -> u64 {
        self.core.update(|node, now| node.join(room, now))
    }

    /// Announces that a room has lost its last member on this node. Never blocks.
    pub fn leave(&self, room: RoomKey) {
        self.core.update(|node, now| node.leave(room, now));
    }

    /// Returns the sequence number of the latest join that all ready peers have acknowledged.
    pub fn ack_watermark(&self) -> u64 {
        self.core.node().ack_watermark()
    }

    /// Returns the sequence number of this node's latest interest change.
    pub fn interest_seq(&self) -> u64 {
        self.core.node().seq()
    }

    /// Returns a bit mask of the peers that have, or may have, members in any of `rooms`.
    pub fn interested_peers(&self, rooms: &[RoomKey]) -> u64 {
        self.core.node().route(rooms)
    }

    /// Queues a frame for each peer in the mask `peers`, in order. Never blocks: frames for a peer
    /// that does not keep up are dropped.
    pub fn forward(&self, peers: u64, frame: &[u8]) {
        if peers != 0 {
            self.core.forward(peers, &net::length_prefixed(frame));
        }
    }

    /// Sends a request to one peer and waits up to `timeout` for the response.
    pub async fn request(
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

    /// Sends a request to several peers concurrently. A peer that dies meanwhile is not waited for.
    pub async fn request_all(
        &self,
        peers: &[Arc<str>],
        request: Bytes,
        timeout: Duration,
    ) -> Responses {
        let mut requests = tokio::task::JoinSet::new();
        for peer in peers {
            let (cluster, peer, request) = (self.clone(), peer.clone(), request.clone());
            requests.spawn(async move {
                let response = cluster.request(&peer, request, timeout).await;
                (peer, response)
            });
        }
        let mut responses = Responses::default();
        while let Some(joined) = requests.join_next().await {
            match joined {
                Ok((peer, Ok(response))) => responses.responses.push((peer, response)),
                Ok((peer, Err(error))) => responses.missing.push((peer, error)),
                Err(_) => {}
            }
        }
        responses.responses.sort_by(|a, b| a.0.cmp(&b.0));
        responses.missing.sort_by(|a, b| a.0.cmp(&b.0));
        responses
    }

    /// Proxies a client's request to the peer that holds its connection.
    ///
    /// There is no timeout: dropping the future cancels the request at the peer, and losing the
    /// link fails it.
    pub async fn proxy_request(&self, peer: &str, request: Bytes) -> Result<Bytes, RequestError> {
        let link = self
            .core
            .link_to_peer(peer)
            .ok_or(RequestError::Unreachable)?;
        link.proxy_request(request).await
    }

    /// Opens a tunnel for a client to the peer that holds its connection. The peer replies before
    /// any client data is exchanged; see [`ClientTunnel::recv_head`].
    pub async fn open_tunnel(&self, peer: &str, head: &[u8]) -> Result<ClientTunnel, RequestError> {
        let link = self
            .core
            .link_to_peer(peer)
            .ok_or(RequestError::Unreachable)?;
        link.open_tunnel(head).await
    }

    /// Sets this node's count for a key. Each part is a lifetime in milliseconds and an amount.
    pub fn set_count(&self, key: Bytes, parts: Vec<(u32, u32)>) {
        self.core
            .update(|node, now| node.set_count(key, &parts, now));
        self.core.request_tick();
    }

    /// Publishes this node's number of clients.
    pub fn set_load(&self, load: usize) {
        self.core.local_state.send_if_modified(|local_state| {
            let changed = local_state.load != load;
            local_state.load = load;
            changed
        });
    }

    /// Returns the names of the live peers.
    pub fn peers(&self) -> Vec<Arc<str>> {
        let peers = self.core.node().peers();
        let alive = peers.into_iter().filter(|peer| peer.alive);
        alive.map(|peer| peer.name).collect()
    }

    /// Returns the mask with only this peer's bit set, or 0 if the peer is not linked.
    pub fn mask_of(&self, peer: &str) -> u64 {
        self.core.slot_of(peer).map_or(0, |slot| 1 << slot)
    }

    /// Returns the names of the peers in `mask`.
    pub fn peer_names(&self, mask: u64) -> Vec<Arc<str>> {
        self.core.peer_names(mask)
    }

    /// Returns the cluster's status as seen from this node.
    pub async fn status(&self) -> Status {
        status::collect(&self.core, &self.gossip).await
    }

    /// Announces that this node is draining and accepts no new clients.
    pub fn drain(&self) {
        self.core.update(|node, now| node.drain(now));
    }

    /// Leaves the cluster: notifies the peers, briefly waits for queued frames to be sent, and
    /// closes the links.
    pub async fn stop(&self) {
        const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
        const CLOSE_LINGER: Duration = Duration::from_millis(250);
        self.core
            .local_state
            .send_modify(|local_state| local_state.has_left = true);
        let announced = tokio::time::sleep(gossip::GOSSIP_INTERVAL + CLOSE_LINGER);
        let links = self.core.close_send_queues();
        let sent = async {
            for link in &links {
                link.connection.closed().await;
            }
        };
        let sent = tokio::time::timeout(FLUSH_TIMEOUT, sent);
        let _ = tokio::join!(announced, sent);
        let _ = self.gossip.initiate_shutdown();
        self.core.stop.cancel();
        self.core.tasks.close();
        self.core.endpoint.close(0_u32.into(), b"leaves");
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, self.core.tasks.wait()).await;
        // Without a timeout, a pending dial would delay the shutdown until it fails.
        let _ = tokio::time::timeout(CLOSE_LINGER, self.core.endpoint.wait_idle()).await;
    }
}

/// Runs seed discovery until the cluster stops.
async fn run_discovery(core: Arc<Core>, gossip: Arc<ChitchatHandle>) {
    let discovery = seeds::run(&core, &gossip);
    core.stop.run_until_cancelled(discovery).await;
}

/// Renews the node's certificate well before it expires.
async fn renew_certificate_periodically(core: Arc<Core>) {
    loop {
        tokio::select! {
            () = tokio::time::sleep(CERT_RENEW_INTERVAL) => {}
            () = core.stop.cancelled() => return,
        }
        match core.identity.renew() {
            Ok(()) => tracing::debug!("certificate renewed"),
            Err(error) => tracing::error!(%error, "failed to renew the node certificate"),
        }
    }
}
