//! The in-memory log of one slot: entries, trim watermarks, the idempotency cache of emit ids, and
//! recovery records.
//!
//! The state reflects the *end* of the log, committed or not, so callers wait for the commit before
//! they respond. Each change is applied in memory and recorded as [`LogWrite`]s, which the driver
//! stores atomically and in order.

mod adopt;
mod catch_up;
mod multi_room;
mod rooms;
mod stored;
mod trim;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

pub(crate) use catch_up::{LogSnapshot, SnapshotCursor, SnapshotItemKey};
pub use rooms::{RoomLimits, RoomLimitsFn};
pub(crate) use stored::{LogWrite, StoredLog};
pub use trim::LogLimits;

use rooms::{ExpiryIndex, RoomEntryIndex};

use super::{
    Entry, EntryBody, EpochChain, EpochId, Position, PrivateSessionId, Room, StoredRecoveryRecord,
};

/// One slot's log.
#[derive(Clone, Debug, Default)]
pub(super) struct SlotLog {
    /// Epochs of the log's branch.
    pub epoch_chain: EpochChain,
    /// Entries by sequence number. Trimmed entries may be missing.
    pub(super) entries: BTreeMap<u64, Arc<Entry>>,
    /// Sequence number above which the log is complete, apart from `trim_watermarks`.
    pub complete_above_seq: u64,
    /// Highest sequence number.
    pub end_seq: u64,
    /// A second complete range `(low, high]` below `complete_above_seq`, which backfill may join up
    /// with.
    pub(super) older_complete_range: Option<(u64, u64)>,
    /// For each room, the sequence number up to which it is trimmed.
    pub(super) trim_watermarks: BTreeMap<Room, u64>,
    /// Index of each room's readable entries.
    readable_entries_by_room: HashMap<Room, RoomEntryIndex>,
    /// Rooms that exceed their entry or byte limit.
    over_limit_rooms: BTreeSet<Room>,
    /// Entries grouped by their retention time.
    expiry_index: ExpiryIndex,
    /// Number of events that still have their payload.
    readable_entry_count: usize,
    payload_bytes: u64,
    room_limits: RoomLimitsFn,
    /// Retention time of entries without an event payload: trimmed events, which remain to
    /// deduplicate their emit id, and record changes.
    emit_id_ttl_ms: u64,
    /// Whether the trim watermarks have changed since they were last compacted.
    watermarks_changed: bool,
    seq_bounds_at_last_compaction: (u64, u64),
    /// Idempotency cache: the latest entry for each room and emit id.
    seq_by_emit_id: HashMap<(Room, bytes::Bytes), u64>,
    /// Room and sequence number of each copy of a multi-room emit, for as long as its id is
    /// retained.
    multi_room_event_seqs: BTreeSet<(Room, u64)>,
    /// Current recovery records by pid.
    pub(super) recovery_records: BTreeMap<PrivateSessionId, StoredRecoveryRecord>,
}

/// Reason why a log cannot be read from a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PositionError {
    /// The position's epoch is on another branch, is too old, or never reached this sequence
    /// number.
    #[error("the position is not on this branch of the log")]
    OnDivergedBranch,
    /// Entries after the position have been trimmed.
    #[error("entries after the position have been trimmed")]
    Trimmed,
    /// Entries after the position have not been backfilled to this node yet.
    #[error("entries after the position have not been backfilled yet")]
    NotBackfilled,
}

impl SlotLog {
    /// Appends a new entry and returns it.
    pub(super) fn append(
        &mut self,
        epoch: EpochId,
        appended_at_ms: u64,
        body: EntryBody,
    ) -> Arc<Entry> {
        let position = Position {
            epoch,
            seq: self.end_seq + 1,
        };
        let entry = Arc::new(Entry {
            position,
            appended_at_ms,
            body,
        });
        self.push_entry(Arc::clone(&entry));
        entry
    }

    /// Appends an entry that already has its position, and applies its record change.
    pub(super) fn push_entry(&mut self, entry: Arc<Entry>) {
        self.end_seq = entry.position.seq;
        if let EntryBody::RecoveryRecordChange {
            private_session_id,
            record,
        } = &entry.body
        {
            let last_write_seq = entry.position.seq;
            match record.clone() {
                Some(record) => drop(self.recovery_records.insert(
                    private_session_id.clone(),
                    StoredRecoveryRecord {
                        record,
                        last_write_seq,
                    },
                )),
                None => drop(self.recovery_records.remove(private_session_id)),
            }
        }
        self.insert_entry(entry);
    }

    /// Returns the entry with this room and emit id, if it is still retained.
    pub(super) fn find_by_emit_id(&self, room: &Room, id: &bytes::Bytes) -> Option<&Arc<Entry>> {
        let seq = self.seq_by_emit_id.get(&(room.clone(), id.clone()))?;
        self.entries.get(seq)
    }

    /// Checks that all of a room's entries between `position` and `commit` are readable.
    pub(super) fn check_readable_from(
        &self,
        room: &Room,
        position: Position,
        commit: u64,
    ) -> Result<(), PositionError> {
        if !self.epoch_chain.contains_position(position, commit) {
            return Err(PositionError::OnDivergedBranch);
        }
        if position.seq < self.room_trim_watermark(room) {
            return Err(PositionError::Trimmed);
        }
        if position.seq < self.complete_above_seq {
            return Err(PositionError::NotBackfilled);
        }
        Ok(())
    }

    /// Returns the sequence number above which a room is complete.
    pub(super) fn room_complete_above_seq(&self, room: &Room) -> u64 {
        self.complete_above_seq.max(self.room_trim_watermark(room))
    }

    /// Returns the sequence number up to which a room is trimmed.
    fn room_trim_watermark(&self, room: &Room) -> u64 {
        self.trim_watermarks.get(room).copied().unwrap_or(0)
    }

    /// Returns a room's readable entries in `(after, up_to]`.
    pub(super) fn read_room(
        &self,
        room: &Room,
        after: u64,
        up_to: u64,
    ) -> impl Iterator<Item = &Arc<Entry>> {
        let seqs = self
            .readable_entries_by_room
            .get(room)
            .into_iter()
            .flat_map(move |readable| {
                let start = readable.seqs.partition_point(|seq| *seq <= after);
                readable.seqs.range(start..)
            });
        let in_range = seqs.take_while(move |seq| **seq <= up_to);
        in_range.filter_map(|seq| self.entries.get(seq))
    }

    /// Returns all entries in `(after, up_to]`.
    pub(super) fn entries_in_range(
        &self,
        after: u64,
        up_to: u64,
    ) -> impl DoubleEndedIterator<Item = &Arc<Entry>> {
        let up_to = up_to.max(after);
        self.entries.range(after + 1..up_to + 1).map(|(_, it)| it)
    }
}

#[cfg(test)]
mod tests;
