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

/// A node's role in a slot. Not persisted: a restart resets it to `None`.
#[derive(Clone, Debug, Default)]
pub(super) enum Role {
    /// No role. The node still responds when others open the slot.
    #[default]
    None,
    /// Fetching the opener's log in order to become the follower.
    CatchingUp(Box<CatchUp>),
    /// Following this epoch.
    Following(EpochId),
    /// Opening a new epoch.
    Opening(Box<OpenAttempt>),
    /// Owning the slot.
    Owner(Box<OwnerState>),
}

/// The state machine of one slot on one node.
#[derive(Clone, Debug, Default)]
pub(super) struct SlotReplica {
    pub(super) slot: SlotNo,
    /// Highest epoch that this node has promised.
    pub(super) promise: EpochId,
    /// Epoch that this node last promised during the current boot.
    pub(super) sealed_epoch: Option<EpochId>,
    /// This node's roster at the time of that promise.
    pub(super) sealed_roster: RosterId,
    /// Latest epoch assignment that this node has stored.
    pub(super) assignment: Option<EpochAssignment>,
    pub(super) log: SlotLog,
    /// Whether the log's newest entries may be missing.
    pub(super) suspect: bool,
    pub(super) role: Role,
    /// Highest epoch counter that this node has seen.
    pub(super) max_epoch_counter: u64,
    /// Each peer's current ownership claim.
    pub(super) claims: std::collections::BTreeMap<NodeId, OwnershipClaim>,
    /// Time since which this node should open the slot.
    pub(super) due_since_ms: Option<u64>,
    /// End of the backoff before the next attempt to open the slot.
    pub(super) backoff_until_ms: u64,
    /// Consecutive attempts that did not yield a quorum-committed epoch.
    pub(super) failed_attempts: u32,
    /// Backfill of older entries, if one is in progress.
    pub(super) backfill: Option<super::backfill::Backfill>,
    /// Early notifications that this node has queued as the follower.
    pub(super) pending_notifications: PendingNotifications,
    pub(super) end_seq_at_last_tick: u64,
    /// Events that were accepted here without a quorum.
    pub(super) unconfirmed: UnconfirmedEvents,
}

impl SlotReplica {
    /// Restores a replica from its stored state.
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

    /// Returns the epoch of the latest stored assignment.
    pub(super) fn assignment_epoch(&self) -> Option<EpochId> {
        self.assignment.as_ref().map(|assignment| assignment.epoch)
    }

    /// Stores an assignment from another node if it is later than this node's own.
    pub(super) fn merge_assignment(&mut self, assignment: EpochAssignment, context: &mut Context) {
        if self.assignment_epoch() < Some(assignment.epoch) {
            self.observe_epoch(assignment.epoch);
            self.assignment = Some(assignment);
            context.sync_slot(self, AfterWrite::Nothing);
        }
    }

    /// Returns the current epoch if this node owns the slot.
    pub(super) fn owned_epoch(&self) -> Option<EpochId> {
        match &self.role {
            Role::Owner(owner_state) => Some(owner_state.epoch),
            _ => None,
        }
    }

    /// Returns the epoch and id of the presumed owner: the live node with the greatest claim.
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

    /// Gives up this node's role in the slot. An owner responds `NotOwner` to all waiting requests.
    pub(super) fn close(&mut self, context: &mut Context) {
        // Entries appended in this turn are part of the log from which the next epoch starts.
        if context.rules.is_enabled(Rule::StoreAtClose) {
            self.flush_appends(context);
        }
        // Requests that were waiting for an early notification are retried.
        self.pending_notifications = PendingNotifications::default();
        if let Role::Owner(owner_state) = std::mem::take(&mut self.role) {
            context.actions.push(Action::Closed { slot: self.slot });
            owner_state.reject_waiters(self.slot, context);
        }
    }
}
