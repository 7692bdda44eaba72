//! Node inputs from gossip, timer ticks and shutdown.

use super::{MAX_TICK_INTERVAL_MS, Node, PROCESS_PAUSE_THRESHOLD_MS};
use crate::proto::{Action, GossipMember, Lifecycle, LinkId, Rejection};

/// Minimum interval between publications of the interest summary. Gossip spreads no faster.
const MIN_PUBLISH_INTERVAL_MS: u64 = 200;

impl Node {
    /// Applies gossip's complete view of the other nodes.
    pub(crate) fn on_gossip(&mut self, known: Vec<GossipMember>, now_ms: u64, random: u64) {
        self.random = random;
        let own = &self.settings;
        let later = known
            .iter()
            .find(|it| it.alive && it.name == own.name && it.generation > own.generation);
        if let Some(address) = later.map(|it| it.address) {
            self.record_conflict(address, Rejection::NameTaken { address }, now_ms);
        }
        self.members.set_gossip_view(known);
        self.reconcile_members(now_ms);
        for inbound in &mut self.inbound {
            let peer = inbound.slot.and_then(|slot| self.members.peer(slot));
            let is_same_generation = |it: &&super::Peer| it.generation == inbound.hello.generation;
            if let Some(summary) = peer
                .filter(is_same_generation)
                .and_then(|peer| peer.interest)
            {
                inbound.view.gossiped(summary, now_ms);
            }
        }
        self.reconcile(now_ms);
    }

    /// Advances the timers. Returns the latest time at which to call it again.
    pub(crate) fn tick(&mut self, now_ms: u64, random: u64) -> u64 {
        self.random = random;
        let before_ms = self.ticked_at_ms.replace(now_ms);
        if before_ms.is_some_and(|before_ms| now_ms >= before_ms + PROCESS_PAUSE_THRESHOLD_MS) {
            self.running_since_ms = now_ms;
        }
        if self.interest.expire(now_ms) {
            self.wake_for_interest();
        }
        let sent_seq = self
            .outbound
            .iter()
            .map(|it| it.feed.sent_seq(&self.interest))
            .min();
        self.interest.trim(sent_seq.unwrap_or(u64::MAX));
        for inbound in &mut self.inbound {
            inbound.view.tick(now_ms);
        }
        self.publish_interest(now_ms);
        self.drop_idle_links(now_ms);
        self.prune_dial_targets(now_ms);
        for (key, parts) in self.counters.exchange(now_ms) {
            self.actions.push(Action::RemoteCounts { key, parts });
        }
        self.reconcile(now_ms);
        let due = self.dialer.next_due_ms().into_iter();
        let due = due.chain(self.interest.next_expiry_ms()).min();
        due.unwrap_or(u64::MAX)
            .clamp(now_ms + 1, now_ms + MAX_TICK_INTERVAL_MS)
    }

    /// Returns whether the only pending timers are the dial backoffs and lingering rooms that
    /// [`Node::tick`] accounted for. Ticks every 500 ms are then enough, instead of every 100 ms.
    pub(crate) fn is_idle(&self) -> bool {
        self.lifecycle != Lifecycle::Joining
            && self.published_summary == Some(self.interest.summary())
            && self.counters.is_empty()
    }

    /// Makes this node a founder: it may become ready when no seed responds.
    pub(crate) fn allow_alone(&mut self, now_ms: u64) {
        self.settings.may_be_alone = true;
        self.reconcile(now_ms);
    }

    /// Enters the `Draining` state, in which the node accepts no new clients. This cannot be
    /// undone.
    pub(crate) fn drain(&mut self, now_ms: u64) {
        if self.lifecycle != Lifecycle::Draining {
            self.lifecycle = Lifecycle::Draining;
            self.actions.push(Action::Lifecycle(Lifecycle::Draining));
            self.reconcile(now_ms);
        }
    }

    /// Publishes the interest summary if it has changed.
    fn publish_interest(&mut self, now_ms: u64) {
        let summary = self.interest.summary();
        if self.published_summary != Some(summary)
            && now_ms >= self.published_at_ms + MIN_PUBLISH_INTERVAL_MS
        {
            self.published_summary = Some(summary);
            self.published_at_ms = now_ms;
            self.actions.push(Action::InterestChanged(summary));
        }
    }

    /// Closes links to nodes that are neither alive nor requested by gossip.
    fn drop_idle_links(&mut self, now_ms: u64) {
        let idle = self
            .outbound
            .iter()
            .filter(|it| it.slot.is_none() && !self.dialer.is_requested(it.dialed_address, now_ms));
        let idle: Vec<LinkId> = idle.map(|it| it.link).collect();
        self.close_outbound(&idle, now_ms);
    }

    fn prune_dial_targets(&mut self, now_ms: u64) {
        let members = &self.members;
        self.dialer.prune(now_ms, |address| {
            members.peers().any(|(_, peer)| peer.address == address)
        });
    }
}
