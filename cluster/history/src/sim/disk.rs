//! A simulated disk: a process or a machine that dies can lose the newest part of it.

use crate::slots::rows::{Changes, Damaged, Table, memory::Rows};
use crate::slots::{Eid, Membership, Reign, SlotNo, StoredSlot, Write};
use tidings_bounds::sim::Random;

#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    /// What a power cut leaves of the logs.
    rows: Rows,
    /// Writes since, in order.
    batches: Vec<(SlotNo, Vec<Write>)>,
    /// The number of the first of those.
    first: u64,
    /// Up to which number they were flushed: a killed process cannot lose them.
    flushed: u64,
    /// Written through.
    pub(super) promises: Vec<(Eid, Option<Reign>)>,
    /// On their way there, in order.
    pub(super) syncing: Vec<(u64, SlotNo, Eid, Option<Reign>)>,
    pub(super) membership: Membership,
    /// Memberships on their way, numbered along with `syncing`.
    pub(super) syncing_memberships: Vec<(u64, Membership)>,
}

impl Disk {
    pub(super) fn new(slots: u16) -> Self {
        Self {
            promises: vec![(Eid::default(), None); slots.into()],
            ..Self::default()
        }
    }

    /// Takes writes; returns up to which number a flush must reach to include them.
    pub(super) fn write(&mut self, slot: SlotNo, writes: Vec<Write>) -> u64 {
        self.batches.push((slot, writes));
        self.first + self.batches.len() as u64
    }

    pub(super) fn flush(&mut self, upto: u64) {
        self.flushed = self.flushed.max(upto);
    }

    pub(super) fn flush_all(&mut self) {
        self.flushed = self.first + self.batches.len() as u64;
    }

    /// What was on its way up to a number is written through.
    pub(super) fn sync(&mut self, upto: u64) {
        let synced = self.syncing_memberships.extract_if(.., |it| it.0 <= upto);
        if let Some((_, membership)) = synced.last() {
            self.membership = membership;
        }
        for (number, slot, promise, record) in std::mem::take(&mut self.syncing) {
            if number <= upto {
                self.promises[usize::from(slot)] = (promise, record);
            } else {
                self.syncing.push((number, slot, promise, record));
            }
        }
    }

    /// The operating system wrote out what was flushed.
    pub(super) fn settle(&mut self) {
        let flushed = (self.flushed - self.first) as usize;
        let mut changes = Changes::default();
        for (slot, writes) in self.batches.drain(..flushed) {
            changes.add(slot, &writes);
        }
        self.rows.store(&changes);
        self.first = self.flushed;
    }

    pub(super) fn stop(&mut self) {
        self.flush_all();
        self.settle();
        self.sync(u64::MAX);
    }

    fn lose(&mut self, keep: u64, random: &mut Random) {
        self.batches.truncate(keep as usize);
        self.flushed = self.first + keep;
        self.settle();
        // Writes through that were under way may have come to pass.
        let keep = random.below(self.syncing.len() as u64 + 1) as usize;
        if let Some((first_lost, ..)) = self.syncing.get(keep) {
            self.syncing_memberships.retain(|it| it.0 < *first_lost);
        } else if !self.syncing_memberships.is_empty() && random.percent(50) {
            let last_kept = self.syncing.last().map_or(0, |it| it.0);
            self.syncing_memberships.retain(|it| it.0 < last_kept);
        }
        self.syncing.truncate(keep);
        self.sync(u64::MAX);
    }

    pub(super) fn kill(&mut self, random: &mut Random) {
        let flushed = self.flushed - self.first;
        let keep = flushed + random.below(self.batches.len() as u64 - flushed + 1);
        self.lose(keep, random);
    }

    pub(super) fn cut_power(&mut self, random: &mut Random) {
        let keep = random.below(self.batches.len() as u64 + 1);
        self.lose(keep, random);
    }

    /// Power is cut, and all is lost that can be.
    pub(super) fn lose_all(&mut self) {
        self.batches.clear();
        self.flushed = self.first;
        self.syncing.clear();
        self.syncing_memberships.clear();
    }

    /// What a start finds.
    pub(super) fn stored(&self) -> Result<Vec<StoredSlot>, Damaged> {
        assert!(self.batches.is_empty(), "a start finds a machine at rest");
        let mut table = Table::default();
        for (slot, (promise, record)) in (0..).zip(&self.promises) {
            table.set(slot, *promise, record.clone());
        }
        self.rows.load(Some(&table.encode()))
    }
}
