//! One slot's log: entries, up to where it is complete, what has been trimmed, known ids, records.
//!
//! All of it is what the *end* of the log says, committed or not; whoever answers from it waits for
//! the commit. Changes are made in memory and noted as [`Write`]s, which the edge stores in order
//! and as one piece.

mod adopt;
mod catch_up;
mod multi_room;
mod rooms;
mod stored;
mod trim;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

pub(crate) use catch_up::{LogSnapshot, SnapshotCursor, SnapshotKey};
pub use rooms::{RoomLimits, RoomLimitsFn};
pub(crate) use stored::{LogWrite, StoredLog};
pub use trim::LogLimits;

use rooms::{ExpiryIndex, ReadableRoom};

use super::{Entry, EntryBody, EpochChain, EpochId, Pid, Position, Room, StoredRecord};

/// One slot's log.
#[derive(Clone, Debug, Default)]
pub(super) struct SlotLog {
    /// Its epochs.
    pub chain: EpochChain,
    /// Rising; trimmed ones may be missing.
    pub(super) entries: BTreeMap<u64, Arc<Entry>>,
    /// Complete above this number, but for what `trimmed` says.
    pub complete_above: u64,
    /// The highest number.
    pub end_seq: u64,
    /// Another stretch that is complete, above the first number and up to the second: below `from`.
    pub(super) older_range: Option<(u64, u64)>,
    /// Up to where rooms are trimmed.
    pub(super) trim_watermarks: BTreeMap<Room, u64>,
    /// What can be read of each room.
    rooms: HashMap<Room, ReadableRoom>,
    /// Rooms of which too much is held.
    over_limit_rooms: BTreeSet<Room>,
    /// How long each entry is kept.
    expiry_index: ExpiryIndex,
    /// Entries that can be read, and the bytes of their payloads.
    readable_entries: usize,
    payload_bytes: u64,
    room_limits: RoomLimitsFn,
    /// How long entries that cannot be read are kept.
    id_ttl_ms: u64,
    /// Whether and from where marks were collapsed last.
    watermarks_changed: bool,
    last_collapse: (u64, u64),
    /// The latest entry with an id.
    seq_by_id: HashMap<(Room, bytes::Bytes), u64>,
    /// Where rooms have copies of emits to many, as long as their ids are known.
    multi_room_copies: BTreeSet<(Room, u64)>,
    /// Records of connections.
    pub(super) records: BTreeMap<Pid, StoredRecord>,
}

/// Why a position proves nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PositionError {
    /// Its epoch is not of this branch, or is long past, or was never at this number.
    #[error("the position is not on this branch of the log")]
    OtherBranch,
    /// Entries after it are gone.
    #[error("entries after the position have been trimmed")]
    Trimmed,
    /// Entries after it are still being copied to this node.
    #[error("entries after the position are not here yet")]
    NotBackfilled,
}

impl SlotLog {
    /// Adds an entry at the end.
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
        self.push(Arc::clone(&entry));
        entry
    }

    /// Takes the next entry of the log.
    pub(super) fn push(&mut self, entry: Arc<Entry>) {
        self.end_seq = entry.position.seq;
        if let EntryBody::Record { pid, record } = &entry.body {
            let seq = entry.position.seq;
            match record.clone() {
                Some(record) => drop(
                    self.records
                        .insert(pid.clone(), StoredRecord { record, seq }),
                ),
                None => drop(self.records.remove(pid)),
            }
        }
        self.index(entry);
    }

    /// Where the entry with an id is, if it is known.
    pub(super) fn find_by_id(&self, room: &Room, id: &bytes::Bytes) -> Option<&Arc<Entry>> {
        let seq = self.seq_by_id.get(&(room.clone(), id.clone()))?;
        self.entries.get(seq)
    }

    /// Whether everything after a position in a room can be read, if the log is read up to
    /// `commit`.
    pub(super) fn check_position(
        &self,
        room: &Room,
        position: Position,
        commit: u64,
    ) -> Result<(), PositionError> {
        if !self.chain.contains_position(position, commit) {
            return Err(PositionError::OtherBranch);
        }
        if position.seq < self.trim_watermark(room) {
            return Err(PositionError::Trimmed);
        }
        if position.seq < self.complete_above {
            return Err(PositionError::NotBackfilled);
        }
        Ok(())
    }

    /// Above which number a room is complete.
    pub(super) fn complete_above_for(&self, room: &Room) -> u64 {
        self.complete_above.max(self.trim_watermark(room))
    }

    /// Up to where a room is trimmed.
    fn trim_watermark(&self, room: &Room) -> u64 {
        self.trim_watermarks.get(room).copied().unwrap_or(0)
    }

    /// A room's entries above `after` and up to `upto`.
    pub(super) fn read_room(
        &self,
        room: &Room,
        after: u64,
        up_to: u64,
    ) -> impl Iterator<Item = &Arc<Entry>> {
        let seqs = self.rooms.get(room).into_iter().flat_map(move |readable| {
            let start = readable.seqs.partition_point(|seq| *seq <= after);
            readable.seqs.range(start..)
        });
        let in_range = seqs.take_while(move |seq| **seq <= up_to);
        in_range.filter_map(|seq| self.entries.get(seq))
    }

    /// All entries in `(after, upto]`.
    pub(super) fn range(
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
