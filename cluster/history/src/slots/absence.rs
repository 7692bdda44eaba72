//! Rule *absence*: the logs of a node that was down for long, whose disk may have been rolled back.
//!
//! A log is flagged until it gets a new epoch. `open/base.rs` decides whether a loss marker precedes
//! that epoch. The flags are not stored, so the caller reports the absence until it is settled.

use super::SlotProtocol;
use super::context::NodeContext;
use super::replica::SlotReplica;
use super::rules::Rule;

impl SlotProtocol {
    /// Flags the loaded logs. Call it after `load_membership`, before any input.
    pub(crate) fn flag_logs_after_absence(&mut self) {
        let rules = self.node_context.enabled_rules;
        if rules.is_enabled(Rule::DistrustLogsAfterAbsence) {
            for replica in &mut self.replicas {
                replica.epoch_before_absence = replica.log.epoch_chain.last_epoch();
            }
        }
    }

    /// Returns whether a restart may trust the logs again.
    pub(crate) fn is_absence_settled(&self) -> bool {
        let mut replicas = self.replicas.iter();
        replicas.all(|it| it.is_absence_settled(&self.node_context))
    }
}

impl SlotReplica {
    pub(super) fn may_be_rolled_back(&self) -> bool {
        self.epoch_before_absence
            .is_some_and(|it| self.log.epoch_chain.last_epoch() == Some(it))
    }

    /// Returns whether an owner has stored a new epoch of this log, or a quorum has gone on without it.
    fn is_absence_settled(&self, context: &NodeContext) -> bool {
        self.epoch_before_absence.is_none_or(|before| {
            self.live_claims(context).any(|(claim, _)| {
                match self.log.epoch_chain.contains_epoch(claim.epoch) {
                    true => claim.epoch > before,
                    false => claim.quorum_committed,
                }
            })
        })
    }
}
