//! OPEN, the side of those that are sealed, serve the base, and note who holds the slot.

use super::chunk::ChunkBudget;
use super::context::{AfterWrite, Context};
use super::log::SnapshotCursor;
use super::replica::{Role, SlotReplica};
use super::rules::Rule;
use super::{EpochAssignment, EpochChain, EpochId, NodeId, QuorumBasis, SealReport, SlotMessage};

impl SlotReplica {
    /// Rule *seal*: promises to follow no lower epoch, and says what it has.
    pub(super) fn on_seal(&mut self, from: NodeId, epoch: EpochId, context: &mut Context) {
        self.observe_epoch(epoch);
        // A promise of an earlier boot only serves to refuse: this node may have followed that
        // epoch and lost what it copied.
        let invalidated = epoch == self.promise && self.sealed_epoch != Some(epoch);
        let invalidated = invalidated && context.rules.is_enabled(Rule::RestartInvalidatesPromise);
        // A reign that came with a change of the roster may be later than the promise.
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
            // Asked again, late: it has gone on from there.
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

    /// Answers when the promise and the record are on the disk.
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
            // Nobody: what was meant for the asker has gone already.
            AfterWrite::OwnerFlushed(self.slot, EpochId::default(), 0)
        };
        context.sync_slot(self, after_write);
    }

    /// Rule *fetch*: the base is served only while no other epoch is being opened; the follower,
    /// while it is waited for.
    pub(super) fn on_fetch(
        &mut self,
        from: NodeId,
        epoch: EpochId,
        chain: &EpochChain,
        end: u64,
        cursor: Option<SnapshotCursor>,
        context: &mut Context,
    ) {
        // One that became suspect after it answered is not what was chosen. Nor is one that has
        // restarted: it may be the opener, without what it was opening on.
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

    /// Rule *install*: notes who holds the slot.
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
        // Rule *fence*: the next change of the roster may have read this node's reigns already.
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
