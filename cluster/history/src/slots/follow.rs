//! The follower's side of an epoch: catching up with the opener, then storing the owner's entries.

use std::sync::Arc;

use super::backfill::Backfill;
use super::context::{AfterWrite, Context};
use super::fetch::{FetchProgress, FetchedChunk, LogFetch};
use super::log::LogSnapshot;
use super::replica::{Role, SlotReplica};
use super::rules::Rule;
use super::{Entry, EntryBody, EpochId, LogWrite, NodeId, SlotMessage, StoredRecord};

/// Time without a chunk from the opener after which a catch-up is abandoned.
const CATCH_UP_TIMEOUT_MS: u64 = 3000;

/// State of a node that is fetching the opener's log in order to become the follower.
#[derive(Clone, Debug)]
pub(super) struct CatchUp {
    fetch: LogFetch,
    /// Nodes that may have older entries that the opener lacks.
    backfill_sources: Vec<NodeId>,
}

impl SlotReplica {
    /// Rule *follow*: handles the opener's request to become the follower.
    pub(super) fn on_follow(
        &mut self,
        from: NodeId,
        epoch: EpochId,
        backfill_sources: Vec<NodeId>,
        context: &mut Context,
    ) {
        if matches!(self.role, Role::Following(own) if own == epoch) {
            // A retry: the first reply may have been lost, and entries may have arrived since.
            let after_write =
                context.send_after_write(from, self.slot, SlotMessage::Followed { epoch });
            return context.store(self.slot, Vec::new(), Some(after_write));
        }
        if matches!(&self.role, Role::CatchingUp(catch_up) if catch_up.fetch.epoch() == epoch) {
            return;
        }
        let promised =
            self.promise == epoch || !context.rules.is_enabled(Rule::FollowWhilePromised);
        let invalidated = self.sealed_epoch != Some(epoch)
            && context.rules.is_enabled(Rule::RestartInvalidatesPromise);
        if !promised || (invalidated && self.promise == epoch) {
            return;
        }
        if self.log.chain.contains_epoch(epoch) {
            // A late duplicate: the log already has this epoch.
            return;
        }
        let fetch = LogFetch::start(self.slot, epoch, from, &self.log, context);
        self.role = Role::CatchingUp(Box::new(CatchUp {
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
        context: &mut Context,
    ) {
        let catch_up = match &mut self.role {
            Role::CatchingUp(catch_up) if catch_up.fetch.epoch() == epoch => catch_up,
            _ => return,
        };
        let progress = catch_up
            .fetch
            .on_chunk(self.slot, from, chunk, &self.log, context);
        match progress {
            FetchProgress::Duplicate | FetchProgress::Partial => {}
            FetchProgress::SourceChanged => self.role = Role::None,
            FetchProgress::Complete(snapshot) => {
                let sources = std::mem::take(&mut catch_up.backfill_sources);
                self.become_follower(from, epoch, snapshot, sources, context);
            }
        }
    }

    /// Adopts the opener's log, and confirms the follower role once that is stored.
    fn become_follower(
        &mut self,
        owner: NodeId,
        epoch: EpochId,
        mut snapshot: LogSnapshot,
        sources: Vec<NodeId>,
        context: &mut Context,
    ) {
        let mut writes = Vec::new();
        if !context.rules.is_enabled(Rule::TransferRecords) {
            snapshot.records = self.log.records.clone().into_iter().collect();
        }
        if snapshot.chain.0.len() == 1 {
            // The opener has reset the history, so nothing of the old log remains.
            self.log.reset_history(snapshot.end_seq, &mut writes);
        }
        self.log.adopt(
            snapshot,
            &mut writes,
            context.rules.is_enabled(Rule::TruncateDivergent),
        );
        self.suspect = false;
        writes.push(LogWrite::Suspect(false));
        self.role = Role::Following(epoch);
        self.backfill = Backfill::new(sources);
        let after_write =
            context.send_after_write(owner, self.slot, SlotMessage::Followed { epoch });
        context.store(self.slot, writes, Some(after_write));
    }

    /// Abandons the catch-up for an epoch whose opener no longer serves it.
    pub(super) fn abort_catch_up(&mut self, epoch: EpochId) {
        if matches!(&self.role, Role::CatchingUp(catch_up) if catch_up.fetch.epoch() == epoch) {
            self.role = Role::None;
        }
    }

    /// Resends an unanswered fetch, or abandons the catch-up after `CATCH_UP_TIMEOUT_MS`.
    pub(super) fn retry_catch_up(&mut self, context: &mut Context) {
        let Role::CatchingUp(catch_up) = &mut self.role else {
            return;
        };
        if context.now.monotonic_ms >= catch_up.fetch.last_chunk_at_ms + CATCH_UP_TIMEOUT_MS {
            self.role = Role::None;
        } else {
            catch_up.fetch.resend_if_due(self.slot, &self.log, context);
        }
    }

    /// Appends the owner's entries, and acknowledges them once they are flushed.
    pub(super) fn on_replicate(
        &mut self,
        from: NodeId,
        epoch: EpochId,
        prev: u64,
        entries: Vec<Arc<Entry>>,
        context: &mut Context,
    ) {
        let follows = matches!(self.role, Role::Following(own) if own == epoch)
            || (!context.rules.is_enabled(Rule::RestartEndsFollowing)
                && self.log.chain.last_epoch() == Some(epoch));
        let strict = context.rules.is_enabled(Rule::ReplicateWhilePromised);
        let loose = !strict && self.log.chain.last_epoch() == Some(epoch);
        if (self.promise != epoch || !follows) && !loose {
            let promise = self.promise;
            return context.send(
                from,
                self.slot,
                SlotMessage::ReplicateRejected { epoch, promise },
            );
        }
        if prev > self.log.end_seq && context.rules.is_enabled(Rule::ReplicateContiguously) {
            // Earlier entries are in flight or lost. The owner retransmits them.
            return;
        }
        let (mut writes, before) = (Vec::new(), self.log.end_seq);
        for (seq, entry) in (prev + 1..).zip(entries) {
            if entry.position.seq != seq && context.rules.is_enabled(Rule::ReplicateContiguously) {
                break;
            }
            if seq > self.log.end_seq {
                push_record_write(&entry, &mut writes);
                writes.push(LogWrite::PutEntry(Arc::clone(&entry)));
                self.log.push(entry);
            }
        }
        if self.assignment_epoch() != Some(epoch) {
            self.mark_unconfirmed_after(before, &mut writes, context);
        }
        let seq = self.log.end_seq;
        if context.rules.is_enabled(Rule::FlushBeforeAck) {
            let after_write = AfterWrite::FollowerFlushed(from, self.slot, epoch, seq);
            context.store(self.slot, writes, Some(after_write));
        } else {
            context.send(from, self.slot, SlotMessage::ReplicateAck { epoch, seq });
            context.store(self.slot, writes, None);
        }
    }
}

/// Adds the write that updates the stored record table, if the entry changes a record.
pub(super) fn push_record_write(entry: &Entry, writes: &mut Vec<LogWrite>) {
    if let EntryBody::Record { pid, record } = &entry.body {
        let seq = entry.position.seq;
        let stored = record.clone().map(|record| StoredRecord { record, seq });
        writes.push(LogWrite::Record(pid.clone(), stored));
    }
}
