//! The known state of each peer for which this node queues frames.
//!
//! **Invariant:** an entry lasts as long as the peer's queue takes frames, which includes the grace
//! period of a silent peer. Held frames are therefore encoded as if the peer were still linked.

use std::{collections::HashMap, sync::Arc};

use tidings_cluster::Peer;
use tokio_util::sync::CancellationToken;

use super::{
    clock_offset::ClockOffset,
    room_classes::{PeerRoomClasses, RoomPattern},
};
use crate::ids::{NodeBootHash, NodeNameHash, node_boot_hash, node_name_hash};

/// The live and the silent peers.
#[derive(Default)]
pub(crate) struct PeerTable {
    by_name: HashMap<Arc<str>, PeerEntry>,
    pub(crate) room_classes: PeerRoomClasses,
}

/// One run of a peer.
struct PeerEntry {
    generation: u64,
    boot_hash: NodeBootHash,
    /// The peer's last reported `Cluster::forwarding_epoch` for this node.
    forwarding_epoch: Option<(u64, u64)>,
    /// The latest measurement of the peer's system clock.
    clock_offset: Option<ClockOffset>,
    /// Cancelled when gossip reports the peer as down. The connections to the peer notice that much
    /// later.
    cancelled_when_down: CancellationToken,
}

impl Drop for PeerEntry {
    fn drop(&mut self) {
        self.cancelled_when_down.cancel();
    }
}

impl PeerEntry {
    fn is_alive(&self) -> bool {
        !self.cancelled_when_down.is_cancelled()
    }
}

impl PeerTable {
    /// Marks a peer as alive, and forgets any other run of it. Returns a token that is cancelled when
    /// it goes down.
    pub(super) fn on_peer_up(&mut self, peer: Peer, now_ms: u64) -> CancellationToken {
        let token = CancellationToken::new();
        if let Some(entry) = self.by_name.get_mut(&peer.name)
            && entry.generation == peer.generation
        {
            entry.cancelled_when_down = token.clone();
            return token;
        }
        self.remove(&peer.name, now_ms);
        let entry = PeerEntry {
            generation: peer.generation,
            boot_hash: node_boot_hash(&peer.name, peer.generation),
            forwarding_epoch: None,
            clock_offset: None,
            cancelled_when_down: token.clone(),
        };
        self.by_name.insert(peer.name, entry);
        token
    }

    pub(super) fn on_peer_down(&mut self, name: &str) {
        if let Some(entry) = self.by_name.get(name) {
            entry.cancelled_when_down.cancel();
        }
    }

    pub(super) fn remove(&mut self, name: &str, now_ms: u64) {
        self.by_name.remove(name);
        self.room_classes.remove_peer(name, now_ms);
    }

    /// Records what a peer has reported. Returns whether its forwarding epoch has changed.
    pub(super) fn update(
        &mut self,
        name: &Arc<str>,
        recoverable_rooms: Option<Vec<RoomPattern>>,
        forwarding_epoch: Option<(u64, u64)>,
        now_ms: u64,
    ) -> bool {
        let Some(entry) = self.by_name.get_mut(name) else {
            return false;
        };
        if let Some(patterns) = recoverable_rooms {
            self.room_classes.set_peer(name, patterns, now_ms);
        }
        std::mem::replace(&mut entry.forwarding_epoch, forwarding_epoch) != forwarding_epoch
    }

    pub(super) fn clock_offset(&self, name: &str) -> Option<ClockOffset> {
        self.by_name
            .get(name)
            .filter(|it| it.is_alive())?
            .clock_offset
    }

    /// Stores the offset of a peer's clock, and returns the previous one.
    pub(super) fn replace_clock_offset(
        &mut self,
        name: &str,
        offset: ClockOffset,
    ) -> Option<ClockOffset> {
        self.by_name.get_mut(name)?.clock_offset.replace(offset)
    }

    /// Returns the peers whose name hashes to `hash`.
    pub(super) fn peers_by_name_hash(&self, hash: NodeNameHash) -> Vec<Arc<str>> {
        let names = self.by_name.keys();
        names
            .filter(|it| node_name_hash(it) == hash)
            .cloned()
            .collect()
    }

    pub(super) fn live_peer_by_boot_hash(&self, hash: NodeBootHash) -> Option<Arc<str>> {
        let mut entries = self.by_name.iter();
        Some(
            entries
                .find(|(_, it)| it.boot_hash == hash && it.is_alive())?
                .0
                .clone(),
        )
    }

    /// Returns a token that is cancelled when this run of a peer goes down, if it is alive.
    pub(super) fn liveness_token(&self, peer: &Peer) -> Option<CancellationToken> {
        let entry = self.by_name.get(&peer.name)?;
        (entry.generation == peer.generation && entry.is_alive())
            .then(|| entry.cancelled_when_down.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(generation: u64) -> Peer {
        Peer {
            name: "b".into(),
            generation,
        }
    }

    #[test]
    fn peers_are_found_by_boot_and_name_hashes() {
        let mut table = PeerTable::default();
        table.on_peer_up(run(1), 0);
        assert_eq!(
            table
                .live_peer_by_boot_hash(node_boot_hash("b", 1))
                .as_deref(),
            Some("b")
        );
        table.on_peer_up(run(2), 0);
        assert_eq!(table.live_peer_by_boot_hash(node_boot_hash("b", 1)), None);
        table.on_peer_down("b");
        assert_eq!(table.live_peer_by_boot_hash(node_boot_hash("b", 2)), None);
        assert_eq!(table.peers_by_name_hash(node_name_hash("b")), ["b".into()]);
        table.remove("b", 0);
        assert!(table.peers_by_name_hash(node_name_hash("b")).is_empty());
    }

    #[test]
    fn reports_outlast_an_outage_but_not_a_restart() {
        let is_known = |table: &PeerTable| table.room_classes.is_disputed("/", "orders", true);
        let mut table = PeerTable::default();
        table.on_peer_up(run(1), 0);
        table.update(&"b".into(), Some(Vec::new()), None, 0);
        table.on_peer_down("b");
        assert!(is_known(&table));
        assert!(!table.on_peer_up(run(1), 0).is_cancelled());
        assert!(is_known(&table));
        table.on_peer_up(run(2), 0);
        assert!(!is_known(&table));
    }
}
