//! In-memory tables that are persisted in sled: all rows except the history.
//!
//! Writes change memory and mark their chunk as dirty. Dirty chunks go to the
//! [writer](super::writer) with their current contents: durable ones after each group commit, the
//! others in small write-behind batches while the writer is idle. A chunk is written once, however
//! often it changed meanwhile.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;
use std::time::{Duration, Instant};

use sled::Db;

use super::{
    digests::Digests,
    kinds::TableKind,
    row_chunks::{self, ChunkIndex, ChunkKey, ChunkWrite},
    table::{Row, Table},
    writer::{CommitCallback, SledWriter, WriterTask},
};
use crate::{
    error::StoreError,
    health::StorageHealth,
    journal::{LoadError, syncer::Syncer},
};

/// Name of the sled tree that holds the chunks.
const CHUNKS_TREE: &str = "rows";

/// Minimum interval between write-behind batches.
pub(crate) const WRITE_BEHIND_INTERVAL: Duration = Duration::from_millis(10);

/// Chunks per write-behind batch. A durable write, such as a login, may have to wait for one batch.
const WRITE_BEHIND_BATCH_CHUNKS: usize = 32;

/// Number of times each chunk is read while loading, to make sled evict it. sled checks its cache
/// size only after 64 page reads in a cache shard, however large the pages are.
const CACHE_EVICTION_READS: usize = 4;

/// The in-memory tables, and their chunks that are not persisted yet.
pub(crate) struct PersistedTables {
    /// In the order of [`TableKind::ALL`].
    tables: Vec<Table>,
    /// Summaries of the replicated tables, updated by every write.
    digests: Digests,
    chunks: ChunkIndex,
    /// Dirty chunks that a caller waits for. `dirty_deferred` holds the others.
    dirty_durable: BTreeSet<ChunkKey>,
    dirty_deferred: BTreeSet<ChunkKey>,
    /// Position of the write-behind in `dirty_deferred`.
    write_behind_cursor: ChunkKey,
    last_batch_at: Instant,
    /// Whether the current call's writes are durable. `is_touched` is set once it has written
    /// anything.
    is_durable: bool,
    is_touched: bool,
    writer: SledWriter,
    health: Arc<StorageHealth>,
}

impl PersistedTables {
    /// Loads all rows from sled. Calls `on_progress` as loading advances.
    pub(crate) fn open(
        db: Db,
        log: std::fs::File,
        health: Arc<StorageHealth>,
        syncer: Syncer,
        on_progress: &dyn Fn(),
    ) -> Result<Self, LoadError> {
        let mut rows = TableKind::ALL.map(|_| Vec::new());
        let mut digests = Digests::default();
        let mut all = ChunkIndex::new();
        let mut dirty_durable = BTreeSet::new();
        let tree = db.open_tree(CHUNKS_TREE).map_err(classify_sled_error)?;
        let mut chunks = tree.iter();
        let mut next = chunks.next().transpose().map_err(classify_sled_error)?;
        while let Some((start, chunk)) = next {
            on_progress();
            for _ in 0..CACHE_EVICTION_READS {
                tree.get(&start).map_err(classify_sled_error)?;
            }
            next = chunks.next().transpose().map_err(classify_sled_error)?;
            let unknown =
                || LoadError::Corrupt("sled contains rows of an unknown table".to_owned());
            let (number, _) = start.split_first().ok_or_else(unknown)?;
            let kind = TableKind::from_id(*number).ok_or_else(unknown)?;
            let end = next
                .as_ref()
                .filter(|(next, _)| next.first() == Some(number));
            let rows = &mut rows[kind as usize - 1];
            let read = row_chunks::for_each_row(&chunk, |key, value| {
                if end.is_none_or(|(end, _)| key < &end[1..]) {
                    rows.push(Row::new(key, value));
                    digests.add(kind, key, value);
                } else {
                    // A crash interrupted the split of this chunk. The stale row must not reappear
                    // when the next chunk is deleted, so this chunk is rewritten first.
                    dirty_durable.insert(ChunkKey::from(&*start));
                }
            });
            read.map_err(|error| LoadError::Corrupt(error.to_string()))?;
            all.add(&start);
        }
        let rows = TableKind::ALL.into_iter().zip(rows);
        let tables = rows.map(|(kind, rows)| {
            on_progress();
            Table::new(kind.index_keys(), rows)
        });
        Ok(Self {
            tables: tables.collect(),
            digests,
            chunks: all,
            dirty_durable,
            dirty_deferred: BTreeSet::new(),
            write_behind_cursor: ChunkKey::default(),
            last_batch_at: Instant::now(),
            is_durable: false,
            is_touched: false,
            writer: SledWriter::start(db, tree, log, health.clone(), syncer)?,
            health,
        })
    }

    /// Returns one table.
    pub(crate) fn table(&self, kind: TableKind) -> &Table {
        &self.tables[kind as usize - 1]
    }

    /// Returns the digests of the replicated tables.
    pub(crate) fn digests(&self) -> &Digests {
        &self.digests
    }

    /// Starts a call, and sets whether its writes must be persisted before it returns.
    pub(crate) fn begin_call(&mut self, is_durable: bool) {
        (self.is_durable, self.is_touched) = (is_durable, false);
    }

    /// Returns whether anything was written since `begin_call`.
    pub(crate) fn is_touched(&self) -> bool {
        self.is_touched
    }

    /// Writes a row, or removes it if `value` is `None`.
    pub(crate) fn write(&mut self, kind: TableKind, key: &[u8], value: Option<&[u8]>) {
        self.is_touched = true;
        let table = &mut self.tables[kind as usize - 1];
        let old = table.get(key);
        let is_new = old != value;
        if is_new {
            old.inspect(|old| self.digests.remove(kind, key, old));
            value.inspect(|new| self.digests.add(kind, key, new));
            table.put(key, value);
        }
        let chunk = self.chunks.chunk_of(kind, key);
        // A durable call also waits for an earlier deferred write to the same chunk.
        if self.is_durable && (self.dirty_deferred.remove(&chunk) || is_new) {
            self.dirty_durable.insert(chunk);
        } else if is_new && !self.dirty_durable.contains(&chunk) {
            self.dirty_deferred.insert(chunk);
        }
    }

    /// Submits the durable dirty chunks to the writer, and runs `callbacks` once they are
    /// persisted.
    pub(crate) fn commit(&mut self, callbacks: Vec<CommitCallback>) {
        let chunks = std::mem::take(&mut self.dirty_durable);
        let writes: Vec<_> = chunks
            .iter()
            .flat_map(|chunk| self.chunk_writes(chunk))
            .collect();
        if !writes.is_empty() {
            self.writer.submit(WriterTask::Write(writes));
        }
        if !callbacks.is_empty() {
            self.writer.submit(WriterTask::Notify(callbacks));
        }
    }

    /// Submits a write-behind batch if one is due. Returns whether deferred chunks remain.
    pub(crate) fn write_behind(&mut self) -> bool {
        if !self.dirty_deferred.is_empty()
            && !self.writer.is_busy()
            && self.last_batch_at.elapsed() >= WRITE_BEHIND_INTERVAL
        {
            self.submit_deferred_batch();
        }
        !self.dirty_deferred.is_empty()
    }

    /// Writes all dirty chunks and waits for the writer. Calls `on_progress` as it advances.
    fn flush_all(&mut self, on_progress: &dyn Fn()) -> Result<(), StoreError> {
        self.commit(Vec::new());
        let mut steps = 0;
        loop {
            self.health.check()?;
            if self.writer.is_busy() {
                self.health.heartbeat();
                // One batch may take long: a new table is a single chunk.
                if std::mem::replace(&mut steps, self.health.writer_heartbeats()) != steps {
                    on_progress();
                }
                std::thread::sleep(Duration::from_micros(100));
            } else if self.dirty_deferred.is_empty() {
                return Ok(());
            } else {
                self.submit_deferred_batch();
                on_progress();
            }
        }
    }

    /// Persists all rows, then the format version, which marks the store as initialized.
    pub(crate) fn put_format(&mut self, on_progress: &dyn Fn()) -> Result<(), StoreError> {
        self.flush_all(on_progress)?;
        self.writer.submit(WriterTask::WriteFormat);
        self.flush_all(on_progress)
    }

    /// Persists all rows and closes sled. Without disk space, deferred writes are dropped.
    pub(crate) fn close(mut self, has_disk_space: bool) -> Result<(), StoreError> {
        if !has_disk_space {
            self.dirty_deferred.clear();
        }
        self.flush_all(&|| {})?;
        self.writer.close()
    }

    fn submit_deferred_batch(&mut self) {
        let mut writes = Vec::new();
        while writes.len() < WRITE_BEHIND_BATCH_CHUNKS {
            let after_cursor = (Excluded(&self.write_behind_cursor), Unbounded);
            let next = self
                .dirty_deferred
                .range::<ChunkKey, _>(after_cursor)
                .next()
                .or(self.dirty_deferred.first());
            let Some(chunk) = next.cloned() else { break };
            self.dirty_deferred.remove(&chunk);
            writes.extend(self.chunk_writes(&chunk));
            self.write_behind_cursor = chunk;
        }
        self.last_batch_at = Instant::now();
        self.writer.submit(WriterTask::Write(writes));
    }

    fn chunk_writes(&mut self, chunk: &ChunkKey) -> Vec<ChunkWrite> {
        let table = &self.tables[usize::from(chunk[0]) - 1];
        let rows = self
            .chunks
            .rows_in_chunk(chunk, table.range_from(Included(&chunk[1..])));
        self.chunks.plan_writes(chunk, &rows)
    }
}

/// Classifies a sled error as corruption or as an I/O error.
pub(crate) fn classify_sled_error(error: sled::Error) -> LoadError {
    use std::io::ErrorKind::{InvalidData, UnexpectedEof};
    match error {
        sled::Error::Io(error) if !matches!(error.kind(), InvalidData | UnexpectedEof) => {
            LoadError::Io(error)
        }
        error => LoadError::Corrupt(StoreError::from(error).reason()),
    }
}
