//! Failover, on the side of the nodes that respond to an opener: they promise its epoch, serve the
//! base log and store the assignment.

use super::chunk::ChunkBudget;
use super::context::{NodeContext, WriteContinuation};
use super::log::SnapshotCursor;
use super::replica::{ReplicaRole, SlotReplica};
use super::rules::Rule;
use super::{
    EpochChain, EpochId, NodeId, QuorumBasis, ReplicaAssignment, SealedLogReport, SlotMessage,
};

impl SlotReplica {
    /// Handles a request to promise `epoch` (rule *seal*): promises to follow no lower epoch, and
    /// reports the state of this node's log.
    pub(super) fn on_seal_log_request(
        &mut self,
        from: NodeId,
        epoch: EpochId,
        context: &mut NodeContext,
    ) {
        self.raise_max_epoch_counter(epoch);
        // A promise from an earlier boot is used only to reject: this node may have followed that
        // epoch and lost its entries.
        let invalidated =
            epoch == self.promised_epoch && self.epoch_promised_this_boot != Some(epoch);
        let invalidated = invalidated
            && context
                .enabled_rules
                .is_enabled(Rule::RestartInvalidatesPromise);
        // An assignment that came with a roster change may be later than the promise.
        let promised_epoch = self
            .promised_epoch
            .max(self.assignment_epoch().unwrap_or_default());
        if invalidated
            || (epoch < promised_epoch && context.enabled_rules.is_enabled(Rule::RejectLowerEpoch))
        {
            return context.send_message(
                from,
                self.slot,
                SlotMessage::EpochRejected {
                    epoch,
                    promised_epoch,
                },
            );
        }
        let own =
            matches!(&self.role, ReplicaRole::OpeningEpoch(opening) if opening.epoch == epoch);
        let roster = context.membership.roster_id();
        if self.epoch_promised_this_boot.replace(epoch) != Some(epoch) {
            self.roster_id_at_last_promise = roster;
        }
        if self.promised_epoch != epoch {
            self.promised_epoch = epoch;
            if !own
                && context
                    .enabled_rules
                    .is_enabled(Rule::NewPromiseClosesOldEpoch)
            {
                self.give_up_role(context);
            }
        } else if !matches!(self.role, ReplicaRole::None) && !own {
            // A late duplicate: this node already has a role in that epoch.
            return;
        }
        let log_report = SealedLogReport {
            assignment: self.replica_assignment.clone(),
            epoch_chain: self.log.epoch_chain.clone(),
            end_seq: self.log.end_seq,
            complete_above_seq: self.log.complete_above_seq,
            may_be_rolled_back: self.may_be_rolled_back(),
            quorum_basis: match roster.is_agreed() {
                true => QuorumBasis::Agreed(roster),
                false => QuorumBasis::Provisional(context.cluster_size()),
            },
        };
        let message = SlotMessage::SealLogAck { epoch, log_report };
        self.reply_after_fsync(Rule::FsyncPromiseBeforeReply, from, message, context);
    }

    /// Sends a reply once the promise and the assignment are fsynced.
    fn reply_after_fsync(
        &mut self,
        rule: Rule,
        to: NodeId,
        message: SlotMessage,
        context: &mut NodeContext,
    ) {
        let after_write = if context.enabled_rules.is_enabled(rule) {
            context.send_after_write(to, self.slot, message)
        } else {
            context.send_message(to, self.slot, message.clone());
            // A no-op continuation, since the reply was already sent.
            WriteContinuation::OwnerLogFlushed(self.slot, EpochId::default(), 0)
        };
        context.fsync_slot_promise(self, after_write);
    }

    /// Serves one chunk of this node's log (rule *fetch*). The node that opens `epoch` is served
    /// only while that epoch is the latest promised here, and its follower only while the opener
    /// waits for it.
    pub(super) fn on_fetch_log_request(
        &mut self,
        from: NodeId,
        epoch: EpochId,
        chain: &EpochChain,
        end: u64,
        cursor: Option<SnapshotCursor>,
        context: &mut NodeContext,
    ) {
        // The log of a restarted node is not the one that was chosen: the node may have discarded
        // it, or may be the opener and have lost its base.
        let invalidated = self.epoch_promised_this_boot != Some(epoch)
            && context
                .enabled_rules
                .is_enabled(Rule::RestartInvalidatesPromise);
        let changed = self.promised_epoch == epoch && invalidated;
        let promised = self.promised_epoch == epoch
            || !context
                .enabled_rules
                .is_enabled(Rule::ServeLogOnlyToPromisedEpoch);
        if changed || !promised || !self.may_serve_log_fetch(from, epoch, &cursor, context) {
            let promised_epoch = self.promised_epoch;
            return context.send_message(
                from,
                self.slot,
                SlotMessage::EpochRejected {
                    epoch,
                    promised_epoch,
                },
            );
        }
        let budget = ChunkBudget::new(&context.settings);
        let (snapshot, next_cursor) = self.log.snapshot_chunk(chain, end, cursor.clone(), budget);
        let message = SlotMessage::FetchLogResponse {
            epoch,
            requested_cursor: cursor,
            snapshot: Box::new(snapshot),
            next_cursor,
        };
        context.send_message(from, self.slot, message);
    }

    /// Stores an epoch's assignment and acknowledges it after the fsync (rule *install*).
    pub(super) fn on_store_assignment(
        &mut self,
        from: NodeId,
        assignment: ReplicaAssignment,
        context: &mut NodeContext,
    ) {
        let epoch = assignment.epoch;
        let is_unpromised = self.promised_epoch != epoch
            && context
                .enabled_rules
                .is_enabled(Rule::AssignOnlyInPromisedEpoch);
        // Rule *fence*: the next roster change may have read this node's assignments already.
        let is_fenced = self.roster_id_at_last_promise != context.membership.roster_id()
            && context
                .enabled_rules
                .is_enabled(Rule::RejectStaleRosterAssignment);
        // The opener would take silence for a slow disk.
        if is_unpromised
            || is_fenced
            || (self.promised_epoch == epoch && self.assignment_epoch() > Some(epoch))
        {
            let promised_epoch = self.promised_epoch;
            return context.send_message(
                from,
                self.slot,
                SlotMessage::EpochRejected {
                    epoch,
                    promised_epoch,
                },
            );
        }
        self.replica_assignment = Some(assignment);
        let message = SlotMessage::StoreAssignmentAck { epoch };
        self.reply_after_fsync(Rule::FsyncAssignmentBeforeReply, from, message, context);
    }
}
