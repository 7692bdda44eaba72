//! An in-memory table, indexed by key, by expiry and by owner.
//!
//! A row is one allocation shared by all indexes. Each index entry has a 64-bit rank that nearly
//! always decides a comparison, so lookups rarely dereference the rows.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::ops::Bound::{self, Unbounded};
use std::sync::Arc;

/// Reference counts and allocator rounding of a row, and its share of the index of chunks.
const ROW_OVERHEAD_BYTES: usize = 40;

/// Memory of an index entry in a B-tree whose nodes are a little over half full.
const INDEX_ENTRY_BYTES: usize = 44;

/// Functions that extract the secondary index keys from a value.
#[derive(Clone, Copy)]
pub(crate) struct IndexKeyExtractors {
    /// Returns a row's expiry time, or `None` if it never expires or is corrupt.
    pub(crate) extract_expiry: fn(&[u8]) -> Option<u64>,
    /// Returns a row's owner, for tables that are queried by owner.
    pub(crate) extract_owner: fn(&[u8]) -> Option<&[u8]>,
}

/// A row in one allocation: key length (2 bytes), key, value.
#[derive(Clone)]
pub(crate) struct Row(Arc<[u8]>);

impl Row {
    pub(crate) fn new(key: &[u8], value: &[u8]) -> Self {
        let length = (key.len() as u16).to_be_bytes();
        Self([&length, key, value].concat().into())
    }

    fn key_and_value(&self) -> (&[u8], &[u8]) {
        let (length, rest) = self.0.split_at(2);
        rest.split_at(usize::from(u16::from_be_bytes([length[0], length[1]])))
    }
}

/// An index entry, ordered by rank and then by key.
#[derive(Clone)]
struct IndexEntry {
    sort_rank: u64,
    row: Row,
}

impl IndexEntry {
    /// Creates an entry for the primary index.
    fn new(row: Row) -> Self {
        let sort_rank = key_prefix_as_u64(row.key_and_value().0);
        Self { sort_rank, row }
    }

    /// Creates an entry without a value, for lookups and range bounds.
    fn for_lookup(sort_rank: u64, key: &[u8]) -> Self {
        let row = Row::new(key, &[]);
        Self { sort_rank, row }
    }
}

impl Ord for IndexEntry {
    fn cmp(&self, other: &Self) -> Ordering {
        let ranks = self.sort_rank.cmp(&other.sort_rank);
        ranks.then_with(|| self.row.key_and_value().0.cmp(other.row.key_and_value().0))
    }
}

impl PartialOrd for IndexEntry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for IndexEntry {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for IndexEntry {}

/// Returns the first 8 bytes of a key as an integer that sorts like the key.
fn key_prefix_as_u64(key: &[u8]) -> u64 {
    let mut first = [0; 8];
    let length = key.len().min(8);
    first[..length].copy_from_slice(&key[..length]);
    u64::from_be_bytes(first)
}

/// An in-memory table with its indexes.
pub(crate) struct Table {
    key_extractors: IndexKeyExtractors,
    by_key: BTreeSet<IndexEntry>,
    by_expiry: BTreeSet<IndexEntry>,
    by_owner: BTreeSet<IndexEntry>,
    /// Hasher of owners for `by_owner`. Randomly seeded, so that clients cannot force hash
    /// collisions between owners.
    owner_hasher: RandomState,
    /// Total length of the rows.
    row_bytes: usize,
}

impl Table {
    /// Builds a table from `rows`. A bulk-built index uses less memory than one that grew by
    /// inserts.
    pub(crate) fn new(key_extractors: IndexKeyExtractors, rows: Vec<Row>) -> Self {
        let mut table = Self {
            key_extractors,
            row_bytes: rows.iter().map(|row| row.0.len()).sum(),
            by_key: rows.into_iter().map(IndexEntry::new).collect(),
            by_expiry: BTreeSet::new(),
            by_owner: BTreeSet::new(),
            owner_hasher: RandomState::new(),
        };
        let rows = || table.by_key.iter().map(|it| &it.row);
        // Built in parallel: with a million rows, each index takes a good part of the startup time.
        let (by_expiry, by_owner) = std::thread::scope(|scope| {
            let by_expiry = scope.spawn(|| {
                rows()
                    .filter_map(|row| table.expiry_index_entry(row))
                    .collect()
            });
            let by_owner = rows()
                .filter_map(|row| table.owner_index_entry(row))
                .collect();
            (by_expiry.join(), by_owner)
        });
        table.by_expiry = by_expiry.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        table.by_owner = by_owner;
        table
    }

    /// Returns the estimated memory of the rows and their indexes.
    pub(crate) fn memory_bytes(&self) -> usize {
        let index_entries = self.by_key.len() + self.by_expiry.len() + self.by_owner.len();
        self.row_bytes + self.by_key.len() * ROW_OVERHEAD_BYTES + index_entries * INDEX_ENTRY_BYTES
    }

    /// Returns the value for `key`.
    pub(crate) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        let found = self
            .by_key
            .get(&IndexEntry::for_lookup(key_prefix_as_u64(key), key));
        found.map(|found| found.row.key_and_value().1)
    }

    /// Returns the rows from the bound `first` on, in key order.
    pub(crate) fn rows_from_key<'a>(
        &'a self,
        first: Bound<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let first = first.map(|key| IndexEntry::for_lookup(key_prefix_as_u64(key), key));
        let found = self.by_key.range((first, Unbounded));
        found.map(|found| found.row.key_and_value())
    }

    /// Returns the rows after the key `after`, in key order.
    pub(crate) fn rows_after_key<'a>(
        &'a self,
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        self.rows_from_key(after.map_or(Unbounded, Bound::Excluded))
    }

    /// Returns the rows that have expired at `now_ms`, the oldest first.
    pub(crate) fn expired_rows(&self, now_ms: u64) -> impl Iterator<Item = (&[u8], &[u8])> {
        let expired = self
            .by_expiry
            .iter()
            .take_while(move |it| it.sort_rank <= now_ms);
        expired.map(|found| found.row.key_and_value())
    }

    /// Returns the rows that expire at or after `due_ms`, each with its expiry time, the earliest
    /// first. Rows that expire exactly at `due_ms` are included only after the key `after`.
    pub(crate) fn rows_expiring_from<'a>(
        &'a self,
        due_ms: u64,
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = (u64, &'a [u8], &'a [u8])> + use<'a> {
        let first = match after {
            Some(key) => Bound::Excluded(IndexEntry::for_lookup(due_ms, key)),
            None => Bound::Included(IndexEntry::for_lookup(due_ms, &[])),
        };
        self.by_expiry.range((first, Unbounded)).map(|found| {
            let (key, value) = found.row.key_and_value();
            (found.sort_rank, key, value)
        })
    }

    /// Returns the expiring rows, the latest expiry first.
    pub(crate) fn rows_by_descending_expiry(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.by_expiry
            .iter()
            .rev()
            .map(|found| found.row.key_and_value())
    }

    /// Returns an owner's rows after the key `after`, in key order.
    pub(crate) fn rows_of_owner<'a>(
        &'a self,
        owner: &'a [u8],
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let rank = self.owner_hasher.hash_one(owner);
        let first = IndexEntry::for_lookup(rank, after.unwrap_or_default());
        let found = self
            .by_owner
            .range(first..)
            .take_while(move |it| it.sort_rank == rank);
        let rows = found.map(|found| found.row.key_and_value());
        let after = after.map(<[u8]>::to_vec);
        rows.filter(move |(key, value)| {
            (self.key_extractors.extract_owner)(value) == Some(owner)
                && after.as_deref() != Some(key)
        })
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Writes a row, or removes it if `value` is `None`.
    pub(crate) fn put(&mut self, key: &[u8], value: Option<&[u8]>) {
        let new = IndexEntry::new(Row::new(key, value.unwrap_or_default()));
        let old = match value {
            Some(_) => self.by_key.replace(new.clone()),
            None => self.by_key.take(&new),
        };
        if let Some(old) = &old {
            self.row_bytes -= old.row.0.len();
            self.expiry_index_entry(&old.row)
                .map(|it| self.by_expiry.remove(&it));
            self.owner_index_entry(&old.row)
                .map(|it| self.by_owner.remove(&it));
        }
        if value.is_some() {
            self.row_bytes += new.row.0.len();
            self.by_expiry.extend(self.expiry_index_entry(&new.row));
            self.by_owner.extend(self.owner_index_entry(&new.row));
        }
    }

    fn expiry_index_entry(&self, row: &Row) -> Option<IndexEntry> {
        let sort_rank = (self.key_extractors.extract_expiry)(row.key_and_value().1)?;
        let row = row.clone();
        Some(IndexEntry { sort_rank, row })
    }

    fn owner_index_entry(&self, row: &Row) -> Option<IndexEntry> {
        let sort_rank = self
            .owner_hasher
            .hash_one((self.key_extractors.extract_owner)(row.key_and_value().1)?);
        let row = row.clone();
        Some(IndexEntry { sort_rank, row })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::{any, proptest};

    use super::*;

    /// Index key extractors for test rows, whose first byte is the expiry and whose second is the
    /// owner.
    const TEST_KEY_EXTRACTORS: IndexKeyExtractors = IndexKeyExtractors {
        extract_expiry: |value| value.first().map(|due| u64::from(*due)),
        extract_owner: |value| value.get(1..2),
    };

    /// Asserts that every index agrees with `map`.
    fn assert_indexes_match(table: &Table, map: &BTreeMap<Vec<u8>, Vec<u8>>) {
        let all: Vec<_> = map
            .iter()
            .map(|(key, value)| (&key[..], &value[..]))
            .collect();
        assert_eq!(table.rows_after_key(None).collect::<Vec<_>>(), all);
        let lengths = all.iter().map(|(key, value)| 2 + key.len() + value.len());
        assert_eq!(table.row_bytes, lengths.sum::<usize>());
        if let Some((key, _)) = all.get(2) {
            assert_eq!(
                table.rows_after_key(Some(key)).collect::<Vec<_>>(),
                all[3..]
            );
            assert_eq!(
                table
                    .rows_from_key(Bound::Included(key))
                    .collect::<Vec<_>>(),
                all[2..]
            );
        }
        for (key, value) in &all {
            assert_eq!(table.get(key), Some(*value));
        }
        let mut ended: Vec<_> = table.expired_rows(100).collect();
        assert!(ended.is_sorted_by_key(|(_, value)| value[0]));
        ended.sort_unstable();
        let due = |value: &[u8]| value.first().is_some_and(|due| *due <= 100);
        let expected = all.iter().copied().filter(|(_, value)| due(value));
        assert_eq!(ended, expected.collect::<Vec<_>>());
        for owner in 0..=255 {
            let is_owned = |value: &[u8]| value.get(1) == Some(&owner);
            let owned = all.iter().copied().filter(|(_, value)| is_owned(value));
            let owned: Vec<_> = owned.collect();
            assert_eq!(
                table.rows_of_owner(&[owner], None).collect::<Vec<_>>(),
                owned
            );
            if let Some((first, rest)) = owned.split_first() {
                let owner = [owner];
                let after = table.rows_of_owner(&owner, Some(first.0));
                assert_eq!(after.collect::<Vec<_>>(), rest);
            }
        }
    }

    proptest! {
        #[test]
        fn indexes_match_btreemap_model(
            changes in vec((vec(0..3_u8, 0..12), any::<Option<Vec<u8>>>()), 1..60),
        ) {
            let (mut table, mut map) = (Table::new(TEST_KEY_EXTRACTORS, Vec::new()), BTreeMap::new());
            for (key, value) in changes {
                table.put(&key, value.as_deref());
                match value {
                    Some(value) => map.insert(key, value),
                    None => map.remove(&key),
                };
                assert_indexes_match(&table, &map);
            }
            let rows = map.iter().map(|(key, value)| Row::new(key, value));
            assert_indexes_match(&Table::new(TEST_KEY_EXTRACTORS, rows.collect()), &map);
        }
    }

    #[test]
    fn memory_estimate_covers_the_allocations() {
        let build = || {
            let mut table = Table::new(TEST_KEY_EXTRACTORS, Vec::new());
            for number in 0..10_000_u32 {
                table.put(&number.to_be_bytes(), Some(&[number as u8; 100]));
            }
            table
        };
        tidings_test_support::assert_memory_bound_with_base(build().memory_bytes(), 0, &[], build);
    }
}
