//! Fetches the latest values of conflated rooms from peers.
//!
//! A node receives no values for rooms without local members. When the first member joins, it
//! requests the peers' values and delivers the newest.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};

use super::{
    ClusterRelay,
    rpc::{PeerRequest, request_all_peers},
};
use crate::{event::Event, hub::LocalNode};

const MAX_ROOMS_PER_REQUEST: usize = 1000;

/// Wire format of a room's latest value.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct PeerLatestValue {
    namespace: String,
    room: String,
    /// Time since a node accepted the value.
    age_ms: u64,
    #[serde(rename = "event")]
    encoded_event: Vec<u8>,
}

impl ClusterRelay {
    /// Fetches the latest value of each room that gets its first member, until the node stops.
    pub async fn run_latest_value_fetcher(self: Arc<Self>) {
        let Some(mut receiver) = self.peers.latest_value_fetch_queue.take_receiver() else {
            return;
        };
        let mut rooms = Vec::new();
        while receiver.recv_many(&mut rooms, MAX_ROOMS_PER_REQUEST).await > 0 {
            let (Some(local), Some(cluster)) = (self.local_node(), self.cluster()) else {
                return;
            };
            // Peers must know of the room first, or a value emitted in between would be missed.
            self.peers.wait_for_all_announcement_acks().await;
            let named = rooms.drain(..);
            let named = named.map(|(namespace, room)| (namespace.to_string(), room.to_string()));
            let request = PeerRequest::GetLatestValues {
                rooms: named.collect(),
            };
            let (responses, _) = request_all_peers::<Vec<PeerLatestValue>>(cluster, &request).await;
            for peer_value in responses.into_iter().flatten() {
                apply_peer_latest_value(&local, peer_value).await;
            }
        }
    }
}

/// Returns this node's latest values for `rooms`.
pub(super) fn local_latest_values(
    local: &LocalNode,
    rooms: Vec<(String, String)>,
) -> Vec<PeerLatestValue> {
    let value = |(namespace, room): (String, String)| {
        let number = local.room_index.namespaces.id_of(&namespace)?;
        let value = local
            .room_index
            .latest_values
            .find(number, &room.as_str().into())?;
        Some(PeerLatestValue {
            age_ms: value.accepted_at.elapsed().as_millis() as u64,
            encoded_event: value
                .encoded_emit
                .encoded_event
                .to_event()
                .to_bytes()
                .into(),
            namespace,
            room,
        })
    };
    rooms.into_iter().filter_map(value).collect()
}

async fn apply_peer_latest_value(local: &LocalNode, peer_value: PeerLatestValue) {
    let at = Instant::now().checked_sub(Duration::from_millis(peer_value.age_ms));
    let (Some(at), Some(event)) = (at, Event::from_bytes(&peer_value.encoded_event.into())) else {
        return;
    };
    local
        .hub
        .apply_peer_latest_value(
            local,
            &peer_value.namespace,
            peer_value.room.into(),
            &event,
            at,
        )
        .await;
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
