//! Resets a node to a new identity when its stored promises cannot be trusted.

use super::super::{Action, ClusterView, NodeId, SlotProtocol};
use super::{AgreedRoster, RosterChangePlanner, RosterProposer};

/// The reason why a node needs a new identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum IdentityResetCause {
    /// An operator has permanently removed the node.
    ForgottenByOperator,
    /// The node's data is a copy of another node's, or of an earlier state of its own.
    ClonedDisk,
    /// The node's history was written outside the cluster that has this roster.
    JoinedOtherCluster(AgreedRoster),
}

impl SlotProtocol {
    /// Switches this node to a new id and gives up all roles, assignments and logs (rule *reset*).
    ///
    /// The driver must store the resulting log changes, then the new id, then the rest, and only
    /// then let the node send. After a crash in between, the reset is simply triggered again.
    pub(crate) fn reset_node_identity(&mut self, id: NodeId, cause: IdentityResetCause) {
        let context = &mut self.node_context;
        for replica in &mut self.replicas {
            replica.drop_assignment(context);
            if matches!(cause, IdentityResetCause::JoinedOtherCluster(_)) {
                replica.mark_all_events_unconfirmed(context);
            }
            replica.discard_log(context);
        }
        for (slot, subscriber) in std::mem::take(&mut self.feed_subscribers) {
            let rooms = subscriber.into_rooms();
            let interrupts = rooms.map(|room| Action::InterruptRoomFeed { slot, room });
            context.queued_actions.extend(interrupts);
        }
        context.change_node_id(id);
        let membership = &mut context.membership;
        let roster = match cause {
            IdentityResetCause::JoinedOtherCluster(roster) => Some(roster),
            IdentityResetCause::ForgottenByOperator | IdentityResetCause::ClonedDisk => {
                membership.agreed_roster.take()
            }
        };
        let counted = std::mem::take(&mut membership.voters);
        membership.set_agreed_roster(roster);
        if membership.agreed_roster.is_none() {
            membership.voters = counted;
        }
        context.cluster_view = ClusterView::default();
        context.recompute_slot_placement();
        context.store_membership(None);
        (self.roster_proposer, self.roster_change_planner) =
            (RosterProposer::default(), RosterChangePlanner::default());
    }
}
