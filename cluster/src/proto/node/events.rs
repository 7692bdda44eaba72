//! Node inputs from gossip, timer ticks and shutdown.

use super::{MAX_TICK_INTERVAL_MS, Node};
use crate::proto::{Action, GossipMember, LinkId, LinkRejection, NodeLifecycle};

/// Minimum interval between publications of this node's room summary through gossip, which spreads
/// no faster.
const MIN_SUMMARY_PUBLISH_INTERVAL_MS: u64 = 200;

impl Node {
    /// Applies gossip's complete view of the other nodes.
    pub(crate) fn on_gossip(&mut self, known: Vec<GossipMember>, now_ms: u64, random: u64) {
        self.rng_state = random;
        let own = &self.settings;
        let later = known
            .iter()
            .find(|it| it.is_alive && it.name == own.name && it.generation > own.generation);
        if let Some(holder_address) = later.map(|it| it.address) {
            self.record_config_conflict(
                holder_address,
                LinkRejection::NameTaken { holder_address },
                now_ms,
            );
        }
        self.members.set_gossip_view(known);
        self.reconcile_members(now_ms);
        for inbound in &mut self.inbound_links {
            let peer = inbound.peer_slot.and_then(|slot| self.members.peer(slot));
            let is_same_generation =
                |it: &&super::Peer| it.generation == inbound.peer_hello.generation;
            if let Some(summary) = peer
                .filter(is_same_generation)
                .and_then(|peer| peer.room_interest_summary)
            {
                inbound.peer_rooms.on_gossiped_summary(summary, now_ms);
            }
        }
        self.recompute_derived_state(now_ms);
    }

    /// Advances the timers. Returns the latest time at which to call it again.
    pub(crate) fn tick(&mut self, now_ms: u64, random: u64) -> u64 {
        self.rng_state = random;
        self.record_tick(now_ms);
        self.room_interest.expire_empty_rooms(now_ms);
        let sent_seq = self
            .outbound_links
            .iter()
            .map(|it| {
                it.room_interest_feed
                    .last_sent_change_seq(&self.room_interest)
            })
            .min();
        self.room_interest
            .trim_change_log(sent_seq.unwrap_or(u64::MAX));
        for inbound in &mut self.inbound_links {
            inbound.peer_rooms.tick(now_ms);
        }
        self.publish_room_summary(now_ms);
        self.close_unneeded_links(now_ms);
        self.prune_dial_targets(now_ms);
        for (counter_key, amounts_with_ttl) in self.counters.exchange_counts(now_ms) {
            self.actions.push(Action::RemoteCountsChanged {
                counter_key,
                amounts_with_ttl,
            });
        }
        self.recompute_derived_state(now_ms);
        let due = self.dialer.next_retry_at_ms(now_ms).into_iter();
        let (last_seq, acked_seq) = (self.last_room_change_seq(), self.acked_join_seq());
        let next_round = self
            .announcement_rounds
            .next_due_ms(last_seq, acked_seq, now_ms);
        let due = due
            .chain(self.room_interest.next_expiry_ms())
            .chain(next_round)
            .min();
        due.unwrap_or(u64::MAX)
            .clamp(now_ms + 1, now_ms + MAX_TICK_INTERVAL_MS)
    }

    /// Returns whether the only pending timers are dial backoffs and the expiry of empty rooms,
    /// which the result of [`Node::tick`] accounts for. Ticks every 500 ms are then enough, instead
    /// of every 100 ms.
    pub(crate) fn is_idle(&self) -> bool {
        self.lifecycle != NodeLifecycle::Joining
            && self.published_room_summary == Some(self.room_interest.summary())
            && self.acked_join_seq() >= self.last_room_change_seq()
            && self.counters.is_empty()
    }

    /// Lets this node become ready when no seed responds.
    pub(crate) fn allow_starting_alone(&mut self, now_ms: u64) {
        self.settings.may_start_alone = true;
        self.recompute_derived_state(now_ms);
    }

    /// Enters the `Draining` state, in which the node accepts no new clients. This cannot be
    /// undone.
    pub(crate) fn start_draining(&mut self, now_ms: u64) {
        if self.lifecycle != NodeLifecycle::Draining {
            self.lifecycle = NodeLifecycle::Draining;
            self.actions
                .push(Action::PublishLifecycle(NodeLifecycle::Draining));
            self.recompute_derived_state(now_ms);
        }
    }

    /// Publishes the sequence number and digest of this node's rooms through gossip, if they have
    /// changed.
    fn publish_room_summary(&mut self, now_ms: u64) {
        let summary = self.room_interest.summary();
        if self.published_room_summary != Some(summary)
            && now_ms >= self.room_summary_published_at_ms + MIN_SUMMARY_PUBLISH_INTERVAL_MS
        {
            self.published_room_summary = Some(summary);
            self.room_summary_published_at_ms = now_ms;
            self.actions.push(Action::PublishRoomInterest(summary));
        }
    }

    /// Closes links to nodes that are neither alive nor requested by gossip.
    fn close_unneeded_links(&mut self, now_ms: u64) {
        let idle = self.outbound_links.iter().filter(|it| {
            it.peer_slot.is_none() && !self.dialer.is_recently_requested(it.dialed_address, now_ms)
        });
        let idle: Vec<LinkId> = idle.map(|it| it.link_id).collect();
        self.close_outbound_links(&idle, now_ms);
    }

    fn prune_dial_targets(&mut self, now_ms: u64) {
        let members = &self.members;
        self.dialer.prune_targets(now_ms, |address| {
            members.peers().any(|(_, peer)| peer.address == address)
        });
    }
}
