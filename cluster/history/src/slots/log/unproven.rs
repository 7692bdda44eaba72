//! Rule *unproven*: copies the events at or below `complete_above_seq`.
//!
//! The watermarks of that range are forgotten, so two logs compare what they hold. Where the source
//! is *exact*, an event that it lacks was trimmed, and the requester drops it too. Elsewhere, as in
//! the logs of version 0.2, the event may never have been copied, and the requester keeps it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::super::chunk::ChunkBudget;
use super::super::{Entry, EpochChain, Room};
use super::{LogWrite, SlotLog};

/// The events in `(after_seq, up_to_seq]` that a log does not need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EventInventory {
    pub after_seq: u64,
    pub up_to_seq: u64,
    /// Events that the log has.
    pub event_seqs: Vec<u64>,
    /// Watermarks of the rooms that still have events. A former replica is usually behind in those.
    pub trim_watermarks: BTreeMap<Room, u64>,
}

/// The difference between a source's events and an [`EventInventory`], in `(after_seq, up_to_seq]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EventDiff {
    pub after_seq: u64,
    pub up_to_seq: u64,
    /// Start of the part of the range in which the source is exact.
    pub exact_above_seq: u64,
    /// Events that the requester lacks.
    pub missing: Vec<Arc<Entry>>,
    /// Events that the requester has, and the source has trimmed.
    pub trimmed_seqs: Vec<u64>,
}

impl SlotLog {
    /// Returns the sequence number above which the log lacks only events that were trimmed.
    pub(in super::super) fn exact_above_seq(&self) -> u64 {
        self.complete_above_seq
            .min(self.exact_bound.unwrap_or(u64::MAX))
    }

    pub(super) fn set_exact_bound(&mut self, bound: Option<u64>, writes: &mut Vec<LogWrite>) {
        if std::mem::replace(&mut self.exact_bound, bound) != bound {
            writes.push(LogWrite::set_exact_bound(bound));
        }
    }

    /// Returns whether the branch may have retained events that this log lacks.
    pub(in super::super) fn may_lack_events(&self) -> bool {
        // Version 0.2 raised the start of a full chain past events.
        let first_seq = if self.epoch_chain.is_full() {
            1
        } else {
            self.epoch_chain.lowest_seq()
        };
        self.exact_above_seq() >= first_seq
    }

    /// Lists the newest `max_count` events up to `up_to_seq`.
    pub(in super::super) fn inventory(&self, up_to_seq: u64, max_count: usize) -> EventInventory {
        let rows = self.entries.range(0, up_to_seq).rev();
        let mut seqs = rows.filter_map(|(seq, row)| row.readable_event().map(|_| seq));
        let event_seqs = seqs.by_ref().take(max_count).collect();
        let after_seq = seqs.next().unwrap_or(0);
        let watermarks = self.trim_watermarks.filter(|it| it > after_seq).into_iter();
        EventInventory {
            after_seq,
            up_to_seq,
            event_seqs,
            trim_watermarks: watermarks
                .filter(|(room, _)| self.entries.rooms.get(room).is_some())
                .collect(),
        }
    }

    /// Compares this log with the inventory of one that has `chain`.
    pub(in super::super) fn diff_events(
        &self,
        chain: &EpochChain,
        inventory: &EventInventory,
        budget: ChunkBudget,
    ) -> EventDiff {
        let base_end_seq = chain.0.last().map_or(0, |(_, start)| start - 1);
        let common_seq = self
            .epoch_chain
            .common_prefix_end(self.end_seq, chain, base_end_seq)
            .unwrap_or(0);
        let (after_seq, missing) = self.events_missing_from(inventory, common_seq, budget);
        // A former replica has missed later trims, and may have evicted what the owner retains.
        let exact_above_seq = if common_seq == base_end_seq {
            self.exact_above_seq().max(after_seq)
        } else {
            inventory.up_to_seq
        };
        let seqs = inventory.event_seqs.iter().copied();
        EventDiff {
            after_seq,
            up_to_seq: inventory.up_to_seq,
            exact_above_seq,
            missing,
            trimmed_seqs: seqs
                .filter(|seq| *seq > exact_above_seq && !self.has_payload(*seq))
                .collect(),
        }
    }

    /// Returns the newest events up to `common_seq` that another log needs, and the sequence number
    /// down to which they were searched.
    fn events_missing_from(
        &self,
        inventory: &EventInventory,
        common_seq: u64,
        mut budget: ChunkBudget,
    ) -> (u64, Vec<Arc<Entry>>) {
        let held = BTreeSet::from_iter(&inventory.event_seqs);
        let up_to_seq = inventory.up_to_seq.min(common_seq);
        let mut entries = Vec::new();
        for (seq, row) in self.entries.range(inventory.after_seq, up_to_seq).rev() {
            let Some(event) = row.readable_event() else {
                continue;
            };
            let is_needed =
                !held.contains(&seq) && inventory.trim_watermarks.get(event.room) < Some(&seq);
            if is_needed && !budget.try_add_item(row.encoded_len()) {
                return (seq, entries);
            }
            if is_needed {
                entries.push(row.to_entry(seq));
            }
        }
        (inventory.after_seq, entries)
    }

    /// Applies another log's diff, except where this log is exact itself.
    pub(in super::super) fn apply_diff(&mut self, diff: &EventDiff, writes: &mut Vec<LogWrite>) {
        let own_seq = self.exact_above_seq();
        for entry in &diff.missing {
            if entry.position.seq <= own_seq && !self.has_payload(entry.position.seq) {
                self.adopt_entry(entry, writes);
            }
        }
        for &seq in diff.trimmed_seqs.iter().filter(|seq| **seq <= own_seq) {
            self.older_complete_range = None;
            self.entries.trim_to_stub(seq);
        }
        self.store_stubs_up_to(own_seq, writes);
        if self.gains_exact_range(diff) {
            self.set_exact_bound(Some(diff.exact_above_seq), writes);
        }
    }

    /// Returns whether a diff extends the range in which this log is exact.
    pub(in super::super) fn gains_exact_range(&self, diff: &EventDiff) -> bool {
        let own_seq = self.exact_above_seq();
        diff.exact_above_seq < own_seq && own_seq <= diff.up_to_seq
    }
}
