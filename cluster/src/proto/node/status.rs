//! Read-only views of the state machine, for status reports and the simulation.

#[cfg(test)]
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use super::Node;
#[cfg(test)]
use super::links::InboundLinkState;
use crate::proto::{Hello, NodeLifecycle};
#[cfg(test)]
use crate::proto::{LinkId, RoomKey};

/// State of another node known through gossip or a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PeerSnapshot {
    pub name: Arc<str>,
    pub generation: u64,
    pub address: SocketAddr,
    /// The node's bit position in peer masks, if it is a live peer.
    pub peer_mask_bit_index: Option<u8>,
    pub lifecycle: NodeLifecycle,
    /// Whether the node is a peer: gossip considers it alive, and this is its latest generation.
    pub is_alive: bool,
    pub has_outbound_link: bool,
    pub has_inbound_link: bool,
    /// Time at which the node last answered gossip, or else at which the link to it came up.
    pub gossip_answered_at_ms: Option<u64>,
    /// Whether the node's rooms are known exactly. If not, the events of all rooms are forwarded to
    /// it.
    pub are_rooms_synced: bool,
    /// Number of the node's rooms that are known.
    pub room_count: usize,
    /// Sequence number of the other node's last room change that was applied here.
    pub applied_room_change_seq: u64,
    /// Sequence number of the last local room change that the other node acknowledged.
    pub acked_room_change_seq: u64,
}

impl Node {
    /// Returns every other known node, ordered by name: its live generation or, failing that, its
    /// latest.
    pub(crate) fn peer_snapshots(&self) -> Vec<PeerSnapshot> {
        let mut nodes: Vec<PeerSnapshot> = Vec::new();
        for incarnation in self.snapshots_of_all_generations() {
            match nodes.last_mut() {
                Some(known) if known.name == incarnation.name => {
                    if !known.is_alive {
                        *known = incarnation;
                    }
                }
                _ => nodes.push(incarnation),
            }
        }
        nodes
    }

    /// Returns the sum of the numbers of rooms that peers have announced.
    pub(crate) fn peer_room_count(&self) -> usize {
        self.inbound_links
            .iter()
            .map(|it| it.peer_rooms.len())
            .sum()
    }

    pub(crate) fn regained_peer_names(&self, now_ms: u64) -> Vec<Arc<str>> {
        let peers = self.members.regained_peers(self.ready_at_ms, now_ms);
        peers.map(|it| it.name.clone()).collect()
    }

    /// Returns the addresses of the live peers.
    pub(crate) fn peer_addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.members.peers().map(|(_, peer)| peer.address)
    }

    /// Returns whether a generation of another node has a link to this node but has not become a
    /// peer yet.
    pub(crate) fn is_peer_connecting(&self, name: &str, generation: u64) -> bool {
        let mut links = self
            .inbound_links
            .iter()
            .filter(|it| !it.has_lost_peer_slot && it.peer_slot.is_none());
        links.any(|it| *it.peer_hello.node_name == *name && it.peer_hello.generation == generation)
    }

    /// Returns all known generations of the other nodes, ordered by name and generation.
    fn snapshots_of_all_generations(&self) -> Vec<PeerSnapshot> {
        let known = self.members.known_nodes().iter();
        let mut found: Vec<_> = known
            .map(|it| (it.name.clone(), it.generation, it.address, it.lifecycle))
            .collect();
        let inbound_hellos = self.inbound_links.iter().map(|it| &it.peer_hello);
        let outbound_hellos = self.outbound_links.iter().map(|it| &it.peer_hello);
        for hello in inbound_hellos.chain(outbound_hellos) {
            let is_match =
                |it: &(Arc<str>, u64, _, _)| (&it.0, it.1) == (&hello.node_name, hello.generation);
            if !found.iter().any(is_match) {
                let (name, generation) = (hello.node_name.clone(), hello.generation);
                found.push((name, generation, hello.address, NodeLifecycle::Joining));
            }
        }
        found.retain(|it| it.0 != self.settings.name);
        found.sort_unstable();
        let found = found.into_iter();
        found
            .map(|(name, generation, address, lifecycle)| {
                let is_match = |it: &Hello| it.node_name == name && it.generation == generation;
                let inbound = self
                    .inbound_links
                    .iter()
                    .find(|it| is_match(&it.peer_hello));
                let outbound = self
                    .outbound_links
                    .iter()
                    .find(|it| is_match(&it.peer_hello));
                let view = inbound.map(|it| &it.peer_rooms);
                let peer_mask_bit_index = self.members.slot_of_peer(&name, generation);
                PeerSnapshot {
                    peer_mask_bit_index,
                    is_alive: peer_mask_bit_index.is_some(),
                    has_outbound_link: outbound.is_some(),
                    has_inbound_link: inbound.is_some(),
                    gossip_answered_at_ms: outbound.map(|it| it.gossip_answered_at_ms),
                    are_rooms_synced: view.is_some_and(|view| view.is_synced()),
                    room_count: view.map_or(0, |view| view.len()),
                    applied_room_change_seq: view.map_or(0, |view| view.last_applied_change_seq()),
                    acked_room_change_seq: outbound
                        .and_then(|it| it.acked_room_change_seq)
                        .unwrap_or_default(),
                    name,
                    generation,
                    address,
                    lifecycle,
                }
            })
            .collect()
    }
}

/// Accessors for the simulation.
#[cfg(test)]
impl Node {
    pub(crate) fn lifecycle(&self) -> NodeLifecycle {
        self.lifecycle
    }

    /// Returns a bit mask of all peer slots.
    pub(crate) fn peer_mask(&self) -> u64 {
        self.peer_mask
    }

    pub(crate) fn slot_of_peer(&self, name: &str, generation: u64) -> Option<u8> {
        self.members.slot_of_peer(name, generation)
    }

    pub(crate) fn outbound_link_to(&self, name: &str) -> Option<LinkId> {
        let mut links = self.outbound_links.iter();
        Some(links.find(|it| *it.peer_hello.node_name == *name)?.link_id)
    }

    pub(crate) fn inbound_link_from(&self, name: &str, generation: u64) -> Option<LinkId> {
        let mut links = self.inbound_links.iter().filter(|it| !it.is_lost);
        let is_match = |it: &&InboundLinkState| {
            *it.peer_hello.node_name == *name && it.peer_hello.generation == generation
        };
        Some(links.find(is_match)?.link_id)
    }

    /// Returns the rooms of a peer, if they are known exactly.
    pub(crate) fn rooms_of_peer(&self, name: &str) -> Option<BTreeSet<RoomKey>> {
        let mut links = self
            .inbound_links
            .iter()
            .filter(|it| it.synced_peer_bit != 0);
        Some(
            links
                .find(|it| *it.peer_hello.node_name == *name)?
                .peer_rooms
                .rooms(),
        )
    }

    pub(crate) fn own_rooms(&self) -> BTreeSet<RoomKey> {
        self.room_interest.rooms()
    }
}
