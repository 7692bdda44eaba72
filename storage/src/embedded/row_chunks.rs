//! PURE: runs of rows, each of which is one row of sled's.
//!
//! sled takes a page for every few rows, so a million small ones are slow to read. A row of its tree
//! `rows` therefore holds a *run*: neighbouring rows of one table. Its key is the number of the table and
//! the key that the run begins with. A run ends where the next one begins, whatever else it may hold:
//! so one that has become too long is cut by writing its last part first, and a writer that is stopped at any
//! write leaves each row where it is looked for.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Included, Unbounded};

use super::kinds::TableKind;
use crate::codec::{RowReader, RowWriter};
use crate::error::StoreError;

/// The longest that a run gets, unless one row of it is longer.
const MAX_CHUNK_BYTES: usize = 2 << 10;

/// How long its parts are when it is cut: they have room to grow.
const SPLIT_TARGET_BYTES: usize = MAX_CHUNK_BYTES / 4 * 3;

/// The number of a table, and the key that a run begins with.
pub(crate) type ChunkKey = Box<[u8]>;

/// A row of sled, and what it is from then on; none: it is removed.
pub(crate) type ChunkWrite = (ChunkKey, Option<Vec<u8>>);

/// Where all runs begin. Each table has one that begins with the empty key, if only in here.
pub(crate) struct ChunkIndex(BTreeSet<ChunkKey>);

impl ChunkIndex {
    pub(crate) fn new() -> Self {
        Self(TableKind::ALL.map(|kind| start(kind, &[])).into())
    }

    /// Notes a run that is there.
    pub(crate) fn add(&mut self, start: &[u8]) {
        if !self.0.contains(start) {
            self.0.insert(start.into());
        }
    }

    /// The run that a row is in.
    pub(crate) fn chunk_of(&self, kind: TableKind, key: &[u8]) -> ChunkKey {
        let key = start(kind, key);
        let mut before = self.0.range::<[u8], _>((Unbounded, Included(&*key)));
        before.next_back().cloned().unwrap_or(key)
    }

    /// The rows of a table from the begin of a run on end with it.
    pub(crate) fn rows_in_chunk<'a>(
        &self,
        start: &[u8],
        rows: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    ) -> Vec<(&'a [u8], &'a [u8])> {
        let mut following = self.0.range::<[u8], _>((Excluded(start), Unbounded));
        let next = following.next().filter(|next| next[0] == start[0]);
        let is_in = |key: &[u8]| next.is_none_or(|next| key < &next[1..]);
        rows.take_while(|(key, _)| is_in(key)).collect()
    }

    /// What sled has to hold now that these are the rows of a run, in the order in which it must be
    /// written.
    pub(crate) fn plan_writes(&mut self, chunk: &[u8], rows: &[(&[u8], &[u8])]) -> Vec<ChunkWrite> {
        if rows.is_empty() {
            if chunk.len() > 1 {
                self.0.remove(chunk);
            }
            return vec![(chunk.into(), None)];
        }
        let length = |(key, value): &(&[u8], &[u8])| 8 + key.len() + value.len();
        let is_short = rows.iter().map(length).sum::<usize>() <= MAX_CHUNK_BYTES;
        let max_bytes = if is_short {
            MAX_CHUNK_BYTES
        } else {
            SPLIT_TARGET_BYTES
        };
        let (mut parts, mut left, mut start) = (Vec::new(), rows, ChunkKey::from(chunk));
        loop {
            let mut filled = 0;
            let fitting = left.iter().take_while(|row| {
                filled += length(row);
                filled <= max_bytes || filled == length(row)
            });
            let (part, rest) = left.split_at(fitting.count());
            let part = part.iter().fold(RowWriter::new(), |part, (key, value)| {
                part.bytes(key).bytes(value)
            });
            parts.push((start, Some(part.finish())));
            let Some((next, _)) = rest.first() else { break };
            start = [&chunk[..1], next].concat().into();
            self.add(&start);
            left = rest;
        }
        parts.reverse();
        parts
    }
}

/// The key of a run.
fn start(kind: TableKind, key: &[u8]) -> ChunkKey {
    [&[kind as u8][..], key].concat().into()
}

/// Takes a run apart.
pub(crate) fn for_each_row(
    chunk: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]),
) -> Result<(), StoreError> {
    let mut reader = RowReader::new("rows", chunk)?;
    while !reader.is_empty() {
        visit(reader.bytes()?, reader.bytes()?);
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
    fn found(disk: &BTreeMap<ChunkKey, Vec<u8>>) -> Map {
        let mut chunks = ChunkIndex::new();
        disk.keys().for_each(|start| chunks.add(start));
        let mut rows = Map::new();
        for (chunk, value) in disk {
            let mut stored = Vec::new();
            for_each_row(value, |key, value| {
                stored.push((key.to_vec(), value.to_vec()))
            })
            .unwrap();
            let stored: Vec<_> = stored
                .iter()
                .map(|(key, value)| (&key[..], &value[..]))
                .collect();
            let stored = chunks.rows_in_chunk(chunk, stored.into_iter());
            rows.extend(
                stored
                    .iter()
                    .map(|(key, value)| (key.to_vec(), value.to_vec())),
            );
        }
        rows
    }

    proptest! {
        /// Whatever write is the last, each row is as it was before the change or as it is after it.
        #[test]
        fn chunk_split_is_crash_safe(
            changes in vec((vec(0..4_u8, 0..4), proptest::option::weighted(0.7, 0..900_usize)), 1..80),
        ) {
            let (mut chunks, mut disk, mut rows) = (ChunkIndex::new(), BTreeMap::new(), Map::new());
            for (key, length) in changes {
                let before = rows.clone();
                match length {
                    Some(length) => rows.insert(key.clone(), vec![7; length]),
                    None => rows.remove(&key),
                };
                let chunk = chunks.chunk_of(TableKind::Session, &key);
                let from = rows.range(chunk[1..].to_vec()..);
                let stored = chunks.rows_in_chunk(&chunk, from.map(|(key, value)| (&key[..], &value[..])));
                let writes = chunks.plan_writes(&chunk, &stored);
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
            assert!(longest.is_none_or(|longest| longest <= MAX_CHUNK_BYTES + 1));
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in vec(any::<u8>(), 0..64)) {
            let _ = for_each_row(&bytes, |_, _| {});
        }
    }
}
