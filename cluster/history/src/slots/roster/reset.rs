//! Resets a node to a new identity when its stored promises cannot be trusted.

use super::super::context::AfterWrite;
use super::super::{Action, ClusterView, LogWrite, NodeId, Slots};
use super::{AgreedRoster, Autopilot, Proposer};

/// The reason why a node needs a new identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ResetCause {
    /// An operator has permanently removed the node.
    Forgotten,
    /// The node's data is a copy of another node's, or of an earlier state of its own.
    Cloned,
    /// The node's history was written outside the cluster that has this roster.
    OtherCluster(AgreedRoster),
}

impl Slots {
    /// Rule *reset*: switches to a new id and gives up all roles and assignments. The logs stay,
    /// but become suspect.
    ///
    /// The driver must store the resulting log changes, then the new id, then the rest, and only
    /// then let the node send. After a crash in between, the reset is simply triggered again.
    pub(crate) fn reset_identity(&mut self, id: NodeId, cause: ResetCause) {
        let context = &mut self.context;
        for replica in &mut self.replicas {
            replica.close(context);
            let mut writes = vec![LogWrite::Suspect(true)];
            if matches!(cause, ResetCause::OtherCluster(_)) {
                replica.mark_unconfirmed_after(0, &mut writes, context);
            }
            // A log that was never used stays trusted, so that it can be the base of a slot without
            // an assignment.
            if replica.log.chain.last_epoch().is_some() {
                replica.suspect = true;
                context.store(replica.slot, writes, None);
            }
            (replica.assignment, replica.sealed_epoch, replica.backfill) = (None, None, None);
            context.sync_slot(replica, AfterWrite::Nothing);
        }
        for (slot, subscriber) in std::mem::take(&mut self.subscribers) {
            let rooms = subscriber.into_rooms();
            let interrupts = rooms.map(|room| Action::InterruptFeed { slot, room });
            context.actions.extend(interrupts);
        }
        context.change_identity(id);
        let membership = &mut context.membership;
        let roster = match cause {
            ResetCause::OtherCluster(roster) => Some(roster),
            ResetCause::Forgotten | ResetCause::Cloned => membership.agreed.take(),
        };
        let counted = std::mem::take(&mut membership.voters);
        membership.set_agreed(roster);
        if membership.agreed.is_none() {
            membership.voters = counted;
        }
        context.view = ClusterView::default();
        context.recompute_placement();
        context.store_membership(None);
        (self.proposer, self.autopilot) = (Proposer::default(), Autopilot::default());
    }
}
