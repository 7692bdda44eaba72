//! Reconciles derived state with the current peers and links. Runs at the end of every input.

use std::collections::BTreeSet;

use super::{JOIN_QUIET_PERIOD_MS, JOINING_PEER_TIMEOUT_MS, Node, SEED_TIMEOUT_MS};
use crate::hash::mix64;
use crate::proto::members::{MemberEvent, Peer};
use crate::proto::rules::Rule;
use crate::proto::{Action, Lifecycle, LinkId, Rejection};

/// Time for which new nodes that have met only each other wait for the remaining seeds.
const COLD_START_TIMEOUT_MS: u64 = 8000;

impl Node {
    /// Recomputes routing, the ack watermark, readiness, counter owners, dials and wakeups.
    pub(super) fn reconcile(&mut self, now_ms: u64) {
        self.bind_links_to_slots(now_ms);
        self.update_route_masks();
        self.update_ack_watermark();
        self.update_readiness(now_ms);
        self.update_counter_owners(now_ms);
        self.dial_missing_peers(now_ms);
        self.wake_writers(now_ms);
    }

    /// Updates the peers after gossip or a hello changed the membership.
    pub(super) fn reconcile_members(&mut self, now_ms: u64) {
        for event in self.members.reconcile(&self.settings.name, now_ms) {
            match event {
                MemberEvent::Down(slot, peer) => self.on_peer_down(slot, peer, now_ms),
                MemberEvent::Up(slot) => self.on_peer_up(slot, now_ms),
                MemberEvent::LifecycleChanged(slot) => self.report_peer_state(slot),
            }
        }
    }

    fn on_peer_down(&mut self, slot: u8, peer: Peer, now_ms: u64) {
        let links = self.outbound.iter().filter(|it| it.slot == Some(slot));
        let links: Vec<LinkId> = links.map(|it| it.link).collect();
        self.close_outbound(&links, now_ms);
        let name = peer.name;
        self.actions.push(Action::PeerDown { slot, name });
    }

    fn on_peer_up(&mut self, slot: u8, now_ms: u64) {
        self.peer_appeared_at_ms = now_ms;
        if let Some(peer) = self.members.peer(slot) {
            self.actions.push(Action::PeerUp {
                slot,
                name: peer.name.clone(),
                generation: peer.generation,
                address: peer.address,
            });
        }
        self.report_peer_state(slot);
    }

    fn report_peer_state(&mut self, slot: u8) {
        if let Some(peer) = self.members.peer(slot) {
            self.actions.push(Action::PeerState {
                slot,
                lifecycle: peer.lifecycle,
            });
        }
    }

    /// Associates each link with the slot of its peer.
    fn bind_links_to_slots(&mut self, now_ms: u64) {
        for outbound in &mut self.outbound {
            let hello = &outbound.hello;
            let slot = self.members.slot(&hello.name, hello.generation);
            if slot == outbound.slot {
                continue;
            }
            if let Some(slot) = outbound.slot {
                self.actions.push(Action::Unlinked { slot });
            }
            outbound.slot = slot;
            if let Some(slot) = slot {
                let link = outbound.link;
                self.actions.push(Action::Linked { slot, link });
            }
            if let Some(peer) = slot.and_then(|slot| self.members.peer_mut(slot)) {
                peer.was_linked = true;
            }
        }
        for inbound in &mut self.inbound {
            let hello = &inbound.hello;
            let slot = if self.rules.is_enabled(Rule::ViewPerGeneration) {
                self.members.slot(&hello.name, hello.generation)
            } else {
                let mut peers = self.members.peers();
                peers.find(|(_, it)| it.name == hello.name).map(|it| it.0)
            };
            if slot != inbound.slot {
                inbound.was_peer |= inbound.slot.is_some();
                inbound.slot = slot;
                let peer = slot.and_then(|slot| self.members.peer(slot));
                if let Some(summary) = peer.and_then(|peer| peer.interest) {
                    inbound.view.gossiped(summary, now_ms);
                }
            }
        }
    }

    /// Recomputes the masks of all peers and of the peers that are sent everything.
    fn update_route_masks(&mut self) {
        let bits = self.members.peers().map(|(slot, _)| 1_u64 << slot);
        self.peer_mask = bits.fold(0, |all, bit| all | bit);
        let mut known = 0;
        for inbound in &mut self.inbound {
            inbound.route_bit = match inbound.slot {
                Some(slot) if inbound.view.is_synced() => 1 << slot,
                _ => 0,
            };
            known |= inbound.route_bit;
        }
        self.unsynced_mask = self.peer_mask & !known;
    }

    /// Advances the ack watermark to the lowest acknowledgement among the relevant peers.
    fn update_ack_watermark(&mut self) {
        let before = self.ack_watermark();
        if !self.needs_acks {
            // Until now no peer had to acknowledge, so all joins were covered.
            self.acked_seq = self.acked_seq.max(self.interest.summary().seq);
        }
        let waits_for_joining = self.rules.is_enabled(Rule::WaitForJoiningPeers);
        let ackers = self.members.peers().filter(|(_, peer)| {
            peer.lifecycle != Lifecycle::Joining || (peer.was_linked && waits_for_joining)
        });
        let peers = ackers.map(|(slot, _)| self.acked_by(slot).unwrap_or_default());
        let early = self
            .outbound
            .iter()
            .filter(|it| it.slot.is_none() && waits_for_joining);
        let early = early.map(|it| it.acked.unwrap_or_default());
        let lowest = peers.chain(early).min();
        self.needs_acks = lowest.is_some();
        self.acked_seq = self.acked_seq.max(lowest.unwrap_or_default());
        let watermark = self.ack_watermark();
        if watermark != before {
            self.actions.push(Action::AckWatermark(watermark));
        }
    }

    /// Returns the sequence number that the peer in `slot` has acknowledged on its current link.
    pub(super) fn acked_by(&self, slot: u8) -> Option<u64> {
        let mut links = self.outbound.iter();
        links.find(|it| it.slot == Some(slot))?.acked
    }

    /// Makes the node ready once it has joined and has no name conflict.
    fn update_readiness(&mut self, now_ms: u64) {
        self.conflicts.retain(|conflict| now_ms < conflict.until_ms);
        let is_name_conflict =
            |it: &super::Conflict| matches!(it.refused, Rejection::NameTaken { .. });
        let is_free =
            self.lifecycle == Lifecycle::Joining && !self.conflicts.iter().any(is_name_conflict);
        if is_free && self.ticked_at_ms.is_some() && self.has_joined(now_ms) {
            self.lifecycle = Lifecycle::Ready;
            self.actions.push(Action::Lifecycle(Lifecycle::Ready));
        }
    }

    fn has_joined(&self, now_ms: u64) -> bool {
        let mut peers = self.members.peers();
        if !peers.all(|(slot, peer)| self.has_exchanged_with(slot, peer, now_ms)) {
            return false;
        }
        if self.outbound.iter().any(|it| it.slot.is_some()) {
            return now_ms >= self.peer_appeared_at_ms + JOIN_QUIET_PERIOD_MS
                && !self.may_find_cluster(now_ms);
        }
        let is_alone = self.settings.may_be_alone
            && now_ms >= self.running_since_ms + SEED_TIMEOUT_MS
            && self.outbound.is_empty()
            && self.dialer.all_failing_for(now_ms, SEED_TIMEOUT_MS);
        !self.settings.has_seeds || is_alone
    }

    /// Returns whether a new node has met only other joining nodes while more seeds may still
    /// respond.
    ///
    /// Replicas that start together find each other before they find the running cluster, and must
    /// not found a new one without its sessions.
    fn may_find_cluster(&self, now_ms: u64) -> bool {
        let mut peers = self.members.peers();
        let is_pending =
            self.outbound.iter().any(|it| it.slot.is_none()) || !self.dialer.all_linked(now_ms);
        !self.settings.may_be_alone
            && peers.all(|(_, peer)| peer.lifecycle == Lifecycle::Joining)
            && is_pending
            && now_ms < self.running_since_ms + COLD_START_TIMEOUT_MS
    }

    /// Returns whether this node and a peer know each other's rooms, or the peer need not be waited
    /// for.
    ///
    /// Two joining nodes wait for each other only for a limited time; each waits again once the
    /// other is ready. A draining peer is not waited for, as it may no longer accept links.
    fn has_exchanged_with(&self, slot: u8, peer: &Peer, now_ms: u64) -> bool {
        let must_wait = match peer.lifecycle {
            Lifecycle::Joining => now_ms < peer.since_ms + JOINING_PEER_TIMEOUT_MS,
            Lifecycle::Ready => true,
            Lifecycle::Draining => false,
        };
        !must_wait || (self.acked_by(slot).is_some() && self.unsynced_mask & (1 << slot) == 0)
    }

    /// Distributes the counter keys among the ready nodes.
    fn update_counter_owners(&mut self, now_ms: u64) {
        let peers = self.members.peers().map(|(_, peer)| peer);
        let ready = peers.filter(|peer| peer.lifecycle == Lifecycle::Ready);
        let mut owners: BTreeSet<_> = ready.map(|peer| peer.name.clone()).collect();
        if self.lifecycle == Lifecycle::Ready || owners.is_empty() {
            owners.insert(self.settings.name.clone());
        }
        self.counters.set_owners(owners, now_ms);
    }

    fn dial_missing_peers(&mut self, now_ms: u64) {
        let mut missing = Vec::new();
        for (_, peer) in self.members.peers() {
            if !self.is_linked(&peer.name) {
                self.dialer.set_peer_address(peer.address, &peer.name);
                missing.push(peer.address);
            }
        }
        let is_peer = |address| missing.contains(&address);
        let outbound = &self.outbound;
        let is_linked = |name: &str| outbound.iter().any(|it| *it.hello.name == *name);
        for address in self.dialer.start_due_dials(now_ms, is_linked, is_peer) {
            self.actions.push(Action::Dial { address });
        }
    }

    /// Derives a jitter value from the last random number passed in.
    pub(super) fn jitter(&mut self) -> u64 {
        self.random = mix64(self.random.wrapping_add(0x9e37_79b9_7f4a_7c15));
        self.random
    }
}
