//! The last steps of opening a slot: a quorum stores the assignment, then the opener becomes the
//! owner.

use std::collections::BTreeMap;

use super::super::context::Context;
use super::super::owner::OwnerState;
use super::super::replica::{Role, SlotReplica};
use super::super::rules::Rule;
use super::super::{
    Action, EpochAssignment, EpochId, NodeId, QuorumBasis, SealReport, SlotMessage,
};
use super::{OpenStage, base};

impl SlotReplica {
    /// Rule *install*: asks a quorum to store the assignment if that is safe. Otherwise opens the
    /// epoch without a quorum.
    pub(super) fn start_install(&mut self, context: &mut Context) {
        let Role::Opening(opening) = &self.role else {
            return;
        };
        let is_replicated = opening.is_follower_ready || context.cluster_size() == 1;
        let mut replica_set = opening.replica_set(context.id).into_iter();
        let by_voters = replica_set.all(|node| context.is_voter(node))
            || !context.rules.is_enabled(Rule::OnlyVotersHoldSlots);
        if is_replicated && by_voters && base::may_install(&opening.seal_reports, context) {
            self.enter_stage(OpenStage::Installing, context);
            self.send_install_requests(context);
        } else {
            self.finish_open(false, context);
        }
    }

    pub(super) fn send_install_requests(&mut self, context: &mut Context) {
        let Role::Opening(opening) = &mut self.role else {
            return;
        };
        opening.requested_at_ms = context.now.monotonic_ms;
        let assignment = EpochAssignment {
            epoch: opening.epoch,
            replica_set: opening.replica_set(context.id),
        };
        let sealed = sealed_under_own_roster(&opening.seal_reports, context);
        let missing = sealed.filter(|node| !opening.installed_by.contains(node));
        for node in missing.collect::<Vec<_>>() {
            let assignment = assignment.clone();
            context.send(node, self.slot, SlotMessage::Install { assignment });
        }
    }

    pub(in super::super) fn on_installed(
        &mut self,
        from: NodeId,
        epoch: EpochId,
        context: &mut Context,
    ) {
        if let Some(opening) = self.opening(epoch)
            && opening.stage == OpenStage::Installing
        {
            opening.installed_by.insert(from);
            self.advance_open(context);
        }
    }

    /// Rule *open*: makes this node the owner if its promise still stands.
    pub(super) fn finish_open(&mut self, quorum_committed: bool, context: &mut Context) {
        let Role::Opening(opening) = std::mem::take(&mut self.role) else {
            return;
        };
        if self.promise != opening.epoch {
            return self.abort_open(context);
        }
        let replica_set = opening.replica_set(context.id);
        context.actions.push(Action::Opened {
            slot: self.slot,
            epoch: opening.epoch,
            replica_set: replica_set.clone(),
            quorum_committed,
            history_reset: opening.resets_history,
        });
        context.newly_opened.push(self.slot);
        self.claims.remove(&context.id);
        self.due_since_ms = None;
        if quorum_committed {
            self.failed_attempts = 0;
        } else {
            self.start_backoff(context);
        }
        let (epoch, end) = (opening.epoch, opening.base_end);
        let size = cluster_size(&opening.seal_reports, context);
        let owner_state = OwnerState::new(epoch, replica_set, quorum_committed, size, end, context);
        self.role = Role::Owner(Box::new(owner_state));
    }
}

/// Returns the cluster size. Under a provisional roster, it is the largest that any sealed node
/// reports.
fn cluster_size(reports: &BTreeMap<NodeId, SealReport>, context: &Context) -> u64 {
    let sizes = reports
        .values()
        .filter_map(|sealed| match sealed.quorum_basis {
            QuorumBasis::Provisional(cluster_size) if context.membership.agreed.is_none() => {
                Some(cluster_size)
            }
            _ => None,
        });
    sizes.fold(context.cluster_size(), u64::max)
}

/// The nodes that gave their promise under the opener's roster.
fn sealed_under_own_roster<'a>(
    reports: &'a BTreeMap<NodeId, SealReport>,
    context: &'a Context,
) -> impl Iterator<Item = NodeId> + 'a {
    let own = context.membership.roster_id();
    let is_own = move |sealed: &SealReport| {
        sealed.quorum_basis.roster_id() == own || !context.rules.is_enabled(Rule::FenceSeal)
    };
    let reports = reports.iter().filter(move |(_, sealed)| is_own(sealed));
    reports.map(|(node, _)| *node)
}

/// Whether a quorum of the voters has promised.
pub(super) fn is_quorum_sealed(reports: &BTreeMap<NodeId, SealReport>, context: &Context) -> bool {
    let voters = sealed_under_own_roster(reports, context).filter(|node| context.is_voter(*node));
    voters.count() as u64 >= quorum_size(reports, context)
}

pub(super) fn quorum_size(reports: &BTreeMap<NodeId, SealReport>, context: &Context) -> u64 {
    cluster_size(reports, context) / 2 + 1
}
