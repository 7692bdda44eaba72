//! Derives the set of peers, and a slot for each, from gossip's view of all nodes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use super::RoomInterestSummary;

/// Maximum number of peers: each is one bit of a `u64` mask.
pub(crate) const MAX_PEERS: usize = 64;

/// Time after which a node that has regained a peer would also have heard from all other live nodes.
const RETURN_SETTLE_TIME_MS: u64 = 5000;

/// Lifecycle state of a node. It only moves forward.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NodeLifecycle {
    /// The node and its peers are still learning each other's rooms, and it accepts no clients yet.
    /// Also assumed until a node has gossiped its state.
    #[default]
    Joining,
    /// The node serves clients.
    Ready,
    /// The node accepts no new clients and is about to leave.
    Draining,
}

/// Gossip's record of one generation of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GossipMember {
    pub name: Arc<str>,
    /// Generation of the node, which increases with each restart.
    pub generation: u64,
    /// The node's advertised address.
    pub address: SocketAddr,
    pub lifecycle: NodeLifecycle,
    /// Whether the failure detector considers the node alive.
    pub is_alive: bool,
    /// Summary of the node's rooms, once it has published one.
    pub room_interest_summary: Option<RoomInterestSummary>,
}

impl NodeLifecycle {
    /// Returns the name used in gossip.
    pub fn name(self) -> &'static str {
        match self {
            Self::Joining => "joining",
            Self::Ready => "ready",
            Self::Draining => "draining",
        }
    }

    /// Parses the output of [`NodeLifecycle::name`].
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        [Self::Joining, Self::Ready, Self::Draining]
            .into_iter()
            .find(|lifecycle| lifecycle.name() == name)
    }
}

/// Another live node that has been assigned a slot, its bit position in peer masks.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) name: Arc<str>,
    pub(crate) generation: u64,
    pub(crate) address: SocketAddr,
    pub(crate) lifecycle: NodeLifecycle,
    /// The sequence number and digest of the peer's rooms, as gossiped.
    pub(crate) room_interest_summary: Option<RoomInterestSummary>,
    /// Time at which the node became a peer.
    pub(crate) joined_at_ms: u64,
    /// Whether an outbound link has reached the peer since `joined_at_ms`.
    pub(crate) has_ever_been_linked: bool,
}

/// A change in membership.
#[derive(Clone, Debug)]
pub(crate) enum MemberEvent {
    /// The peer in this slot has left or failed.
    PeerDown(u8, Peer),
    /// A new peer took this slot.
    PeerUp(u8),
    /// The lifecycle state of the peer in this slot changed.
    LifecycleChanged(u8),
}

/// All nodes known to gossip, and the subset that are peers.
#[derive(Debug, Default)]
pub(crate) struct Members {
    known_nodes: Vec<GossipMember>,
    /// Lowest generation of each node that may still be running. A hello reveals a restart before
    /// gossip does.
    min_generation_by_node: BTreeMap<Arc<str>, u64>,
    peers: BTreeMap<u8, Peer>,
    /// Name of the node that last held each peer slot. A returning node gets its slot back if it is
    /// free.
    last_node_name_by_peer_slot: BTreeMap<u8, Arc<str>>,
    /// Time at which each peer slot was last freed.
    freed_at_ms_by_peer_slot: BTreeMap<u8, u64>,
}

impl Members {
    /// Returns the peers in slot order.
    pub(crate) fn peers(&self) -> impl Iterator<Item = (u8, &Peer)> {
        self.peers.iter().map(|(slot, peer)| (*slot, peer))
    }

    /// Returns the peers that became so too recently to show that this node was in contact while it
    /// took others for dead. Those that it had when it became ready, at `ready_at_ms`, are not.
    pub(crate) fn regained_peers(
        &self,
        ready_at_ms: u64,
        now_ms: u64,
    ) -> impl Iterator<Item = &Peer> {
        let last_loss_ms = self.freed_at_ms_by_peer_slot.values().copied().max();
        let since_ms = last_loss_ms.unwrap_or(0).max(ready_at_ms);
        self.peers.values().filter(move |peer| {
            peer.joined_at_ms > since_ms && now_ms < peer.joined_at_ms + RETURN_SETTLE_TIME_MS
        })
    }

    pub(crate) fn peer(&self, slot: u8) -> Option<&Peer> {
        self.peers.get(&slot)
    }

    pub(crate) fn peer_mut(&mut self, slot: u8) -> Option<&mut Peer> {
        self.peers.get_mut(&slot)
    }

    /// Returns the slot of one generation of a peer.
    pub(crate) fn slot_of_peer(&self, name: &str, generation: u64) -> Option<u8> {
        let is_match = |peer: &Peer| *peer.name == *name && peer.generation == generation;
        self.peers().find(|(_, peer)| is_match(peer)).map(|it| it.0)
    }

    /// Returns all nodes known to gossip.
    pub(crate) fn known_nodes(&self) -> &[GossipMember] {
        &self.known_nodes
    }

    /// Returns the generations of a node that gossip considers alive and that no restart has
    /// superseded.
    pub(crate) fn live_generations_of<'a>(
        &'a self,
        name: &'a str,
    ) -> impl Iterator<Item = &'a GossipMember> {
        let min_generation = self
            .min_generation_by_node
            .get(name)
            .copied()
            .unwrap_or_default();
        self.known_nodes
            .iter()
            .filter(move |it| it.is_alive && *it.name == *name && it.generation >= min_generation)
    }

    /// Records that a node has restarted with `generation`, which ends its earlier generations.
    pub(crate) fn on_node_restart(&mut self, name: &Arc<str>, generation: u64) {
        let min_generation = self.min_generation_by_node.entry(name.clone()).or_default();
        *min_generation = generation.max(*min_generation);
    }

    /// Replaces gossip's view. Must be followed by [`Members::reconcile_peers_with_gossip`].
    pub(crate) fn set_gossip_view(&mut self, known: Vec<GossipMember>) {
        self.known_nodes = known;
        let known = &self.known_nodes;
        self.min_generation_by_node.retain(|name, min_generation| {
            known
                .iter()
                .any(|it| it.is_alive && it.name == *name && it.generation < *min_generation)
        });
    }

    /// Reconciles the peers with gossip's view, and returns the changes.
    pub(crate) fn reconcile_peers_with_gossip(
        &mut self,
        own_name: &str,
        now_ms: u64,
    ) -> Vec<MemberEvent> {
        let mut events = Vec::new();
        let chosen = self.choose_live_generations(own_name);
        let gone: Vec<u8> = self
            .peers()
            .filter(|(_, peer)| {
                chosen.get(&peer.name).map(|it| it.generation) != Some(peer.generation)
            })
            .map(|(slot, _)| slot)
            .collect();
        for slot in gone {
            if let Some(peer) = self.peers.remove(&slot) {
                self.freed_at_ms_by_peer_slot.insert(slot, now_ms);
                events.push(MemberEvent::PeerDown(slot, peer));
            }
        }
        for it in chosen.into_values() {
            if let Some(slot) = self.slot_of_peer(&it.name, it.generation) {
                self.update_peer(slot, &it, &mut events);
            } else if let Some(slot) = self.find_free_peer_slot(&it.name) {
                self.last_node_name_by_peer_slot
                    .insert(slot, it.name.clone());
                let peer = Peer {
                    name: it.name,
                    generation: it.generation,
                    address: it.address,
                    lifecycle: it.lifecycle,
                    room_interest_summary: it.room_interest_summary,
                    joined_at_ms: now_ms,
                    has_ever_been_linked: false,
                };
                self.peers.insert(slot, peer);
                events.push(MemberEvent::PeerUp(slot));
            }
        }
        events
    }

    /// Chooses the latest live generation of each node. A node at another address cannot take the
    /// name of a live peer.
    fn choose_live_generations(&self, own_name: &str) -> BTreeMap<Arc<str>, GossipMember> {
        let mut chosen: BTreeMap<Arc<str>, GossipMember> = BTreeMap::new();
        for it in self.known_nodes.iter().filter(|it| *it.name != *own_name) {
            if chosen.contains_key(&it.name) {
                continue;
            }
            let holder = self.peers.values().find(|peer| peer.name == it.name);
            let holder = holder.filter(|holder| {
                self.live_generations_of(&it.name)
                    .any(|it| it.generation == holder.generation)
            });
            let best = self
                .live_generations_of(&it.name)
                .filter(|it| holder.is_none_or(|holder| holder.address == it.address))
                .max_by_key(|it| it.generation);
            if let Some(best) = best {
                chosen.insert(it.name.clone(), best.clone());
            }
        }
        chosen
    }

    fn update_peer(&mut self, slot: u8, it: &GossipMember, events: &mut Vec<MemberEvent>) {
        let Some(peer) = self.peers.get_mut(&slot) else {
            return;
        };
        peer.address = it.address;
        peer.room_interest_summary = it.room_interest_summary.or(peer.room_interest_summary);
        if peer.lifecycle != it.lifecycle {
            peer.lifecycle = it.lifecycle;
            events.push(MemberEvent::LifecycleChanged(slot));
        }
    }

    /// Returns a free slot, preferring the one that `name` held before, then the one that has been
    /// free longest. Frames may still be held for a slot's last peer.
    fn find_free_peer_slot(&self, name: &str) -> Option<u8> {
        let free = || (0..MAX_PEERS as u8).filter(|slot| !self.peers.contains_key(slot));
        let had = |slot: &u8| {
            self.last_node_name_by_peer_slot
                .get(slot)
                .is_some_and(|last_holder| **last_holder == *name)
        };
        free()
            .find(had)
            .or_else(|| free().min_by_key(|slot| self.freed_at_ms_by_peer_slot.get(slot)))
    }
}

#[cfg(test)]
mod tests;
