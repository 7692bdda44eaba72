//! Starting over under a new identity, when a node's stored promises cannot be trusted.

use super::super::context::Then;
use super::super::{Action, NodeId, Slots, View, Write};
use super::{AgreedRoster, Autopilot, Proposer};

/// The reason why a node needs a new identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ResetCause {
    /// An operator has declared it gone for good.
    Forgotten,
    /// Its data is a copy of another node's, or of an earlier state of its own.
    Cloned,
    /// Its history was made without the cluster that has this roster.
    OtherCluster(AgreedRoster),
}

impl Slots {
    /// Rule *reset*: becomes a node that holds nothing. Its logs stay, but are suspect.
    ///
    /// The edge must store the resulting changes of the logs, then the new id, then the rest, and
    /// only then let the node speak. After a crash in between, the reset is simply due again.
    pub(crate) fn reset(&mut self, id: NodeId, cause: ResetCause) {
        let context = &mut self.context;
        for machine in &mut self.machines {
            machine.close(context);
            let mut writes = vec![Write::Suspect(true)];
            if matches!(cause, ResetCause::OtherCluster(_)) {
                machine.mark_unconfirmed_after(0, &mut writes, context);
            }
            // Without any reign to compare it with, a log that was never used can still be a base.
            if machine.log.chain.last().is_some() {
                machine.suspect = true;
                context.store(machine.slot, writes, None);
            }
            (machine.record, machine.sealed, machine.fill) = (None, None, None);
            context.sync_slot(machine, Then::Nothing);
        }
        for (slot, listening) in std::mem::take(&mut self.listening) {
            let rooms = listening.into_rooms();
            let cuts = rooms.map(|room| Action::Cut { slot, room });
            context.actions.extend(cuts);
        }
        context.change_identity(id);
        let membership = &mut context.membership;
        let roster = match cause {
            ResetCause::OtherCluster(roster) => Some(roster),
            ResetCause::Forgotten | ResetCause::Cloned => membership.agreed.take(),
        };
        let counted = std::mem::take(&mut membership.counted);
        membership.set_agreed(roster);
        if membership.agreed.is_none() {
            membership.counted = counted;
        }
        context.view = View::default();
        context.count();
        context.store_membership(None);
        (self.proposer, self.autopilot) = (Proposer::default(), Autopilot::default());
    }
}
