//! Makes the cluster send this node the events of the rooms that a linked server is about to join.
//! A recipient of the server's next message may react by emitting to those rooms on another node.

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::join_all;

use crate::{
    cursor::room::room_log_key,
    event::{BROADCAST_ROOM, RoomClass, RoomName},
    handler::BoxFuture,
    hub::LocalNode,
};

/// Maximum wait for peers to acknowledge the announced rooms.
const PEER_ACK_TIMEOUT: Duration = Duration::from_millis(100);

/// Rooms that a server's client joins, or that the server subscribes to.
pub(crate) struct UpcomingRooms<'a> {
    pub(crate) namespace: &'a str,
    pub(crate) rooms: &'a [String],
    pub(crate) is_join: bool,
}

/// Announces rooms and opens their feeds, both of which linger until the members have joined. Returns
/// a future for when their events reach this node, or `None` if they already do.
pub(super) fn start<'a>(
    node: &LocalNode,
    upcoming: impl Iterator<Item = UpcomingRooms<'a>>,
) -> Option<BoxFuture<()>> {
    node.peers.cluster()?;
    let (mut last_seq, mut feeds) = (None, BTreeSet::new());
    for UpcomingRooms {
        namespace,
        rooms,
        is_join,
    } in upcoming
    {
        for room in rooms {
            let class = node.client_handler.room_class(namespace, room);
            if class == RoomClass::Recoverable && RoomName::validate(room).is_ok() {
                feeds.insert(room_log_key(namespace, room));
            }
            // Emits to live rooms reach every node with sockets in the namespace.
            let room = if class == RoomClass::Live && is_join {
                BROADCAST_ROOM
            } else {
                room
            };
            last_seq = last_seq.max(Some(
                node.peers.announce_upcoming_room_join(namespace, room),
            ));
        }
    }
    let seq =
        last_seq.filter(|seq| !feeds.is_empty() || !node.peers.is_room_announcement_acked(*seq))?;
    let (log, peers) = (node.recovery_service.event_log(), node.peers.clone());
    let feeds = join_all(feeds.into_iter().map(|room| log.subscribe(room).wait()));
    Some(Box::pin(async move {
        // The members' own subscriptions handle a feed's failure.
        let (_feeds, is_acked) = tokio::join!(
            feeds,
            peers.wait_for_room_announcement_ack(seq, PEER_ACK_TIMEOUT)
        );
        if !is_acked {
            peers.record_announcement_ack_timeout();
        }
    }))
}
