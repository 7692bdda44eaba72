//! A simulated disk that can lose its newest writes when the process or the machine crashes.

use crate::slots::rows::{CorruptRowError, PromiseTable, RowChanges, memory::MemoryRows};
use crate::slots::{EpochAssignment, EpochId, LogWrite, Membership, SlotNo, StoredSlot};
use tidings_test_support::sim::SimRng;

#[derive(Clone, Debug, Default)]
pub(super) struct SimDisk {
    /// Log rows that survive a power loss.
    durable_rows: MemoryRows,
    /// Later write batches, in order.
    batches: Vec<(SlotNo, Vec<LogWrite>)>,
    /// Number of the first batch in `batches`.
    first_batch_no: u64,
    /// Number up to which batches are flushed and survive a killed process.
    flushed_up_to: u64,
    /// Fsynced promise and assignment of each slot.
    pub(super) promises: Vec<(EpochId, Option<EpochAssignment>)>,
    /// Promises whose fsync is in flight, in order.
    pub(super) pending_syncs: Vec<(u64, SlotNo, EpochId, Option<EpochAssignment>)>,
    pub(super) membership: Membership,
    /// Memberships whose fsync is in flight, numbered in one sequence with `pending_syncs`.
    pub(super) pending_memberships: Vec<(u64, Membership)>,
}

impl SimDisk {
    pub(super) fn new(slots: u16) -> Self {
        Self {
            promises: vec![(EpochId::default(), None); slots.into()],
            ..Self::default()
        }
    }

    /// Queues a batch. Returns the number that a flush must reach to include it.
    pub(super) fn write(&mut self, slot: SlotNo, writes: Vec<LogWrite>) -> u64 {
        self.batches.push((slot, writes));
        self.first_batch_no + self.batches.len() as u64
    }

    pub(super) fn flush(&mut self, up_to: u64) {
        self.flushed_up_to = self.flushed_up_to.max(up_to);
    }

    pub(super) fn flush_all(&mut self) {
        self.flushed_up_to = self.first_batch_no + self.batches.len() as u64;
    }

    /// Completes the pending fsyncs up to a number.
    pub(super) fn sync(&mut self, up_to: u64) {
        let synced = self.pending_memberships.extract_if(.., |it| it.0 <= up_to);
        if let Some((_, membership)) = synced.last() {
            self.membership = membership;
        }
        for (number, slot, promise, assignment) in std::mem::take(&mut self.pending_syncs) {
            if number <= up_to {
                self.promises[usize::from(slot)] = (promise, assignment);
            } else {
                self.pending_syncs.push((number, slot, promise, assignment));
            }
        }
    }

    /// Simulates the operating system writing flushed batches to stable storage.
    pub(super) fn write_back(&mut self) {
        let flushed = (self.flushed_up_to - self.first_batch_no) as usize;
        let mut changes = RowChanges::default();
        for (slot, writes) in self.batches.drain(..flushed) {
            changes.add(slot, &writes);
        }
        self.durable_rows.store(&changes);
        self.first_batch_no = self.flushed_up_to;
    }

    pub(super) fn shut_down_cleanly(&mut self) {
        self.flush_all();
        self.write_back();
        self.sync(u64::MAX);
    }

    fn crash_keeping(&mut self, keep: u64, rng: &mut SimRng) {
        self.batches.truncate(keep as usize);
        self.flushed_up_to = self.first_batch_no + keep;
        self.write_back();
        // Fsyncs that were in flight may have completed.
        let keep = rng.below(self.pending_syncs.len() as u64 + 1) as usize;
        if let Some((first_lost, ..)) = self.pending_syncs.get(keep) {
            self.pending_memberships.retain(|it| it.0 < *first_lost);
        } else if !self.pending_memberships.is_empty() && rng.percent(50) {
            let last_surviving = self.pending_syncs.last().map_or(0, |it| it.0);
            self.pending_memberships.retain(|it| it.0 < last_surviving);
        }
        self.pending_syncs.truncate(keep);
        self.sync(u64::MAX);
    }

    pub(super) fn kill(&mut self, rng: &mut SimRng) {
        let flushed = self.flushed_up_to - self.first_batch_no;
        let keep = flushed + rng.below(self.batches.len() as u64 - flushed + 1);
        self.crash_keeping(keep, rng);
    }

    pub(super) fn cut_power(&mut self, rng: &mut SimRng) {
        let keep = rng.below(self.batches.len() as u64 + 1);
        self.crash_keeping(keep, rng);
    }

    /// Simulates a power loss that drops everything that is not durable.
    pub(super) fn lose_unsynced(&mut self) {
        self.batches.clear();
        self.flushed_up_to = self.first_batch_no;
        self.pending_syncs.clear();
        self.pending_memberships.clear();
    }

    /// Returns the state that a restarting node finds.
    pub(super) fn load(&self) -> Result<Vec<StoredSlot>, CorruptRowError> {
        assert!(
            self.batches.is_empty(),
            "the disk has pending writes at startup"
        );
        let mut table = PromiseTable::default();
        for (slot, (promise, assignment)) in (0..).zip(&self.promises) {
            table.set(slot, *promise, assignment.clone());
        }
        self.durable_rows.load(Some(&table.encode()))
    }
}
