//! The cluster as one node sees it.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::channels::summary::ChannelDifference;

/// State reported for a peer that shut down cleanly. A peer that died keeps its last known state.
pub(crate) const CLEANLY_STOPPED_PEER_STATE: &str = "left";

/// The status of every node and its links. A standalone node omits the optional fields.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ClusterBody {
    #[serde(rename = "clustered")]
    pub(crate) is_clustered: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<String>,
    pub(crate) node: OwnNodeBody,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) peers: Option<Vec<PeerBody>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) missing: Option<MissingNodesBody>,
    /// What keeps this node from joining.
    #[serde(rename = "joinProblems", skip_serializing_if = "Vec::is_empty")]
    pub(crate) join_problems: Vec<String>,
    /// A sentence for each node whose version is too old, or that is in another cluster.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) refusals: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none", skip_deserializing)]
    pub(crate) totals: Option<TrafficTotalsBody>,
    #[serde(
        rename = "carried",
        skip_serializing_if = "Option::is_none",
        skip_deserializing
    )]
    pub(crate) proxied: Option<ProxiedTrafficBody>,
}

/// The nodes that are expected but not alive.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct MissingNodesBody {
    pub(crate) count: u64,
    /// `cluster.size`, or the size of the roster if that is greater.
    pub(crate) expected: u64,
    /// The missing nodes that are in the roster. The others have left it, or never joined.
    pub(crate) members: Vec<MissingMemberBody>,
}

/// A member of the roster that is not alive.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct MissingMemberBody {
    pub(crate) id: String,
    pub(crate) name: Option<Arc<str>>,
}

/// The responding node.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct OwnNodeBody {
    pub(crate) name: String,
    pub(crate) version: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) commit: Option<String>,
    pub(crate) connections: usize,
    #[serde(flatten)]
    pub(crate) membership: Option<MembershipBody>,
}

/// The fields that the responding node has only in a cluster.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct MembershipBody {
    pub(crate) generation: u64,
    pub(crate) address: String,
    pub(crate) state: String,
    pub(crate) rooms: usize,
    #[serde(rename = "interest")]
    pub(crate) last_room_change_seq: u64,
    #[serde(rename = "acknowledgedByAll")]
    pub(crate) is_acknowledged_by_all: bool,
    #[serde(rename = "answeredUnacknowledged")]
    pub(crate) ack_timeout_count: u64,
}

/// Another node, and the links to it.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct PeerBody {
    pub(crate) name: String,
    pub(crate) generation: u64,
    pub(crate) address: String,
    pub(crate) version: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) commit: Option<String>,
    pub(crate) state: String,
    #[serde(rename = "alive")]
    pub(crate) is_alive: bool,
    #[serde(rename = "linked")]
    pub(crate) has_outbound_link: bool,
    #[serde(rename = "heard")]
    pub(crate) has_inbound_link: bool,
    pub(crate) gossip_age_ms: Option<u64>,
    pub(crate) relayed_via: Option<Arc<str>>,
    pub(crate) connections: usize,
    #[serde(rename = "inStep")]
    pub(crate) are_rooms_synced: bool,
    pub(crate) rooms: usize,
    #[serde(rename = "acknowledged")]
    pub(crate) acked_join_seq: u64,
    #[serde(rename = "behind")]
    pub(crate) unacked_room_changes: u64,
    pub(crate) round_trip_ms: Option<f64>,
    #[serde(rename = "highRoundTrip")]
    pub(crate) has_high_round_trip: bool,
    pub(crate) packet_loss: Option<f64>,
    #[serde(rename = "highPacketLoss")]
    pub(crate) has_high_loss: bool,
    /// Time by which the peer's clock is at least ahead, or behind if negative.
    pub(crate) clock_offset_ms: Option<i64>,
    pub(crate) sent_bytes: u64,
    pub(crate) forwarded: u64,
    pub(crate) forwarded_bytes: u64,
    pub(crate) forwarded_writes: u64,
    pub(crate) received: u64,
    pub(crate) received_bytes: u64,
    #[serde(rename = "waitingBytes")]
    pub(crate) queued_bytes: usize,
    /// `None` if the peer's channels are unknown.
    pub(crate) differing_channels: Option<Vec<ChannelDifference>>,
}

/// Traffic with all peers since startup.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TrafficTotalsBody {
    pub(crate) forwarded: u64,
    pub(crate) dropped: u64,
    pub(crate) received: u64,
    pub(crate) gossip_dropped: u64,
    pub(crate) refused: u64,
    pub(crate) relayed_bytes: u64,
}

/// Client traffic that is proxied to and from peers.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ProxiedTrafficBody {
    pub(crate) requests_out: u64,
    pub(crate) requests_in: u64,
    pub(crate) websockets_out: usize,
    pub(crate) websockets_in: usize,
}
