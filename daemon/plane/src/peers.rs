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
use first_members::Firsts;
use recent_commits::JustKept;

/// How long a client waits for the peers to know of its rooms. They answer within milliseconds; one
/// that does not is dead or cut off, and gossip finds that out within twice this.
pub(crate) const PATIENCE: Duration = Duration::from_secs(1);

/// The other nodes.
#[derive(Default)]
pub struct Peers {
    /// Set once at start, if the node is one of several.
    cluster: OnceLock<Cluster>,
    live: RwLock<Live>,
    pub(crate) firsts: Firsts,
    just_kept: Mutex<JustKept>,
    /// Notified when the peers know of more joins.
    heard: Notify,
    /// Clients that were answered although a peer did not know of their rooms yet.
    unknown: AtomicU64,
}

/// The live peers, by what ids say of them.
#[derive(Default)]
struct Live {
    by_boot: HashMap<BootTag, Arc<str>>,
    by_name: HashMap<Arc<str>, Known>,
}

/// A live peer.
struct Known {
    generation: u64,
    /// Cancelled when it is one no more: its links say so much later.
    gone: CancellationToken,
}

impl Drop for Known {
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
    pub(crate) fn joined(&self, namespace: &str, room: &str) -> u64 {
        self.cluster()
            .map_or(0, |cluster| cluster.join(room_key(namespace, room)))
    }

    /// A room is about to have members; returns the number to wait for. Until then it is announced for as
    /// long as one that was left.
    pub(crate) fn expect(&self, namespace: &str, room: &str) -> u64 {
        let announced = self.joined(namespace, room);
        self.left(namespace, room);
        announced
    }

    /// This node's last member left a room.
    pub(crate) fn left(&self, namespace: &str, room: &str) {
        if let Some(cluster) = self.cluster() {
            cluster.leave(room_key(namespace, room));
        }
    }

    /// Whether every ready peer knows of the join of that number.
    pub(crate) fn is_known(&self, announced: u64) -> bool {
        match self.cluster() {
            Some(cluster) => announced <= cluster.floor(),
            None => true,
        }
    }

    /// Waits until the peers know of every join of this node so far: what is emitted anywhere from
    /// then on arrives. Bounded, as a peer may be about to die.
    pub(crate) async fn all_known(&self) {
        let Some(cluster) = self.cluster() else {
            return;
        };
        self.know(cluster.seq(), PATIENCE).await;
    }

    /// Waits until every ready peer knows of the join of that number; says whether it does.
    pub(crate) async fn know(&self, announced: u64, patience: Duration) -> bool {
        let known = async {
            loop {
                let heard = self.heard.notified();
                if self.is_known(announced) {
                    return;
                }
                heard.await;
            }
        };
        timeout(patience, known).await.is_ok()
    }

    /// The peers know of more joins.
    pub(crate) fn heard(&self) {
        self.heard.notify_waiters();
    }

    /// A client was answered although a peer did not know of its rooms.
    pub(crate) fn count_unknown(&self) {
        self.unknown.fetch_add(1, Ordering::Relaxed);
    }

    /// Clients that were answered although a peer did not know of their rooms.
    pub fn unknown(&self) -> u64 {
        self.unknown.load(Ordering::Relaxed)
    }

    /// Whether a peer has members of a room.
    pub(crate) fn is_wanted(&self, namespace: &str, room: &str) -> bool {
        self.listening_to(namespace, room) != 0
    }

    /// The peer that holds the connections of a boot.
    pub(crate) fn holder(&self, boot: BootTag) -> Option<Arc<str>> {
        self.live().by_boot.get(&boot).cloned()
    }

    /// The live peers that a socket's id may name.
    fn homes(&self, tag: NameTag) -> Vec<Arc<str>> {
        let live = self.live();
        let named = live.by_name.keys().filter(|name| name_tag(name) == tag);
        named.cloned().collect()
    }

    /// Does something for a peer for as long as that is there.
    pub(crate) async fn during<T>(&self, peer: &Peer, work: impl Future<Output = T>) -> Option<T> {
        let gone = {
            let live = self.live();
            let known = live.by_name.get(&peer.name);
            let known = known.filter(|known| known.generation == peer.generation);
            known.map(|known| known.gone.clone())
        };
        let Some(gone) = gone else {
            // Its link came first.
            return Some(work.await);
        };
        gone.run_until_cancelled(work).await
    }

    /// A peer is there.
    pub(crate) fn up(&self, peer: Peer) {
        let mut live = self.live.write().unwrap_or_else(PoisonError::into_inner);
        let tag = boot_tag(&peer.name, peer.generation);
        live.by_boot.retain(|_, name| *name != peer.name);
        live.by_boot.insert(tag, peer.name.clone());
        let known = Known {
            generation: peer.generation,
            gone: CancellationToken::new(),
        };
        live.by_name.insert(peer.name, known);
    }

    /// A peer is gone.
    pub(crate) fn down(&self, name: &str) {
        let mut live = self.live.write().unwrap_or_else(PoisonError::into_inner);
        live.by_boot.retain(|_, other| **other != *name);
        live.by_name.remove(name);
    }

    fn live(&self) -> RwLockReadGuard<'_, Live> {
        self.live.read().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A room as the cluster knows it.
fn room_key(namespace: &str, room: &str) -> RoomKey {
    // A namespace ends at the first NUL.
    RoomKey::of(&room::key(namespace, room))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_are_found_by_what_ids_say_of_them() {
        let peers = Peers::default();
        let boot = |generation| Peer {
            name: "b".into(),
            generation,
        };
        peers.up(boot(1));
        assert_eq!(peers.holder(boot_tag("b", 1)).as_deref(), Some("b"));
        peers.up(boot(2));
        assert_eq!(peers.holder(boot_tag("b", 1)), None);
        assert_eq!(peers.homes(name_tag("b")), ["b".into()]);
        peers.down("b");
        assert_eq!(peers.holder(boot_tag("b", 2)), None);
        assert!(peers.homes(name_tag("b")).is_empty());
    }
}
