//! Nodes finding and talking to each other: one cluster key, gossip for who is there, links over
//! QUIC for everything else.
//!
//! | module | what it is |
//! |---|---|
//! | `proto` | PURE, time and randomness passed in: interest, members, link life, counters |
//! | `net` | links between nodes: QUIC with mutual TLS, dialing, frames, bounded queues |
//! | `gossip` | chitchat's messages, carried over the links |
//! | `membership` | gossip's view for the core, and what gossip tells of this node |
//! | [`address`] | hosts and ports in the settings; the address that a node advertises |
//! | `seeds` | discovery: seed names, and why a node has not joined |
//! | `departed` | PURE: nodes that are gone, and how few of them are listed, dialed and gossiped |
//! | [`extension`] | a protocol of the program's own, which links and gossip carry |
//! | `identity`, `key` | the certificate of a node, and the cluster's key that mints it |
//! | `status` | what an operator can see |
//! | [`mix`] | numbers made of others, the same on every node |
//! | [`beat`] | when tasks look whether there is something to do |
//! | `sim` | many nodes on one thread, in virtual time, over lossy links, from a seed |
//!
//! *Interest* is which peers have members in a room. A *link* to a peer is a connection that this
//! node dialed and alone speaks on; the peer answers on its own. The *floor* is the latest join of
//! this node that every ready peer knows of.
//!
//! What it promises its neighbours:
//!
//! - **Payloads are opaque bytes.** Nothing here knows Socket.IO, sessions or channels.
//! - **It keeps nothing itself.** This crate and `tidings-storage` do not know each other.
//! - **One meeting place.** The daemon's switchboard meets it in one module; what a peer sends is
//!   applied there and never forwarded again.
//! - **A peer delays nobody.** What cannot be sent waits in bounded queues, one per peer.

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

/// A future that may move between threads.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// What a node must know to be one of several.
#[derive(Clone, Debug)]
pub struct Config {
    /// The cluster's name; nodes of another one are refused.
    pub cluster: String,
    /// This node's name, a host name; no other node may have it.
    pub node: Arc<str>,
    /// This boot of the node; higher than that of every earlier boot.
    pub generation: u64,
    /// The program's version, for operators.
    pub version: String,
    /// Where it listens, UDP.
    pub listen: SocketAddr,
    /// Where others reach it; port 0 stands for the one that it listens on.
    pub advertise: SocketAddr,
    /// What makes it one of the cluster.
    pub key: ClusterKey,
    /// Some nodes to begin with, as `host` or `host:port`; names are resolved again and again.
    pub seeds: Vec<String>,
    /// Number of nodes that the cluster is to have. With fewer, seed names are resolved more often.
    pub size: usize,
    /// Whether the node's data shows that it was part of a cluster. Such a node becomes ready even
    /// if no seed answers; a new one only if the settings make it the founder.
    pub has_had_peers: bool,
    /// How long a room without members is still said to have some.
    pub room_linger: Duration,
    /// Bytes of forwards that may wait for one peer.
    pub queue_bytes: usize,
}

/// Why a node did not become one of several. Nothing was started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The key cannot be used.
    #[error("the cluster key cannot be used: {0}")]
    Key(#[from] KeyError),
    /// The socket could not be bound.
    #[error("cannot listen on {address}: {source}")]
    Bind {
        /// Where.
        address: SocketAddr,
        /// What the system says.
        source: io::Error,
    },
    /// Gossip did not start.
    #[error("gossip cannot start: {0}")]
    Gossip(String),
}

/// One boot of another node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Peer {
    /// Its name.
    pub name: Arc<str>,
    /// Which boot.
    pub generation: u64,
}

/// Something that the application may want to know. Told in order.
#[derive(Clone, Debug)]
pub enum ClusterEvent {
    /// A peer is there.
    PeerUp(Peer),
    /// A peer is gone.
    PeerDown(Arc<str>),
    /// All joins up to this one are known to all ready peers.
    AckWatermark(u64),
    /// What the others have counted for a key.
    RemoteCounts {
        /// The key, as it was given to [`Cluster::count`].
        key: Bytes,
        /// For how many milliseconds from now each counts, and how much.
        parts: Vec<(u32, u32)>,
    },
}

/// What the cluster asks of the program that it is part of.
pub trait Application: Send + Sync + 'static {
    /// Frames that a peer forwarded, in order. The peer's next ones wait until this is done.
    fn deliver<'a>(&'a self, from: &'a Peer, frames: Vec<Bytes>) -> BoxFuture<'a, ()>;

    /// Answers a peer's question. Dropped when the peer does not wait for it any more.
    fn handle_request<'a>(&'a self, from: &'a Peer, request: Bytes) -> BoxFuture<'a, Bytes>;

    /// Serves a client that a peer carries here. The head is to be answered first.
    fn handle_tunnel<'a>(
        &'a self,
        from: &'a Peer,
        head: Bytes,
        tunnel: ClientTunnel,
    ) -> BoxFuture<'a, ()>;

    /// Something changed. Must not wait.
    fn on_event(&self, event: ClusterEvent);
}

/// The answers of all peers to one question.
#[derive(Clone, Debug, Default)]
pub struct Responses {
    /// By the peer's name.
    pub responses: Vec<(Arc<str>, Bytes)>,
    /// Peers that did not answer, with the reason.
    pub missing: Vec<(Arc<str>, RequestError)>,
}

/// This node's part of the cluster: a cheap handle.
#[derive(Clone)]
pub struct Cluster {
    core: Arc<Core>,
    gossip: Arc<ChitchatHandle>,
}

impl Cluster {
    /// Starts to listen, to gossip and to link. The node is `joining` until [`Cluster::ready`].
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
            listen = %core.config.listen, advertise = %core.config.advertise, "cluster joining");
        Ok(Self { core, gossip })
    }

    /// Where others reach this node.
    pub fn address(&self) -> SocketAddr {
        self.core.config.advertise
    }

    /// This node's name.
    pub fn node(&self) -> &Arc<str> {
        &self.core.config.node
    }

    /// Waits until the node knows where the others' listeners are, and they know of its own. A new
    /// node with seeds waits until it has met another, unless the settings make it the founder.
    pub async fn ready(&self) {
        let mut local_state = self.core.local_state.subscribe();
        let _ = local_state
            .wait_for(|local_state| local_state.lifecycle != Lifecycle::Joining)
            .await;
    }

    /// Why the node has not joined yet, one sentence for each seed. Empty for the first seconds.
    pub fn join_problems(&self) -> Arc<Vec<String>> {
        self.core.join_problems.borrow().clone()
    }

    /// Whether a live peer lacks a link to or from this node.
    pub fn has_unlinked_peer(&self) -> bool {
        let peers = self.core.node().peers();
        let mut alive = peers.iter().filter(|peer| peer.alive);
        alive.any(|peer| !peer.has_outbound_link || !peer.has_inbound_link)
    }

    /// How far this node's life in the cluster has come.
    pub fn lifecycle(&self) -> Lifecycle {
        self.core.local_state.borrow().lifecycle
    }

    /// This node has a member in a room that had none. Returns the number of the join: the peers
    /// know of it once [`Cluster::floor`] has reached it. Never waits.
    pub fn join(&self, room: RoomKey) -> u64 {
        self.core.update(|node, now| node.join(room, now))
    }

    /// This node has no member in a room any more. Never waits.
    pub fn leave(&self, room: RoomKey) {
        self.core.update(|node, now| node.leave(room, now));
    }

    /// The latest join that all ready peers know of.
    pub fn ack_watermark(&self) -> u64 {
        self.core.node().ack_watermark()
    }

    /// The latest join of this node.
    pub fn interest_seq(&self) -> u64 {
        self.core.node().seq()
    }

    /// The peers that have members in any of the rooms, or may have: one bit each.
    pub fn interested_peers(&self, rooms: &[RoomKey]) -> u64 {
        self.core.node().route(rooms)
    }

    /// Sends a frame to the peers of a mask: queued for each, in order, and dropped for one that
    /// does not keep up. Never waits.
    pub fn forward(&self, peers: u64, frame: &[u8]) {
        if peers != 0 {
            self.core.forward(peers, &net::length_prefixed(frame));
        }
    }

    /// Asks one peer.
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

    /// Asks several peers at once. One that dies meanwhile is not waited for.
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

    /// Carries a client's request to the peer that holds its connection. Waits as long as the client
    /// does: when this is dropped, the peer drops its answer; when the link is lost, it ends.
    pub async fn proxy_request(&self, peer: &str, request: Bytes) -> Result<Bytes, RequestError> {
        let link = self
            .core
            .link_to_peer(peer)
            .ok_or(RequestError::Unreachable)?;
        link.proxy_request(request).await
    }

    /// Opens a stream on which a client is carried to the peer that holds its connection. The peer
    /// answers before anything is carried: [`Carried::heard`].
    pub async fn open_tunnel(&self, peer: &str, head: &[u8]) -> Result<ClientTunnel, RequestError> {
        let link = self
            .core
            .link_to_peer(peer)
            .ok_or(RequestError::Unreachable)?;
        link.open_tunnel(head).await
    }

    /// This node's count for a key changed: for how many milliseconds each part counts, and how
    /// much.
    pub fn set_count(&self, key: Bytes, parts: Vec<(u32, u32)>) {
        self.core
            .update(|node, now| node.set_count(key, &parts, now));
        self.core.request_tick();
    }

    /// Tells the others how many clients this node has.
    pub fn set_load(&self, load: usize) {
        self.core.local_state.send_if_modified(|local_state| {
            let changed = local_state.load != load;
            local_state.load = load;
            changed
        });
    }

    /// The names of the live peers.
    pub fn peers(&self) -> Vec<Arc<str>> {
        let peers = self.core.node().peers();
        let alive = peers.into_iter().filter(|peer| peer.alive);
        alive.map(|peer| peer.name).collect()
    }

    /// The bit of a peer in a mask; 0 if it is not there.
    pub fn mask_of(&self, peer: &str) -> u64 {
        self.core.slot_of(peer).map_or(0, |slot| 1 << slot)
    }

    /// The names of the peers of a mask.
    pub fn peer_names(&self, mask: u64) -> Vec<Arc<str>> {
        self.core.peer_names(mask)
    }

    /// What can be known of the cluster from here.
    pub async fn status(&self) -> Status {
        status::collect(&self.core, &self.gossip).await
    }

    /// The node is about to go: it takes no new clients.
    pub fn drain(&self) {
        self.core.update(|node, now| node.drain(now));
    }

    /// Leaves: the peers are told, and the links are closed once what waits on them has had a
    /// moment to go out.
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
        // A dial under way would hold it for as long as a dial may take.
        let _ = tokio::time::timeout(CLOSE_LINGER, self.core.endpoint.wait_idle()).await;
    }
}

/// Looks for other nodes until the cluster stops.
async fn run_discovery(core: Arc<Core>, gossip: Arc<ChitchatHandle>) {
    let discovery = seeds::run(&core, &gossip);
    core.stop.run_until_cancelled(discovery).await;
}

/// Replaces the node's certificate long before it ends.
async fn renew_certificate_periodically(core: Arc<Core>) {
    loop {
        tokio::select! {
            () = tokio::time::sleep(CERT_RENEW_INTERVAL) => {}
            () = core.stop.cancelled() => return,
        }
        match core.identity.renew() {
            Ok(()) => tracing::debug!("certificate renewed"),
            Err(error) => tracing::error!(%error, "the certificate cannot be renewed"),
        }
    }
}
