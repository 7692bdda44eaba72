//! Cluster status for operators, as seen from one node.

use std::{
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use chitchat::ChitchatHandle;

use crate::{
    founding::{ClusterId, Standing},
    link_quality::LinkQuality,
    membership,
    net::ClusterCore,
    node_state::SettingsSummary,
    proto::NodeLifecycle,
};

/// The cluster as one node sees it.
#[derive(Clone, Debug)]
pub struct Status {
    /// The cluster's name.
    pub cluster_name: String,
    /// The id of the node's cluster, if it has one and knows it.
    pub cluster_id: Option<ClusterId>,
    /// Name of the reporting node.
    pub node_name: Arc<str>,
    /// Generation of the node, which increases with each restart.
    pub generation: u64,
    /// The node's advertised address.
    pub address: SocketAddr,
    /// The node's lifecycle state.
    pub lifecycle: NodeLifecycle,
    /// Number of rooms that the node announces to its peers.
    pub room_count: usize,
    /// Sequence number of the latest change to the node's set of rooms.
    pub last_room_change_seq: u64,
    /// Sequence number of the node's latest room join that all ready peers have acknowledged.
    pub acked_join_seq: u64,
    /// The summary of its settings that the node publishes.
    pub settings_summary: Option<SettingsSummary>,
    /// The other nodes, ordered by name. Departed nodes are listed only if recent.
    pub peers: Vec<PeerStatus>,
    /// A sentence for each node that is refused: its version is too old, or it is in another cluster.
    pub refusals: Vec<String>,
    /// Traffic counters since startup.
    pub traffic_totals: TrafficTotals,
}

/// Status of one peer.
#[derive(Clone, Debug)]
pub struct PeerStatus {
    /// The peer's node name.
    pub name: Arc<str>,
    /// Generation of the peer, which increases with each restart.
    pub generation: u64,
    /// The peer's advertised address.
    pub address: SocketAddr,
    /// The peer's program version.
    pub program_version: String,
    /// The peer's summary of its settings, if it has published one.
    pub settings_summary: Option<SettingsSummary>,
    /// The peer's lifecycle state.
    pub lifecycle: NodeLifecycle,
    /// Whether gossip considers the peer alive.
    pub is_alive: bool,
    /// Whether the peer announced its shutdown.
    pub has_announced_shutdown: bool,
    /// Whether this node has a link to the peer.
    pub has_outbound_link: bool,
    /// Whether the peer has a link to this node.
    pub has_inbound_link: bool,
    /// Time since the peer last answered gossip, or else since the link to it came up.
    pub gossip_age: Option<Duration>,
    /// The node that relays packets to the peer, if the direct path is down.
    pub relayed_via: Option<Arc<str>>,
    /// Number of client connections at the peer.
    pub client_count: usize,
    /// Whether the peer's rooms are known exactly. If not, the events of all rooms are forwarded to
    /// it.
    pub are_rooms_synced: bool,
    /// Number of the peer's rooms that are known.
    pub room_count: usize,
    /// Sequence number of this node's latest room join that the peer has acknowledged.
    pub acked_join_seq: u64,
    /// Round-trip time of the link.
    pub round_trip_time: Option<Duration>,
    /// Loss and delay of the recent links to the peer.
    pub link_quality: LinkQuality,
    /// Total bytes sent on the link.
    pub sent_bytes: u64,
    /// Frames queued for forwarding to the peer.
    pub forwarded_frames: u64,
    /// Bytes of forwarded frames sent to the peer.
    pub forwarded_bytes: u64,
    /// Number of writes that carried the frames forwarded to the peer.
    pub forwarded_write_count: u64,
    /// Forwarded frames received from the peer.
    pub received_frames: u64,
    /// Bytes of forwarded frames received from the peer.
    pub received_bytes: u64,
    /// Bytes of frames currently waiting to be forwarded to the peer.
    pub queued_bytes: usize,
}

/// Cluster traffic counters of one node since startup.
#[derive(Clone, Copy, Debug, Default)]
pub struct TrafficTotals {
    /// Frames queued for forwarding to peers.
    pub forwarded_frames: u64,
    /// Frames that were not forwarded because a peer did not keep up.
    pub dropped_frames: u64,
    /// Forwarded frames received from peers.
    pub received_frames: u64,
    /// Gossip messages dropped.
    pub dropped_gossip_messages: u64,
    /// Inbound connections that were rejected.
    pub rejected_connections: u64,
    /// Bytes of packets passed on between nodes that cannot reach each other.
    pub relayed_bytes: u64,
}

fn collect_traffic_totals(core: &ClusterCore) -> TrafficTotals {
    let metrics = &core.metrics;
    TrafficTotals {
        forwarded_frames: metrics.forwarded_frames.load(Relaxed),
        dropped_frames: metrics.dropped_frames.load(Relaxed),
        received_frames: metrics.received_frames.load(Relaxed),
        dropped_gossip_messages: metrics.dropped_gossip_messages.load(Relaxed),
        rejected_connections: metrics.rejected_connections.load(Relaxed),
        relayed_bytes: core.packet_relay.forwarded_bytes(),
    }
}

pub(crate) async fn collect_status(core: &ClusterCore, gossip: &ChitchatHandle) -> Status {
    let metadata = membership::collect_peer_metadata(gossip).await;
    let (last_room_change_seq, acked_join_seq, room_count, views) = {
        let node = core.state_machine();
        (
            node.last_room_change_seq(),
            node.acked_join_seq(),
            node.room_count(),
            node.peer_snapshots(),
        )
    };
    let views = views.into_iter().map(|view| {
        let mut metadata = metadata.iter();
        let found = metadata.find(|it| it.0 == view.name && it.1 == view.generation);
        let metadata = found.map(|it| it.2.clone()).unwrap_or_default();
        (view, metadata)
    });
    let now_ms = core.uptime_ms();
    let known = views.filter(|(view, metadata)| {
        let is_listed = || {
            core.departed_nodes()
                .is_listed_in_status(&view.name, view.generation, now_ms)
        };
        view.is_alive || (!metadata.is_permanently_removed && is_listed())
    });
    let peers = known.map(|(view, metadata)| {
        let link = view
            .peer_mask_bit_index
            .and_then(|slot| core.link_to_peer_slot(slot));
        let link = link.as_ref();
        let queue = core.forward_queues.read().stats_of_peer(&view.name);
        let received = core.received_stats_of_peer(&view.name);
        PeerStatus {
            program_version: metadata.program_version,
            settings_summary: metadata.settings_summary,
            client_count: metadata.client_count,
            round_trip_time: link.map(|link| link.connection.rtt()),
            link_quality: core.link_monitor().quality_of(&view.name),
            sent_bytes: link.map_or(0, |link| link.connection.stats().udp_tx.bytes),
            forwarded_frames: queue.forwarded_count,
            received_frames: received.frame_count,
            received_bytes: received.total_bytes,
            forwarded_bytes: link.map_or(0, |link| link.forwarded_bytes.load(Relaxed)),
            forwarded_write_count: link.map_or(0, |link| link.forwarded_write_count.load(Relaxed)),
            queued_bytes: queue.unsent_bytes,
            relayed_via: core
                .packet_relay
                .relay_node_for(&view.name)
                .filter(|_| view.is_alive),
            name: view.name,
            generation: view.generation,
            address: view.address,
            lifecycle: view.lifecycle,
            is_alive: view.is_alive,
            has_announced_shutdown: metadata.has_announced_shutdown,
            has_outbound_link: view.has_outbound_link,
            has_inbound_link: view.has_inbound_link,
            gossip_age: view
                .gossip_answered_at_ms
                .map(|at_ms| Duration::from_millis(now_ms.saturating_sub(at_ms))),
            are_rooms_synced: view.are_rooms_synced,
            room_count: view.room_count,
            acked_join_seq: view.acked_room_change_seq,
        }
    });
    let mut peers: Vec<PeerStatus> = peers.collect();
    peers.sort_by(|a, b| a.name.cmp(&b.name));
    let own = core.local_gossip_state.borrow().clone();
    let cluster_id = match core.contacts.lock().own.standing {
        Standing::Member { id, .. } => Some(id),
        _ => None,
    };
    Status {
        cluster_id,
        cluster_name: core.config.cluster_name.clone(),
        node_name: core.config.node_name.clone(),
        generation: core.config.node_generation,
        address: core.config.advertised_address,
        lifecycle: own.lifecycle,
        settings_summary: own.settings_summary,
        room_count,
        last_room_change_seq,
        acked_join_seq,
        peers,
        refusals: core.describe_refused_peers(),
        traffic_totals: collect_traffic_totals(core),
    }
}
