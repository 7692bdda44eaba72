//! The way out to the other nodes: they are told where this node has members, and sent what is emitted
//! here. What they send, and all questions, are the relay's. A node that is alone has nobody to tell.
//!
//! | module | what it is |
//! |---|---|
//! | `frame` | PURE: an emit on its way between nodes, as bytes |
//! | `just_kept` | PURE: events that peers are to have before the next emit |
//! | `forward` | emits to the peers that have listeners |
//! | `firsts` | conflated rooms whose first members came, and whose last values a peer may have |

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

/// How long a client waits for the peers to know of its rooms. They answer within milliseconds; one
/// that does not is dead or cut off, and gossip finds that out within twice this.
pub(crate) const INTEREST_ACK_TIMEOUT: Duration = Duration::from_secs(1);

/// The other nodes.
#[derive(Default)]
pub struct Peers {
    /// Set once at start, if the node is one of several.
    cluster: OnceLock<Cluster>,
    live: RwLock<LivePeers>,
    pub(crate) first_members: FirstMemberQueue,
    recent_commits: Mutex<RecentCommits>,
    /// Notified when the peers know of more joins.
    interest_acked: Notify,
    /// Clients that were answered although a peer did not know of their rooms yet.
    barrier_timeouts: AtomicU64,
}

/// The live peers, by what ids say of them.
#[derive(Default)]
struct LivePeers {
    by_boot: HashMap<BootTag, Arc<str>>,
    by_name: HashMap<Arc<str>, LivePeer>,
}

/// A live peer.
struct LivePeer {
    generation: u64,
    /// Cancelled when it is one no more: its links say so much later.
    gone: CancellationToken,
}

impl Drop for LivePeer {
    fn drop(&mut self) {
        self.gone.cancel();
    }
}

impl Peers {
    /// The node is one of several from here on. To be called before clients come.
    pub fn join(&self, cluster: Cluster) {
        let _ = self.cluster.set(cluster);
    }

    /// The cluster, if the node is one of several.
    pub(crate) fn cluster(&self) -> Option<&Cluster> {
        self.cluster.get()
    }

    /// Whether emits would not reach all other nodes yet.
    pub fn is_joining(&self) -> bool {
        let lifecycle = self.cluster().map(Cluster::lifecycle);
        lifecycle == Some(Lifecycle::Joining)
    }

    /// This node's first member came to a room; returns the number to wait for.
    pub(crate) fn announce_interest(&self, namespace: &str, room: &str) -> u64 {
        self.cluster()
            .map_or(0, |cluster| cluster.join(room_key(namespace, room)))
    }

    /// A room is about to have members; returns the number to wait for. Until then it is announced for as
    /// long as one that was left.
    pub(crate) fn preannounce_interest(&self, namespace: &str, room: &str) -> u64 {
        let interest_seq = self.announce_interest(namespace, room);
        self.withdraw_interest(namespace, room);
        interest_seq
    }

    /// This node's last member left a room.
    pub(crate) fn withdraw_interest(&self, namespace: &str, room: &str) {
        if let Some(cluster) = self.cluster() {
            cluster.leave(room_key(namespace, room));
        }
    }

    /// Whether every ready peer knows of the join of that number.
    pub(crate) fn is_interest_acked(&self, interest_seq: u64) -> bool {
        match self.cluster() {
            Some(cluster) => interest_seq <= cluster.ack_watermark(),
            None => true,
        }
    }

    /// Waits until the peers know of every join of this node so far: what is emitted anywhere from
    /// then on arrives. Bounded, as a peer may be about to die.
    pub(crate) async fn wait_for_all_interest_acks(&self) {
        let Some(cluster) = self.cluster() else {
            return;
        };
        self.wait_for_interest_ack(cluster.interest_seq(), INTEREST_ACK_TIMEOUT)
            .await;
    }

    /// Waits until every ready peer knows of the join of that number; says whether it does.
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

    /// The peers know of more joins.
    pub(crate) fn interest_acked(&self) {
        self.interest_acked.notify_waiters();
    }

    /// A client was answered although a peer did not know of its rooms.
    pub(crate) fn record_barrier_timeout(&self) {
        self.barrier_timeouts.fetch_add(1, Ordering::Relaxed);
    }

    /// Clients that were answered although a peer did not know of their rooms.
    pub fn barrier_timeouts(&self) -> u64 {
        self.barrier_timeouts.load(Ordering::Relaxed)
    }

    /// Whether a peer has members of a room.
    pub(crate) fn has_remote_members(&self, namespace: &str, room: &str) -> bool {
        self.interested_in_room(namespace, room) != 0
    }

    /// The peer that holds the connections of a boot.
    pub(crate) fn peer_by_boot_tag(&self, boot: BootTag) -> Option<Arc<str>> {
        self.live().by_boot.get(&boot).cloned()
    }

    /// The live peers that a socket's id may name.
    fn peers_by_name_tag(&self, tag: NameTag) -> Vec<Arc<str>> {
        let live = self.live();
        let named = live.by_name.keys().filter(|name| name_tag(name) == tag);
        named.cloned().collect()
    }

    /// Does something for a peer for as long as that is there.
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
            // Its link came first.
            return Some(work.await);
        };
        gone.run_until_cancelled(work).await
    }

    /// A peer is there.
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

    /// A peer is gone.
    pub(crate) fn peer_down(&self, name: &str) {
        let mut live = self.live.write().unwrap_or_else(PoisonError::into_inner);
        live.by_boot.retain(|_, other| **other != *name);
        live.by_name.remove(name);
    }

    fn live(&self) -> RwLockReadGuard<'_, LivePeers> {
        self.live.read().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A room as the cluster knows it.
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
