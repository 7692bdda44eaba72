//! Status and Prometheus metrics of the cluster, as seen by this node.

use tidings_cluster::{PeerStatus, Status, TrafficTotals};
use tidings_common::{
    prometheus::MetricsPage,
    version::{self, VERSION},
};
use tidings_dataplane::{ingress::relay::ReplicationMetrics, peers::clock_offset::ClockOffset};

use super::{
    PrivateApi,
    emit::ApiResult,
    metrics::{self, MetricDef, metric_defs},
    response::JsonResponse,
};
use crate::{
    channels::summary::differing_channels,
    http::bodies::cluster::{
        CLEANLY_STOPPED_PEER_STATE, ClusterBody, MembershipBody, MissingMemberBody,
        MissingNodesBody, OwnNodeBody, PeerBody, ProxiedTrafficBody, TrafficTotalsBody,
    },
    node::Node,
};

/// Responds with the status of every node and its links.
pub(super) async fn get_cluster_status(api: &PrivateApi) -> ApiResult {
    Ok(JsonResponse::ok(&status_body(&api.node).await))
}

/// Returns the cluster status. A standalone node reports `"clustered": false`.
pub(crate) async fn status_body(node: &Node) -> ClusterBody {
    let mut own = OwnNodeBody {
        name: node.node_name().to_owned(),
        version: VERSION.to_owned(),
        commit: version::commit().map(str::to_owned),
        connections: node.connection_count(),
        membership: None,
    };
    let Some(cluster) = node.relay().cluster() else {
        return ClusterBody {
            node: own,
            ..ClusterBody::default()
        };
    };
    let status = cluster.status().await;
    let missing = find_missing_nodes(node, &status).await;
    let peers = status
        .peers
        .iter()
        .map(|peer| peer_body(node, peer, &status))
        .collect();
    let proxied = node.relay().client_proxy.stats();
    let membership = MembershipBody {
        generation: status.generation,
        address: status.address.to_string(),
        state: status.lifecycle.name().to_owned(),
        rooms: status.room_count,
        last_room_change_seq: status.last_room_change_seq,
        is_acknowledged_by_all: status.acked_join_seq >= status.last_room_change_seq,
        ack_timeout_count: node.peers.announcement_ack_timeout_count(),
    };
    own.membership = Some(membership);
    ClusterBody {
        is_clustered: true,
        name: Some(status.cluster_name),
        node: own,
        peers: Some(peers),
        missing: Some(missing),
        id: status.cluster_id.map(|it| it.to_string()),
        join_problems: Vec::from_iter(
            (cluster.cluster_join_problems().iter())
                .filter(|it| !status.refusals.contains(it))
                .cloned(),
        ),
        refusals: status.refusals,
        totals: Some(traffic_totals_body(&status.traffic_totals)),
        proxied: Some(ProxiedTrafficBody {
            requests_out: proxied.requests_sent,
            requests_in: proxied.requests_received,
            websockets_out: proxied.outbound_tunnels,
            websockets_in: proxied.inbound_tunnels,
        }),
    }
}

/// Compares the live nodes with `cluster.size` and with the roster, which outlasts gossip's memory of
/// a dead node.
pub(super) async fn find_missing_nodes(node: &Node, status: &Status) -> MissingNodesBody {
    let roster = node.recovery_service.event_log().roster_status().await;
    let away = roster.voters.iter().filter(|it| !it.is_alive);
    let members: Vec<_> = away
        .map(|it| MissingMemberBody {
            id: super::slots::format_node_id(it.id),
            name: it.name.clone(),
        })
        .collect();
    let live_count = 1 + status.peers.iter().filter(|it| it.is_alive).count() as u64;
    let shortfall = roster.cluster_size.saturating_sub(live_count);
    MissingNodesBody {
        count: shortfall.max(members.len() as u64),
        expected: roster.cluster_size,
        members,
    }
}

/// Cluster counters since startup.
const CLUSTER_COUNTER_METRICS: [MetricDef<TrafficTotals>; 6] = metric_defs! {
    "cluster_forwarded_total" = |it| it.forwarded_frames as f64, "Emits forwarded to peers.";
    "cluster_dropped_total" = |it| it.dropped_frames as f64,
        "Emits dropped for peers that did not keep up.";
    "cluster_received_total" = |it| it.received_frames as f64, "Emits received from peers.";
    "cluster_gossip_dropped_total" = |it| it.dropped_gossip_messages as f64, "Gossip messages dropped.";
    "cluster_refused_total" = |it| it.rejected_connections as f64, "Rejected connections from other nodes.";
    "cluster_relayed_bytes_total" = |it| it.relayed_bytes as f64,
        "Bytes relayed between nodes that cannot reach each other.";
};

const REPLICATION_METRICS: [MetricDef<ReplicationMetrics>; 4] = metric_defs! {
    "cluster_state_synchronized" = |it| f64::from(it.is_synchronized),
        "1 once the node has the cluster's sessions, users and keys, else 0.";
    "cluster_state_pushed_rows_total" = |it| it.rows_changed_by_push as f64,
        "Sessions, revocations, users and keys changed by pushes from peers.";
    "cluster_state_pulled_rows_total" = |it| it.rows_changed_by_pull as f64,
        "Sessions, revocations, users and keys changed by anti-entropy.";
    "cluster_state_errors_total" = |it| it.error_count as f64,
        "Pushes that a peer did not acknowledge, and pulls that failed repeatedly.";
};

const PEER_METRICS: [MetricDef<PeerStatus>; 9] = metric_defs! {
    "cluster_peer_alive" = |it| f64::from(it.is_alive),
        "1 if gossip reports the peer as alive, else 0.";
    "cluster_peer_linked" = |it| f64::from(it.has_outbound_link && it.has_inbound_link),
        "1 if there are links to and from the peer, else 0.";
    "cluster_peer_gossip_age_seconds" = |it| it.gossip_age.unwrap_or_default().as_secs_f64(),
        "Time since the peer last answered gossip, normally at most 11 s; 0 without a link to it.";
    "cluster_peer_relayed" = |it| f64::from(it.relayed_via.is_some()),
        "1 if the peer is reached only through another node, else 0.";
    "cluster_peer_in_step" = |it| f64::from(it.are_rooms_synced),
        "1 if the peer's rooms are known exactly. If 0, it is sent everything.";
    "cluster_peer_waiting_bytes" = |it| it.queued_bytes as f64,
        "Bytes of emits queued for the peer.";
    "cluster_peer_round_trip_seconds" = |it| it.round_trip_time.unwrap_or_default().as_secs_f64(),
        "Round-trip time of the link to the peer.";
    "cluster_peer_packet_loss_ratio" = |it| it.link_quality.packet_loss.unwrap_or_default(),
        "Share of the last minute's packets to the peer that were lost; 0 if too few were sent.";
    "cluster_peer_network_degraded" =
        |it| f64::from(it.link_quality.has_high_loss || it.link_quality.has_high_round_trip),
        "1 if the loss or round trip to the peer is outside the supported range, else 0.";
};

/// Adds the cluster metrics to `page`.
pub(super) fn write_metrics(
    node: &Node,
    status: &Status,
    missing_count: u64,
    page: &mut MetricsPage,
) {
    let help =
        "Nodes that cluster.size or the roster expects, but that this node does not see alive.";
    page.add_metric("cluster_missing_nodes", help, missing_count as f64);
    metrics::write_metrics(&status.traffic_totals, &CLUSTER_COUNTER_METRICS, page);
    metrics::write_metrics(&node.relay().replica.metrics(), &REPLICATION_METRICS, page);
    let name = "cluster_unacknowledged_total";
    let help = "Client requests acknowledged before a slow peer had confirmed their rooms.";
    page.add_metric(
        name,
        help,
        node.peers.announcement_ack_timeout_count() as f64,
    );
    let name = "cluster_clock_offset_seconds";
    let help = "Largest absolute offset between this node's clock and that of a live peer.";
    let peers = status.peers.iter();
    let offsets = peers.filter_map(|it| node.peers.clock_offset(&it.name));
    let largest = offsets.map(ClockOffset::abs_secs).fold(0.0, f64::max);
    page.add_metric(name, help, largest);
    let name = "cluster_rebalanced_clients_total";
    let help = "Connections that this node closed to even out the cluster.";
    page.add_metric(name, help, node.relay().rebalancer.closed_count() as f64);
    let proxied = node.relay().client_proxy.stats();
    let name = "cluster_carried_requests_total";
    let help = "Polls and posts proxied to the peers that own their connections (out), and from peers to \
         this node (in).";
    let samples = [
        (["out"], proxied.requests_sent as f64),
        (["in"], proxied.requests_received as f64),
    ];
    page.add_family(name, help, ["direction"], samples);
    let name = "cluster_carried_websockets";
    let help = "WebSockets currently proxied to peers (out) and from peers (in).";
    let samples = [
        (["out"], proxied.outbound_tunnels as f64),
        (["in"], proxied.inbound_tunnels as f64),
    ];
    page.add_family(name, help, ["direction"], samples);
    for (name, help, value) in PEER_METRICS {
        let peers = status.peers.iter();
        let samples = peers.map(|peer| ([&peer.name], value(peer)));
        page.add_family(name, help, ["peer"], samples);
    }
}

fn peer_body(node: &Node, peer: &PeerStatus, status: &Status) -> PeerBody {
    let state = match peer.has_announced_shutdown {
        true => CLEANLY_STOPPED_PEER_STATE,
        false => peer.lifecycle.name(),
    };
    let summaries = status
        .settings_summary
        .as_ref()
        .zip(peer.settings_summary.as_ref());
    let channels = summaries
        .filter(|_| peer.is_alive)
        .and_then(|(here, there)| differing_channels(here, there));
    let (version, commit) = version::split_commit(&peer.program_version);
    PeerBody {
        name: peer.name.to_string(),
        generation: peer.generation,
        address: peer.address.to_string(),
        version: version.to_owned(),
        commit: commit.map(str::to_owned),
        state: state.to_owned(),
        is_alive: peer.is_alive,
        has_outbound_link: peer.has_outbound_link,
        has_inbound_link: peer.has_inbound_link,
        gossip_age_ms: peer.gossip_age.map(|it| it.as_millis() as u64),
        relayed_via: peer.relayed_via.clone(),
        connections: peer.client_count,
        are_rooms_synced: peer.are_rooms_synced,
        rooms: peer.room_count,
        acked_join_seq: peer.acked_join_seq,
        unacked_room_changes: status
            .last_room_change_seq
            .saturating_sub(peer.acked_join_seq),
        round_trip_ms: peer.round_trip_time.map(|time| time.as_secs_f64() * 1000.0),
        has_high_round_trip: peer.link_quality.has_high_round_trip,
        packet_loss: peer.link_quality.packet_loss,
        has_high_loss: peer.link_quality.has_high_loss,
        clock_offset_ms: node.peers.clock_offset(&peer.name).map(|it| it.0),
        sent_bytes: peer.sent_bytes,
        forwarded: peer.forwarded_frames,
        forwarded_bytes: peer.forwarded_bytes,
        forwarded_writes: peer.forwarded_write_count,
        received: peer.received_frames,
        received_bytes: peer.received_bytes,
        queued_bytes: peer.queued_bytes,
        differing_channels: channels,
    }
}

fn traffic_totals_body(totals: &TrafficTotals) -> TrafficTotalsBody {
    TrafficTotalsBody {
        forwarded: totals.forwarded_frames,
        dropped: totals.dropped_frames,
        received: totals.received_frames,
        gossip_dropped: totals.dropped_gossip_messages,
        refused: totals.rejected_connections,
        relayed_bytes: totals.relayed_bytes,
    }
}
