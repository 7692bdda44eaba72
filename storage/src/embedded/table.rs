//! A table in memory: rows are found by key, by when they end and by whose they are.
//!
//! A row is one piece of memory that all its orders share, each with a number beside it that nearly
//! always tells two rows apart, so that an order seldom has to look at the rows themselves.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::ops::Bound::{self, Unbounded};
use std::sync::Arc;

/// What a table has to know of its values.
#[derive(Clone, Copy)]
pub(crate) struct Form {
    /// When a row may be removed; none if it stays, or cannot be read.
    pub(crate) due: fn(&[u8]) -> Option<u64>,
    /// Whose a row is, where that is asked for.
    pub(crate) owner: fn(&[u8]) -> Option<&[u8]>,
}

/// The length of its key (2 bytes), the key, the value.
#[derive(Clone)]
pub(crate) struct Row(Arc<[u8]>);

impl Row {
    pub(crate) fn new(key: &[u8], value: &[u8]) -> Self {
        let length = (key.len() as u16).to_be_bytes();
        Self([&length, key, value].concat().into())
    }

    fn parts(&self) -> (&[u8], &[u8]) {
        let (length, rest) = self.0.split_at(2);
        rest.split_at(usize::from(u16::from_be_bytes([length[0], length[1]])))
    }
}

/// A row in one of the orders: by a number, then by key.
#[derive(Clone)]
struct Ranked {
    rank: u64,
    row: Row,
}

impl Ranked {
    /// In the order of keys.
    fn new(row: Row) -> Self {
        let rank = rank_of(row.parts().0);
        Self { rank, row }
    }

    /// To look for a place in an order.
    fn probe(rank: u64, key: &[u8]) -> Self {
        let row = Row::new(key, &[]);
        Self { rank, row }
    }
}

impl Ord for Ranked {
    fn cmp(&self, other: &Self) -> Ordering {
        let ranks = self.rank.cmp(&other.rank);
        ranks.then_with(|| self.row.parts().0.cmp(other.row.parts().0))
    }
}

impl PartialOrd for Ranked {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Ranked {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Ranked {}

/// The first bytes of a key: keys sort as these do, and then as they do themselves.
fn rank_of(key: &[u8]) -> u64 {
    let mut first = [0; 8];
    let length = key.len().min(8);
    first[..length].copy_from_slice(&key[..length]);
    u64::from_be_bytes(first)
}

/// One table.
pub(crate) struct Table {
    form: Form,
    by_key: BTreeSet<Ranked>,
    by_due: BTreeSet<Ranked>,
    by_owner: BTreeSet<Ranked>,
    /// Nobody outside can choose names that come together.
    hasher: RandomState,
}

impl Table {
    /// One with these rows. An order made in one go takes less room than one that grew.
    pub(crate) fn new(form: Form, rows: Vec<Row>) -> Self {
        let mut table = Self {
            form,
            by_key: rows.into_iter().map(Ranked::new).collect(),
            by_due: BTreeSet::new(),
            by_owner: BTreeSet::new(),
            hasher: RandomState::new(),
        };
        let rows = || table.by_key.iter().map(|it| &it.row);
        // With a million rows each takes a good part of the start.
        let (by_due, by_owner) = std::thread::scope(|scope| {
            let by_due = scope.spawn(|| rows().filter_map(|row| table.due_of(row)).collect());
            let by_owner = rows().filter_map(|row| table.owner_of(row)).collect();
            (by_due.join(), by_owner)
        });
        table.by_due = by_due.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        table.by_owner = by_owner;
        table
    }

    /// The value of a row.
    pub(crate) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        let found = self.by_key.get(&Ranked::probe(rank_of(key), key));
        found.map(|found| found.row.parts().1)
    }

    /// Rows in the order of their keys, from some key on.
    pub(crate) fn from<'a>(
        &'a self,
        first: Bound<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let first = first.map(|key| Ranked::probe(rank_of(key), key));
        let found = self.by_key.range((first, Unbounded));
        found.map(|found| found.row.parts())
    }

    /// The same, those after `after`.
    pub(crate) fn after<'a>(
        &'a self,
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        self.from(after.map_or(Unbounded, Bound::Excluded))
    }

    /// Rows that may be removed at `now_ms`, the oldest first.
    pub(crate) fn due(&self, now_ms: u64) -> impl Iterator<Item = (&[u8], &[u8])> {
        let due = self.by_due.iter().take_while(move |it| it.rank <= now_ms);
        due.map(|found| found.row.parts())
    }

    /// Returns rows with their expiry, in that order, from `due_ms` on. Of those that expire at `due_ms` itself,
    /// only those after the key `after`.
    pub(crate) fn due_from<'a>(
        &'a self,
        due_ms: u64,
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = (u64, &'a [u8], &'a [u8])> + use<'a> {
        let first = match after {
            Some(key) => Bound::Excluded(Ranked::probe(due_ms, key)),
            None => Bound::Included(Ranked::probe(due_ms, &[])),
        };
        self.by_due.range((first, Unbounded)).map(|found| {
            let (key, value) = found.row.parts();
            (found.rank, key, value)
        })
    }

    /// Rows that may be removed at some time, those that stay longest first.
    pub(crate) fn lasting(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.by_due.iter().rev().map(|found| found.row.parts())
    }

    /// An owner's rows in the order of their keys, those after `after`.
    pub(crate) fn of<'a>(
        &'a self,
        owner: &'a [u8],
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let rank = self.hasher.hash_one(owner);
        let first = Ranked::probe(rank, after.unwrap_or_default());
        let found = self
            .by_owner
            .range(first..)
            .take_while(move |it| it.rank == rank);
        let rows = found.map(|found| found.row.parts());
        let after = after.map(<[u8]>::to_vec);
        rows.filter(move |(key, value)| {
            (self.form.owner)(value) == Some(owner) && after.as_deref() != Some(key)
        })
    }

    /// How many rows there are.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Writes a row; without a value it is removed.
    pub(crate) fn put(&mut self, key: &[u8], value: Option<&[u8]>) {
        let new = Ranked::new(Row::new(key, value.unwrap_or_default()));
        let old = match value {
            Some(_) => self.by_key.replace(new.clone()),
            None => self.by_key.take(&new),
        };
        if let Some(old) = &old {
            self.due_of(&old.row).map(|it| self.by_due.remove(&it));
            self.owner_of(&old.row).map(|it| self.by_owner.remove(&it));
        }
        if value.is_some() {
            self.by_due.extend(self.due_of(&new.row));
            self.by_owner.extend(self.owner_of(&new.row));
        }
    }

    fn due_of(&self, row: &Row) -> Option<Ranked> {
        let rank = (self.form.due)(row.parts().1)?;
        let row = row.clone();
        Some(Ranked { rank, row })
    }

    fn owner_of(&self, row: &Row) -> Option<Ranked> {
        let rank = self.hasher.hash_one((self.form.owner)(row.parts().1)?);
        let row = row.clone();
        Some(Ranked { rank, row })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::{any, proptest};

    use super::*;

    /// Of these rows the first byte says when they end, the second one whose they are.
    const FORM: Form = Form {
        due: |value| value.first().map(|due| u64::from(*due)),
        owner: |value| value.get(1..2),
    };

    /// Every order fits the map.
    fn check(table: &Table, map: &BTreeMap<Vec<u8>, Vec<u8>>) {
        let all: Vec<_> = map
            .iter()
            .map(|(key, value)| (&key[..], &value[..]))
            .collect();
        assert_eq!(table.after(None).collect::<Vec<_>>(), all);
        if let Some((key, _)) = all.get(2) {
            assert_eq!(table.after(Some(key)).collect::<Vec<_>>(), all[3..]);
            assert_eq!(
                table.from(Bound::Included(key)).collect::<Vec<_>>(),
                all[2..]
            );
        }
        for (key, value) in &all {
            assert_eq!(table.get(key), Some(*value));
        }
        let mut ended: Vec<_> = table.due(100).collect();
        assert!(ended.is_sorted_by_key(|(_, value)| value[0]));
        ended.sort_unstable();
        let due = |value: &[u8]| value.first().is_some_and(|due| *due <= 100);
        let expected = all.iter().copied().filter(|(_, value)| due(value));
        assert_eq!(ended, expected.collect::<Vec<_>>());
        for owner in 0..=255 {
            let is_owned = |value: &[u8]| value.get(1) == Some(&owner);
            let owned = all.iter().copied().filter(|(_, value)| is_owned(value));
            let owned: Vec<_> = owned.collect();
            assert_eq!(table.of(&[owner], None).collect::<Vec<_>>(), owned);
            if let Some((first, rest)) = owned.split_first() {
                let owner = [owner];
                let after = table.of(&owner, Some(first.0));
                assert_eq!(after.collect::<Vec<_>>(), rest);
            }
        }
    }

    proptest! {
        #[test]
        fn all_orders_are_those_of_a_map(
            changes in vec((vec(0..3_u8, 0..12), any::<Option<Vec<u8>>>()), 1..60),
        ) {
            let (mut table, mut map) = (Table::new(FORM, Vec::new()), BTreeMap::new());
            for (key, value) in changes {
                table.put(&key, value.as_deref());
                match value {
                    Some(value) => map.insert(key, value),
                    None => map.remove(&key),
                };
                check(&table, &map);
            }
            let rows = map.iter().map(|(key, value)| Row::new(key, value));
            check(&Table::new(FORM, rows.collect()), &map);
        }
    }
}
