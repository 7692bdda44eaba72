//! Triggers that time brings: when a slot is opened, and what else is due.

use super::Action;
use super::context::Context;
use super::replica::{Machine, Role};
use super::rules::Rule;

/// How long a node must be the first in the order of a slot before it opens it.
const FIRST_MS: u64 = 1000;
/// Maximum number of slots that a node opens at once although they have an owner. Emits to a slot
/// wait while it is being opened, and on a node that is short of CPU all take longer with each.
const MAX_REBALANCING: usize = 32;

impl Machine {
    pub(super) fn tick(&mut self, context: &mut Context) {
        self.advance(context);
        self.take_again(context);
        self.copy_again(context);
        self.sweep(context);
        self.ask_fill(context);
        self.trim(context);
        self.ended = self.log.end;
        self.consider(context);
    }

    /// Up to where entries may be dropped.
    fn droppable(&self) -> Option<u64> {
        match &self.role {
            Role::Open(owned) => Some(owned.commit),
            // An owner that is being opened answers for what it has.
            Role::Opening(_) => None,
            // What has just come may still be fed from here.
            _ => Some(
                self.heard
                    .first()
                    .map_or(self.ended, |seq| self.ended.min(seq.saturating_sub(1))),
            ),
        }
    }

    /// When the oldest entry was taken that may be dropped.
    pub(super) fn oldest(&self) -> Option<u64> {
        Some(self.log.first_to_go(self.droppable()?)?.0)
    }

    /// Drops some of the oldest entries, as far as that is needed.
    pub(super) fn shed(&mut self, excess: u64, context: &mut Context) {
        let Some(upto) = self.droppable() else {
            return;
        };
        let mut writes = Vec::new();
        self.log.shed(upto, excess, &mut writes);
        context.store(self.slot, writes, None);
    }

    fn trim(&mut self, context: &mut Context) {
        let Some(upto) = self.droppable() else {
            return;
        };
        let mut writes = Vec::new();
        let limits = context.settings.limits;
        self.log
            .trim(&limits, context.now.wall_ms, upto, &mut writes);
        context.store(self.slot, writes, None);
    }

    fn consider(&mut self, context: &mut Context) {
        let now_ms = context.now.ms;
        if matches!(self.role, Role::Opening(_)) {
            return;
        }
        let owner = self.owner(context);
        let has_agreed_roster = context.membership.agreed.is_some();
        if let Role::Open(owned) = &mut self.role {
            // Rule *demote*: the majority may remove both copies, and go on without them.
            // After a pause of this process, the others' silence says nothing.
            let is_cut_off = !context.has_quorum() && !context.is_patient();
            if owned.kept && has_agreed_roster && is_cut_off && context.rules.keep(Rule::Demote) {
                owned.kept = false;
                context.actions.push(Action::Demoted { slot: self.slot });
            }
            if owner.is_some_and(|(_, node)| node != context.id) {
                // Another could open without this node; what is appended here has no future.
                return self.close(context);
            }
            if owned.is_late(now_ms) {
                return self.start_open(context);
            }
        }
        if !self.is_due(context) {
            self.due_since_ms = None;
            return;
        }
        let since = *self.due_since_ms.get_or_insert(now_ms);
        let wait_ms = if context.size() == 1 { 0 } else { FIRST_MS };
        let may_open = owner.is_none() || context.openings < self.max_openings(context);
        if may_open && now_ms >= since + wait_ms && now_ms >= self.not_before_ms {
            context.openings += 1;
            self.start_open(context);
        }
    }

    /// A slot whose copies are all on draining nodes goes first: it is lost if their time runs out.
    fn max_openings(&self, context: &Context) -> usize {
        let is_ready = |node| context.view.ready.contains(node);
        match &self.record {
            Some(reign) if !reign.copies.iter().any(is_ready) => 2 * MAX_REBALANCING,
            _ => MAX_REBALANCING,
        }
    }

    /// Whether it is for this node to open the slot.
    fn is_due(&self, context: &Context) -> bool {
        let order = context.order(self.slot);
        if order.first() != Some(&context.id) {
            return false;
        }
        let Role::Open(owned) = &self.role else {
            return true;
        };
        let can_be_kept = context.has_quorum() && (order.len() > 1 || context.size() == 1);
        // A quorum of the larger cluster must know who held the slot, too. A change of an agreed
        // roster sees to that itself.
        let has_grown = context.size() > owned.size
            && context.membership.agreed.is_none()
            && context.rules.keep(Rule::OpenWhenGrown);
        has_grown || owned.follower() != order.get(1).copied() || (!owned.kept && can_be_kept)
    }
}
