//! Outbound side of the cluster: announces this node's interest in rooms and forwards its emits.
//!
//! `crate::relay` handles inbound traffic and all requests. Without a cluster, nothing is sent.
//!
//! | module | contents |
//! |---|---|
//! | `frame` | PURE: wire format of a forwarded emit |
//! | `recent_commits` | PURE: recoverable events that peers must deliver before the next emit |
//! | `forward` | forwards emits to interested peers |
//! | `first_members` | conflated rooms whose latest value must be fetched from peers |

mod first_members;
mod forward;
pub(crate) mod frame;
pub(crate) mod recent_commits;

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, OnceLock, PoisonError, RwLock, RwLockReadGuard,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tidings_cluster::{
    Cluster, Peer,
    proto::{Lifecycle, RoomKey},
};
use tokio::{sync::Notify, time::timeout};
use tokio_util::sync::CancellationToken;

use crate::{
    cursor::room,
    ids::{BootTag, NameTag, boot_tag, name_tag},
};
use first_members::FirstMemberQueue;
use recent_commits::RecentCommits;

/// Maximum time that a client waits for peers to acknowledge its rooms. A healthy peer takes
/// milliseconds; gossip detects a dead or partitioned one within twice this time.
pub(crate) const INTEREST_ACK_TIMEOUT: Duration = Duration::from_secs(1);

/// Handle to the other nodes of the cluster.
#[derive(Default)]
pub struct Peers {
    /// Set once at startup, if clustering is enabled.
    cluster: OnceLock<Cluster>,
    live: RwLock<LivePeers>,
    pub(crate) first_members: FirstMemberQueue,
    recent_commits: Mutex<RecentCommits>,
    /// Notified when peers acknowledge more interest announcements.
    interest_acked: Notify,
    /// Number of replies sent to clients before all peers had acknowledged their rooms.
    barrier_timeouts: AtomicU64,
}

/// The live peers, indexed for routing by connection and socket id.
#[derive(Default)]
struct LivePeers {
    by_boot: HashMap<BootTag, Arc<str>>,
    by_name: HashMap<Arc<str>, LivePeer>,
}

/// A live peer.
struct LivePeer {
    generation: u64,
    /// Cancelled when the peer goes down. Its links notice that much later.
    gone: CancellationToken,
}

impl Drop for LivePeer {
    fn drop(&mut self) {
        self.gone.cancel();
    }
}

impl Peers {
    /// Attaches the cluster. Call before accepting clients.
    pub fn join(&self, cluster: Cluster) {
        let _ = self.cluster.set(cluster);
    }

    /// Returns the cluster, if clustering is enabled.
    pub(crate) fn cluster(&self) -> Option<&Cluster> {
        self.cluster.get()
    }

    /// Returns whether the node is still joining, so that emits would not reach all peers.
    pub fn is_joining(&self) -> bool {
        let lifecycle = self.cluster().map(Cluster::lifecycle);
        lifecycle == Some(Lifecycle::Joining)
    }

    /// Announces a room's first member on this node. Returns the announcement's sequence number.
    pub(crate) fn announce_interest(&self, namespace: &str, room: &str) -> u64 {
        self.cluster()
            .map_or(0, |cluster| cluster.join(room_key(namespace, room)))
    }

    /// Announces a room that is about to get members, and returns the sequence number. The
    /// announcement lingers for as long as that of a room that was just left.
    pub(crate) fn preannounce_interest(&self, namespace: &str, room: &str) -> u64 {
        let interest_seq = self.announce_interest(namespace, room);
        self.withdraw_interest(namespace, room);
        interest_seq
    }

    /// Withdraws interest in a room after its last member on this node has left.
    pub(crate) fn withdraw_interest(&self, namespace: &str, room: &str) {
        if let Some(cluster) = self.cluster() {
            cluster.leave(room_key(namespace, room));
        }
    }

    /// Returns whether every ready peer has acknowledged the announcement `interest_seq`.
    pub(crate) fn is_interest_acked(&self, interest_seq: u64) -> bool {
        match self.cluster() {
            Some(cluster) => interest_seq <= cluster.ack_watermark(),
            None => true,
        }
    }

    /// Waits until peers have acknowledged all announcements so far, after which emits on any node
    /// reach the new members. Times out, because a peer may be failing.
    pub(crate) async fn wait_for_all_interest_acks(&self) {
        let Some(cluster) = self.cluster() else {
            return;
        };
        self.wait_for_interest_ack(cluster.interest_seq(), INTEREST_ACK_TIMEOUT)
            .await;
    }

    /// Waits up to `limit` for every ready peer to acknowledge `interest_seq`. Returns whether they
    /// did.
    pub(crate) async fn wait_for_interest_ack(&self, interest_seq: u64, limit: Duration) -> bool {
        let acked = async {
            loop {
                let notified = self.interest_acked.notified();
                if self.is_interest_acked(interest_seq) {
                    return;
                }
                notified.await;
            }
        };
        timeout(limit, acked).await.is_ok()
    }

    /// Wakes the tasks that wait for peers to acknowledge an announcement.
    pub(crate) fn interest_acked(&self) {
        self.interest_acked.notify_waiters();
    }

    /// Counts a reply that was sent before all peers had acknowledged the client's rooms.
    pub(crate) fn record_barrier_timeout(&self) {
        self.barrier_timeouts.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of replies sent before all peers had acknowledged the client's rooms.
    pub fn barrier_timeouts(&self) -> u64 {
        self.barrier_timeouts.load(Ordering::Relaxed)
    }

    /// Returns whether any peer has members in a room.
    pub(crate) fn has_remote_members(&self, namespace: &str, room: &str) -> bool {
        self.interested_in_room(namespace, room) != 0
    }

    /// Returns the live peer that holds the connections with this boot tag.
    pub(crate) fn peer_by_boot_tag(&self, boot: BootTag) -> Option<Arc<str>> {
        self.live().by_boot.get(&boot).cloned()
    }

    /// Returns the live peers whose name hashes to `tag`.
    fn peers_by_name_tag(&self, tag: NameTag) -> Vec<Arc<str>> {
        let live = self.live();
        let named = live.by_name.keys().filter(|name| name_tag(name) == tag);
        named.cloned().collect()
    }

    /// Runs `work`, or returns `None` if `peer` goes down first.
    pub(crate) async fn run_while_alive<T>(
        &self,
        peer: &Peer,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let gone = {
            let live = self.live();
            let entry = live.by_name.get(&peer.name);
            let entry = entry.filter(|entry| entry.generation == peer.generation);
            entry.map(|entry| entry.gone.clone())
        };
        let Some(gone) = gone else {
            // The link came up before gossip reported the peer.
            return Some(work.await);
        };
        gone.run_until_cancelled(work).await
    }

    /// Registers a live peer, replacing any earlier boot of it.
    pub(crate) fn peer_up(&self, peer: Peer) {
        let mut live = self.live.write().unwrap_or_else(PoisonError::into_inner);
        let tag = boot_tag(&peer.name, peer.generation);
        live.by_boot.retain(|_, name| *name != peer.name);
        live.by_boot.insert(tag, peer.name.clone());
        let entry = LivePeer {
            generation: peer.generation,
            gone: CancellationToken::new(),
        };
        live.by_name.insert(peer.name, entry);
    }

    /// Removes a peer that went down.
    pub(crate) fn peer_down(&self, name: &str) {
        let mut live = self.live.write().unwrap_or_else(PoisonError::into_inner);
        live.by_boot.retain(|_, other| **other != *name);
        live.by_name.remove(name);
    }

    fn live(&self) -> RwLockReadGuard<'_, LivePeers> {
        self.live.read().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the hash that identifies a room in the cluster.
fn room_key(namespace: &str, room: &str) -> RoomKey {
    // A namespace ends at the first NUL.
    RoomKey::from_name(&room::key(namespace, room))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_are_found_by_boot_and_name_tags() {
        let peers = Peers::default();
        let boot = |generation| Peer {
            name: "b".into(),
            generation,
        };
        peers.peer_up(boot(1));
        assert_eq!(
            peers.peer_by_boot_tag(boot_tag("b", 1)).as_deref(),
            Some("b")
        );
        peers.peer_up(boot(2));
        assert_eq!(peers.peer_by_boot_tag(boot_tag("b", 1)), None);
        assert_eq!(peers.peers_by_name_tag(name_tag("b")), ["b".into()]);
        peers.peer_down("b");
        assert_eq!(peers.peer_by_boot_tag(boot_tag("b", 2)), None);
        assert!(peers.peers_by_name_tag(name_tag("b")).is_empty());
    }
}
