//! Reconciles derived state with the current peers and links. Runs at the end of every input.

use std::collections::BTreeSet;

use super::{
    CLUSTER_JOIN_SETTLE_TIME_MS, JOINING_PEER_TIMEOUT_MS, Node, SEED_TIMEOUT_MS,
    gossip::GOSSIP_FAULT_MS,
};
use crate::hash::splitmix64_finalize;
use crate::proto::members::{MemberEvent, Peer};
use crate::proto::rules::Rule;
use crate::proto::{Action, LinkId, LinkRejection, NodeLifecycle};

/// Time for which a joining node waits for nodes that are not yet known to be alive. The failure
/// detector needs two heartbeats of a node, which can take three gossip rounds.
const UNCONFIRMED_NODE_WAIT_MS: u64 = 2000;

impl Node {
    /// Recomputes routing, the ack watermark, readiness, counter owners, dials and wakeups.
    pub(super) fn recompute_derived_state(&mut self, now_ms: u64) {
        self.assign_peer_slots_to_links(now_ms);
        self.update_counter_owners(now_ms);
        self.recompute_interest_state(now_ms);
        self.dial_missing_peers(now_ms);
    }

    /// Recomputes the part of the derived state that a control frame can change.
    pub(super) fn recompute_interest_state(&mut self, now_ms: u64) {
        self.update_peer_masks();
        self.update_acked_join_seq(now_ms);
        self.update_readiness(now_ms);
        self.release_room_changes(now_ms);
        self.wake_link_writers(now_ms);
    }

    /// Updates the peers after gossip or a hello changed the membership.
    pub(super) fn reconcile_members(&mut self, now_ms: u64) {
        for event in self
            .members
            .reconcile_peers_with_gossip(&self.settings.name, now_ms)
        {
            match event {
                MemberEvent::PeerDown(slot, peer) => self.on_peer_down(slot, peer, now_ms),
                MemberEvent::PeerUp(slot) => self.on_peer_up(slot, now_ms),
                MemberEvent::LifecycleChanged(slot) => self.report_peer_state(slot),
            }
        }
    }

    fn on_peer_down(&mut self, peer_slot: u8, peer: Peer, now_ms: u64) {
        let links = self
            .outbound_links
            .iter()
            .filter(|it| it.peer_slot == Some(peer_slot));
        let links: Vec<LinkId> = links.map(|it| it.link_id).collect();
        self.close_outbound_links(&links, now_ms);
        let name = peer.name;
        self.actions.push(Action::PeerDown { peer_slot, name });
    }

    fn on_peer_up(&mut self, peer_slot: u8, now_ms: u64) {
        self.last_peer_appeared_at_ms = now_ms;
        if let Some(peer) = self.members.peer(peer_slot) {
            self.actions.push(Action::PeerUp {
                peer_slot,
                name: peer.name.clone(),
                generation: peer.generation,
                address: peer.address,
            });
        }
        self.report_peer_state(peer_slot);
    }

    fn report_peer_state(&mut self, peer_slot: u8) {
        if let Some(peer) = self.members.peer(peer_slot) {
            self.actions.push(Action::PeerLifecycleChanged {
                peer_slot,
                lifecycle: peer.lifecycle,
            });
        }
    }

    /// Associates each link with the slot of its peer.
    fn assign_peer_slots_to_links(&mut self, now_ms: u64) {
        for outbound in &mut self.outbound_links {
            let hello = &outbound.peer_hello;
            let slot = self
                .members
                .slot_of_peer(&hello.node_name, hello.generation);
            if slot == outbound.peer_slot {
                continue;
            }
            if let Some(peer_slot) = outbound.peer_slot {
                self.actions.push(Action::PeerUnlinked { peer_slot });
            }
            outbound.peer_slot = slot;
            if let Some(peer_slot) = slot {
                let link = outbound.link_id;
                self.actions.push(Action::PeerLinked { peer_slot, link });
            }
            if let Some(peer) = slot.and_then(|slot| self.members.peer_mut(slot)) {
                peer.has_ever_been_linked = true;
            }
        }
        for inbound in &mut self.inbound_links {
            let hello = &inbound.peer_hello;
            let slot = if self
                .enabled_rules
                .is_enabled(Rule::ScopePeerRoomsToGeneration)
            {
                self.members
                    .slot_of_peer(&hello.node_name, hello.generation)
            } else {
                let mut peers = self.members.peers();
                peers
                    .find(|(_, it)| it.name == hello.node_name)
                    .map(|it| it.0)
            };
            if slot != inbound.peer_slot {
                if slot.is_some() && inbound.has_lost_peer_slot {
                    // The peer may have abandoned this link, and joined rooms since.
                    inbound.peer_rooms.mark_unsynced();
                }
                inbound.has_lost_peer_slot |= inbound.peer_slot.is_some();
                inbound.peer_slot = slot;
                let peer = slot.and_then(|slot| self.members.peer(slot));
                if let Some(summary) = peer.and_then(|peer| peer.room_interest_summary) {
                    inbound.peer_rooms.on_gossiped_summary(summary, now_ms);
                }
            }
        }
    }

    /// Recomputes the bit masks of all peers, and of the peers whose rooms are not known exactly.
    fn update_peer_masks(&mut self) {
        let bits = self.members.peers().map(|(slot, _)| 1_u64 << slot);
        self.peer_mask = bits.fold(0, |all, bit| all | bit);
        let mut known = 0;
        for inbound in &mut self.inbound_links {
            inbound.synced_peer_bit = match inbound.peer_slot {
                Some(slot) if inbound.peer_rooms.is_synced() => 1 << slot,
                _ => 0,
            };
            known |= inbound.synced_peer_bit;
        }
        self.unsynced_peer_mask = self.peer_mask & !known;
        let hellos = self.standby_links.iter().map(|it| &it.peer_hello);
        self.standby_peer_mask = hellos
            .filter_map(|it| self.members.slot_of_peer(&it.node_name, it.generation))
            .fold(0, |mask, slot| mask | (1 << slot));
    }

    /// Advances the ack watermark to the lowest acknowledgement among the relevant peers.
    fn update_acked_join_seq(&mut self, now_ms: u64) {
        let before = self.acked_join_seq();
        if !self.needs_peer_acks {
            // Until now no peer had to acknowledge, so all joins were covered.
            self.reported_acked_join_seq = self
                .reported_acked_join_seq
                .max(self.room_interest.summary().last_change_seq);
        }
        let waits_for_joining = self
            .enabled_rules
            .is_enabled(Rule::AwaitAcksFromJoiningPeers);
        let ackers = self.members.peers().filter(|(_, peer)| {
            peer.lifecycle != NodeLifecycle::Joining
                || (peer.has_ever_been_linked && waits_for_joining)
        });
        let peers = ackers.map(|(slot, _)| self.seq_acked_by_peer(slot).unwrap_or_default());
        // A node that has long failed to dial back can neither acknowledge nor forward events.
        let early = self
            .outbound_links
            .iter()
            .filter(|it| it.peer_slot.is_none() && waits_for_joining)
            .filter(|link| {
                now_ms < link.gossip_answered_at_ms + GOSSIP_FAULT_MS
                    || self
                        .inbound_links
                        .iter()
                        .any(|it| it.peer_hello == link.peer_hello)
            });
        let early = early.map(|it| it.acked_room_change_seq.unwrap_or_default());
        let lowest = peers.chain(early).min();
        self.needs_peer_acks = lowest.is_some();
        self.reported_acked_join_seq = self.reported_acked_join_seq.max(lowest.unwrap_or_default());
        let watermark = self.acked_join_seq();
        if watermark != before {
            self.actions.push(Action::AckedJoinSeqChanged(watermark));
        }
    }

    /// Returns the sequence number up to which the peer in `slot` has acknowledged this node's room
    /// changes on its current link.
    pub(super) fn seq_acked_by_peer(&self, slot: u8) -> Option<u64> {
        let mut links = self.outbound_links.iter();
        links
            .find(|it| it.peer_slot == Some(slot))?
            .acked_room_change_seq
    }

    /// Makes the node ready once it has joined the cluster and no other node uses its name.
    fn update_readiness(&mut self, now_ms: u64) {
        self.config_conflicts
            .retain(|conflict| now_ms < conflict.expires_at_ms);
        let is_name_conflict =
            |it: &super::ConfigConflict| matches!(it.rejection, LinkRejection::NameTaken { .. });
        let is_free = self.lifecycle == NodeLifecycle::Joining
            && !self.config_conflicts.iter().any(is_name_conflict)
            && !self.awaits_roster()
            && !self.is_waiting_for_quorum(now_ms);
        if is_free && self.last_tick_at_ms.is_some() && self.has_joined_cluster(now_ms) {
            self.lifecycle = NodeLifecycle::Ready;
            self.ready_at_ms = now_ms;
            self.actions
                .push(Action::PublishLifecycle(NodeLifecycle::Ready));
            self.update_counter_owners(now_ms);
        }
    }

    fn has_joined_cluster(&self, now_ms: u64) -> bool {
        let mut peers = self.members.peers();
        if !peers.all(|(slot, peer)| self.has_exchanged_rooms_with(slot, peer, now_ms)) {
            return false;
        }
        if self.outbound_links.iter().any(|it| it.peer_slot.is_some()) {
            return now_ms >= self.last_peer_appeared_at_ms + CLUSTER_JOIN_SETTLE_TIME_MS
                && !self.is_waiting_for_unconfirmed_node(now_ms);
        }
        let is_alone = self.settings.may_start_alone
            && now_ms >= self.may_start_alone_at_ms
            && now_ms >= self.unpaused_since_ms + SEED_TIMEOUT_MS
            && self.outbound_links.is_empty()
            && self.dialer.are_all_targets_failing(now_ms, SEED_TIMEOUT_MS);
        !self.settings.has_seeds || is_alone
    }

    /// Returns whether a node that may have clients is about to become a peer. Emits are forwarded
    /// only to peers, so its clients would miss them.
    ///
    /// Gossip reports a newly discovered node and a crashed one alike, so the wait is bounded. It
    /// starts when the latest peer appeared, so that a flapping link cannot extend it.
    fn is_waiting_for_unconfirmed_node(&self, now_ms: u64) -> bool {
        let is_peer = |name: &str| self.members.peers().any(|(_, peer)| *peer.name == *name);
        let is_gossiped = self.members.known_nodes().iter().any(|it| {
            it.lifecycle == NodeLifecycle::Ready
                && it.name != self.settings.name
                && !is_peer(&it.name)
        });
        let is_linked = self.outbound_links.iter().any(|it| it.peer_slot.is_none());
        let mut peers = self.members.peers();
        (is_gossiped || is_linked)
            && peers.any(|(_, peer)| now_ms < peer.joined_at_ms + UNCONFIRMED_NODE_WAIT_MS)
    }

    /// Returns whether this node and a peer know each other's rooms, or the peer need not be waited
    /// for.
    ///
    /// Two joining nodes wait for each other only for a limited time; each waits again once the
    /// other is ready. A draining peer is not waited for, as it may no longer accept links.
    fn has_exchanged_rooms_with(&self, slot: u8, peer: &Peer, now_ms: u64) -> bool {
        let must_wait = match peer.lifecycle {
            NodeLifecycle::Joining => now_ms < peer.joined_at_ms + JOINING_PEER_TIMEOUT_MS,
            NodeLifecycle::Ready => true,
            NodeLifecycle::Draining => false,
        };
        !must_wait
            || (self.seq_acked_by_peer(slot).is_some()
                && self.unsynced_peer_mask & (1 << slot) == 0)
    }

    /// Distributes the counter keys among the ready nodes.
    fn update_counter_owners(&mut self, now_ms: u64) {
        let peers = self.members.peers().map(|(_, peer)| peer);
        let ready = peers.filter(|peer| peer.lifecycle == NodeLifecycle::Ready);
        let mut owners: BTreeSet<_> = ready.map(|peer| peer.name.clone()).collect();
        if self.lifecycle == NodeLifecycle::Ready || owners.is_empty() {
            owners.insert(self.settings.name.clone());
        }
        self.counters.set_owners(owners, now_ms);
    }

    fn dial_missing_peers(&mut self, now_ms: u64) {
        let mut missing = Vec::new();
        for (_, peer) in self.members.peers() {
            if !self.has_outbound_link_to(&peer.name) {
                self.dialer.set_peer_address(peer.address, &peer.name);
                missing.push(peer.address);
            }
        }
        let is_peer = |address| missing.contains(&address);
        let outbound = &self.outbound_links;
        let is_linked = |node: &_| outbound.iter().any(|it| it.leads_to(node));
        for address in self.dialer.start_due_dials(now_ms, is_linked, is_peer) {
            self.actions.push(Action::Dial { address });
        }
    }

    /// Derives a jitter value from the last random number passed in.
    pub(super) fn next_jitter(&mut self) -> u64 {
        self.rng_state = splitmix64_finalize(self.rng_state.wrapping_add(0x9e37_79b9_7f4a_7c15));
        self.rng_state
    }
}
