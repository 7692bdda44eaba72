//! Gives the latest values of a draining node to a peer that stays.

use std::{collections::VecDeque, sync::Arc};

use tidings_cluster::{Cluster, extension::Priority};
use tokio::time::{Instant, timeout_at};

use super::{
    MAX_ROOMS_PER_REQUEST,
    invalidate::send_invalidations,
    page::{PageEncoder, PeerLatestValue, store_page},
};
use crate::{
    hub::LocalNode,
    ingress::relay::{
        ClusterRelay,
        rpc::{PeerRequest, request_transfer},
    },
    room_index::LatestValue,
};

/// Size of the events and exclusions at which a request is full.
const MAX_PAGE_BYTES: usize = 256 << 10;

impl ClusterRelay {
    /// Hands the latest values over, newest first. Call once the node accepts no more emits.
    pub async fn hand_over_latest_values(&self, deadline: Instant) {
        let (Some(local), Some(cluster)) = (self.local_node.upgrade(), self.cluster()) else {
            return;
        };
        let mut peers = VecDeque::from(cluster.live_peer_names());
        if peers.is_empty() {
            return;
        }
        let mut values = local.room_index.latest_values.list();
        values.sort_unstable_by_key(|value| value.version);
        let mut remaining_count = values.len();
        let hand_over = async {
            while !values.is_empty() && !peers.is_empty() {
                let page = take_page(&local, &mut values);
                remaining_count -= offer_page(cluster, &mut peers, page).await;
            }
        };
        let invalidate = send_invalidations(&local, cluster, self.peers.changed_values.take());
        let _ = timeout_at(deadline, async { tokio::join!(hand_over, invalidate) }).await;
        if remaining_count > 0 {
            tracing::warn!(
                rooms = remaining_count,
                "no other node took over the last values of some conflated rooms; new subscribers \
                 may have to wait for the next value"
            );
        }
    }
}

/// Takes the last of `values`.
fn take_page(local: &LocalNode, values: &mut Vec<LatestValue>) -> Vec<PeerLatestValue> {
    let mut page = PageEncoder::default();
    while page.values.len() < MAX_ROOMS_PER_REQUEST
        && let Some(value) =
            values.pop_if(|it| page.content_bytes < MAX_PAGE_BYTES || page.has_content_of(it))
    {
        page.push(local, &value);
    }
    page.values
}

/// Offers values to one peer after another until one takes them all, and removes the peers that
/// are unavailable. Returns the largest number that a peer took.
async fn offer_page(
    cluster: &Cluster,
    peers: &mut VecDeque<Arc<str>>,
    page: Vec<PeerLatestValue>,
) -> usize {
    let (count, request) = (page.len(), PeerRequest::AdoptLatestValues(page));
    let mut adopted_count = 0;
    for _ in 0..peers.len() {
        if adopted_count < count
            && let Some(peer) = peers.pop_front()
            && let Some(Some(adopted)) =
                request_transfer(cluster, &peer, &request, Priority::Bulk).await
        {
            adopted_count = count.min(adopted).max(adopted_count);
            peers.push_back(peer);
        }
    }
    adopted_count
}

/// Stores a draining peer's values. Returns how many are of rooms that are conflated here, or `None`
/// if this node is draining too.
pub(in crate::ingress::relay) fn adopt_values(
    local: &LocalNode,
    values: Vec<PeerLatestValue>,
) -> Option<usize> {
    let rooms = store_page(local, &values);
    for (name, room) in &rooms {
        if let Some(namespace) = local.room_index.namespaces.id_of(name)
            && local.room_index.shards_by_room.shard_mask(namespace, room) != 0
        {
            local.peers.latest_value_fetch_queue.push(name, room);
        }
    }
    // Checked last, so that adopted values are part of this node's own hand-over.
    (!local.is_draining()).then_some(rooms.len())
}
