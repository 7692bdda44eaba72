//! The cluster as this node sees it.

use serde_json::{Value, json};
use tidings_cluster::{PeerStatus, Status, Totals};

use super::{
    Api,
    emit::Outcome,
    metrics::{self, Figure, figures},
    response::JsonAnswer,
};
use crate::{node::Node, prometheus::Page, relay::ReplicationMetrics};

/// Every node, its links, and whether it is in step.
pub(super) async fn show(api: &Api) -> Outcome {
    Ok(JsonAnswer::ok(&view(&api.node).await))
}

/// The cluster in JSON; a node that is alone says so.
pub(crate) async fn view(node: &Node) -> Value {
    let own = json!({
        "name": node.name(),
        "version": env!("CARGO_PKG_VERSION"),
        "connections": node.connections(),
    });
    let Some(cluster) = node.relay().cluster() else {
        return json!({ "clustered": false, "node": own });
    };
    let status = cluster.status().await;
    let peers: Vec<Value> = status
        .peers
        .iter()
        .map(|peer| of_peer(peer, &status))
        .collect();
    let carried = node.relay().carrying();
    let mut own = own;
    let more = json!({
        "generation": status.generation,
        "address": status.address,
        "state": status.lifecycle.name(),
        "rooms": status.rooms,
        "interest": status.seq,
        "acknowledgedByAll": status.floor >= status.seq,
        "answeredUnacknowledged": node.peers.unknown(),
    });
    if let (Some(own), Value::Object(more)) = (own.as_object_mut(), more) {
        own.extend(more);
    }
    json!({
        "clustered": true,
        "name": status.cluster,
        "node": own,
        "peers": peers,
        "totals": of_totals(&status.totals),
        "carried": {
            "requestsOut": carried.requests,
            "requestsIn": carried.peers_requests,
            "websocketsOut": carried.tunnels,
            "websocketsIn": carried.peers_tunnels,
        },
    })
}

/// The state of a node that was stopped; of one that died it is the last that it was in.
const LEFT: &str = "left";

/// A figure of the cluster since the start.
const TOTALS: [Figure<Totals>; 6] = figures! {
    "cluster_forwarded_total" = |it| it.forwarded as f64, "Emits given to links to peers.";
    "cluster_dropped_total" = |it| it.dropped as f64,
        "Emits dropped for peers that did not keep up.";
    "cluster_received_total" = |it| it.received as f64, "Emits that came from peers.";
    "cluster_gossip_dropped_total" = |it| it.gossip_dropped as f64, "Gossip messages dropped.";
    "cluster_refused_total" = |it| it.refused as f64, "Refused connections of nodes.";
    "cluster_relayed_bytes_total" = |it| it.relayed_bytes as f64,
        "Bytes passed on between nodes that cannot reach each other.";
};

const REPLICATION: [Figure<ReplicationMetrics>; 5] = figures! {
    "cluster_state_synchronized" = |it| f64::from(it.synchronized),
        "1 once the node has the cluster's sessions, users and keys, else 0.";
    "cluster_state_pushed_rows_total" = |it| it.pushed as f64,
        "Sessions, revocations, users and keys changed by pushes of peers.";
    "cluster_state_pulled_rows_total" = |it| it.pulled as f64,
        "Sessions, revocations, users and keys changed by anti-entropy.";
    "cluster_state_errors_total" = |it| it.errors as f64,
        "Pushes that a peer did not acknowledge, and pulls that failed repeatedly.";
    "cluster_state_legacy_peers" = |it| it.legacy_peers as f64,
        "Live peers of a release that does not replicate sessions, users and keys.";
};

const PEERS: [Figure<PeerStatus>; 6] = figures! {
    "cluster_peer_alive" = |it| f64::from(it.alive),
        "1 if gossip says that the peer is alive, else 0.";
    "cluster_peer_linked" = |it| f64::from(it.linked && it.heard),
        "1 if there are links to and from the peer, else 0.";
    "cluster_peer_relayed" = |it| f64::from(it.relayed_via.is_some()),
        "1 if the peer is reached only through another node, else 0.";
    "cluster_peer_in_step" = |it| f64::from(it.in_step),
        "1 if the peer's rooms are known exactly. If 0, it is sent everything.";
    "cluster_peer_waiting_bytes" = |it| it.waiting_bytes as f64,
        "Bytes of emits that wait for the peer.";
    "cluster_peer_round_trip_seconds" = |it| it.round_trip.unwrap_or_default().as_secs_f64(),
        "Round-trip time of the link to the peer.";
};

/// The figures of a node that is not alone.
pub(super) fn expose(node: &Node, status: &Status, page: &mut Page) {
    metrics::expose(&status.totals, &TOTALS, page);
    metrics::expose(&node.relay().replication_metrics(), &REPLICATION, page);
    let name = "cluster_unacknowledged_total";
    let help = "Clients answered before a slow peer knew of their rooms.";
    page.one(name, help, node.peers.unknown() as f64);
    let carried = node.relay().carrying();
    let name = "cluster_carried_requests_total";
    let help = "Polls and posts passed on to the peers that hold their connections (out), and by \
                peers to this node (in).";
    let samples = [
        (["out"], carried.requests as f64),
        (["in"], carried.peers_requests as f64),
    ];
    page.family(name, help, ["direction"], samples);
    let name = "cluster_carried_websockets";
    let help = "WebSockets that are passed on now, to peers (out) and by peers (in).";
    let samples = [
        (["out"], carried.tunnels as f64),
        (["in"], carried.peers_tunnels as f64),
    ];
    page.family(name, help, ["direction"], samples);
    for (name, help, value) in PEERS {
        let peers = status.peers.iter();
        let samples = peers.map(|peer| ([&peer.name], value(peer)));
        page.family(name, help, ["peer"], samples);
    }
}

fn of_peer(peer: &PeerStatus, status: &Status) -> Value {
    let state = match peer.has_left {
        true => LEFT,
        false => peer.lifecycle.name(),
    };
    json!({
        "name": peer.name,
        "generation": peer.generation,
        "address": peer.address,
        "version": peer.version,
        "state": state,
        "alive": peer.alive,
        "linked": peer.linked,
        "heard": peer.heard,
        "relayedVia": peer.relayed_via,
        "connections": peer.load,
        "inStep": peer.in_step,
        "rooms": peer.rooms,
        "acknowledged": peer.acknowledged,
        "behind": status.seq.saturating_sub(peer.acknowledged),
        "roundTripMs": peer.round_trip.map(|time| time.as_secs_f64() * 1000.0),
        "sentBytes": peer.sent_bytes,
        "forwarded": peer.forwarded,
        "forwardedBytes": peer.forwarded_bytes,
        "forwardedWrites": peer.forwarded_pieces,
        "received": peer.received,
        "receivedBytes": peer.received_bytes,
        "waitingBytes": peer.waiting_bytes,
    })
}

fn of_totals(totals: &Totals) -> Value {
    json!({
        "forwarded": totals.forwarded,
        "dropped": totals.dropped,
        "received": totals.received,
        "gossipDropped": totals.gossip_dropped,
        "refused": totals.refused,
        "relayedBytes": totals.relayed_bytes,
    })
}
