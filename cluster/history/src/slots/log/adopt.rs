//! Adopts another node's log, and merges backfilled entries into the local one.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::super::rows::{EntryRow, NumberedRow, RecordRow};
use super::super::{Entry, PrivateSessionId, Room, StoredRecoveryRecord};
use super::checkpoint::CHECKPOINT_RECORD_ID;
use super::{LogSnapshot, LogWrite, SlotLog};

/// Sequence numbers that are skipped for lost entries, so that a catch-up from the offset of a lost
/// event gets all later events. Safety does not depend on it: that offset is on no branch.
const SKIPPED_SEQS: u64 = 1 << 20;

impl SlotLog {
    /// Replaces the log with a snapshot, keeping the prefix that both have in common.
    pub(in super::super) fn replace_with_snapshot(
        &mut self,
        snapshot: LogSnapshot,
        writes: &mut Vec<LogWrite>,
        truncate_divergent: bool,
    ) {
        let common = self.epoch_chain.common_prefix_end(
            self.end_seq,
            &snapshot.epoch_chain,
            snapshot.end_seq,
        );
        let same = common.unwrap_or(0);
        if truncate_divergent {
            self.truncate(same, writes);
        }
        if same < self.complete_above_seq || same < snapshot.payloads_above_seq {
            self.set_exact_bound(None, writes);
        }
        let own = clip_range(self.complete_above_seq, self.end_seq.min(same), same);
        let older_range = self
            .older_complete_range
            .and_then(|(low, high)| clip_range(low, high, same));
        (self.complete_above_seq, self.older_complete_range) = match own {
            // The local log already contains the whole snapshot.
            Some(own) if same >= snapshot.end_seq => (own.0, older_range),
            Some(own) if snapshot.payloads_above_seq <= same => (own.0, older_range),
            Some(own) => (snapshot.payloads_above_seq, Some(own)),
            None if same >= snapshot.end_seq => {
                (self.complete_above_seq.min(snapshot.end_seq), older_range)
            }
            None => (snapshot.payloads_above_seq, older_range),
        };
        self.end_seq = snapshot.end_seq;
        writes.push(LogWrite::SetEndSeq(self.end_seq));
        self.epoch_chain = snapshot.epoch_chain;
        writes.push(LogWrite::SetEpochChain(self.epoch_chain.clone()));
        for entry in snapshot.entries {
            if entry.position.seq > same {
                self.adopt_entry(&entry, writes);
            }
        }
        self.raise_trim_watermarks(snapshot.trim_watermarks, writes);
        self.replace_recovery_records(snapshot.recovery_records.into_iter().collect(), writes);
        self.merge_older_complete_range();
        writes.push(LogWrite::SetCompleteAboveSeq(self.complete_above_seq));
    }

    /// Discards all entries and records. The log continues after `end`, which must cover every
    /// sequence number used so far.
    pub(in super::super) fn reset_history(&mut self, end: u64, writes: &mut Vec<LogWrite>) {
        self.truncate(0, writes);
        self.set_exact_bound(None, writes);
        self.older_complete_range = None;
        self.replace_recovery_records(BTreeMap::new(), writes);
        (self.epoch_chain, self.complete_above_seq, self.end_seq) =
            (super::EpochChain::default(), end, end);
        writes.extend([
            LogWrite::SetCompleteAboveSeq(end),
            LogWrite::SetEndSeq(end),
            LogWrite::SetEpochChain(super::EpochChain::default()),
        ]);
    }

    /// Ends the log with a loss marker, and discards the clients' records. Resets the history instead
    /// if no marker can follow the chain.
    pub(in super::super) fn mark_loss(&mut self, wall_ms: u64, writes: &mut Vec<LogWrite>) {
        // The clock may not be set yet after a power failure.
        let newest = self.entries_in_range(0, self.end_seq).next_back();
        let lost_at_ms = newest.map_or(0, |it| it.appended_at_ms).max(wall_ms);
        let last_epoch = self.epoch_chain.last_epoch();
        let Some(marker) = last_epoch.and_then(|it| it.loss_marker(lost_at_ms)) else {
            return self.reset_history(self.end_seq, writes);
        };
        self.epoch_chain.push_epoch(marker, self.end_seq + 1);
        self.end_seq += SKIPPED_SEQS;
        writes.extend([
            LogWrite::SetEpochChain(self.epoch_chain.clone()),
            LogWrite::SetEndSeq(self.end_seq),
        ]);
        self.discard_client_records(writes);
    }

    /// Discards all records except the checkpoint, which keeps old positions valid.
    fn discard_client_records(&mut self, writes: &mut Vec<LogWrite>) {
        let records = self.recovery_records.iter();
        let checkpoint = records
            .filter(|(pid, _)| pid[..] == *CHECKPOINT_RECORD_ID)
            .collect();
        self.replace_recovery_records(checkpoint, writes);
    }

    /// Returns the lower bound of the complete range that reaches `up_to`, if there is one.
    pub(in super::super) fn complete_range_start(&self, up_to: u64) -> Option<u64> {
        let older_range = self.older_complete_range.filter(|(_, high)| *high >= up_to);
        let complete_range = [Some((self.complete_above_seq, self.end_seq)), older_range];
        let mut complete_range = complete_range.into_iter().flatten();
        complete_range
            .find(|(low, _)| *low < up_to)
            .map(|(low, _)| low)
    }

    /// Merges older entries that are complete in `(low, below]`. Returns false if that range does
    /// not extend the log's complete range.
    pub(in super::super) fn apply_backfill(
        &mut self,
        low: u64,
        below: u64,
        entries: Vec<Arc<Entry>>,
        watermarks: Vec<(Room, u64)>,
        writes: &mut Vec<LogWrite>,
    ) -> bool {
        if below < self.complete_above_seq || low >= self.complete_above_seq {
            return false;
        }
        for entry in entries {
            let seq = entry.position.seq;
            if low < seq && seq <= self.complete_above_seq && !self.has_payload(seq) {
                self.adopt_entry(&entry, writes);
            }
        }
        self.raise_trim_watermarks(watermarks, writes);
        self.complete_above_seq = low;
        self.merge_older_complete_range();
        self.set_exact_bound(
            self.exact_bound
                .filter(|seq| *seq < self.complete_above_seq),
            writes,
        );
        writes.push(LogWrite::SetCompleteAboveSeq(self.complete_above_seq));
        true
    }

    pub(super) fn adopt_entry(&mut self, entry: &Entry, writes: &mut Vec<LogWrite>) {
        let seq = entry.position.seq;
        let mut row = EntryRow::encode(entry);
        if self.is_trimmed(seq, &row) {
            row = row.without_payload();
        }
        self.entries.insert(seq, row);
        if let Some(row) = self.entries.get(seq).filter(|it| it.event().is_some()) {
            let row = row.clone();
            writes.push(LogWrite::PutEvent(NumberedRow { seq, row }));
        }
    }

    /// Returns whether an entry is an event at or below its room's trim watermark.
    pub(super) fn is_trimmed(&self, seq: u64, row: &EntryRow) -> bool {
        row.event()
            .is_some_and(|event| seq <= self.trim_watermarks.get(event.room))
    }

    fn merge_older_complete_range(&mut self) {
        if let Some((low, high)) = self.older_complete_range
            && high >= self.complete_above_seq
        {
            self.complete_above_seq = self.complete_above_seq.min(low);
            self.older_complete_range = None;
        }
    }

    fn raise_trim_watermarks(&mut self, watermarks: Vec<(Room, u64)>, writes: &mut Vec<LogWrite>) {
        for (room, watermark) in watermarks {
            self.trim_room(&room, watermark.min(self.end_seq), writes);
        }
        // The other node may have trimmed these events because they were deleted.
        self.store_stubs_up_to(u64::MAX, writes);
    }

    /// Replaces the record table, and writes only the records that differ.
    fn replace_recovery_records(
        &mut self,
        mut records: BTreeMap<PrivateSessionId, StoredRecoveryRecord>,
        writes: &mut Vec<LogWrite>,
    ) {
        let mut changes = Vec::new();
        for (pid, own) in self.recovery_records.iter() {
            let stored = records.remove(&pid);
            if stored.as_ref() != Some(&own) {
                changes.push((pid, stored));
            }
        }
        changes.extend(records.into_iter().map(|(pid, stored)| (pid, Some(stored))));
        for (pid, stored) in changes {
            self.recovery_records
                .set(&pid, stored.as_ref().map(RecordRow::encode));
            writes.push(LogWrite::SetRecoveryRecord(pid, stored));
        }
    }

    fn truncate(&mut self, end: u64, writes: &mut Vec<LogWrite>) {
        let above = self.entries.range(end, u64::MAX).map(|(seq, _)| seq);
        for seq in above.collect::<Vec<_>>() {
            self.entries.remove(seq);
            writes.push(LogWrite::RemoveEntry(seq));
        }
        for (room, _) in self.trim_watermarks.filter(|watermark| watermark > end) {
            self.set_trim_watermark(room, end, writes);
        }
        writes.push(LogWrite::SetEndSeq(end));
        self.end_seq = end;
    }
}

/// Limits the range `(low, high]` to `max`. Returns `None` if nothing remains.
fn clip_range(low: u64, high: u64, max: u64) -> Option<(u64, u64)> {
    (low < high.min(max)).then_some((low, high.min(max)))
}
