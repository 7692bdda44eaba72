//! Outbound side of the cluster: announces this node's interest in rooms and forwards its emits.
//!
//! `crate::ingress::relay` handles inbound traffic and all requests. Without a cluster, nothing is sent.
//!
//! | module | contents |
//! |---|---|
//! | `frame` | PURE: wire format of a forwarded emit |
//! | `commits` | PURE: recoverable events that peers must deliver before the next command |
//! | `flush` | waits until peers have applied what was forwarded |
//! | `forward` | forwards emits to interested peers |
//! | `first_members` | conflated rooms whose latest value must be fetched from peers |
//! | `changed_values` | conflated rooms whose older values peers must drop |
//! | `room_classes` | PURE: which rooms are recoverable on peers |
//! | `clock` | the time that nodes agree on |
//! | `server_directory` | the linked servers of all nodes |
//! | `sequence` | numbers what is sent to linked servers |

pub(crate) mod changed_values;
mod clock;
mod commits;
mod first_members;
mod flush;
mod forward;
pub(crate) mod frame;
pub(crate) mod room_classes;
pub mod sequence;
pub mod server_directory;

use std::{
    collections::HashMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use changed_values::ChangedValues;
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use tidings_cluster::{
    Cluster, Peer,
    proto::{NodeLifecycle, RoomKey},
};
use tidings_common::clock::now_ms;
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use crate::{
    cursor::room,
    ids::{NodeBootHash, NodeNameHash, node_boot_hash, node_name_hash},
};
pub use clock::ClusterClock;
use commits::UnsentCommits;
use first_members::LatestValueFetchQueue;
pub(crate) use first_members::NamespacedRoom;
pub(crate) use forward::ForwardOptions;
use room_classes::{PeerRoomClasses, RoomPattern};
use sequence::Sequencer;
use server_directory::ServerDirectory;

/// Maximum time that a client waits for peers to acknowledge its rooms. A healthy peer takes
/// milliseconds; gossip detects a dead or partitioned one within twice this time.
pub(crate) const ROOM_ANNOUNCEMENT_ACK_TIMEOUT: Duration = Duration::from_secs(1);

/// Handle to the other nodes of the cluster.
#[derive(Default)]
pub struct Peers {
    /// Set once at startup, if clustering is enabled.
    cluster: OnceLock<Cluster>,
    live_peers: RwLock<LivePeers>,
    /// Locked after `live_peers`.
    room_classes: RwLock<PeerRoomClasses>,
    /// Orders conflated values and hook events across nodes.
    pub clock: ClusterClock,
    /// The linked servers of all nodes.
    pub server_directory: ServerDirectory,
    pub(crate) sequencer: Sequencer,
    pub(crate) changed_values: ChangedValues,
    pub(crate) latest_value_fetch_queue: LatestValueFetchQueue,
    /// Whether `wait_for_forward_capacity` has timed out, and there has been no capacity since.
    is_forwarding_congested: AtomicBool,
    unsent_commits: Mutex<UnsentCommits>,
    flushes: watch::Sender<flush::Flushes>,
    /// Notified when peers acknowledge more interest announcements.
    notify_room_announcement_acked: Notify,
    /// Number of replies sent to clients before all peers had acknowledged their rooms.
    announcement_ack_timeout_count: AtomicU64,
}

/// The live peers, indexed for routing by connection and socket id.
#[derive(Default)]
struct LivePeers {
    name_by_boot_hash: HashMap<NodeBootHash, Arc<str>>,
    by_name: HashMap<Arc<str>, LivePeer>,
}

/// A live peer.
struct LivePeer {
    generation: u64,
    /// The peer's last reported `Cluster::forwarding_epoch` for this node.
    forwarding_epoch: Option<(u64, u64)>,
    /// Whether the peer has reported that it takes actions among the forwarded frames.
    has_ordered_actions: bool,
    /// Cancelled when gossip reports the peer as down. The connections to the peer notice that much
    /// later.
    cancelled_when_down: CancellationToken,
}

impl Drop for LivePeer {
    fn drop(&mut self) {
        self.cancelled_when_down.cancel();
    }
}

impl Peers {
    /// Attaches the cluster. Call before accepting clients.
    pub fn attach_cluster(&self, cluster: Cluster) {
        let _ = self.cluster.set(cluster);
    }

    /// Returns the cluster, if clustering is enabled.
    pub(crate) fn cluster(&self) -> Option<&Cluster> {
        self.cluster.get()
    }

    /// Returns whether the node is still joining, so that emits would not reach all peers.
    pub fn is_joining_cluster(&self) -> bool {
        let lifecycle = self.cluster().map(Cluster::lifecycle);
        lifecycle == Some(NodeLifecycle::Joining)
    }

    /// Announces a room's first member on this node. Returns the announcement's sequence number.
    pub(crate) fn announce_room_has_members(&self, namespace: &str, room: &str) -> u64 {
        self.cluster()
            .map_or(0, |cluster| cluster.join_room(room_hash(namespace, room)))
    }

    /// Announces to peers a room that is about to get members here, and returns the announcement's
    /// sequence number. If no member joins, the announcement expires after the same delay as for a
    /// room whose last member has left.
    pub(crate) fn announce_upcoming_room_join(&self, namespace: &str, room: &str) -> u64 {
        let interest_seq = self.announce_room_has_members(namespace, room);
        self.announce_room_is_empty(namespace, room);
        interest_seq
    }

    /// Withdraws interest in a room after its last member on this node has left.
    pub(crate) fn announce_room_is_empty(&self, namespace: &str, room: &str) {
        if let Some(cluster) = self.cluster() {
            cluster.leave_room(room_hash(namespace, room));
        }
    }

    /// Returns whether every ready peer has acknowledged the announcement `interest_seq`.
    pub(crate) fn is_room_announcement_acked(&self, interest_seq: u64) -> bool {
        match self.cluster() {
            Some(cluster) => interest_seq <= cluster.acked_join_seq(),
            None => true,
        }
    }

    /// Waits until peers have acknowledged all announcements so far, after which emits on any node
    /// reach the new members. Returns `false` after a timeout.
    pub(crate) async fn wait_for_all_announcement_acks(&self) -> bool {
        let seq = self.cluster().map_or(0, Cluster::last_room_change_seq);
        self.wait_for_room_announcement_ack(seq, ROOM_ANNOUNCEMENT_ACK_TIMEOUT)
            .await
    }

    /// Waits up to `limit` for every ready peer to acknowledge `interest_seq`. Returns whether they
    /// did.
    pub(crate) async fn wait_for_room_announcement_ack(
        &self,
        interest_seq: u64,
        limit: Duration,
    ) -> bool {
        let acked = async {
            loop {
                let notified = self.notify_room_announcement_acked.notified();
                if self.is_room_announcement_acked(interest_seq) {
                    return;
                }
                notified.await;
            }
        };
        timeout(limit, acked).await.is_ok()
    }

    /// Wakes the tasks that wait for peers to acknowledge an announcement.
    pub(crate) fn notify_room_announcement_acked(&self) {
        self.notify_room_announcement_acked.notify_waiters();
    }

    /// Counts a reply that was sent before all peers had acknowledged the client's rooms.
    pub(crate) fn record_announcement_ack_timeout(&self) {
        self.announcement_ack_timeout_count
            .fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of replies sent before all peers had acknowledged the client's rooms.
    pub fn announcement_ack_timeout_count(&self) -> u64 {
        self.announcement_ack_timeout_count.load(Ordering::Relaxed)
    }

    /// Returns whether any peer has members in a room.
    pub(crate) fn room_has_remote_members(&self, namespace: &str, room: &str) -> bool {
        self.peer_mask_for_room(namespace, room) != 0
    }

    /// Returns the live peer that holds the connections with this boot tag.
    pub(crate) fn peer_by_boot_hash(&self, boot: NodeBootHash) -> Option<Arc<str>> {
        self.live_peers().name_by_boot_hash.get(&boot).cloned()
    }

    /// Returns the names of the live peers.
    pub(crate) fn live_peer_names(&self) -> Vec<Arc<str>> {
        self.cluster()
            .map(Cluster::live_peer_names)
            .unwrap_or_default()
    }

    /// Returns the live peers that run an earlier release, or have not said yet.
    pub(crate) fn peers_without_ordered_actions(&self) -> Vec<Arc<str>> {
        let (mut names, live) = (self.live_peer_names(), self.live_peers());
        names.retain(|name| {
            !live
                .by_name
                .get(name)
                .is_some_and(|it| it.has_ordered_actions)
        });
        names
    }

    /// Returns the live peers whose name hashes to `tag`.
    fn peers_by_name_hash(&self, tag: NodeNameHash) -> Vec<Arc<str>> {
        let live = self.live_peers();
        let named = live
            .by_name
            .keys()
            .filter(|name| node_name_hash(name) == tag);
        named.cloned().collect()
    }

    /// Runs `work`, or returns `None` if `peer` goes down first.
    pub(crate) async fn run_while_peer_alive<T>(
        &self,
        peer: &Peer,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let gone = {
            let live = self.live_peers();
            let entry = live.by_name.get(&peer.name);
            let entry = entry.filter(|entry| entry.generation == peer.generation);
            entry.map(|entry| entry.cancelled_when_down.clone())
        };
        let Some(gone) = gone else {
            // The link came up before gossip reported the peer.
            return Some(work.await);
        };
        gone.run_until_cancelled(work).await
    }

    /// Registers a live peer, replacing any earlier boot of it. Returns a token that is cancelled
    /// when it goes down.
    pub(crate) fn on_peer_up(&self, peer: Peer) -> CancellationToken {
        self.server_directory
            .update(|it| it.add_peer(&peer, Instant::now()));
        let mut live = self.live_peers.write();
        let tag = node_boot_hash(&peer.name, peer.generation);
        live.name_by_boot_hash.retain(|_, name| *name != peer.name);
        live.name_by_boot_hash.insert(tag, peer.name.clone());
        let token = CancellationToken::new();
        let entry = LivePeer {
            generation: peer.generation,
            forwarding_epoch: None,
            has_ordered_actions: false,
            cancelled_when_down: token.clone(),
        };
        self.room_classes_mut().remove_peer(&peer.name, now_ms());
        live.by_name.insert(peer.name, entry);
        self.latest_value_fetch_queue.request_refresh();
        token
    }

    /// Records what a live peer has reported about itself.
    pub(crate) fn update_peer(
        &self,
        name: &Arc<str>,
        recoverable_rooms: Option<Vec<RoomPattern>>,
        forwarding_epoch: Option<(u64, u64)>,
        has_ordered_actions: bool,
    ) {
        let mut live = self.live_peers.write();
        let Some(peer) = live.by_name.get_mut(name) else {
            return;
        };
        peer.has_ordered_actions = has_ordered_actions;
        if std::mem::replace(&mut peer.forwarding_epoch, forwarding_epoch) != forwarding_epoch {
            self.latest_value_fetch_queue.request_refresh();
        }
        if let Some(patterns) = recoverable_rooms {
            self.room_classes_mut().set_peer(name, patterns, now_ms());
        }
    }

    /// Removes a peer that went down.
    pub(crate) fn on_peer_down(&self, name: &str) {
        self.server_directory
            .update(|it| it.remove_peer(name, Instant::now()));
        let mut live = self.live_peers.write();
        live.name_by_boot_hash.retain(|_, other| **other != *name);
        live.by_name.remove(name);
        self.flushes.send_modify(|it| it.remove_peer(name));
        self.room_classes_mut().remove_peer(name, now_ms());
        // Its last values may have reached only other nodes.
        self.latest_value_fetch_queue.request_refresh();
    }

    pub(crate) fn room_classes(&self) -> RwLockReadGuard<'_, PeerRoomClasses> {
        self.room_classes.read()
    }

    pub(crate) fn room_classes_mut(&self) -> RwLockWriteGuard<'_, PeerRoomClasses> {
        self.room_classes.write()
    }

    fn live_peers(&self) -> RwLockReadGuard<'_, LivePeers> {
        self.live_peers.read()
    }
}

/// Returns the hash that identifies a room in the cluster.
pub(crate) fn room_hash(namespace: &str, room: &str) -> RoomKey {
    // A namespace ends at the first NUL.
    RoomKey::from_name(&room::room_log_key(namespace, room))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_are_found_by_boot_and_name_hashes() {
        let peers = Peers::default();
        let boot = |generation| Peer {
            name: "b".into(),
            generation,
        };
        peers.on_peer_up(boot(1));
        assert_eq!(
            peers.peer_by_boot_hash(node_boot_hash("b", 1)).as_deref(),
            Some("b")
        );
        peers.on_peer_up(boot(2));
        assert_eq!(peers.peer_by_boot_hash(node_boot_hash("b", 1)), None);
        assert_eq!(peers.peers_by_name_hash(node_name_hash("b")), ["b".into()]);
        peers.on_peer_down("b");
        assert_eq!(peers.peer_by_boot_hash(node_boot_hash("b", 2)), None);
        assert!(peers.peers_by_name_hash(node_name_hash("b")).is_empty());
    }
}
