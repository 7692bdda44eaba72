//! Makes the cluster send this node the events of the rooms that a linked server is about to join.
//! A recipient of the server's next message may react by emitting to those rooms on another node.

use std::{collections::BTreeSet, time::Duration};

use tidings_history::RoomSubscription;

use super::wire::LinkedServerRequest;
use crate::{
    event::{BROADCAST_ROOM, RoomClass},
    hub::{LocalNode, room_changes::rooms_with_remote_feeds},
    peers::Peers,
};

/// Maximum wait for peers to acknowledge the announced rooms. Healthy peers take under a
/// millisecond.
const PEER_ACK_TIMEOUT: Duration = Duration::from_millis(100);

/// Announces the joins of one link.
#[derive(Default)]
pub(super) struct JoinAnnouncer {
    /// Sequence number of the last announcement, if some peer did not acknowledge it in time.
    unacked_seq: Option<u64>,
}

impl JoinAnnouncer {
    /// Waits until the events of the rooms that a batch joins or subscribes to reach this node. Hold
    /// the result until the batch is executed.
    pub(super) async fn announce(
        &mut self,
        node: &LocalNode,
        requests: &[LinkedServerRequest],
    ) -> Vec<RoomSubscription> {
        let (peers, mut last_seq, mut feeds) = (&node.peers, None, BTreeSet::new());
        for request in requests {
            let (nsp, rooms, is_join) = match request {
                LinkedServerRequest::JoinRooms { nsp, rooms, .. } => (nsp, rooms, true),
                LinkedServerRequest::Subscribe { nsp, rooms } => (nsp, rooms, false),
                _ => continue,
            };
            feeds.extend(rooms_with_remote_feeds(node, nsp, rooms));
            let is_namespace_wide = is_join && !peers.server_directory.read().has_legacy_peer();
            for room in rooms {
                // Emits to live rooms reach every node with sockets in the namespace.
                let room = match node.client_handler.room_class(nsp, room) {
                    RoomClass::Live if is_namespace_wide => BROADCAST_ROOM,
                    _ => room,
                };
                last_seq = last_seq.max(Some(peers.announce_upcoming_room_join(nsp, room)));
            }
        }
        let Some(last_seq) = last_seq else {
            return Vec::new();
        };
        let (feeds, ()) = tokio::join!(
            node.hub.open_room_feeds(node, feeds),
            self.wait_for_ack(peers, last_seq)
        );
        feeds
    }

    /// An unresponsive peer delays a server only once.
    async fn wait_for_ack(&mut self, peers: &Peers, seq: u64) {
        if self
            .unacked_seq
            .is_none_or(|earlier| peers.is_room_announcement_acked(earlier))
        {
            let is_acked = peers
                .wait_for_room_announcement_ack(seq, PEER_ACK_TIMEOUT)
                .await;
            self.unacked_seq = (!is_acked).then_some(seq);
        }
    }
}
