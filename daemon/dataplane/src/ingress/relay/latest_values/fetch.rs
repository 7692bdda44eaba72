//! Asks peers for values that are newer than this node's, and delivers the newest.

use std::{iter, sync::Arc, time::Duration};

use futures_util::future::join_all;
use tidings_cluster::{Cluster, extension::Priority};
use tidings_common::backoff::Backoff;

use super::{
    MAX_ROOMS_PER_REQUEST,
    page::{PageEncoder, PeerLatestValue, store_page},
};
use crate::{
    event::RoomClass,
    hub::LocalNode,
    ingress::relay::Replica,
    ingress::relay::rpc::{PeerRequest, request_transfer},
    peers::{NamespacedRoom, ROOM_ANNOUNCEMENT_ACK_TIMEOUT},
    room_index::LatestValue,
};

/// Pause after a refresh. It doubles while refreshes fail.
const MIN_REFRESH_PAUSE: Duration = Duration::from_millis(500);
const MAX_REFRESH_PAUSE: Duration = Duration::from_secs(4);

/// Fetches the value of each room that is queued, as for its first member.
pub(super) async fn fetch_queued_rooms(local: &LocalNode, cluster: &Cluster) {
    let Some(mut receiver) = local.peers.latest_value_fetch_queue.take_receiver() else {
        return;
    };
    let mut rooms = Vec::new();
    while receiver.recv_many(&mut rooms, MAX_ROOMS_PER_REQUEST).await > 0 {
        // Clients wait for these values.
        fetch_values(local, cluster, &rooms, Priority::Normal).await;
        rooms.clear();
    }
}

/// Fetches the values of all rooms with members whenever some may have been missed.
pub(super) async fn refresh_after_gaps(
    local: &LocalNode,
    cluster: &Cluster,
    replica: &Arc<Replica>,
) {
    let mut backoff = Backoff::new(2 * MIN_REFRESH_PAUSE, MAX_REFRESH_PAUSE);
    loop {
        local
            .peers
            .latest_value_fetch_queue
            .wait_for_refresh_request()
            .await;
        let mut is_complete = true;
        let rooms = list_conflated_rooms(local).await;
        if !rooms.is_empty() {
            // A gap in the values may be one in the removals too. A peer that fails here is unlikely to send values.
            join_all(
                cluster
                    .live_peer_names()
                    .iter()
                    .map(|it| replica.pull_removals(local, it, None)),
            )
            .await;
            while replica.is_ending_long_outage(local) {
                tokio::time::sleep(MIN_REFRESH_PAUSE).await;
            }
        }
        for rooms in rooms.chunks(MAX_ROOMS_PER_REQUEST) {
            is_complete &= fetch_values(local, cluster, rooms, Priority::Bulk).await;
        }
        let pause = if is_complete {
            backoff.reset();
            MIN_REFRESH_PAUSE
        } else {
            backoff.next_delay()
        };
        tokio::time::sleep(pause).await;
    }
}

async fn list_conflated_rooms(local: &LocalNode) -> Vec<NamespacedRoom> {
    let mut rooms = Vec::new();
    for (namespace, room) in local.room_index.shards_by_room.rooms() {
        if let Some(namespace) = local.room_index.namespaces.name_of(namespace)
            && let RoomClass::Conflated(_) = local.client_handler.room_class(&namespace, &room)
        {
            rooms.push((namespace, room));
        }
        tokio::task::coop::consume_budget().await;
    }
    rooms
}

/// Delivers the newest value of each room. Returns whether all peers took part, and requests a
/// refresh if not.
async fn fetch_values(
    local: &LocalNode,
    cluster: &Cluster,
    rooms: &[NamespacedRoom],
    priority: Priority,
) -> bool {
    let peers = &local.peers;
    // Peers must know of the room first, or a value emitted in between would be missed.
    let announcement_seq = |(namespace, room): &NamespacedRoom| {
        let namespace = local.room_index.namespaces.id_of(namespace)?;
        Some(
            local
                .room_index
                .shards_by_room
                .peer_announcement_seq(namespace, room),
        )
    };
    let last_seq = rooms.iter().filter_map(announcement_seq).max().unwrap_or(0);
    let is_announced = peers
        .wait_for_room_announcement_ack(last_seq, ROOM_ANNOUNCEMENT_ACK_TIMEOUT)
        .await;
    let version = |room| match &find_values(local, room)[..] {
        [value] if value.series().is_none() => value.version,
        // A peer may have an older value of an event name that this node lacks.
        _ => 0,
    };
    let request = PeerRequest::GetLatestValues {
        rooms: rooms.to_vec(),
        known_versions: rooms.iter().map(version).collect(),
    };
    let names = cluster.live_peer_names();
    let requests = names
        .iter()
        .map(|peer| request_transfer(cluster, peer, &request, priority));
    let responses: Vec<Option<Vec<PeerLatestValue>>> = join_all(requests).await;
    let is_complete = is_announced && responses.iter().all(Option::is_some);
    for page in responses.into_iter().flatten() {
        store_page(local, &page);
    }
    for (namespace, room) in rooms {
        if let Some(namespace) = local.room_index.namespaces.id_of(namespace) {
            local.hub.release_latest_value(namespace, room).await;
        }
    }
    if !is_complete {
        peers.latest_value_fetch_queue.request_refresh();
    }
    is_complete
}

/// Returns this node's values for `rooms` and their size, except those that the peer has or has
/// superseded.
pub(in crate::ingress::relay) fn find_newer_values(
    local: &LocalNode,
    rooms: &[NamespacedRoom],
    known_versions: Vec<u64>,
) -> (Vec<PeerLatestValue>, usize) {
    let rooms = rooms
        .iter()
        .zip(known_versions.into_iter().chain(iter::repeat(0)));
    let mut page = PageEncoder::default();
    for (room, known) in rooms {
        for value in find_values(local, room) {
            if value.version > known {
                page.push(local, &value);
            }
        }
    }
    (page.values, page.content_bytes)
}

fn find_values(local: &LocalNode, (namespace, room): &NamespacedRoom) -> Vec<LatestValue> {
    let namespace = local.room_index.namespaces.id_of(namespace);
    namespace.map_or_else(Vec::new, |it| local.room_index.latest_values.find(it, room))
}
