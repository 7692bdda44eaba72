//! Keeps the latest values of conflated rooms consistent between nodes.
//!
//! A node is sent values only for rooms with local members, and a forward can be lost.
//!
//! | module | contents |
//! |---|---|
//! | `fetch` | asks peers for newer values, for a room's first member and after a gap |
//! | `invalidate` | removes outdated values from nodes without members |
//! | `handover` | gives a draining node's values to a peer |

pub(super) mod fetch;
pub(super) mod handover;
pub(super) mod invalidate;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ClusterRelay;
use crate::{
    event::{Event, NamespaceId, RoomClass},
    hub::{LocalNode, RoomTarget, conflated::ConflatedValue},
    room_index::LatestValue,
};

const MAX_ROOMS_PER_REQUEST: usize = 1000;

const NANOS_PER_MILLI: u64 = 1_000_000;

/// Wire format of a room's latest value.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct PeerLatestValue {
    namespace: String,
    room: Arc<str>,
    /// Time since a node accepted the value. Earlier releases have this instead of a version.
    age_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    #[serde(default, rename = "except", skip_serializing_if = "Vec::is_empty")]
    excluded_rooms: Vec<Arc<str>>,
    #[serde(rename = "event")]
    encoded_event: Vec<u8>,
}

impl ClusterRelay {
    /// Fetches and invalidates latest values until the node stops.
    pub async fn run_latest_value_fetcher(self: Arc<Self>) {
        if let (Some(local), Some(cluster)) = (self.local_node.upgrade(), self.cluster()) {
            tokio::join!(
                fetch::fetch_queued_rooms(&local, cluster),
                fetch::refresh_after_gaps(&local, cluster),
                invalidate::send_invalidations_periodically(&local, cluster),
            );
        }
    }
}

impl PeerLatestValue {
    fn encode(local: &LocalNode, value: &LatestValue) -> Option<Self> {
        let emit = &value.encoded_emit;
        Some(Self {
            namespace: local
                .room_index
                .namespaces
                .name_of(emit.namespace_id)?
                .to_string(),
            room: emit.rooms[0].clone(),
            age_ms: local.peers.clock.now_ns().saturating_sub(value.version) / NANOS_PER_MILLI,
            version: Some(value.version),
            excluded_rooms: emit.excluded_rooms.clone(),
            encoded_event: emit.encoded_event.to_event()?.to_bytes().into(),
        })
    }

    /// Stores the value if it is newer, counting its age from `requested_at_ns`. Returns `None` if
    /// it is corrupt or its room is not conflated here.
    fn store(self, local: &LocalNode, requested_at_ns: u64) -> Option<NamespaceId> {
        let Self {
            namespace,
            room,
            excluded_rooms,
            ..
        } = self;
        let RoomClass::Conflated(conflation) = local.client_handler.room_class(&namespace, &room)
        else {
            return None;
        };
        let namespace_id = local.room_index.namespaces.get_or_create_id(&namespace)?;
        // Round the age up, so that the value cannot displace its successor.
        let age_ns = self
            .age_ms
            .saturating_add(1)
            .saturating_mul(NANOS_PER_MILLI);
        let version = self
            .version
            .unwrap_or(requested_at_ns.saturating_sub(age_ns));
        local.peers.clock.observe(version);
        local.hub.store_peer_value(ConflatedValue {
            namespace: &namespace,
            target: RoomTarget {
                namespace_id,
                room,
                excluded_rooms,
            },
            event: &Event::from_bytes(&self.encoded_event.into())?,
            conflation,
            version,
        });
        Some(namespace_id)
    }
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn wire_format_is_unchanged() {
        GoldenSamples::load("cluster", "latest-value").assert_round_trip::<PeerLatestValue>();
    }
}
