//! A log's entries, with their indexes and their memory use.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, Hasher, RandomState};

use hashbrown::HashTable;

use super::super::Room;
use super::super::rows::{EntryRow, EventView, NumberedRow, PayloadPool};
use super::rooms::{RoomLimitsFn, RoomTable};
use super::stubs::StubTable;

/// Memory of an entry apart from its row: its places in these tables and in the index of the
/// store's journal, and the allocator's overhead.
const ENTRY_OVERHEAD_BYTES: u64 = 160;

/// Memory of a place in `EntryTable::multi_room_copies`, apart from the room's name.
const MULTI_ROOM_OVERHEAD_BYTES: u64 = 96;

/// Memory of a row's references to a shared payload, here and in the index of the journal.
const SHARING_OVERHEAD_BYTES: u64 = 64;

/// The entries of one log. Each is listed in one of `rooms`, `stubs` and `record_change_seqs`.
#[derive(Clone, Debug, Default)]
pub(in super::super) struct EntryTable {
    rows: BTreeMap<u64, EntryRow>,
    /// Events that still have their payload.
    pub(super) rooms: RoomTable,
    pub(super) stubs: StubTable,
    record_change_seqs: BTreeSet<u64>,
    /// Idempotency cache: all events, hashed by room and emit id.
    seqs_by_emit_id: HashTable<HashedSeq>,
    hasher: RandomState,
    /// Room and sequence number of each copy of a multi-room emit, including stubs.
    pub(super) multi_room_copies: BTreeSet<(Room, u64)>,
    payload_pool: PayloadPool,
    /// Sum of [`EntryRow::shared_len`].
    pub(super) shared_payload_bytes: u64,
}

/// An event's place in the idempotency cache. With its hash, the cache can grow without reading
/// any row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(Rust, packed(4))]
struct HashedSeq {
    seq: u64,
    hash: u32,
}

impl HashedSeq {
    /// Repeats the hash, because the table uses both its highest and its lowest bits.
    fn table_hash(&self) -> u64 {
        u64::from(self.hash) << 32 | u64::from(self.hash)
    }
}

impl EntryTable {
    pub(super) fn new(limits_fn: RoomLimitsFn, payload_pool: PayloadPool) -> Self {
        let mut table = Self {
            payload_pool,
            ..Self::default()
        };
        table.rooms.limits_fn = limits_fn;
        table
    }

    pub(in super::super) fn get(&self, seq: u64) -> Option<&EntryRow> {
        self.rows.get(&seq)
    }

    pub(super) fn oldest(&self) -> Option<&EntryRow> {
        self.rows.first_key_value().map(|(_, row)| row)
    }

    /// Returns the entries in `(after, up_to]` with their sequence numbers.
    pub(in super::super) fn range(
        &self,
        after: u64,
        up_to: u64,
    ) -> impl DoubleEndedIterator<Item = (u64, &EntryRow)> {
        use std::ops::Bound::{Excluded, Included};
        let rows = self
            .rows
            .range((Excluded(after), Included(up_to.max(after))));
        rows.map(|(seq, row)| (*seq, row))
    }

    /// Returns the latest event with this room and emit id.
    pub(super) fn find_by_emit_id(&self, room: &[u8], emit_id: &[u8]) -> Option<(u64, &EntryRow)> {
        let is_same = |event: EventView<'_>| event.room == room && event.emit_id == emit_id;
        let wanted = self.hash_emit_id(room, emit_id, 0);
        self.seqs_by_emit_id
            .iter_hash(wanted.table_hash())
            .filter(|it| it.hash == wanted.hash)
            .filter_map(|it| Some((it.seq, self.get(it.seq)?)))
            .filter(|(_, row)| row.event().is_some_and(is_same))
            .max_by_key(|(seq, _)| *seq)
    }

    fn hash_emit_id(&self, room: &[u8], emit_id: &[u8], seq: u64) -> HashedSeq {
        let mut hasher = self.hasher.build_hasher();
        hasher.write(room);
        hasher.write(emit_id);
        let hash = hasher.finish() as u32;
        HashedSeq { seq, hash }
    }

    /// Returns the oldest stub up to `up_to` whose payload is still stored, for the caller to store.
    pub(super) fn take_unstored_stub(&mut self, up_to: u64) -> Option<NumberedRow> {
        let seq = self.stubs.mark_oldest_stored(up_to)?;
        Some(NumberedRow {
            seq,
            row: self.get(seq)?.clone(),
        })
    }

    pub(super) fn oldest_record_change_seq(&self) -> Option<u64> {
        self.record_change_seqs.first().copied()
    }

    /// Inserts an entry, or replaces the one with this sequence number.
    pub(super) fn insert(&mut self, seq: u64, mut row: EntryRow) {
        row.share_payload(&self.payload_pool);
        self.shared_payload_bytes += row.shared_len() as u64;
        if self
            .rows
            .last_key_value()
            .is_some_and(|(last, _)| seq <= *last)
        {
            self.remove(seq);
        }
        if let Some(event) = row.event() {
            let id = self.hash_emit_id(event.room, event.emit_id, seq);
            self.seqs_by_emit_id
                .insert_unique(id.table_hash(), id, HashedSeq::table_hash);
            if event.is_multi_room_copy() {
                self.multi_room_copies
                    .insert((Room::copy_from_slice(event.room), seq));
            }
            if event.payload.is_some() {
                self.rooms.insert(seq, event, event_memory_bytes(&row));
            } else {
                self.stubs.insert(seq, event_memory_bytes(&row), 0);
            }
        } else {
            self.record_change_seqs.insert(seq);
        }
        self.rows.insert(seq, row);
    }

    /// Drops an event's payload from memory. Returns the next event of its room.
    pub(super) fn trim_to_stub(&mut self, seq: u64) -> Option<u64> {
        let row = self.rows.get_mut(&seq)?;
        let next_seq = self
            .rooms
            .remove(seq, row.readable_event()?, event_memory_bytes(row));
        let stub = row.without_payload();
        self.stubs.insert(
            seq,
            event_memory_bytes(&stub),
            (row.len() - stub.len()) as u32,
        );
        self.shared_payload_bytes -= row.shared_len() as u64;
        *row = stub;
        next_seq
    }

    pub(super) fn remove(&mut self, seq: u64) {
        let Some(row) = self.rows.remove(&seq) else {
            return;
        };
        self.shared_payload_bytes -= row.shared_len() as u64;
        let Some(event) = row.event() else {
            self.record_change_seqs.remove(&seq);
            return;
        };
        let id = self.hash_emit_id(event.room, event.emit_id, seq);
        let ids = &mut self.seqs_by_emit_id;
        if let Ok(found) = ids.find_entry(id.table_hash(), |other| *other == id) {
            found.remove();
        }
        if ids.len() < ids.capacity() / 4 {
            ids.shrink_to(2 * ids.len(), HashedSeq::table_hash);
        }
        if event.is_multi_room_copy() {
            self.multi_room_copies
                .remove(&(Room::copy_from_slice(event.room), seq));
        }
        if event.payload.is_some() {
            self.rooms.remove(seq, event, event_memory_bytes(&row));
        } else {
            self.stubs.remove(seq, event_memory_bytes(&row));
        }
    }
}

/// Returns the memory of an event or a stub. A record change counts as nothing, because it is
/// dropped as soon as it is committed.
///
/// A shared payload counts for each copy, because the limit also bounds the bytes that a handover
/// sends and that a restart loads.
pub(super) fn event_memory_bytes(row: &EntryRow) -> u64 {
    row.event().map_or(0, |event| {
        let copy_bytes = match event.is_multi_room_copy() {
            true => MULTI_ROOM_OVERHEAD_BYTES + event.room.len() as u64,
            false => 0,
        };
        let sharing_bytes = u64::from(row.shared_len() > 0) * SHARING_OVERHEAD_BYTES;
        row.len() as u64 + ENTRY_OVERHEAD_BYTES + copy_bytes + sharing_bytes
    })
}
