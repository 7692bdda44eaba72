//! PURE: packs adjacent rows into chunks, each stored as one sled row.
//!
//! sled uses a page for every few rows, so a million small rows are slow to load. Each row of its
//! tree `rows` therefore holds a *chunk* of adjacent rows of one table, keyed by the table id and
//! the chunk's first key.
//!
//! A chunk ends where the next one begins, and any rows that it holds beyond that are ignored. An
//! oversized chunk is therefore split by writing its last part first: a crash after any write
//! leaves every row in the chunk where it is looked up.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Included, Unbounded};

use super::kinds::TableKind;
use crate::codec::{RowReader, RowWriter};
use crate::error::StoreError;

/// Maximum size of a chunk, unless a single row is larger.
const MAX_CHUNK_BYTES: usize = 2 << 10;

/// Size of the parts when a chunk is split, which leaves them room to grow.
const SPLIT_TARGET_BYTES: usize = MAX_CHUNK_BYTES / 4 * 3;

/// Key of a chunk: the table id followed by the chunk's first key.
pub(crate) type ChunkKey = Box<[u8]>;

/// A chunk's key with its new contents, or with `None` to remove it.
pub(crate) type ChunkWrite = (ChunkKey, Option<Vec<u8>>);

/// The start keys of all chunks of rows. Every table has a chunk for the empty key, even if it is
/// not stored.
pub(crate) struct ChunkIndex(BTreeSet<ChunkKey>);

impl ChunkIndex {
    pub(crate) fn new() -> Self {
        Self(TableKind::ALL.map(|kind| chunk_key(kind, &[])).into())
    }

    /// Registers an existing chunk.
    pub(crate) fn register_chunk(&mut self, start: &[u8]) {
        if !self.0.contains(start) {
            self.0.insert(start.into());
        }
    }

    /// Returns the key of the chunk that contains a row.
    pub(crate) fn chunk_containing(&self, kind: TableKind, key: &[u8]) -> ChunkKey {
        let key = chunk_key(kind, key);
        let mut before = self.0.range::<[u8], _>((Unbounded, Included(&*key)));
        before.next_back().cloned().unwrap_or(key)
    }

    /// Collects the rows of the chunk `start`, from an iterator that begins at its first row.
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

    /// Returns the sled writes that store `rows` as this chunk, splitting it if needed. They must
    /// be applied in order.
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
                part.put_prefixed_bytes(key).put_prefixed_bytes(value)
            });
            parts.push((start, Some(part.finish())));
            let Some((next, _)) = rest.first() else { break };
            start = [&chunk[..1], next].concat().into();
            self.register_chunk(&start);
            left = rest;
        }
        parts.reverse();
        parts
    }
}

/// Builds the key of a chunk.
fn chunk_key(kind: TableKind, key: &[u8]) -> ChunkKey {
    [&[kind as u8][..], key].concat().into()
}

/// Decodes a chunk and calls the closure with each key and value.
pub(crate) fn for_each_row(
    chunk: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]),
) -> Result<(), StoreError> {
    let mut reader = RowReader::new("rows", chunk)?;
    while !reader.is_empty() {
        visit(reader.read_prefixed_bytes()?, reader.read_prefixed_bytes()?);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::{any, proptest};

    use super::*;

    type RowMap = BTreeMap<Vec<u8>, Vec<u8>>;

    /// Returns the rows that a restart would load from `disk`.
    fn rows_after_restart(disk: &BTreeMap<ChunkKey, Vec<u8>>) -> RowMap {
        let mut chunks = ChunkIndex::new();
        disk.keys().for_each(|start| chunks.register_chunk(start));
        let mut rows = RowMap::new();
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
        /// After a crash at any write, the rows are either as before the change or as after it.
        #[test]
        fn chunk_split_is_crash_safe(
            changes in vec((vec(0..4_u8, 0..4), proptest::option::weighted(0.7, 0..900_usize)), 1..80),
        ) {
            let (mut chunks, mut disk, mut rows) = (ChunkIndex::new(), BTreeMap::new(), RowMap::new());
            for (key, length) in changes {
                let before = rows.clone();
                match length {
                    Some(length) => rows.insert(key.clone(), vec![7; length]),
                    None => rows.remove(&key),
                };
                let chunk = chunks.chunk_containing(TableKind::Session, &key);
                let from = rows.range(chunk[1..].to_vec()..);
                let stored = chunks.rows_in_chunk(&chunk, from.map(|(key, value)| (&key[..], &value[..])));
                let writes = chunks.plan_writes(&chunk, &stored);
                for (start, value) in writes {
                    match value {
                        Some(value) => disk.insert(start, value),
                        None => disk.remove(&start),
                    };
                    let now = rows_after_restart(&disk);
                    assert!(now == before || now == rows);
                }
                assert_eq!(rows_after_restart(&disk), rows);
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
