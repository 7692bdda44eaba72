//! Periodic work on each slot: retries, trimming, and deciding when to start a failover.

use super::Action;
use super::context::NodeContext;
use super::log::CheckpointRequest;
use super::replica::{ReplicaRole, SlotReplica};
use super::rules::Rule;

/// Time for which a node must be a slot's preferred owner before it opens the slot.
const EPOCH_OPEN_DELAY_MS: u64 = 1000;
/// The same while a new cluster expects more voters, for whom the slot would be opened again.
const FILLING_OPEN_DELAY_MS: u64 = 2000;
/// Maximum number of slots that a node reopens at once while they still have an owner. Emits to a
/// slot wait while it is being opened, and on a node that is short of CPU each additional slot
/// slows down all the others.
const MAX_REBALANCING_SLOTS: usize = 32;
/// Time after a record's recovery window at which a replica drops it without its owner. Allows for
/// clock skew.
const LOCAL_RECORD_EXPIRY_DELAY_MS: u64 = 60_000;

impl SlotReplica {
    pub(super) fn tick(&mut self, context: &mut NodeContext) {
        self.advance_open_attempt(context);
        self.retry_catch_up(context);
        self.retransmit_if_stalled(context);
        self.sweep_expired_records(context);
        self.retry_backfill(context);
        // Before trimming, so that a single node can write a checkpoint for the log that it loaded.
        self.reconcile_ownership(context);
        self.trim_log(context);
        self.end_seq_at_last_tick = self.log.end_seq;
    }

    /// Returns the sequence number up to which entries may be trimmed, if any may be.
    pub(super) fn max_trimmable_seq(&self) -> Option<u64> {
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

    fn trim_log(&mut self, context: &mut NodeContext) {
        let Some(up_to) = self.max_trimmable_seq() else {
            return;
        };
        let mut writes = Vec::new();
        self.deletions.sweep(context);
        self.log.mark_arrivals(context.now.monotonic_ms);
        let (settings, wall_clock_ms) = (&context.settings, context.now.wall_clock_ms);
        self.log
            .trim(&settings.log_limits, wall_clock_ms, up_to, &mut writes);
        // The owner deletes expired records, but not on a former replica, nor those that it evicted.
        while let Some(at_ms) = self.log.earliest_disconnect_ms(up_to)
            && wall_clock_ms.saturating_sub(at_ms)
                > settings
                    .recovery_window_ms
                    .saturating_add(LOCAL_RECORD_EXPIRY_DELAY_MS)
        {
            self.log.evict_record(up_to, &mut writes);
        }
        let request = CheckpointRequest {
            slot: self.slot,
            limits: settings.log_limits.for_watermarks(settings.slot_count),
            wall_clock_ms,
            recovery_window_ms: settings.recovery_window_ms,
        };
        // During a backfill, the log knows less than the current checkpoint does.
        if let (ReplicaRole::Owner(owner_state), None) = (&self.role, &self.backfill)
            && let Some(checkpoint) = self
                .log
                .checkpoint_if_due(&request, owner_state.subscriber_feeds.rooms())
        {
            self.append_entry(checkpoint, context);
        }
        let complete_above_seq = self.log.complete_above_seq;
        self.log
            .compact_trim_watermarks(request.limits, &mut writes);
        if self.log.complete_above_seq > complete_above_seq {
            self.limit_backfill_to_unproven_events();
        }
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
                // be lost. This node may still be the preferred owner, so it must not become idle.
                self.new_epoch_due_since_ms.get_or_insert(now_ms);
                return self.give_up_role(context);
            }
            if owner_state.is_follower_late(context) && !context.outage.awaits_quorum {
                return self.start_opening_epoch(context);
            }
        }
        if !self.should_open_epoch(context) {
            self.new_epoch_due_since_ms = None;
            return;
        }
        let since = *self.new_epoch_due_since_ms.get_or_insert(now_ms);
        let wait_ms = self.open_delay_ms(context);
        let may_open = owner.is_none()
            || context.opening_slot_count < self.max_concurrent_epoch_opens(context);
        if may_open
            && !context.outage.awaits_quorum
            && now_ms >= since + wait_ms
            && now_ms >= self.open_backoff_until_ms
        {
            context.opening_slot_count += 1;
            self.start_opening_epoch(context);
        }
    }

    /// Returns the time for which this node must be the preferred owner before it opens the slot.
    fn open_delay_ms(&self, context: &NodeContext) -> u64 {
        let (voters, view) = (&context.membership.voters, &context.cluster_view);
        if context.is_roster_filling() {
            let expects_voters = voters.len() == 1 || !view.live_nodes.is_subset(voters);
            return match expects_voters {
                true => FILLING_OPEN_DELAY_MS,
                false => EPOCH_OPEN_DELAY_MS,
            };
        }
        // If every voter is ready, all agree on who opens a slot for the first time.
        let is_first_epoch = self.max_epoch_counter == 0 && *voters == view.ready_nodes;
        match is_first_epoch || context.cluster_size() == 1 {
            true => 0,
            false => EPOCH_OPEN_DELAY_MS,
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
        owner_state.follower() != order.get(1).copied()
            || (!owner_state.quorum_committed && can_reach_quorum)
    }
}
