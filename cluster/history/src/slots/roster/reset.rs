//! Resets a node to a new identity when its stored promises cannot be trusted.

use super::super::{Action, ClusterView, NodeId, SlotProtocol};
use super::{RosterChangePlanner, RosterProposer};

/// The reason why a node needs a new identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IdentityResetCause {
    /// An operator has permanently removed the node.
    ForgottenByOperator,
    /// The node's data is a copy of another node's, or of an earlier state of its own.
    ClonedDisk,
}

impl SlotProtocol {
    /// Switches this node to a new id and gives up all roles, assignments and logs (rule *reset*).
    ///
    /// The driver must store the resulting log changes, then the new id, then the rest, and only
    /// then let the node send. After a crash in between, the reset is simply triggered again.
    pub(crate) fn reset_node_identity(&mut self, id: NodeId) {
        let context = &mut self.node_context;
        for replica in &mut self.replicas {
            replica.drop_assignment(context);
            // No other node may have them, so the cluster must confirm them or report their loss.
            replica.mark_all_events_unconfirmed(context);
            replica.discard_log(context);
        }
        for (slot, subscriber) in std::mem::take(&mut self.feed_subscribers) {
            let rooms = subscriber.into_rooms();
            let interrupts = rooms.map(|room| Action::InterruptRoomFeed { slot, room });
            context.queued_actions.extend(interrupts);
        }
        context.change_node_id(id);
        let roster = context.membership.agreed_roster.take();
        context.membership.set_agreed_roster(roster);
        context.cluster_view = ClusterView::default();
        context.recompute_slot_placement();
        context.store_membership(None);
        (self.roster_proposer, self.roster_change_planner) =
            (RosterProposer::default(), RosterChangePlanner::default());
    }
}
