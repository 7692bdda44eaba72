//! Index of the history journal.
//!
//! Only value positions are held in memory: the history's owner caches the values itself, and reads
//! them only at startup.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use super::{JournalIndex, Position, RowWrite, TailRef};

/// On-disk id of the table of history entries, whose keys have nine bytes.
pub(crate) const ENTRIES_TABLE_ID: u8 = 6;
/// On-disk id of the table of key-value state that is stored with the history.
pub(crate) const STATE_TABLE_ID: u8 = 7;

/// Key of a history entry: its slot, then its big-endian sequence number.
pub(crate) type EntryKey = [u8; 9];

/// An [`EntryKey`] in the same order, which compares without a call to `memcmp`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(Rust, packed)]
struct EntryId {
    slot: u8,
    seq: u64,
}

impl EntryId {
    fn parse(key: &[u8]) -> Option<Self> {
        let [slot, seq @ ..] = EntryKey::try_from(key).ok()?;
        Some(Self {
            slot,
            seq: u64::from_be_bytes(seq),
        })
    }
}

pub(crate) fn entry_key(slot: u8, seq: u64) -> EntryKey {
    let mut key = [slot; 9];
    key[1..].copy_from_slice(&seq.to_be_bytes());
    key
}

/// Position and length of a value. The length includes its tail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ValueLocation {
    pub(crate) position: Position,
    pub(crate) length: u32,
}

/// Value locations of both history tables.
#[derive(Default)]
pub(crate) struct HistoryIndex {
    entry_locations: BTreeMap<EntryId, ValueLocation>,
    /// Kept apart from the locations, because few entries have a tail.
    entry_tails: BTreeMap<EntryId, TailRef>,
    state_locations: BTreeMap<Box<[u8]>, ValueLocation>,
}

impl HistoryIndex {
    /// Returns the location of a row's value.
    pub(crate) fn get_location(&self, table: u8, key: &[u8]) -> Option<ValueLocation> {
        match table {
            ENTRIES_TABLE_ID => self.entry_locations.get(&EntryId::parse(key)?).copied(),
            _ => self.state_locations.get(key).copied(),
        }
    }

    /// Returns the tail of a row's value. Only entries can have one.
    pub(crate) fn tail_of(&self, table: u8, key: &[u8]) -> Option<TailRef> {
        let id = EntryId::parse(key).filter(|_| table == ENTRIES_TABLE_ID)?;
        self.entry_tails.get(&id).copied()
    }

    /// Returns the key and length of each entry, in order.
    pub(crate) fn entry_lengths(&self) -> impl Iterator<Item = (EntryKey, usize)> {
        self.entry_locations
            .iter()
            .map(|(id, location)| (entry_key(id.slot, id.seq), location.length as usize))
    }

    /// Returns the first row of a table after the key `after`.
    pub(crate) fn first_row_after(
        &self,
        table: u8,
        after: Option<&[u8]>,
    ) -> Option<(Vec<u8>, ValueLocation)> {
        match table {
            ENTRIES_TABLE_ID => {
                let start = after.and_then(EntryId::parse).map_or(Unbounded, Excluded);
                let (id, location) = self.entry_locations.range((start, Unbounded)).next()?;
                Some((entry_key(id.slot, id.seq).to_vec(), *location))
            }
            _ => {
                let range = (after.map_or(Unbounded, Excluded), Unbounded);
                let (key, location) = self.state_locations.range::<[u8], _>(range).next()?;
                Some((key.to_vec(), *location))
            }
        }
    }

    fn set_location(&mut self, write: RowWrite<'_>, position: Position) -> Option<ValueLocation> {
        let key = write.key;
        match (write.table_id, value_location(write, position)) {
            (ENTRIES_TABLE_ID, location) => {
                let key = EntryId::parse(key)?;
                match write.tail {
                    Some(tail) => self.entry_tails.insert(key, tail),
                    None => self.entry_tails.remove(&key),
                };
                match location {
                    Some(location) => self.entry_locations.insert(key, location),
                    None => self.entry_locations.remove(&key),
                }
            }
            (_, Some(location)) => self.state_locations.insert(key.into(), location),
            (_, None) => self.state_locations.remove(key),
        }
    }
}

fn value_location(write: RowWrite<'_>, position: Position) -> Option<ValueLocation> {
    let length = write.whole_value_len()? as u32;
    Some(ValueLocation { position, length })
}

impl JournalIndex for HistoryIndex {
    fn apply_write(&mut self, write: RowWrite<'_>, position: Position) -> Option<usize> {
        let old = self.set_location(write, position);
        old.map(|old| old.length as usize)
    }

    fn is_live(&self, write: RowWrite<'_>, position: Position) -> bool {
        let current = value_location(write, position);
        current.is_some() && self.get_location(write.table_id, write.key) == current
    }

    fn relocate_row(&mut self, write: RowWrite<'_>, position: Position) {
        self.set_location(write, position);
    }
}
