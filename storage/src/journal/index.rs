//! Index of the history journal.
//!
//! Only value positions are held in memory: the history's owner caches the values itself, and reads
//! them only at startup.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use super::{JournalIndex, Position, RowWrite};

/// On-disk id of the table of entries, whose keys have nine bytes.
pub(crate) const ENTRIES_TABLE: u8 = 6;
/// On-disk id of the table of log state.
pub(crate) const STATE_TABLE: u8 = 7;

/// Key of an entry: slot and big-endian sequence number.
pub(crate) type EntryKey = [u8; 9];

/// Position and length of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ValueLocation {
    pub(crate) position: Position,
    pub(crate) length: u32,
}

/// Value locations of both history tables.
#[derive(Default)]
pub(crate) struct HistoryIndex {
    entries: BTreeMap<EntryKey, ValueLocation>,
    state: BTreeMap<Box<[u8]>, ValueLocation>,
}

impl HistoryIndex {
    /// Returns the location of a row's value.
    pub(crate) fn get(&self, table: u8, key: &[u8]) -> Option<ValueLocation> {
        match table {
            ENTRIES_TABLE => self.entries.get(key).copied(),
            _ => self.state.get(key).copied(),
        }
    }

    /// Returns the first row of a table after the key `after`.
    pub(crate) fn next(&self, table: u8, after: Option<&[u8]>) -> Option<(&[u8], ValueLocation)> {
        let range = (after.map_or(Unbounded, Excluded), Unbounded);
        match table {
            ENTRIES_TABLE => {
                let mut rows = self.entries.range::<[u8], _>(range);
                rows.next().map(|(key, location)| (&key[..], *location))
            }
            _ => {
                let mut rows = self.state.range::<[u8], _>(range);
                rows.next().map(|(key, location)| (&key[..], *location))
            }
        }
    }

    fn put(
        &mut self,
        table: u8,
        key: &[u8],
        location: Option<ValueLocation>,
    ) -> Option<ValueLocation> {
        match (table, location) {
            (ENTRIES_TABLE, location) => {
                let key = key.try_into().ok()?;
                match location {
                    Some(location) => self.entries.insert(key, location),
                    None => self.entries.remove(&key),
                }
            }
            (_, Some(location)) => self.state.insert(key.into(), location),
            (_, None) => self.state.remove(key),
        }
    }
}

fn location(write: RowWrite<'_>, position: Position) -> Option<ValueLocation> {
    let length = write.value?.len() as u32;
    Some(ValueLocation { position, length })
}

impl JournalIndex for HistoryIndex {
    fn apply(&mut self, write: RowWrite<'_>, position: Position) -> Option<usize> {
        let old = self.put(write.table, write.key, location(write, position));
        old.map(|old| old.length as usize)
    }

    fn is_live(&self, write: RowWrite<'_>, position: Position) -> bool {
        let current = location(write, position);
        current.is_some() && self.get(write.table, write.key) == current
    }

    fn relocate(&mut self, write: RowWrite<'_>, position: Position) {
        self.put(write.table, write.key, location(write, position));
    }
}
