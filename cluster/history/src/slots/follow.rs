//! The follower's side of an epoch: catching up with the opener, then storing the owner's entries.

use super::context::{NodeContext, WriteContinuation};
use super::fetch::{FetchProgress, FetchedChunk, LogFetch};
use super::log::LogSnapshot;
use super::replica::{ReplicaRole, SlotReplica};
use super::rows::NumberedRow;
use super::rules::Rule;
use super::{EpochId, LogWrite, NodeId, SlotMessage};

/// Time without a chunk from the opener after which a catch-up is abandoned.
const CATCH_UP_TIMEOUT_MS: u64 = 3000;

/// State of a node that is fetching the opener's log in order to become the follower.
#[derive(Clone, Debug)]
pub(super) struct FollowerCatchUp {
    fetch: LogFetch,
    /// Nodes that may have older entries that the opener lacks.
    backfill_sources: Vec<NodeId>,
}

impl SlotReplica {
    /// Handles a request from the node that opens `epoch` to become its follower, by starting to
    /// fetch that node's log (rule *follow*).
    pub(super) fn on_follow_request(
        &mut self,
        from: NodeId,
        epoch: EpochId,
        backfill_sources: Vec<NodeId>,
        context: &mut NodeContext,
    ) {
        if matches!(self.role, ReplicaRole::Following(own) if own == epoch) {
            // A retry: the first reply may have been lost, and entries may have arrived since.
            let after_write =
                context.send_after_write(from, self.slot, SlotMessage::FollowAck { epoch });
            return context.store_log_writes(self.slot, Vec::new(), Some(after_write));
        }
        if matches!(&self.role, ReplicaRole::CatchingUp(catch_up) if catch_up.fetch.epoch() == epoch)
        {
            return;
        }
        let promised = self.promised_epoch == epoch
            || !context
                .enabled_rules
                .is_enabled(Rule::FollowOnlyPromisedEpoch);
        let invalidated = self.epoch_promised_this_boot != Some(epoch)
            && context
                .enabled_rules
                .is_enabled(Rule::RestartInvalidatesPromise);
        if !promised || (invalidated && self.promised_epoch == epoch) {
            return;
        }
        if self.log.epoch_chain.contains_epoch(epoch) {
            // A late duplicate: the log already has this epoch.
            return;
        }
        let fetch = LogFetch::start(self.slot, epoch, from, &self.log, context);
        self.role = ReplicaRole::CatchingUp(Box::new(FollowerCatchUp {
            fetch,
            backfill_sources,
        }));
    }

    /// Handles a chunk of the opener's log.
    pub(super) fn on_catch_up_chunk(
        &mut self,
        from: NodeId,
        epoch: EpochId,
        chunk: FetchedChunk,
        context: &mut NodeContext,
    ) {
        let catch_up = match &mut self.role {
            ReplicaRole::CatchingUp(catch_up) if catch_up.fetch.epoch() == epoch => catch_up,
            _ => return,
        };
        let progress = catch_up
            .fetch
            .on_chunk(self.slot, from, chunk, &self.log, context);
        match progress {
            FetchProgress::DuplicateChunk | FetchProgress::Partial => {}
            FetchProgress::SourceLogChanged => self.role = ReplicaRole::None,
            FetchProgress::Complete(snapshot) => {
                let sources = std::mem::take(&mut catch_up.backfill_sources);
                self.become_follower(from, epoch, snapshot, sources, context);
            }
        }
    }

    /// Replaces the log with another node's, and returns the changes to store.
    pub(super) fn adopt_snapshot(
        &mut self,
        mut snapshot: LogSnapshot,
        context: &NodeContext,
    ) -> Vec<LogWrite> {
        let (rules, mut writes) = (context.enabled_rules, Vec::new());
        if !rules.is_enabled(Rule::TransferRecoveryRecords) {
            snapshot.recovery_records = self.log.recovery_records.iter().collect();
        }
        let truncates = rules.is_enabled(Rule::TruncateDivergentEntries);
        self.log
            .replace_with_snapshot(snapshot, &mut writes, truncates);
        if rules.is_enabled(Rule::DeleteFromCopiedLog) {
            self.deletions.recheck_all();
        }
        self.trim_deleted_events(&mut writes);
        writes
    }

    /// Adopts the opener's log, and confirms the follower role once that is stored.
    fn become_follower(
        &mut self,
        owner: NodeId,
        epoch: EpochId,
        snapshot: LogSnapshot,
        sources: Vec<NodeId>,
        context: &mut NodeContext,
    ) {
        let writes = self.adopt_snapshot(snapshot, context);
        self.role = ReplicaRole::Following(epoch);
        self.restart_backfill(sources, context);
        let after_write =
            context.send_after_write(owner, self.slot, SlotMessage::FollowAck { epoch });
        context.store_log_writes(self.slot, writes, Some(after_write));
    }

    /// Abandons the catch-up for an epoch whose opener no longer serves it.
    pub(super) fn abort_catch_up(&mut self, epoch: EpochId) {
        if matches!(&self.role, ReplicaRole::CatchingUp(catch_up) if catch_up.fetch.epoch() == epoch)
        {
            self.role = ReplicaRole::None;
        }
    }

    /// Resends an unanswered fetch, or abandons the catch-up after `CATCH_UP_TIMEOUT_MS`.
    pub(super) fn retry_catch_up(&mut self, context: &mut NodeContext) {
        let ReplicaRole::CatchingUp(catch_up) = &mut self.role else {
            return;
        };
        if catch_up.fetch.has_timed_out(CATCH_UP_TIMEOUT_MS, context) {
            self.role = ReplicaRole::None;
        } else {
            catch_up.fetch.resend_if_due(self.slot, &self.log, context);
        }
    }

    /// Appends the owner's entries, and acknowledges them once they are flushed.
    pub(super) fn on_replicate_entries(
        &mut self,
        from: NodeId,
        epoch: EpochId,
        prev: u64,
        entries: Vec<NumberedRow>,
        context: &mut NodeContext,
    ) {
        let follows = matches!(self.role, ReplicaRole::Following(own) if own == epoch);
        let strict = context
            .enabled_rules
            .is_enabled(Rule::ReplicateOnlyFollowedEpoch);
        let loose = !strict && self.log.epoch_chain.last_epoch() == Some(epoch);
        if (self.promised_epoch != epoch || !follows) && !loose {
            let promised_epoch = self.promised_epoch;
            return context.send_message(
                from,
                self.slot,
                SlotMessage::ReplicateRejected {
                    epoch,
                    promised_epoch,
                },
            );
        }
        if prev > self.log.end_seq
            && context
                .enabled_rules
                .is_enabled(Rule::ReplicateContiguously)
        {
            // Earlier entries are in flight or lost. The owner retransmits them.
            return;
        }
        let before = self.log.end_seq;
        for (seq, entry) in (prev + 1..).zip(entries) {
            if entry.seq != seq
                && context
                    .enabled_rules
                    .is_enabled(Rule::ReplicateContiguously)
            {
                break;
            }
            if seq > self.log.end_seq {
                self.deletions.recheck_entry(&entry.row);
                self.log.push_row(entry.seq, entry.row);
            }
        }
        let mut writes = self.log.writes_for_entries_after(before);
        if self.assignment_epoch() != Some(epoch) {
            self.mark_events_unconfirmed_after(before, &mut writes, context);
        }
        self.trim_deleted_events(&mut writes);
        let seq = self.log.end_seq;
        if context.enabled_rules.is_enabled(Rule::FlushBeforeAck) {
            let after_write = WriteContinuation::FollowerLogFlushed(from, self.slot, epoch, seq);
            context.store_log_writes(self.slot, writes, Some(after_write));
        } else {
            context.send_message(from, self.slot, SlotMessage::ReplicateAck { epoch, seq });
            context.store_log_writes(self.slot, writes, None);
        }
    }
}
