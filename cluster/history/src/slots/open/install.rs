//! The last steps of opening a slot: a quorum stores the assignment, then the opener becomes the
//! owner.

use std::collections::BTreeMap;

use super::super::context::NodeContext;
use super::super::owner::OwnerState;
use super::super::replica::{ReplicaRole, SlotReplica};
use super::super::rules::Rule;
use super::super::{
    Action, EpochId, NodeId, QuorumBasis, ReplicaAssignment, SealedLogReport, SlotMessage,
};
use super::EpochOpenStage;

impl SlotReplica {
    /// Asks a quorum to store the new epoch's assignment if that is safe (rule *install*).
    /// Otherwise opens the epoch without a quorum.
    pub(super) fn start_storing_assignment(&mut self, context: &mut NodeContext) {
        let ReplicaRole::OpeningEpoch(opening) = &self.role else {
            return;
        };
        let is_replicated = opening.is_follower_ready || context.cluster_size() == 1;
        let mut replica_set = opening.replica_set(context.node_id).into_iter();
        let by_voters = replica_set.all(|node| context.is_voter(node))
            || !context.enabled_rules.is_enabled(Rule::OnlyVotersHoldSlots);
        if is_replicated && by_voters && opening.may_store_assignment {
            self.enter_open_stage(EpochOpenStage::StoringAssignment, context);
            self.send_store_assignment_requests(context);
        } else {
            self.finish_opening_epoch(false, context);
        }
    }

    pub(super) fn send_store_assignment_requests(&mut self, context: &mut NodeContext) {
        let ReplicaRole::OpeningEpoch(opening) = &mut self.role else {
            return;
        };

        let assignment = ReplicaAssignment {
            epoch: opening.epoch,
            replica_set: opening.replica_set(context.node_id),
        };
        let mut missing = opening.nodes_without_assignment(context);
        missing.retain(|node| opening.resend_timers.poll(*node, context));
        for node in missing {
            let assignment = assignment.clone();
            context.send_message(node, self.slot, SlotMessage::StoreAssignment { assignment });
        }
    }

    pub(in super::super) fn on_store_assignment_ack(
        &mut self,
        from: NodeId,
        epoch: EpochId,
        context: &mut NodeContext,
    ) {
        if let Some(opening) = self.open_attempt_mut(epoch)
            && opening.stage == EpochOpenStage::StoringAssignment
        {
            opening.nodes_that_stored_assignment.insert(from);
            self.advance_open_attempt(context);
        }
    }

    /// Makes this node the slot's owner, unless it has promised a higher epoch meanwhile (rule
    /// *open*).
    pub(super) fn finish_opening_epoch(
        &mut self,
        quorum_committed: bool,
        context: &mut NodeContext,
    ) {
        let ReplicaRole::OpeningEpoch(opening) = std::mem::take(&mut self.role) else {
            return;
        };
        if self.promised_epoch != opening.epoch {
            return self.abort_open_attempt(context);
        }
        let replica_set = opening.replica_set(context.node_id);
        let is_reset = opening.resets_history
            || super::base::lacks_assigned_epoch(
                &self.log.epoch_chain,
                &opening.log_reports_by_node,
            );
        context.queued_actions.push(Action::SlotOpened {
            slot: self.slot,
            epoch: opening.epoch,
            replica_set: replica_set.clone(),
            quorum_committed,
            was_history_reset: opening.resets_history,
            commits_reset: quorum_committed && is_reset,
        });
        context.newly_opened_slots.push(self.slot);
        self.peer_ownership_claims.remove(&context.node_id);
        self.new_epoch_due_since_ms = None;
        if quorum_committed {
            self.failed_open_attempts = 0;
        } else {
            self.start_open_backoff(context);
        }
        let (epoch, end) = (opening.epoch, opening.base_log_end_seq);
        let owner_state = OwnerState::new(epoch, replica_set, quorum_committed, end, context);
        self.role = ReplicaRole::Owner(Box::new(owner_state));
    }
}

/// Returns the cluster size from which the quorum is computed. Under a provisional roster, it is
/// the largest size reported by any node that has promised the epoch.
fn cluster_size_for_quorum(
    reports: &BTreeMap<NodeId, SealedLogReport>,
    context: &NodeContext,
) -> u64 {
    let sizes = reports
        .values()
        .filter_map(|sealed| match sealed.quorum_basis {
            QuorumBasis::Provisional(cluster_size)
                if context.membership.agreed_roster.is_none() =>
            {
                Some(cluster_size)
            }
            _ => None,
        });
    sizes.fold(context.cluster_size(), u64::max)
}

/// The nodes that gave their promise under the opener's roster.
pub(super) fn promisers_with_same_roster<'a>(
    reports: &'a BTreeMap<NodeId, SealedLogReport>,
    context: &'a NodeContext,
) -> impl Iterator<Item = NodeId> + 'a {
    let own = context.membership.roster_id();
    let is_own = move |sealed: &SealedLogReport| {
        sealed.quorum_basis.roster_id() == own
            || !context
                .enabled_rules
                .is_enabled(Rule::IgnoreOtherRosterPromises)
    };
    let reports = reports.iter().filter(move |(_, sealed)| is_own(sealed));
    reports.map(|(node, _)| *node)
}

/// Returns whether a quorum of the voters has promised the new epoch.
pub(super) fn has_quorum_promised(
    reports: &BTreeMap<NodeId, SealedLogReport>,
    context: &NodeContext,
) -> bool {
    let voters =
        promisers_with_same_roster(reports, context).filter(|node| context.is_voter(*node));
    voters.count() as u64 >= quorum_size(reports, context)
}

pub(super) fn quorum_size(
    reports: &BTreeMap<NodeId, SealedLogReport>,
    context: &NodeContext,
) -> u64 {
    cluster_size_for_quorum(reports, context) / 2 + 1
}
