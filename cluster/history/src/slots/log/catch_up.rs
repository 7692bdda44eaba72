//! Builds the snapshot, chunk by chunk, with which another node catches up with this log.

use std::ops::Bound;
use std::sync::Arc;

use super::super::chunk::ChunkBudget;
use super::super::{Entry, EpochChain, Pid, Room, StoredRecord};
use super::SlotLog;
use super::trim::stub;

/// The log state from which an epoch starts, or one chunk of it. Older entries may lack their
/// payloads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogSnapshot {
    /// Epochs of the log's branch.
    pub chain: EpochChain,
    /// Highest sequence number of the log.
    pub end_seq: u64,
    /// Entries above this sequence number have their payloads, unless `watermarks` trims them. The
    /// others are stubs, as only their ids are needed immediately.
    pub payloads_above: u64,
    /// Entries in ascending order.
    pub entries: Vec<Arc<Entry>>,
    /// Trim watermark of each room.
    pub watermarks: Vec<(Room, u64)>,
    /// Recovery records by pid.
    pub records: Vec<(Pid, StoredRecord)>,
}

/// The point at which a chunked snapshot transfer continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotCursor {
    /// The earlier chunks' value of [`LogSnapshot::payloads_above`].
    pub payloads_above: u64,
    /// The last item that was transferred.
    pub last_item: SnapshotKey,
}

/// Identifies an item of a snapshot. Entries are sent first, then watermarks, then records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotKey {
    Entry {
        seq: u64,
    },
    /// A room's trim watermark.
    Watermark {
        room: Room,
    },
    /// A recovery record.
    Record {
        pid: Pid,
    },
}

/// A borrowed item of a snapshot.
enum SnapshotItem<'a> {
    Entry(&'a Arc<Entry>),
    Watermark(&'a Room, u64),
    Record(&'a Pid, &'a StoredRecord),
}

impl SlotLog {
    /// Returns the chunk at `cursor` of what a node with this `chain` and `end` lacks, and the
    /// cursor of the next chunk. Only as many of the newest entries as fit in one chunk keep their
    /// payloads.
    pub(in super::super) fn snapshot_chunk(
        &self,
        chain: &EpochChain,
        end: u64,
        cursor: Option<SnapshotCursor>,
        mut budget: ChunkBudget,
    ) -> (LogSnapshot, Option<SnapshotCursor>) {
        let common = self
            .chain
            .common_prefix_end(self.end_seq, chain, end)
            .unwrap_or(0);
        let (low, mut last_item) = match cursor {
            Some(cursor) => (
                cursor.payloads_above.max(self.complete_above),
                cursor.last_item,
            ),
            None => {
                let (low, _) =
                    self.newest_entries(common.max(self.complete_above), self.end_seq, budget);
                (low, SnapshotKey::Entry { seq: common })
            }
        };
        let mut snapshot_chunk = LogSnapshot {
            chain: self.chain.clone(),
            end_seq: self.end_seq,
            payloads_above: low,
            ..LogSnapshot::default()
        };
        for item in self.items_after(&last_item.clone()) {
            match item {
                SnapshotItem::Entry(entry) => {
                    let seq = entry.position.seq;
                    let entry = if seq > low {
                        Arc::clone(entry)
                    } else {
                        Arc::new(stub(entry))
                    };
                    if !budget.try_add(entry.encoded_len()) {
                        return (
                            snapshot_chunk,
                            Some(SnapshotCursor {
                                payloads_above: low,
                                last_item,
                            }),
                        );
                    }
                    last_item = SnapshotKey::Entry { seq };
                    snapshot_chunk.entries.push(entry);
                }
                SnapshotItem::Watermark(room, watermark) => {
                    if !budget.try_add(watermark_size(room)) {
                        return (
                            snapshot_chunk,
                            Some(SnapshotCursor {
                                payloads_above: low,
                                last_item,
                            }),
                        );
                    }
                    snapshot_chunk.watermarks.push((room.clone(), watermark));
                    let room = room.clone();
                    last_item = SnapshotKey::Watermark { room };
                }
                SnapshotItem::Record(pid, stored) => {
                    if !budget.try_add(pid.len() + stored.record.encoded_len()) {
                        return (
                            snapshot_chunk,
                            Some(SnapshotCursor {
                                payloads_above: low,
                                last_item,
                            }),
                        );
                    }
                    snapshot_chunk.records.push((pid.clone(), stored.clone()));
                    let pid = pid.clone();
                    last_item = SnapshotKey::Record { pid };
                }
            }
        }
        (snapshot_chunk, None)
    }

    /// Returns all items after the given one, in transfer order.
    fn items_after<'a>(&'a self, after: &'a SnapshotKey) -> impl Iterator<Item = SnapshotItem<'a>> {
        let all = || Some(Bound::Unbounded);
        let (entries, watermarks, records) = match after {
            SnapshotKey::Entry { seq } => (Some(*seq), all(), Some(Bound::Unbounded)),
            SnapshotKey::Watermark { room } => {
                (None, Some(Bound::Excluded(room)), Some(Bound::Unbounded))
            }
            SnapshotKey::Record { pid } => (None, None, Some(Bound::Excluded(pid))),
        };
        let entries = entries.into_iter();
        let entries = entries.flat_map(|seq| self.range(seq, self.end_seq));
        let watermarks = watermarks.into_iter();
        let watermarks = watermarks.flat_map(|low| {
            self.trim_watermarks
                .range::<Room, _>((low, Bound::Unbounded))
        });
        let records = records.into_iter();
        let records = records.flat_map(|low| self.records.range::<Pid, _>((low, Bound::Unbounded)));
        entries
            .map(SnapshotItem::Entry)
            .chain(watermarks.map(|(room, watermark)| SnapshotItem::Watermark(room, *watermark)))
            .chain(records.map(|(pid, stored)| SnapshotItem::Record(pid, stored)))
    }

    /// Returns the newest entries of `(above, up_to]` that fit in the budget, and the sequence
    /// number above which they are complete.
    pub(in super::super) fn newest_entries(
        &self,
        above: u64,
        up_to: u64,
        mut budget: ChunkBudget,
    ) -> (u64, Vec<Arc<Entry>>) {
        let (mut low, mut entries) = (above, Vec::new());
        for entry in self.range(above, up_to).rev() {
            if !budget.try_add(entry.encoded_len()) {
                low = entry.position.seq;
                break;
            }
            entries.push(Arc::clone(entry));
        }
        entries.reverse();
        (low, entries)
    }

    /// Returns the trim watermarks above a sequence number, and their encoded size.
    pub(in super::super) fn watermarks(&self, above: u64) -> (Vec<(Room, u64)>, usize) {
        let watermarks_above = self
            .trim_watermarks
            .iter()
            .filter(|(_, watermark)| **watermark > above);
        let watermarks_above: Vec<_> = watermarks_above
            .map(|(room, watermark)| (room.clone(), *watermark))
            .collect();
        let size = watermarks_above
            .iter()
            .map(|(room, _)| watermark_size(room))
            .sum();
        (watermarks_above, size)
    }
}

/// Returns a watermark's size on the wire.
fn watermark_size(room: &Room) -> usize {
    4 + room.len() + 8
}
