//! The basis for another node: what it lacks of a log, piece by piece.

use std::ops::Bound;
use std::sync::Arc;

use super::super::chunk::ChunkBudget;
use super::super::{Entry, EpochChain, Pid, Room, StoredRecord};
use super::SlotLog;
use super::trim::stub;

/// What an epoch starts from: everything of a log but, perhaps, its older entries; or a piece of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogSnapshot {
    /// Its epochs.
    pub chain: EpochChain,
    /// Where it ends.
    pub end_seq: u64,
    /// `entries` are whole above this number, but for what `marks` say. Those below are without
    /// what only a reader needs: their ids must be known at once.
    pub payloads_above: u64,
    /// Entries, rising.
    pub entries: Vec<Arc<Entry>>,
    /// Up to where rooms are trimmed.
    pub watermarks: Vec<(Room, u64)>,
    /// Records of connections.
    pub records: Vec<(Pid, StoredRecord)>,
}

/// Where the next piece of a basis begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotCursor {
    /// See [`Basis::low`]: as it was for the pieces before.
    pub payloads_above: u64,
    /// The last that came.
    pub last_item: SnapshotKey,
}

/// The last that a piece of a basis brought: first come entries, then marks, then records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotKey {
    /// An entry.
    Entry { seq: u64 },
    /// The mark of a room.
    Watermark { room: Room },
    /// The record of a connection.
    Record { pid: Pid },
}

/// One thing of a basis.
enum SnapshotItem<'a> {
    Entry(&'a Arc<Entry>),
    Watermark(&'a Room, u64),
    Record(&'a Pid, &'a StoredRecord),
}

impl SlotLog {
    /// What a node with this chain and end lacks of the log: the piece that goes on at `rest`, and
    /// where the next one does. Whole are as many of the newest entries as fit into one.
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

    /// All that comes after one of them.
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

    /// The newest entries of `(above, upto]`, and the number above which they are all.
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

    /// Up to where rooms are trimmed, if above a number, and the bytes that this takes.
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

/// The bytes of a mark in a message.
fn watermark_size(room: &Room) -> usize {
    4 + room.len() + 8
}
