//! Triggers that time brings: when a slot is opened, and what else is due.

use super::Action;
use super::context::Context;
use super::replica::{Role, SlotReplica};
use super::rules::Rule;

/// How long a node must be the first in the order of a slot before it opens it.
const OPEN_DELAY_MS: u64 = 1000;
/// Maximum number of slots that a node opens at once although they have an owner. Emits to a slot
/// wait while it is being opened, and on a node that is short of CPU all take longer with each.
const MAX_REBALANCING_SLOTS: usize = 32;

impl SlotReplica {
    pub(super) fn tick(&mut self, context: &mut Context) {
        self.advance_open(context);
        self.retry_catch_up(context);
        self.retransmit(context);
        self.sweep_expired_records(context);
        self.request_backfill(context);
        self.trim(context);
        self.end_seq_at_last_tick = self.log.end_seq;
        self.reconcile_ownership(context);
    }

    /// Up to where entries may be dropped.
    fn trim_limit(&self) -> Option<u64> {
        match &self.role {
            Role::Owner(owner_state) => Some(owner_state.commit_seq),
            // An owner that is being opened answers for what it has.
            Role::Opening(_) => None,
            // What has just come may still be fed from here.
            _ => Some(
                self.pending_notifications
                    .first_needed_seq()
                    .map_or(self.end_seq_at_last_tick, |seq| {
                        self.end_seq_at_last_tick.min(seq.saturating_sub(1))
                    }),
            ),
        }
    }

    /// When the oldest entry was taken that may be dropped.
    pub(super) fn oldest_evictable_at_ms(&self) -> Option<u64> {
        Some(self.log.oldest_evictable(self.trim_limit()?)?.0)
    }

    /// Drops some of the oldest entries, as far as that is needed.
    pub(super) fn evict_oldest(&mut self, excess: u64, context: &mut Context) {
        let Some(up_to) = self.trim_limit() else {
            return;
        };
        let mut writes = Vec::new();
        self.log.evict_oldest(up_to, excess, &mut writes);
        context.store(self.slot, writes, None);
    }

    fn trim(&mut self, context: &mut Context) {
        let Some(up_to) = self.trim_limit() else {
            return;
        };
        let mut writes = Vec::new();
        let limits = context.settings.limits;
        self.log
            .trim(&limits, context.now.wall_ms, up_to, &mut writes);
        context.store(self.slot, writes, None);
    }

    fn reconcile_ownership(&mut self, context: &mut Context) {
        let now_ms = context.now.monotonic_ms;
        if matches!(self.role, Role::Opening(_)) {
            return;
        }
        let owner = self.owner(context);
        let has_agreed_roster = context.membership.agreed.is_some();
        if let Role::Owner(owner_state) = &mut self.role {
            // Rule *demote*: the majority may remove both copies, and go on without them.
            // After a pause of this process, the others' silence says nothing.
            let is_cut_off = !context.has_quorum() && !context.in_resume_grace();
            if owner_state.quorum_committed
                && has_agreed_roster
                && is_cut_off
                && context.rules.is_enabled(Rule::DemoteWithoutQuorum)
            {
                owner_state.quorum_committed = false;
                context.actions.push(Action::Demoted { slot: self.slot });
            }
            if owner.is_some_and(|(_, node)| node != context.id) {
                // Another could open without this node; what is appended here has no future.
                return self.close(context);
            }
            if owner_state.is_follower_late(now_ms) {
                return self.start_open(context);
            }
        }
        if !self.should_open(context) {
            self.due_since_ms = None;
            return;
        }
        let since = *self.due_since_ms.get_or_insert(now_ms);
        let wait_ms = if context.cluster_size() == 1 {
            0
        } else {
            OPEN_DELAY_MS
        };
        let may_open = owner.is_none() || context.opening_count < self.max_openings(context);
        if may_open && now_ms >= since + wait_ms && now_ms >= self.backoff_until_ms {
            context.opening_count += 1;
            self.start_open(context);
        }
    }

    /// A slot whose copies are all on draining nodes goes first: it is lost if their time runs out.
    fn max_openings(&self, context: &Context) -> usize {
        let is_ready = |node| context.view.ready.contains(node);
        match &self.assignment {
            Some(assignment) if !assignment.replica_set.iter().any(is_ready) => {
                2 * MAX_REBALANCING_SLOTS
            }
            _ => MAX_REBALANCING_SLOTS,
        }
    }

    /// Whether it is for this node to open the slot.
    fn should_open(&self, context: &Context) -> bool {
        let order = context.placement_order(self.slot);
        if order.first() != Some(&context.id) {
            return false;
        }
        let Role::Owner(owner_state) = &self.role else {
            return true;
        };
        let can_reach_quorum =
            context.has_quorum() && (order.len() > 1 || context.cluster_size() == 1);
        // A quorum of the larger cluster must know who held the slot, too. A change of an agreed
        // roster sees to that itself.
        let has_grown = context.cluster_size() > owner_state.cluster_size
            && context.membership.agreed.is_none()
            && context.rules.is_enabled(Rule::ReopenOnGrowth);
        has_grown
            || owner_state.follower() != order.get(1).copied()
            || (!owner_state.quorum_committed && can_reach_quorum)
    }
}
