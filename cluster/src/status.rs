//! Cluster status for operators, as seen from one node.

use std::{
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use chitchat::ChitchatHandle;

use crate::{membership, net::Core, proto::Lifecycle};

/// The cluster as one node sees it.
#[derive(Clone, Debug)]
pub struct Status {
    /// The cluster's name.
    pub cluster: String,
    /// Name of the reporting node.
    pub node: Arc<str>,
    /// Number of this run of the node.
    pub generation: u64,
    /// The node's advertised address.
    pub address: SocketAddr,
    /// The node's lifecycle state.
    pub lifecycle: Lifecycle,
    /// Number of rooms that the node announces to its peers.
    pub rooms: usize,
    /// Sequence number of the node's latest interest change.
    pub seq: u64,
    /// Sequence number of the latest join that all ready peers have acknowledged.
    pub ack_watermark: u64,
    /// The other nodes, ordered by name. Departed nodes are listed only if recent.
    pub peers: Vec<PeerStatus>,
    /// Counters since startup.
    pub totals: Totals,
}

/// Status of one peer.
#[derive(Clone, Debug)]
pub struct PeerStatus {
    /// The peer's node name.
    pub name: Arc<str>,
    /// Number of this run of the peer.
    pub generation: u64,
    /// The peer's advertised address.
    pub address: SocketAddr,
    /// The peer's program version.
    pub version: String,
    /// The peer's lifecycle state.
    pub lifecycle: Lifecycle,
    /// Whether gossip considers the peer alive.
    pub alive: bool,
    /// Whether the peer announced its shutdown.
    pub has_left: bool,
    /// Whether this node has a link to the peer.
    pub has_outbound_link: bool,
    /// Whether the peer has a link to this node.
    pub has_inbound_link: bool,
    /// The node that relays packets to the peer, if the direct path is down.
    pub relayed_via: Option<Arc<str>>,
    /// Number of client connections at the peer.
    pub load: usize,
    /// Whether the peer's rooms are known exactly. If not, it is sent everything.
    pub is_synced: bool,
    /// Number of the peer's rooms that are known.
    pub rooms: usize,
    /// Sequence number of this node's latest join that the peer has acknowledged.
    pub acked_seq: u64,
    /// Round-trip time of the link.
    pub round_trip: Option<Duration>,
    /// Total bytes sent on the link.
    pub sent_bytes: u64,
    /// Forwards queued on the link.
    pub forwarded: u64,
    /// Bytes of forwards sent.
    pub forwarded_bytes: u64,
    /// Number of writes used for those forwards.
    pub forwarded_chunks: u64,
    /// Forwards received from the peer.
    pub received: u64,
    /// Bytes of forwards received from the peer.
    pub received_bytes: u64,
    /// Bytes of forwards currently queued for the peer.
    pub queued_bytes: usize,
}

/// Cluster counters of one node since startup.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    /// Forwards queued on links.
    pub forwarded: u64,
    /// Forwards dropped because a peer did not keep up.
    pub dropped: u64,
    /// Forwards received from peers.
    pub received: u64,
    /// Gossip messages dropped.
    pub gossip_dropped: u64,
    /// Inbound connections that were rejected.
    pub refused: u64,
    /// Bytes of packets passed on between nodes that cannot reach each other.
    pub relayed_bytes: u64,
}

fn totals(core: &Core) -> Totals {
    let metrics = &core.metrics;
    Totals {
        forwarded: metrics.forwarded.load(Relaxed),
        dropped: metrics.dropped.load(Relaxed),
        received: metrics.received.load(Relaxed),
        gossip_dropped: metrics.gossip_dropped.load(Relaxed),
        refused: metrics.refused.load(Relaxed),
        relayed_bytes: core.relay.forwarded_bytes(),
    }
}

pub(crate) async fn collect(core: &Core, gossip: &ChitchatHandle) -> Status {
    let metadata = membership::peer_metadata(gossip).await;
    let (seq, ack_watermark, rooms, views) = {
        let node = core.node();
        (
            node.seq(),
            node.ack_watermark(),
            node.room_count(),
            node.peers(),
        )
    };
    let views = views.into_iter().map(|view| {
        let mut metadata = metadata.iter();
        let found = metadata.find(|it| it.0 == view.name && it.1 == view.generation);
        let metadata = found.map(|it| it.2.clone()).unwrap_or_default();
        (view, metadata)
    });
    let now_ms = core.now_ms();
    let known = views.filter(|(view, metadata)| {
        let is_listed = || {
            core.departed()
                .is_listed(&view.name, view.generation, now_ms)
        };
        view.alive || (!metadata.is_forgotten && is_listed())
    });
    let peers = known.map(|(view, metadata)| {
        let link = view.slot.and_then(|slot| core.link_to_slot(slot));
        let link = link.as_ref();
        let received = core.received_from(&view.name);
        PeerStatus {
            version: metadata.version,
            load: metadata.load,
            round_trip: link.map(|link| link.connection.rtt()),
            sent_bytes: link.map_or(0, |link| link.connection.stats().udp_tx.bytes),
            forwarded: link.map_or(0, |link| link.forwarded_frames.load(Relaxed)),
            received: received.frames,
            received_bytes: received.bytes,
            forwarded_bytes: link.map_or(0, |link| link.forwarded_bytes.load(Relaxed)),
            forwarded_chunks: link.map_or(0, |link| link.forwarded_chunks.load(Relaxed)),
            queued_bytes: link.map_or(0, |link| link.forward_queue.queued_bytes()),
            relayed_via: core.relay.via(&view.name).filter(|_| view.alive),
            name: view.name,
            generation: view.generation,
            address: view.address,
            lifecycle: view.lifecycle,
            alive: view.alive,
            has_left: metadata.has_left,
            has_outbound_link: view.has_outbound_link,
            has_inbound_link: view.has_inbound_link,
            is_synced: view.is_synced,
            rooms: view.rooms,
            acked_seq: view.acked_seq,
        }
    });
    let mut peers: Vec<PeerStatus> = peers.collect();
    peers.sort_by(|a, b| a.name.cmp(&b.name));
    Status {
        cluster: core.config.cluster.clone(),
        node: core.config.node.clone(),
        generation: core.config.generation,
        address: core.config.advertise,
        lifecycle: core.local_state.borrow().lifecycle,
        rooms,
        seq,
        ack_watermark,
        peers,
        totals: totals(core),
    }
}
