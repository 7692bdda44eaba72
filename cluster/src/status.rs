//! What an operator can see of the cluster from one node.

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
    /// The node that looks.
    pub node: Arc<str>,
    /// Which boot of it.
    pub generation: u64,
    /// Where others reach it.
    pub address: SocketAddr,
    /// How far its life in the cluster has come.
    pub lifecycle: Lifecycle,
    /// Rooms that it has members in, as the others are told.
    pub rooms: usize,
    /// Its latest join.
    pub seq: u64,
    /// Its latest join that all ready peers know of.
    pub ack_watermark: u64,
    /// The others, by name; of those that are gone, only the latest.
    pub peers: Vec<PeerStatus>,
    /// Figures since the start.
    pub totals: Totals,
}

/// A peer.
#[derive(Clone, Debug)]
pub struct PeerStatus {
    /// Its name.
    pub name: Arc<str>,
    /// Which boot.
    pub generation: u64,
    /// Where it is reached.
    pub address: SocketAddr,
    /// Its program's version.
    pub version: String,
    /// How far its life in the cluster has come.
    pub lifecycle: Lifecycle,
    /// Whether gossip has it alive.
    pub alive: bool,
    /// Whether it said goodbye, as a node does that is stopped.
    pub has_left: bool,
    /// Whether there is a link to it.
    pub has_outbound_link: bool,
    /// Whether there is a link from it.
    pub has_inbound_link: bool,
    /// The node through which packets for it go, if the direct path is down.
    pub relayed_via: Option<Arc<str>>,
    /// Connections of clients that it has.
    pub load: usize,
    /// Whether its rooms are known exactly; else it is sent everything.
    pub is_synced: bool,
    /// Its rooms, as far as known.
    pub rooms: usize,
    /// The latest join of this node that it has acknowledged.
    pub acked_seq: u64,
    /// Round-trip time of the link.
    pub round_trip: Option<Duration>,
    /// Bytes sent on the link, all in all.
    pub sent_bytes: u64,
    /// Forwards given to the link.
    pub forwarded: u64,
    /// Bytes of forwards sent.
    pub forwarded_bytes: u64,
    /// Writes that those took.
    pub forwarded_chunks: u64,
    /// Forwards that came from it.
    pub received: u64,
    /// Bytes of them.
    pub received_bytes: u64,
    /// Bytes of forwards that wait.
    pub queued_bytes: usize,
}

/// Figures of a node's cluster since its start.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    /// Forwards given to links.
    pub forwarded: u64,
    /// Forwards dropped as a peer did not keep up.
    pub dropped: u64,
    /// Forwards that came from peers.
    pub received: u64,
    /// Gossip messages dropped.
    pub gossip_dropped: u64,
    /// Connections of nodes that were refused.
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
