//! The state of one slot on one node: its log, its promise and the node's role.

use super::context::{NodeContext, WriteContinuation};
use super::early_notify::PendingNotifications;
use super::follow::FollowerCatchUp;
use super::log::SlotLog;
use super::open::EpochOpenAttempt;
use super::owner::OwnerState;
use super::rules::Rule;
use super::unconfirmed::UnconfirmedEvents;
use super::{
    Action, EpochId, LogWrite, NodeId, OwnershipClaim, ReplicaAssignment, RosterId, SlotNo,
    StoredLog, StoredSlot,
};

/// A node's role in a slot. Not persisted: a restart resets it to `None`.
#[derive(Clone, Debug, Default)]
pub(super) enum ReplicaRole {
    /// No role. The node still responds when others open the slot.
    #[default]
    None,
    /// Fetching the opener's log in order to become the follower.
    CatchingUp(Box<FollowerCatchUp>),
    /// Following this epoch.
    Following(EpochId),
    /// Opening a new epoch.
    OpeningEpoch(Box<EpochOpenAttempt>),
    /// Owning the slot.
    Owner(Box<OwnerState>),
}

/// The state machine of one slot on one node.
#[derive(Clone, Debug, Default)]
pub(super) struct SlotReplica {
    pub(super) slot: SlotNo,
    /// Highest epoch that this node has promised.
    pub(super) promised_epoch: EpochId,
    /// Epoch that this node last promised during the current boot.
    pub(super) epoch_promised_this_boot: Option<EpochId>,
    /// The roster that this node had when it last promised an epoch.
    pub(super) roster_id_at_last_promise: RosterId,
    /// Latest epoch assignment that this node has stored.
    pub(super) replica_assignment: Option<ReplicaAssignment>,
    pub(super) log: SlotLog,
    /// The log's last epoch at this node's start, if that followed an absence.
    pub(super) epoch_before_absence: Option<EpochId>,
    pub(super) role: ReplicaRole,
    /// Highest epoch counter that this node has seen.
    pub(super) max_epoch_counter: u64,
    /// Each peer's current ownership claim.
    pub(super) peer_ownership_claims: std::collections::BTreeMap<NodeId, OwnershipClaim>,
    /// Time since which this node has been due to open a new epoch of the slot.
    pub(super) new_epoch_due_since_ms: Option<u64>,
    /// End of the backoff before the next attempt to open the slot.
    pub(super) open_backoff_until_ms: u64,
    /// Consecutive attempts that did not yield a quorum-committed epoch.
    pub(super) failed_open_attempts: u32,
    /// Backfill of older entries, if one is in progress.
    pub(super) backfill: Option<super::backfill::Backfill>,
    /// Backfill sources that seem dead or missed the failover. Readers do not wait for them.
    pub(super) absent_backfill_sources: std::collections::BTreeSet<NodeId>,
    pub(super) next_backfill_probe_ms: u64,
    /// Early notifications that this node has queued as the follower.
    pub(super) pending_notifications: PendingNotifications,
    /// Position of the latest applied notification. The owner may not know that it is committed, even
    /// after this node has given up its role.
    pub(super) early_notified_position: Option<super::Position>,
    pub(super) end_seq_at_last_tick: u64,
    /// Events that were accepted here without a quorum.
    pub(super) unconfirmed_events: UnconfirmedEvents,
    pub(super) deletions: super::deletion::Deletions,
}

impl SlotReplica {
    /// Restores a replica from its stored state.
    pub(super) fn load(
        slot: SlotNo,
        mut stored: StoredSlot,
        unclean: bool,
        context: &mut NodeContext,
    ) -> Self {
        let is_suspect =
            stored.log.may_have_lost_entries || (unclean && stored.log != StoredLog::default());
        let unconfirmed_events =
            UnconfirmedEvents::load(std::mem::take(&mut stored.log.unconfirmed_event_seqs));
        let mut log = SlotLog::load(
            stored.log,
            context.settings.room_limits.clone(),
            context.payload_pool.clone(),
        );
        context.store_log_writes(slot, log.remove_stored_record_changes(), None);
        let epochs = log.epoch_chain.0.iter().map(|(epoch, _)| epoch.counter);
        let epochs = epochs.chain(
            stored
                .replica_assignment
                .as_ref()
                .map(|assignment| assignment.epoch.counter),
        );
        let mut replica = Self {
            slot,
            max_epoch_counter: epochs.max().unwrap_or(0).max(stored.promised_epoch.counter),
            promised_epoch: stored.promised_epoch,
            replica_assignment: stored.replica_assignment,
            log,
            unconfirmed_events,
            ..Self::default()
        };
        if is_suspect {
            replica.discard_log(context);
        }
        replica
    }

    /// Empties a log that cannot be trusted (rule *discard*). If the node gets the slot again, it
    /// fetches the whole log from the other replica.
    pub(super) fn discard_log(&mut self, context: &mut NodeContext) {
        let mut writes = vec![LogWrite::SetMayHaveLostEntries(false)];
        self.log.reset_history(self.log.end_seq, &mut writes);
        self.cancel_backfill();
        context.store_log_writes(self.slot, writes, None);
    }

    /// Returns whether this node's log contains the epoch of its latest assignment.
    pub(super) fn has_assigned_log(&self) -> bool {
        self.assignment_epoch()
            .is_some_and(|epoch| self.log.epoch_chain.contains_epoch(epoch))
    }

    pub(super) fn raise_max_epoch_counter(&mut self, epoch: EpochId) {
        self.max_epoch_counter = self.max_epoch_counter.max(epoch.counter);
    }

    /// Returns the epoch of the latest stored assignment.
    pub(super) fn assignment_epoch(&self) -> Option<EpochId> {
        self.replica_assignment
            .as_ref()
            .map(|assignment| assignment.epoch)
    }

    /// Stores an assignment from another node if it is later than this node's own.
    pub(super) fn store_assignment_if_newer(
        &mut self,
        assignment: ReplicaAssignment,
        context: &mut NodeContext,
    ) {
        if self.assignment_epoch() < Some(assignment.epoch) {
            if self.owned_epoch().is_some_and(|own| own < assignment.epoch) {
                self.give_up_role(context);
            }
            self.raise_max_epoch_counter(assignment.epoch);
            self.replica_assignment = Some(assignment);
            context.fsync_slot_promise(self, WriteContinuation::Nothing);
        }
    }

    /// Gives up this node's role and forgets its assignment.
    pub(super) fn drop_assignment(&mut self, context: &mut NodeContext) {
        self.give_up_role(context);
        (self.replica_assignment, self.epoch_promised_this_boot) = (None, None);
        context.fsync_slot_promise(self, WriteContinuation::Nothing);
    }

    /// Returns the current epoch if this node owns the slot.
    pub(super) fn owned_epoch(&self) -> Option<EpochId> {
        match &self.role {
            ReplicaRole::Owner(owner_state) => Some(owner_state.epoch),
            _ => None,
        }
    }

    /// Returns the epoch and id of the presumed owner: the live node with the greatest claim.
    pub(super) fn presumed_owner(&self, context: &NodeContext) -> Option<(EpochId, NodeId)> {
        self.live_claims(context)
            .max()
            .map(|(claim, node)| (claim.epoch, node))
    }

    /// Returns the claims of all live nodes, including this one.
    pub(super) fn live_claims(
        &self,
        context: &NodeContext,
    ) -> impl Iterator<Item = (OwnershipClaim, NodeId)> {
        let own = match &self.role {
            ReplicaRole::Owner(owner_state) => {
                let (quorum_committed, epoch) =
                    (owner_state.was_opened_with_quorum, owner_state.epoch);
                Some((
                    OwnershipClaim {
                        quorum_committed,
                        epoch,
                    },
                    context.node_id,
                ))
            }
            _ => None,
        };
        let others = self
            .peer_ownership_claims
            .iter()
            .filter(|(node, _)| context.is_node_alive(**node));
        others.map(|(node, claim)| (*claim, *node)).chain(own)
    }

    /// Gives up this node's role in the slot. An owner responds `NotOwner` to all waiting requests.
    pub(super) fn give_up_role(&mut self, context: &mut NodeContext) {
        // Entries appended in this turn are part of the log from which the next epoch starts.
        if context
            .enabled_rules
            .is_enabled(Rule::StoreAppendsBeforeClose)
        {
            self.flush_appends(context);
        }
        // Requests that were waiting for an early notification are retried.
        self.pending_notifications = PendingNotifications::default();
        if let ReplicaRole::Owner(mut owner_state) = std::mem::take(&mut self.role) {
            owner_state
                .subscriber_feeds
                .send_final_positions(self.slot, context);
            context
                .queued_actions
                .push(Action::SlotClosed { slot: self.slot });
            owner_state.reject_waiters(self.slot, context);
            let mut writes = Vec::new();
            self.trim_deleted_events(&mut writes);
            context.store_log_writes(self.slot, writes, None);
        }
    }
}
