//! The state of one slot on one node: its log, its promise and the node's role.

use super::context::{AfterWrite, Context};
use super::early_notify::PendingNotifications;
use super::follow::CatchUp;
use super::log::SlotLog;
use super::open::OpenAttempt;
use super::owner::OwnerState;
use super::rules::Rule;
use super::unconfirmed::UnconfirmedEvents;
use super::{
    Action, EpochAssignment, EpochId, NodeId, OwnershipClaim, RosterId, SlotNo, SlotSettings,
    StoredLog, StoredSlot,
};

/// What a node is for a slot. A restart voids it.
#[derive(Clone, Debug, Default)]
pub(super) enum Role {
    /// Nothing, or it answers for an epoch that others open.
    #[default]
    None,
    /// It fetches what it lacks to follow an epoch.
    CatchingUp(Box<CatchUp>),
    /// The follower of an epoch.
    Following(EpochId),
    /// It is opening an epoch.
    Opening(Box<OpenAttempt>),
    /// It owns the slot.
    Owner(Box<OwnerState>),
}

/// One slot on one node.
#[derive(Clone, Debug, Default)]
pub(super) struct SlotReplica {
    pub(super) slot: SlotNo,
    /// The highest epoch sealed for.
    pub(super) promise: EpochId,
    /// The epoch that it was sealed for last in this boot.
    pub(super) sealed_epoch: Option<EpochId>,
    /// The roster that this node had then.
    pub(super) sealed_roster: RosterId,
    /// Who held the slot at the last epoch that a quorum knows.
    pub(super) assignment: Option<EpochAssignment>,
    pub(super) log: SlotLog,
    /// The newest part of the log may be missing.
    pub(super) suspect: bool,
    pub(super) role: Role,
    /// The highest counter of any epoch heard of.
    pub(super) max_epoch_counter: u64,
    /// What each node says it owns the slot since.
    pub(super) claims: std::collections::BTreeMap<NodeId, OwnershipClaim>,
    /// Since when it is for this node to open the slot.
    pub(super) due_since_ms: Option<u64>,
    /// Not to try again before.
    pub(super) backoff_until_ms: u64,
    /// Attempts in a row that came to nothing more than before.
    pub(super) failed_attempts: u32,
    /// What is missing of the log, and from whom to get it.
    pub(super) backfill: Option<super::backfill::Backfill>,
    /// What was said ahead to the follower.
    pub(super) pending_notifications: PendingNotifications,
    /// Where the log ended at the last tick.
    pub(super) end_seq_at_last_tick: u64,
    /// Events that were accepted here without a quorum.
    pub(super) unconfirmed: UnconfirmedEvents,
}

impl SlotReplica {
    /// A slot as it was stored.
    pub(super) fn load(
        slot: SlotNo,
        mut stored: StoredSlot,
        unclean: bool,
        settings: &SlotSettings,
    ) -> Self {
        let is_used = stored.promise != EpochId::default() || stored.log != StoredLog::default();
        let suspect = stored.log.suspect || (unclean && is_used);
        let (id_ttl_ms, room_limits) = (settings.limits.id_ttl_ms, settings.room_limits.clone());
        let unconfirmed = UnconfirmedEvents::load(std::mem::take(&mut stored.log.unconfirmed));
        let log = SlotLog::load(stored.log, id_ttl_ms, room_limits);
        let epochs = log.chain.0.iter().map(|(epoch, _)| epoch.counter);
        let epochs = epochs.chain(
            stored
                .assignment
                .as_ref()
                .map(|assignment| assignment.epoch.counter),
        );
        Self {
            slot,
            max_epoch_counter: epochs.max().unwrap_or(0).max(stored.promise.counter),
            promise: stored.promise,
            assignment: stored.assignment,
            log,
            suspect,
            unconfirmed,
            ..Self::default()
        }
    }

    pub(super) fn observe_epoch(&mut self, epoch: EpochId) {
        self.max_epoch_counter = self.max_epoch_counter.max(epoch.counter);
    }

    /// The epoch of the latest reign that this node has stored.
    pub(super) fn assignment_epoch(&self) -> Option<EpochId> {
        self.assignment.as_ref().map(|assignment| assignment.epoch)
    }

    /// Stores a reign that another node has, if it is later than this node's own.
    pub(super) fn merge_assignment(&mut self, assignment: EpochAssignment, context: &mut Context) {
        if self.assignment_epoch() < Some(assignment.epoch) {
            self.observe_epoch(assignment.epoch);
            self.assignment = Some(assignment);
            context.sync_slot(self, AfterWrite::Nothing);
        }
    }

    /// The epoch that this node owns the slot in.
    pub(super) fn owned_epoch(&self) -> Option<EpochId> {
        match &self.role {
            Role::Owner(owner_state) => Some(owner_state.epoch),
            _ => None,
        }
    }

    /// Whoever is taken for the owner, with its epoch.
    pub(super) fn owner(&self, context: &Context) -> Option<(EpochId, NodeId)> {
        let own = match &self.role {
            Role::Owner(owner_state) => {
                let (quorum_committed, epoch) = (owner_state.claims_quorum, owner_state.epoch);
                Some((
                    OwnershipClaim {
                        quorum_committed,
                        epoch,
                    },
                    context.id,
                ))
            }
            _ => None,
        };
        let others = self
            .claims
            .iter()
            .filter(|(node, _)| context.is_alive(**node));
        let claims = others.map(|(node, claim)| (*claim, *node)).chain(own);
        claims.max().map(|(claim, node)| (claim.epoch, node))
    }

    /// Gives up whatever it is for the slot. All that waited is told.
    pub(super) fn close(&mut self, context: &mut Context) {
        // What was added this turn is part of the log that the next epoch begins on.
        if context.rules.is_enabled(Rule::StoreAtClose) {
            self.flush_appends(context);
        }
        // Whoever waits for what was said ahead asks again.
        self.pending_notifications = PendingNotifications::default();
        if let Role::Owner(owner_state) = std::mem::take(&mut self.role) {
            context.actions.push(Action::Closed { slot: self.slot });
            owner_state.reject_waiters(self.slot, context);
        }
    }
}
