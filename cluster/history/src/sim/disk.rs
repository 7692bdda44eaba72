//! A simulated disk that can lose its newest writes when the process or the machine crashes.

use crate::slots::rows::{
    CorruptRowError, EpochPromiseTable, RowChanges, memory::InMemoryRowStore,
};
use crate::slots::{EpochId, LogWrite, Membership, ReplicaAssignment, SlotNo, StoredSlot};
use tidings_test_support::sim::SimRng;

#[derive(Clone, Debug, Default)]
pub(super) struct SimDisk {
    /// Log rows that survive a power loss.
    durable_rows: InMemoryRowStore,
    /// The batches that produced `durable_rows`.
    journal: Vec<(SlotNo, Vec<LogWrite>)>,
    /// Later write batches, in order.
    volatile_batches: Vec<(SlotNo, Vec<LogWrite>)>,
    /// Number of the first batch in `batches`.
    first_batch_no: u64,
    /// Number up to which batches are flushed and survive a killed process.
    flushed_batch_no: u64,
    /// Fsynced promise and assignment of each slot.
    pub(super) epoch_promises: Vec<(EpochId, Option<ReplicaAssignment>)>,
    /// Promises whose fsync is in flight, in order.
    pub(super) pending_promise_syncs: Vec<(u64, SlotNo, EpochId, Option<ReplicaAssignment>)>,
    pub(super) membership: Membership,
    /// Memberships whose fsync is in flight, numbered in one sequence with `pending_promise_syncs`.
    pub(super) pending_membership_syncs: Vec<(u64, Membership)>,
    /// Time that each fsync takes, if the disk is steadily slow.
    pub(super) fsync_ms: u64,
    last_durable_write_starts_at_ms: u64,
}

impl SimDisk {
    pub(super) fn new(slots: u16) -> Self {
        Self {
            epoch_promises: vec![(EpochId::default(), None); slots.into()],
            ..Self::default()
        }
    }

    /// Queues a batch. Returns the number that a flush must reach to include it.
    pub(super) fn queue_batch(&mut self, slot: SlotNo, writes: Vec<LogWrite>) -> u64 {
        self.volatile_batches.push((slot, writes));
        self.first_batch_no + self.volatile_batches.len() as u64
    }

    pub(super) fn flush(&mut self, up_to: u64) {
        self.flushed_batch_no = self.flushed_batch_no.max(up_to);
    }

    pub(super) fn flush_all(&mut self) {
        self.flushed_batch_no = self.first_batch_no + self.volatile_batches.len() as u64;
    }

    /// Returns how long `fsync_ms` delays a durable write. As in the driver, such writes take turns,
    /// and each syncs its file and the directory.
    pub(super) fn schedule_durable_write(&mut self, now_ms: u64) -> u64 {
        let (starts_at_ms, write_ms) =
            (&mut self.last_durable_write_starts_at_ms, 2 * self.fsync_ms);
        if *starts_at_ms < now_ms {
            *starts_at_ms = now_ms.max(*starts_at_ms + write_ms);
        }
        *starts_at_ms + write_ms - now_ms
    }

    /// Completes the pending fsyncs up to a number.
    pub(super) fn complete_fsyncs(&mut self, up_to: u64) {
        let synced = self
            .pending_membership_syncs
            .extract_if(.., |it| it.0 <= up_to);
        if let Some((_, membership)) = synced.last() {
            self.membership = membership;
        }
        for (number, slot, promise, assignment) in std::mem::take(&mut self.pending_promise_syncs) {
            if number <= up_to {
                self.epoch_promises[usize::from(slot)] = (promise, assignment);
            } else {
                self.pending_promise_syncs
                    .push((number, slot, promise, assignment));
            }
        }
    }

    /// Simulates the operating system writing flushed batches to stable storage.
    pub(super) fn make_flushed_batches_durable(&mut self) {
        let flushed = (self.flushed_batch_no - self.first_batch_no) as usize;
        let mut changes = RowChanges::default();
        for (slot, writes) in self.volatile_batches.drain(..flushed) {
            changes.add_log_writes(slot, &writes);
            self.journal.push((slot, writes));
        }
        self.durable_rows.store_changes(&changes);
        self.first_batch_no = self.flushed_batch_no;
    }

    pub(super) fn shut_down_cleanly(&mut self) {
        self.flush_all();
        self.make_flushed_batches_durable();
        self.complete_fsyncs(u64::MAX);
    }

    fn crash_keeping_first_batches(&mut self, keep: u64, rng: &mut SimRng) {
        self.volatile_batches.truncate(keep as usize);
        self.flushed_batch_no = self.first_batch_no + keep;
        self.make_flushed_batches_durable();
        // Fsyncs that were in flight may have completed.
        let keep = rng.next_below(self.pending_promise_syncs.len() as u64 + 1) as usize;
        if let Some((first_lost, ..)) = self.pending_promise_syncs.get(keep) {
            self.pending_membership_syncs
                .retain(|it| it.0 < *first_lost);
        } else if !self.pending_membership_syncs.is_empty() && rng.true_with_percent_chance(50) {
            let last_surviving = self.pending_promise_syncs.last().map_or(0, |it| it.0);
            self.pending_membership_syncs
                .retain(|it| it.0 < last_surviving);
        }
        self.pending_promise_syncs.truncate(keep);
        self.complete_fsyncs(u64::MAX);
    }

    pub(super) fn simulate_process_kill(&mut self, rng: &mut SimRng) {
        let flushed = self.flushed_batch_no - self.first_batch_no;
        let keep = flushed + rng.next_below(self.volatile_batches.len() as u64 - flushed + 1);
        self.crash_keeping_first_batches(keep, rng);
    }

    pub(super) fn cut_power(&mut self, rng: &mut SimRng) {
        let keep = rng.next_below(self.volatile_batches.len() as u64 + 1);
        self.crash_keeping_first_batches(keep, rng);
    }

    /// Simulates a power loss that drops everything that is not durable.
    pub(super) fn lose_unsynced_writes(&mut self) {
        self.volatile_batches.clear();
        self.flushed_batch_no = self.first_batch_no;
        self.pending_promise_syncs.clear();
        self.pending_membership_syncs.clear();
    }

    /// Loses up to `count` consecutive records of the journal, from a random one of the latest.
    pub(super) fn lose_journal_records(&mut self, count: usize, rng: &mut SimRng) {
        let first = self
            .journal
            .len()
            .saturating_sub(1 + rng.next_below(30) as usize);
        self.journal
            .drain(first..self.journal.len().min(first.saturating_add(count)));
        let mut changes = RowChanges::default();
        for (slot, writes) in &self.journal {
            changes.add_log_writes(*slot, writes);
        }
        self.durable_rows = InMemoryRowStore::default();
        self.durable_rows.store_changes(&changes);
    }

    /// Returns the state that a restarting node finds.
    pub(super) fn load(&self) -> Result<Vec<StoredSlot>, CorruptRowError> {
        assert!(
            self.volatile_batches.is_empty(),
            "the disk has pending writes at startup"
        );
        let mut table = EpochPromiseTable::default();
        for (slot, (promise, assignment)) in (0..).zip(&self.epoch_promises) {
            table.set_slot_promise(slot, *promise, assignment.clone());
        }
        self.durable_rows.load_slots(Some(&table.encode()))
    }
}
