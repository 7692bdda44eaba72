//! PURE: runs of rows, each of which is one row of sled's.
//!
//! sled takes a page for every few rows, so a million small ones are slow to read. A row of its tree
//! `rows` therefore holds a *run*: neighbouring rows of one table. Its key is the number of the table and
//! the key that the run begins with. A run ends where the next one begins, whatever else it may hold:
//! so one that has become too long is cut by writing its last part first, and a writer that is stopped at any
//! write leaves each row where it is looked for.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Included, Unbounded};

use super::kinds::Kind;
use crate::codec::{Reader, Writer};
use crate::error::StoreError;

/// The longest that a run gets, unless one row of it is longer.
const MOST: usize = 2 << 10;

/// How long its parts are when it is cut: they have room to grow.
const PART: usize = MOST / 4 * 3;

/// The number of a table, and the key that a run begins with.
pub(crate) type Start = Box<[u8]>;

/// A row of sled, and what it is from then on; none: it is removed.
pub(crate) type Change = (Start, Option<Vec<u8>>);

/// Where all runs begin. Each table has one that begins with the empty key, if only in here.
pub(crate) struct Runs(BTreeSet<Start>);

impl Runs {
    pub(crate) fn new() -> Self {
        Self(Kind::ALL.map(|kind| start(kind, &[])).into())
    }

    /// Notes a run that is there.
    pub(crate) fn add(&mut self, start: &[u8]) {
        if !self.0.contains(start) {
            self.0.insert(start.into());
        }
    }

    /// The run that a row is in.
    pub(crate) fn of(&self, kind: Kind, key: &[u8]) -> Start {
        let key = start(kind, key);
        let mut before = self.0.range::<[u8], _>((Unbounded, Included(&*key)));
        before.next_back().cloned().unwrap_or(key)
    }

    /// The rows of a table from the begin of a run on end with it.
    pub(crate) fn within<'a>(
        &self,
        start: &[u8],
        rows: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    ) -> Vec<(&'a [u8], &'a [u8])> {
        let mut behind = self.0.range::<[u8], _>((Excluded(start), Unbounded));
        let next = behind.next().filter(|next| next[0] == start[0]);
        let is_in = |key: &[u8]| next.is_none_or(|next| key < &next[1..]);
        rows.take_while(|(key, _)| is_in(key)).collect()
    }

    /// What sled has to hold now that these are the rows of a run, in the order in which it must be
    /// written.
    pub(crate) fn write(&mut self, run: &[u8], rows: &[(&[u8], &[u8])]) -> Vec<Change> {
        if rows.is_empty() {
            if run.len() > 1 {
                self.0.remove(run);
            }
            return vec![(run.into(), None)];
        }
        let length = |(key, value): &(&[u8], &[u8])| 8 + key.len() + value.len();
        let is_short = rows.iter().map(length).sum::<usize>() <= MOST;
        let most = if is_short { MOST } else { PART };
        let (mut parts, mut left, mut start) = (Vec::new(), rows, Start::from(run));
        loop {
            let mut filled = 0;
            let fitting = left.iter().take_while(|row| {
                filled += length(row);
                filled <= most || filled == length(row)
            });
            let (part, rest) = left.split_at(fitting.count());
            let part = part.iter().fold(Writer::new(), |part, (key, value)| {
                part.bytes(key).bytes(value)
            });
            parts.push((start, Some(part.done())));
            let Some((next, _)) = rest.first() else { break };
            start = [&run[..1], next].concat().into();
            self.add(&start);
            left = rest;
        }
        parts.reverse();
        parts
    }
}

/// The key of a run.
fn start(kind: Kind, key: &[u8]) -> Start {
    [&[kind as u8][..], key].concat().into()
}

/// Takes a run apart.
pub(crate) fn each(run: &[u8], mut each: impl FnMut(&[u8], &[u8])) -> Result<(), StoreError> {
    let mut reader = Reader::new("rows", run)?;
    while !reader.is_empty() {
        each(reader.bytes()?, reader.bytes()?);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::{any, proptest};

    use super::*;

    type Map = BTreeMap<Vec<u8>, Vec<u8>>;

    /// What a start finds, and whether a run held what is not its.
    fn found(disk: &BTreeMap<Start, Vec<u8>>) -> Map {
        let mut runs = Runs::new();
        disk.keys().for_each(|start| runs.add(start));
        let mut rows = Map::new();
        for (run, value) in disk {
            let mut held = Vec::new();
            each(value, |key, value| {
                held.push((key.to_vec(), value.to_vec()))
            })
            .unwrap();
            let held: Vec<_> = held
                .iter()
                .map(|(key, value)| (&key[..], &value[..]))
                .collect();
            let held = runs.within(run, held.into_iter());
            rows.extend(
                held.iter()
                    .map(|(key, value)| (key.to_vec(), value.to_vec())),
            );
        }
        rows
    }

    proptest! {
        /// Whatever write is the last, each row is as it was before the change or as it is after it.
        #[test]
        fn a_writer_may_stop_at_any_write(
            changes in vec((vec(0..4_u8, 0..4), proptest::option::weighted(0.7, 0..900_usize)), 1..80),
        ) {
            let (mut runs, mut disk, mut rows) = (Runs::new(), BTreeMap::new(), Map::new());
            for (key, length) in changes {
                let before = rows.clone();
                match length {
                    Some(length) => rows.insert(key.clone(), vec![7; length]),
                    None => rows.remove(&key),
                };
                let run = runs.of(Kind::Session, &key);
                let from = rows.range(run[1..].to_vec()..);
                let held = runs.within(&run, from.map(|(key, value)| (&key[..], &value[..])));
                let writes = runs.write(&run, &held);
                for (start, value) in writes {
                    match value {
                        Some(value) => disk.insert(start, value),
                        None => disk.remove(&start),
                    };
                    let now = found(&disk);
                    assert!(now == before || now == rows);
                }
                assert_eq!(found(&disk), rows);
            }
            let longest = disk.values().map(Vec::len).max();
            assert!(longest.is_none_or(|longest| longest <= MOST + 1));
        }

        #[test]
        fn no_bytes_make_it_panic(bytes in vec(any::<u8>(), 0..64)) {
            let _ = each(&bytes, |_, _| {});
        }
    }
}
