//! Builds the snapshot, chunk by chunk, with which another node catches up with this log.

use std::ops::Bound;
use std::sync::Arc;

use super::super::chunk::ChunkBudget;
use super::super::rows::EntryRow;
use super::super::{Entry, EpochChain, PrivateSessionId, Room, StoredRecoveryRecord};
use super::SlotLog;

/// Size of the newest entries that a snapshot has in full. Emits wait for snapshots, so the rest is
/// left to the backfill.
const MAX_SNAPSHOT_PAYLOAD_BYTES: usize = 4 << 10;

/// The log state from which an epoch starts, or one chunk of it. Older entries may lack their
/// payloads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogSnapshot {
    /// Epochs of the log's branch.
    pub epoch_chain: EpochChain,
    /// Highest sequence number of the log.
    pub end_seq: u64,
    /// Entries above this sequence number have their payloads, unless `watermarks` trims them. The
    /// others are stubs, as only their ids are needed immediately.
    pub payloads_above_seq: u64,
    /// Entries in ascending order.
    pub entries: Vec<Arc<Entry>>,
    /// Trim watermark of each room.
    pub trim_watermarks: Vec<(Room, u64)>,
    /// Recovery records by pid.
    pub recovery_records: Vec<(PrivateSessionId, StoredRecoveryRecord)>,
}

/// The point at which a chunked snapshot transfer continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotCursor {
    /// The value of [`LogSnapshot::payloads_above_seq`] in the chunks that were already
    /// transferred.
    pub payloads_above_seq: u64,
    /// The last item that was transferred.
    pub last_transferred_item: SnapshotItemKey,
}

/// Identifies an item of a snapshot. Entries are sent first, then watermarks, then records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotItemKey {
    LogEntry {
        seq: u64,
    },
    /// A room's trim watermark.
    RoomTrimWatermark {
        room: Room,
    },
    /// A recovery record.
    RecoveryRecord {
        private_session_id: PrivateSessionId,
    },
}

/// An item of a snapshot.
enum SnapshotItem<'a> {
    LogEntry(u64, &'a EntryRow),
    RoomTrimWatermark(Room, u64),
    RecoveryRecord(PrivateSessionId, StoredRecoveryRecord),
}

impl SlotLog {
    /// Returns the chunk at `cursor` of what a node with this `chain` and `end` lacks, and the
    /// cursor of the next chunk. Only the newest entries keep their payloads.
    pub(in super::super) fn snapshot_chunk(
        &self,
        chain: &EpochChain,
        end: u64,
        cursor: Option<SnapshotCursor>,
        mut budget: ChunkBudget,
    ) -> (LogSnapshot, Option<SnapshotCursor>) {
        let common = self
            .epoch_chain
            .common_prefix_end(self.end_seq, chain, end)
            .unwrap_or(0);
        let (low, mut last_transferred_item) = match cursor {
            Some(cursor) => (
                cursor.payloads_above_seq.max(self.complete_above_seq),
                cursor.last_transferred_item,
            ),
            None => {
                let (low, _) = self.newest_entries_within_budget(
                    common.max(self.complete_above_seq),
                    self.end_seq,
                    budget.strictly_within(MAX_SNAPSHOT_PAYLOAD_BYTES),
                );
                (low, SnapshotItemKey::LogEntry { seq: common })
            }
        };
        let mut snapshot_chunk = LogSnapshot {
            epoch_chain: self.epoch_chain.clone(),
            end_seq: self.end_seq,
            payloads_above_seq: low,
            ..LogSnapshot::default()
        };
        for item in self.snapshot_items_after(&last_transferred_item.clone()) {
            match item {
                SnapshotItem::LogEntry(seq, row) => {
                    let entry = if seq > low {
                        row.to_entry(seq)
                    } else {
                        row.to_stub(seq)
                    };
                    if !budget.try_add_item(entry.encoded_len()) {
                        return (
                            snapshot_chunk,
                            Some(SnapshotCursor {
                                payloads_above_seq: low,
                                last_transferred_item,
                            }),
                        );
                    }
                    last_transferred_item = SnapshotItemKey::LogEntry { seq };
                    snapshot_chunk.entries.push(entry);
                }
                SnapshotItem::RoomTrimWatermark(room, watermark) => {
                    if !budget.try_add_item(watermark_encoded_len(&room)) {
                        return (
                            snapshot_chunk,
                            Some(SnapshotCursor {
                                payloads_above_seq: low,
                                last_transferred_item,
                            }),
                        );
                    }
                    snapshot_chunk
                        .trim_watermarks
                        .push((room.clone(), watermark));
                    last_transferred_item = SnapshotItemKey::RoomTrimWatermark { room };
                }
                SnapshotItem::RecoveryRecord(pid, stored) => {
                    if !budget.try_add_item(pid.len() + stored.record.encoded_len()) {
                        return (
                            snapshot_chunk,
                            Some(SnapshotCursor {
                                payloads_above_seq: low,
                                last_transferred_item,
                            }),
                        );
                    }
                    snapshot_chunk.recovery_records.push((pid.clone(), stored));
                    let private_session_id = pid;
                    last_transferred_item = SnapshotItemKey::RecoveryRecord { private_session_id };
                }
            }
        }
        (snapshot_chunk, None)
    }

    /// Returns all items after the given one, in transfer order.
    fn snapshot_items_after<'a>(
        &'a self,
        after: &'a SnapshotItemKey,
    ) -> impl Iterator<Item = SnapshotItem<'a>> {
        let all = || Some(Bound::Unbounded);
        let (entries, watermarks, records) = match after {
            SnapshotItemKey::LogEntry { seq } => (Some(*seq), all(), Some(Bound::Unbounded)),
            SnapshotItemKey::RoomTrimWatermark { room } => (
                None,
                Some(Bound::Excluded(&room[..])),
                Some(Bound::Unbounded),
            ),
            SnapshotItemKey::RecoveryRecord { private_session_id } => {
                (None, None, Some(Bound::Excluded(&private_session_id[..])))
            }
        };
        let entries = entries.into_iter();
        let entries = entries.flat_map(|seq| self.entries.range(seq, self.end_seq));
        let watermarks = watermarks
            .into_iter()
            .flat_map(|low| self.trim_watermarks.iter_from(low));
        let records = records
            .into_iter()
            .flat_map(|low| self.recovery_records.iter_from(low));
        entries
            .map(|(seq, row)| SnapshotItem::LogEntry(seq, row))
            .chain(watermarks.map(|(room, seq)| SnapshotItem::RoomTrimWatermark(room, seq)))
            .chain(records.map(|(pid, stored)| SnapshotItem::RecoveryRecord(pid, stored)))
    }

    /// Returns the newest entries of `(above, up_to]` that fit in the budget, and the sequence
    /// number above which they are complete.
    pub(in super::super) fn newest_entries_within_budget(
        &self,
        above: u64,
        up_to: u64,
        mut budget: ChunkBudget,
    ) -> (u64, Vec<Arc<Entry>>) {
        let (mut low, mut entries) = (above, Vec::new());
        for entry in self.entries_in_range(above, up_to).rev() {
            if !budget.try_add_item(entry.encoded_len()) {
                low = entry.position.seq;
                break;
            }
            entries.push(entry);
        }
        entries.reverse();
        (low, entries)
    }

    /// Returns the trim watermarks above a sequence number, and their encoded size.
    pub(in super::super) fn trim_watermarks_above(&self, above: u64) -> (Vec<(Room, u64)>, usize) {
        let watermarks_above = self.trim_watermarks.filter(|watermark| watermark > above);
        let size = watermarks_above
            .iter()
            .map(|(room, _)| watermark_encoded_len(room))
            .sum();
        (watermarks_above, size)
    }
}

/// Returns a watermark's size on the wire.
fn watermark_encoded_len(room: &Room) -> usize {
    4 + room.len() + 8
}
