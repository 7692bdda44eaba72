//! Index of the history: in memory is only where a value stands, as whoever owns the history holds
//! the values themselves, and asks for them at a start alone.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use super::{JournalIndex, Position, RowWrite};

/// The number of the table of entries, on the disk too. Its keys have nine bytes.
pub(crate) const ENTRIES_TABLE: u8 = 6;
/// That of what goes with them.
pub(crate) const STATE_TABLE: u8 = 7;

/// The key of an entry.
pub(crate) type EntryKey = [u8; 9];

/// Where a value stands, and how long it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ValueLocation {
    pub(crate) position: Position,
    pub(crate) length: u32,
}

/// Both tables.
#[derive(Default)]
pub(crate) struct HistoryIndex {
    entries: BTreeMap<EntryKey, ValueLocation>,
    state: BTreeMap<Box<[u8]>, ValueLocation>,
}

impl HistoryIndex {
    /// The value of a row.
    pub(crate) fn get(&self, table: u8, key: &[u8]) -> Option<ValueLocation> {
        match table {
            ENTRIES_TABLE => self.entries.get(key).copied(),
            _ => self.state.get(key).copied(),
        }
    }

    /// The first row of a table after this key.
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
