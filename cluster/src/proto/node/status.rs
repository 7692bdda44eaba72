//! Read-only views of the state machine, for status reports and the simulation.

#[cfg(test)]
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use super::Node;
#[cfg(test)]
use super::links::InboundState;
use crate::proto::{Hello, Lifecycle};
#[cfg(test)]
use crate::proto::{LinkId, RoomKey};

/// State of another node known through gossip or a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PeerSnapshot {
    pub name: Arc<str>,
    pub generation: u64,
    pub address: SocketAddr,
    /// The node's slot, if it is a peer.
    pub slot: Option<u8>,
    pub lifecycle: Lifecycle,
    /// Whether the node is a peer: gossip considers it alive, and this is its latest generation.
    pub alive: bool,
    pub has_outbound_link: bool,
    pub has_inbound_link: bool,
    /// Whether the node's rooms are known exactly. If not, it is sent everything.
    pub is_synced: bool,
    /// Number of the node's rooms that are known.
    pub rooms: usize,
    /// Sequence number of the node's last change applied here.
    pub applied_seq: u64,
    /// Sequence number of the last local change that the node acknowledged.
    pub acked_seq: u64,
}

impl Node {
    /// Returns every other known node, ordered by name: its live generation or, failing that, its
    /// latest.
    pub(crate) fn peers(&self) -> Vec<PeerSnapshot> {
        let mut nodes: Vec<PeerSnapshot> = Vec::new();
        for incarnation in self.incarnations() {
            match nodes.last_mut() {
                Some(known) if known.name == incarnation.name => {
                    if !known.alive {
                        *known = incarnation;
                    }
                }
                _ => nodes.push(incarnation),
            }
        }
        nodes
    }

    /// Returns the addresses of the live peers.
    pub(crate) fn peer_addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.members.peers().map(|(_, peer)| peer.address)
    }

    /// Returns whether a generation of a node has an inbound link but has not become a peer yet.
    pub(crate) fn is_connecting(&self, name: &str, generation: u64) -> bool {
        let mut links = self
            .inbound
            .iter()
            .filter(|it| !it.was_peer && it.slot.is_none());
        links.any(|it| *it.hello.name == *name && it.hello.generation == generation)
    }

    /// Returns all known generations of the other nodes, ordered by name and generation.
    fn incarnations(&self) -> Vec<PeerSnapshot> {
        let known = self.members.known().iter();
        let mut found: Vec<_> = known
            .map(|it| (it.name.clone(), it.generation, it.address, it.lifecycle))
            .collect();
        let inbound_hellos = self.inbound.iter().map(|it| &it.hello);
        let outbound_hellos = self.outbound.iter().map(|it| &it.hello);
        for hello in inbound_hellos.chain(outbound_hellos) {
            let is_match =
                |it: &(Arc<str>, u64, _, _)| (&it.0, it.1) == (&hello.name, hello.generation);
            if !found.iter().any(is_match) {
                let (name, generation) = (hello.name.clone(), hello.generation);
                found.push((name, generation, hello.address, Lifecycle::Joining));
            }
        }
        found.retain(|it| it.0 != self.settings.name);
        found.sort_unstable();
        let found = found.into_iter();
        found
            .map(|(name, generation, address, lifecycle)| {
                let is_match = |it: &Hello| it.name == name && it.generation == generation;
                let inbound = self.inbound.iter().find(|it| is_match(&it.hello));
                let outbound = self.outbound.iter().find(|it| is_match(&it.hello));
                let view = inbound.map(|it| &it.view);
                let slot = self.members.slot(&name, generation);
                PeerSnapshot {
                    slot,
                    alive: slot.is_some(),
                    has_outbound_link: outbound.is_some(),
                    has_inbound_link: inbound.is_some(),
                    is_synced: view.is_some_and(|view| view.is_synced()),
                    rooms: view.map_or(0, |view| view.len()),
                    applied_seq: view.map_or(0, |view| view.applied_seq()),
                    acked_seq: outbound.and_then(|it| it.acked).unwrap_or_default(),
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
    pub(crate) fn lifecycle(&self) -> Lifecycle {
        self.lifecycle
    }

    /// Returns a bit mask of all peer slots.
    pub(crate) fn peer_mask(&self) -> u64 {
        self.peer_mask
    }

    pub(crate) fn slot_of(&self, name: &str, generation: u64) -> Option<u8> {
        self.members.slot(name, generation)
    }

    pub(crate) fn link_to(&self, name: &str) -> Option<LinkId> {
        let mut links = self.outbound.iter();
        Some(links.find(|it| *it.hello.name == *name)?.link)
    }

    pub(crate) fn link_from(&self, name: &str, generation: u64) -> Option<LinkId> {
        let mut links = self.inbound.iter().filter(|it| !it.is_lost);
        let is_match =
            |it: &&InboundState| *it.hello.name == *name && it.hello.generation == generation;
        Some(links.find(is_match)?.link)
    }

    /// Returns the rooms of a peer, if they are known exactly.
    pub(crate) fn rooms_of(&self, name: &str) -> Option<BTreeSet<RoomKey>> {
        let mut links = self.inbound.iter().filter(|it| it.route_bit != 0);
        Some(links.find(|it| *it.hello.name == *name)?.view.rooms())
    }

    pub(crate) fn own_rooms(&self) -> BTreeSet<RoomKey> {
        self.interest.rooms()
    }
}
