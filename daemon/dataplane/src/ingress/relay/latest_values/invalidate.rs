//! Tells peers without members in a room that its value has changed. Otherwise their cached value
//! would pass for the latest once the newer one is evicted, or lost with its node.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use tidings_cluster::Cluster;
use tidings_common::{clock::now_ms, log_throttle::LogThrottle};

use super::MAX_ROOMS_PER_REQUEST;
use crate::{
    hub::LocalNode,
    ingress::relay::rpc::{PeerRequest, request_peer},
    peers::changed_values::ChangeBatch,
};

/// Minimum time between two invalidations of a room.
const INVALIDATION_INTERVAL: Duration = Duration::from_secs(1);

/// A namespace, a room, and the version below which its values are outdated.
pub(in crate::ingress::relay) type Invalidation = (Arc<str>, Arc<str>, u64);

/// An invalidation of only the value with this event name.
pub(in crate::ingress::relay) type EventInvalidation = (Invalidation, Arc<str>);

pub(super) async fn send_invalidations_periodically(local: &LocalNode, cluster: &Cluster) {
    let overflow_log = LogThrottle::default();
    loop {
        local.peers.changed_values.wait_for_change().await;
        let changes = local.peers.changed_values.take();
        if changes.dropped_count > 0
            && overflow_log
                .record_occurrence(now_ms(), String::new)
                .is_some()
        {
            tracing::warn!(
                values = changes.dropped_count,
                "too many conflated rooms changed at once; other nodes may keep outdated last values"
            );
        }
        send_invalidations(local, cluster, changes).await;
        tokio::time::sleep(INVALIDATION_INTERVAL).await;
    }
}

/// Sends each change to the peers that its value was not forwarded to. Failures are not retried.
pub(super) async fn send_invalidations(local: &LocalNode, cluster: &Cluster, changes: ChangeBatch) {
    let (mut of_rooms, mut of_events) = (Vec::new(), Vec::new());
    for ((namespace, room, series), version) in changes.version_by_key {
        if let Some(namespace) = local.room_index.namespaces.name_of(namespace) {
            let interested = local.peers.peer_mask_for_room(&namespace, &room);
            let invalidation = (namespace, room, version);
            match series {
                None => of_rooms.push((interested, invalidation)),
                Some(name) => of_events.push((interested, (invalidation, name))),
            }
        }
        tokio::task::coop::consume_budget().await;
    }
    let (of_rooms, of_events) = (&of_rooms, &of_events);
    let send = |peer: Arc<str>| async move {
        send_pages(
            cluster,
            &peer,
            of_rooms,
            PeerRequest::InvalidateLatestValues,
        )
        .await?;
        send_pages(
            cluster,
            &peer,
            of_events,
            PeerRequest::InvalidateEventValues,
        )
        .await
    };
    join_all(cluster.live_peer_names().into_iter().map(send)).await;
}

/// Sends `peer` the invalidations whose mask of interested peers does not include it.
async fn send_pages<T: Clone>(
    cluster: &Cluster,
    peer: &Arc<str>,
    invalidations: &[(u64, T)],
    to_request: fn(Vec<T>) -> PeerRequest,
) -> Option<()> {
    let mask = cluster.mask_of_peer(peer);
    for page in invalidations.chunks(MAX_ROOMS_PER_REQUEST) {
        let page: Vec<_> = page
            .iter()
            .filter(|it| it.0 & mask == 0)
            .map(|it| it.1.clone())
            .collect();
        if !page.is_empty() {
            request_peer::<()>(cluster, peer, &to_request(page)).await?;
        }
    }
    Some(())
}

pub(in crate::ingress::relay) fn apply_invalidation(
    local: &LocalNode,
    (namespace, room, version): Invalidation,
    series: Option<&str>,
) {
    if let Some(namespace) = local.room_index.namespaces.id_of(&namespace) {
        local
            .room_index
            .latest_values
            .remove_if_older(namespace, &room, series, version);
    }
}
