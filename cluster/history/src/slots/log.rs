//! The in-memory log of one slot: entries, trim watermarks, the idempotency cache of emit ids, and
//! recovery records.
//!
//! The state reflects the *end* of the log, committed or not, so callers wait for the commit before
//! they respond. Each change is applied in memory and recorded as [`LogWrite`]s, which the driver
//! stores atomically and in order.

mod adopt;
mod arrivals;
mod catch_up;
mod checkpoint;
mod entries;
mod evict;
mod eviction_order;
mod multi_room;
mod records;
mod removed_records;
mod rooms;
mod stored;
mod stubs;
mod trim;
mod unproven;
mod watermarks;

use std::sync::Arc;

pub(crate) use catch_up::{LogSnapshot, SnapshotCursor, SnapshotItemKey};
pub(super) use checkpoint::CheckpointRequest;
pub(super) use evict::LogMemory;
pub(super) use eviction_order::{Evictable, EvictionThresholds, Victim};
pub use rooms::{RoomLimits, RoomLimitsFn};
pub(crate) use stored::{LogWrite, StoredLog};
pub use trim::LogLimits;
pub(crate) use unproven::{EventDiff, EventInventory};

use entries::EntryTable;
use records::RecordTable;
use removed_records::RemovedRecords;
use watermarks::{WatermarkLimits, WatermarkTable};

use super::rows::{EntryRow, RecordRow};
use super::{Entry, EntryBody, EpochChain, EpochId, Position, Room};

/// One slot's log.
#[derive(Clone, Debug, Default)]
pub(super) struct SlotLog {
    /// Epochs of the log's branch.
    pub epoch_chain: EpochChain,
    /// Entries by sequence number. Trimmed entries may be missing.
    pub(super) entries: EntryTable,
    /// Sequence number above which the log is known to be complete, apart from `trim_watermarks`.
    /// Events below it are served and copied too, but others may be missing among them.
    pub complete_above_seq: u64,
    /// Lower end of the exact range, if that reaches below `complete_above_seq`; see `unproven.rs`.
    exact_bound: Option<u64>,
    /// Highest sequence number.
    pub end_seq: u64,
    /// A second complete range `(low, high]` below `complete_above_seq`, which backfill may join up
    /// with.
    pub(super) older_complete_range: Option<(u64, u64)>,
    pub(super) trim_watermarks: WatermarkTable,
    /// Whether a room has got its first watermark since the watermarks were last compacted.
    has_new_watermarks: bool,
    watermarks_compacted_up_to: u64,
    arrival_marks: Option<arrivals::ArrivalMarks>,
    pub(super) recovery_records: RecordTable,
    pub(super) removed_records: RemovedRecords,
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
    /// Entries after the position have not been backfilled yet, or their room may be forgotten.
    #[error("entries after the position may be missing")]
    NotBackfilled,
}

impl SlotLog {
    /// Appends a new entry and returns it.
    pub(super) fn append(&mut self, epoch: EpochId, appended_at_ms: u64, body: EntryBody) -> Entry {
        let position = Position {
            epoch,
            seq: self.end_seq + 1,
        };
        let entry = Entry {
            position,
            appended_at_ms,
            body,
        };
        self.push_row(position.seq, EntryRow::encode(&entry));
        entry
    }

    /// Appends an entry that already has its position, and applies its record change.
    pub(super) fn push_row(&mut self, seq: u64, row: EntryRow) {
        self.end_seq = seq;
        if let Some((pid, record)) = row.record_change() {
            let record = record.and_then(|record| RecordRow::from_change(record, seq));
            if record.is_none() {
                self.removed_records.insert(pid);
            }
            self.recovery_records.set(pid, record);
        }
        self.entries.insert(seq, row);
    }

    /// Returns the entry with this room and emit id, without its payload, if it is still retained.
    pub(super) fn find_by_emit_id(&self, room: &Room, id: &[u8]) -> Option<Arc<Entry>> {
        let (seq, row) = self.entries.find_by_emit_id(room, id)?;
        Some(row.to_stub(seq))
    }

    /// Returns the payload of the event with this sequence number, unless it is trimmed.
    pub(super) fn payload_of_event(&self, seq: u64) -> Option<&[u8]> {
        self.entries.get(seq)?.event()?.payload
    }

    /// Returns whether a position is on this branch, given that the log is readable up to `end`.
    /// Entries name their epochs, so they vouch for those that the chain has dropped.
    pub(super) fn contains_position(&self, position: Position, end: u64) -> bool {
        if !self.epoch_chain.may_have_dropped(position.epoch) {
            return self.epoch_chain.contains_position(position, end);
        }
        let rows = self.entries.range(position.seq.saturating_sub(1), end);
        let mut epochs = rows.map(|(_, row)| row.epoch());
        epochs.find(|it| *it >= position.epoch) == Some(position.epoch)
    }

    /// Returns the sequence number up to which the chain may have forgotten a loss.
    fn seq_before_chain(&self) -> u64 {
        self.epoch_chain
            .lowest_seq()
            .saturating_sub(1)
            .min(self.end_seq)
    }

    fn has_payload(&self, seq: u64) -> bool {
        self.entries
            .get(seq)
            .is_some_and(|row| row.readable_event().is_some())
    }

    /// Returns whether a room has an event at or below `seq`.
    pub(super) fn has_event_up_to(&self, room: &Room, seq: u64) -> bool {
        self.read_room(room, 0, seq).next().is_some()
    }

    /// Checks that all of a room's entries between `position` and `commit` are readable.
    pub(super) fn check_readable_from(
        &self,
        room: &Room,
        position: Position,
        commit: u64,
        wall_ms: u64,
    ) -> Result<(), PositionError> {
        if !self.contains_position(position, commit) {
            return Err(PositionError::OnDivergedBranch);
        }
        if position.seq < self.trim_watermarks.get(room) {
            return Err(PositionError::Trimmed);
        }
        if position.seq < self.complete_above_seq.max(self.seq_before_chain())
            && position.seq < self.room_complete_above_seq(room)
        {
            return Err(PositionError::NotBackfilled);
        }
        // A loss that precedes all of a room's events leaves no hole among them.
        if let Some(lost_seq) = self.first_loss_after(room, position, wall_ms)
            && !self.has_event_up_to(room, lost_seq)
        {
            return Err(PositionError::Trimmed);
        }
        Ok(())
    }

    /// Returns the sequence number above which a room is complete.
    pub(super) fn room_complete_above_seq(&self, room: &Room) -> u64 {
        let checkpointed = self.checkpointed_above_seq(room).unwrap_or(u64::MAX);
        self.complete_above_seq
            .min(checkpointed)
            .max(self.seq_before_chain())
            .max(self.trim_watermarks.get(room))
    }

    /// Returns a room's readable entries in `(after, up_to]`, with their sequence numbers.
    pub(super) fn read_room(
        &self,
        room: &Room,
        after: u64,
        up_to: u64,
    ) -> impl Iterator<Item = (u64, &EntryRow)> + use<'_> {
        let seqs = self.entries.rooms.seqs(room, after, up_to);
        seqs.filter_map(|seq| Some((seq, self.entries.get(seq)?)))
    }

    /// Returns whether a room has a gap marker, or the log has a loss marker, in `(after, up_to]`.
    pub(super) fn has_gap(&self, room: &Room, after: Position, up_to: u64, wall_ms: u64) -> bool {
        let events = self.entries.rooms.get(room);
        let mut rows = self.read_room(room, after.seq, up_to);
        let lost_seq = self.first_loss_after(room, after, wall_ms);
        lost_seq.is_some_and(|seq| seq <= up_to)
            || (events.is_some_and(|it| it.gap_count > 0)
                && rows.any(|(_, row)| row.is_gap_marker()))
    }

    /// Returns the start of the first loss that concerns a reader of `room` at `position`.
    ///
    /// Once the lost events would have expired, a room with no trace of earlier events counts as
    /// created after the loss. A position that was issued before the loss always crosses it.
    pub(super) fn first_loss_after(
        &self,
        room: &Room,
        position: Position,
        wall_ms: u64,
    ) -> Option<u64> {
        let losses = self.epoch_chain.losses_after(position.seq).filter(|loss| {
            let limits = self.entries.rooms.limits_fn.limits_for(room);
            wall_ms.saturating_sub(loss.at_ms) <= limits.retention_ms
                || position.epoch <= loss.marker
                || self.trim_watermarks.get(room) > 0
                || self.has_event_up_to(room, loss.seq)
        });
        losses.map(|loss| loss.seq).min()
    }

    /// Returns all entries in `(after, up_to]`.
    pub(super) fn entries_in_range(
        &self,
        after: u64,
        up_to: u64,
    ) -> impl DoubleEndedIterator<Item = Arc<Entry>> {
        self.entries
            .range(after, up_to)
            .map(|(seq, row)| row.to_entry(seq))
    }

    /// Returns the room of the event with this sequence number.
    pub(super) fn room_of_event(&self, seq: u64) -> Option<Room> {
        Some(Room::copy_from_slice(self.entries.get(seq)?.event()?.room))
    }

    /// Returns the number of events that still have their payload.
    pub(super) fn readable_event_count(&self) -> usize {
        self.entries.rooms.event_count
    }
}

#[cfg(test)]
mod tests;
