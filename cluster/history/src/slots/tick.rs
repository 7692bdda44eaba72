//! Periodic work on each slot: retries, trimming, and deciding when to start a failover.

use super::Action;
use super::context::NodeContext;
use super::replica::{ReplicaRole, SlotReplica};
use super::rules::Rule;

/// Time for which a node must be a slot's preferred owner before it opens the slot.
const EPOCH_OPEN_DELAY_MS: u64 = 1000;
/// Maximum number of slots that a node reopens at once while they still have an owner. Emits to a
/// slot wait while it is being opened, and on a node that is short of CPU each additional slot
/// slows down all the others.
const MAX_REBALANCING_SLOTS: usize = 32;

impl SlotReplica {
    pub(super) fn tick(&mut self, context: &mut NodeContext) {
        self.advance_open_attempt(context);
        self.retry_catch_up(context);
        self.retransmit_if_stalled(context);
        self.sweep_expired_records(context);
        self.request_backfill(context);
        self.trim_log(context);
        self.end_seq_at_last_tick = self.log.end_seq;
        self.reconcile_ownership(context);
    }

    /// Returns the sequence number up to which entries may be trimmed, if any may be.
    fn max_trimmable_seq(&self) -> Option<u64> {
        match &self.role {
            ReplicaRole::Owner(owner_state) => Some(owner_state.commit_seq),
            // An opener must be able to serve the log that it reported.
            ReplicaRole::OpeningEpoch(_) => None,
            // Entries that have just arrived may still be needed for an early notification.
            _ => Some(
                self.pending_notifications
                    .lowest_referenced_seq()
                    .map_or(self.end_seq_at_last_tick, |seq| {
                        self.end_seq_at_last_tick.min(seq.saturating_sub(1))
                    }),
            ),
        }
    }

    /// Returns the append time of the oldest entry that may be evicted.
    pub(super) fn oldest_evictable_append_time_ms(&self) -> Option<u64> {
        Some(
            self.log
                .oldest_evictable_entry(self.max_trimmable_seq()?)?
                .0,
        )
    }

    /// Evicts some of the oldest entries, to free up to `excess` bytes.
    pub(super) fn evict_oldest_entries(&mut self, excess: u64, context: &mut NodeContext) {
        let Some(up_to) = self.max_trimmable_seq() else {
            return;
        };
        let mut writes = Vec::new();
        self.log.evict_oldest(up_to, excess, &mut writes);
        context.store_log_writes(self.slot, writes, None);
    }

    fn trim_log(&mut self, context: &mut NodeContext) {
        let Some(up_to) = self.max_trimmable_seq() else {
            return;
        };
        let mut writes = Vec::new();
        let limits = context.settings.log_limits;
        self.log
            .trim(&limits, context.now.wall_clock_ms, up_to, &mut writes);
        context.store_log_writes(self.slot, writes, None);
    }

    /// Reconciles this node's role with the placement order and the peers' claims: demotes or
    /// closes its epoch, or starts a failover.
    fn reconcile_ownership(&mut self, context: &mut NodeContext) {
        let now_ms = context.now.monotonic_ms;
        if matches!(self.role, ReplicaRole::OpeningEpoch(_)) {
            return;
        }
        let owner = self.presumed_owner(context);
        let has_agreed_roster = context.membership.agreed_roster.is_some();
        if let ReplicaRole::Owner(owner_state) = &mut self.role {
            // Rule *demote*: the majority may remove both replicas and continue without them. After
            // a pause of this process, though, silence does not mean that peers are dead.
            let is_cut_off = !context.has_quorum() && !context.has_recently_resumed();
            if owner_state.quorum_committed
                && has_agreed_roster
                && is_cut_off
                && context
                    .enabled_rules
                    .is_enabled(Rule::DemoteEpochOnQuorumLoss)
            {
                owner_state.quorum_committed = false;
                context
                    .queued_actions
                    .push(Action::EpochLostQuorum { slot: self.slot });
            }
            if owner.is_some_and(|(_, node)| node != context.node_id) {
                // Another node has opened the slot without this one, so further appends here would
                // be lost.
                return self.give_up_role(context);
            }
            if owner_state.is_follower_late(now_ms) {
                return self.start_opening_epoch(context);
            }
        }
        if !self.should_open_epoch(context) {
            self.new_epoch_due_since_ms = None;
            return;
        }
        let since = *self.new_epoch_due_since_ms.get_or_insert(now_ms);
        let wait_ms = if context.cluster_size() == 1 {
            0
        } else {
            EPOCH_OPEN_DELAY_MS
        };
        let may_open = owner.is_none()
            || context.opening_slot_count < self.max_concurrent_epoch_opens(context);
        if may_open && now_ms >= since + wait_ms && now_ms >= self.open_backoff_until_ms {
            context.opening_slot_count += 1;
            self.start_opening_epoch(context);
        }
    }

    /// Returns the limit on concurrent opens. It is doubled for a slot whose replicas are all
    /// draining, since that slot is lost if they run out of time.
    fn max_concurrent_epoch_opens(&self, context: &NodeContext) -> usize {
        let is_ready = |node| context.cluster_view.ready_nodes.contains(node);
        match &self.replica_assignment {
            Some(assignment) if !assignment.replica_set.iter().any(is_ready) => {
                2 * MAX_REBALANCING_SLOTS
            }
            _ => MAX_REBALANCING_SLOTS,
        }
    }

    /// Returns whether this node is the slot's preferred owner and a new epoch is needed.
    fn should_open_epoch(&self, context: &NodeContext) -> bool {
        let order = context.preferred_nodes_for_slot(self.slot);
        if order.first() != Some(&context.node_id) {
            return false;
        }
        let ReplicaRole::Owner(owner_state) = &self.role else {
            return true;
        };
        let can_reach_quorum =
            context.has_quorum() && (order.len() > 1 || context.cluster_size() == 1);
        // A quorum of the larger cluster must also store the assignment. A change of an agreed
        // roster does that itself.
        let has_grown = context.cluster_size() > owner_state.cluster_size
            && context.membership.agreed_roster.is_none()
            && context
                .enabled_rules
                .is_enabled(Rule::ReopenSlotOnRosterGrowth);
        has_grown
            || owner_state.follower() != order.get(1).copied()
            || (!owner_state.quorum_committed && can_reach_quorum)
    }
}
