//! Failover, on the side of the nodes that respond to an opener: they promise its epoch, serve the
//! base log and store the assignment.

use super::chunk::ChunkBudget;
use super::context::{AfterWrite, Context};
use super::log::SnapshotCursor;
use super::replica::{Role, SlotReplica};
use super::rules::Rule;
use super::{EpochAssignment, EpochChain, EpochId, NodeId, QuorumBasis, SealReport, SlotMessage};

impl SlotReplica {
    /// Rule *seal*: promises to follow no lower epoch, and reports the state of this node's log.
    pub(super) fn on_seal(&mut self, from: NodeId, epoch: EpochId, context: &mut Context) {
        self.observe_epoch(epoch);
        // A promise from an earlier boot is used only to reject: this node may have followed that
        // epoch and lost its entries.
        let invalidated = epoch == self.promise && self.sealed_epoch != Some(epoch);
        let invalidated = invalidated && context.rules.is_enabled(Rule::RestartInvalidatesPromise);
        // An assignment that came with a roster change may be later than the promise.
        let promise = self
            .promise
            .max(self.assignment_epoch().unwrap_or_default());
        if invalidated || (epoch < promise && context.rules.is_enabled(Rule::RejectLowerEpoch)) {
            return context.send(
                from,
                self.slot,
                SlotMessage::EpochRejected { epoch, promise },
            );
        }
        let own = matches!(&self.role, Role::Opening(opening) if opening.epoch == epoch);
        let roster = context.membership.roster_id();
        if self.sealed_epoch.replace(epoch) != Some(epoch) {
            self.sealed_roster = roster;
        }
        if self.promise != epoch {
            self.promise = epoch;
            if !own && context.rules.is_enabled(Rule::SealClosesEpoch) {
                self.close(context);
            }
        } else if !matches!(self.role, Role::None) && !own {
            // A late duplicate: this node already has a role in that epoch.
            return;
        }
        let report = SealReport {
            assignment: self.assignment.clone(),
            chain: self.log.chain.clone(),
            end_seq: self.log.end_seq,
            complete_above: self.log.complete_above,
            suspect: self.suspect,
            quorum_basis: match roster.is_agreed() {
                true => QuorumBasis::Agreed(roster),
                false => QuorumBasis::Provisional(context.cluster_size()),
            },
        };
        let message = SlotMessage::Sealed { epoch, report };
        self.reply_after_sync(Rule::SyncPromise, from, message, context);
    }

    /// Sends a reply once the promise and the assignment are fsynced.
    fn reply_after_sync(
        &mut self,
        rule: Rule,
        to: NodeId,
        message: SlotMessage,
        context: &mut Context,
    ) {
        let after_write = if context.rules.is_enabled(rule) {
            context.send_after_write(to, self.slot, message)
        } else {
            context.send(to, self.slot, message.clone());
            // A no-op continuation, since the reply was already sent.
            AfterWrite::OwnerFlushed(self.slot, EpochId::default(), 0)
        };
        context.sync_slot(self, after_write);
    }

    /// Rule *fetch*: serves a chunk of the log. The base is served only while no other epoch is
    /// being opened, and the follower only while the opener waits for it.
    pub(super) fn on_fetch(
        &mut self,
        from: NodeId,
        epoch: EpochId,
        chain: &EpochChain,
        end: u64,
        cursor: Option<SnapshotCursor>,
        context: &mut Context,
    ) {
        // A log that became suspect after the promise is not the one that was chosen. Nor is that
        // of a restarted node, which may be the opener and have lost its base.
        let invalidated = self.sealed_epoch != Some(epoch)
            && context.rules.is_enabled(Rule::RestartInvalidatesPromise);
        let suspect = self.suspect && context.rules.is_enabled(Rule::ExcludeSuspectBase);
        let changed = suspect || (self.promise == epoch && invalidated);
        let promised = self.promise == epoch || !context.rules.is_enabled(Rule::FetchWhilePromised);
        if changed || !promised || !self.may_serve_fetch(from, epoch, &cursor, context) {
            let promise = self.promise;
            return context.send(
                from,
                self.slot,
                SlotMessage::EpochRejected { epoch, promise },
            );
        }
        let budget = ChunkBudget::new(&context.settings);
        let (snapshot, next) = self.log.snapshot_chunk(chain, end, cursor.clone(), budget);
        let message = SlotMessage::Fetched {
            epoch,
            requested: cursor,
            snapshot,
            next,
        };
        context.send(from, self.slot, message);
    }

    /// Rule *install*: stores an epoch's assignment.
    pub(super) fn on_install(
        &mut self,
        from: NodeId,
        assignment: EpochAssignment,
        context: &mut Context,
    ) {
        let epoch = assignment.epoch;
        if self.promise != epoch && context.rules.is_enabled(Rule::InstallWhilePromised) {
            return;
        }
        // Rule *fence*: the next roster change may have read this node's assignments already.
        let is_fenced = self.sealed_roster != context.membership.roster_id()
            && context.rules.is_enabled(Rule::FenceInstall);
        if is_fenced || (self.promise == epoch && self.assignment_epoch() > Some(epoch)) {
            let promise = self.promise;
            return context.send(
                from,
                self.slot,
                SlotMessage::EpochRejected { epoch, promise },
            );
        }
        self.assignment = Some(assignment);
        let message = SlotMessage::Installed { epoch };
        self.reply_after_sync(Rule::SyncAssignment, from, message, context);
    }
}
