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
    digests::TableDigests,
    kinds::TableKind,
    row_chunks::{self, ChunkIndex, ChunkKey, ChunkWrite},
    table::{Row, Table},
    writer::{CommitCallback, SledWriter, WriterTask},
};
use crate::{error::StoreError, files::StorePaths, health::StorageHealth, journal::LoadError};

/// Name of the sled tree that holds all rows, packed into chunks of adjacent rows.
const CHUNKS_TREE_NAME: &str = "rows";

/// Minimum interval between write-behind batches.
pub(crate) const WRITE_BEHIND_INTERVAL: Duration = Duration::from_millis(10);

/// Chunks per write-behind batch. A durable write, such as a login, may have to wait for one batch.
const CHUNKS_PER_WRITE_BEHIND_BATCH: usize = 32;

/// Number of times each chunk is read while loading, to make sled evict it. sled checks its cache
/// size only after 64 page reads in a cache shard, however large the pages are.
const READS_TO_TRIGGER_EVICTION: usize = 4;

/// The in-memory tables, and which of their chunks of rows have changed but are not yet written to
/// sled.
pub(crate) struct PersistedTables {
    /// In the order of [`TableKind::ALL`].
    tables: Vec<Table>,
    /// Summaries of the replicated tables, updated by every write.
    digests: TableDigests,
    chunk_index: ChunkIndex,
    /// Changed chunks that a caller waits to have persisted. The others are in
    /// `deferred_dirty_chunks`.
    awaited_dirty_chunks: BTreeSet<ChunkKey>,
    deferred_dirty_chunks: BTreeSet<ChunkKey>,
    /// Key in `deferred_dirty_chunks` after which the next write-behind batch starts.
    write_behind_cursor: ChunkKey,
    last_write_behind_at: Instant,
    /// Whether the current storage call waits until its writes are persisted.
    is_current_call_durable: bool,
    has_current_call_written: bool,
    writer: SledWriter,
    health: Arc<StorageHealth>,
}

impl PersistedTables {
    /// Loads all rows from sled. Calls `on_progress` as loading advances.
    pub(crate) fn open(
        db: Db,
        paths: &StorePaths,
        health: Arc<StorageHealth>,
        on_progress: &dyn Fn(),
    ) -> Result<Self, LoadError> {
        let mut rows = TableKind::ALL.map(|_| Vec::new());
        let mut digests = TableDigests::default();
        let mut all = ChunkIndex::new();
        let mut awaited_dirty_chunks = BTreeSet::new();
        let tree = db
            .open_tree(CHUNKS_TREE_NAME)
            .map_err(classify_sled_error)?;
        let mut chunks = tree.iter();
        let mut next = chunks.next().transpose().map_err(classify_sled_error)?;
        while let Some((start, chunk)) = next {
            on_progress();
            for _ in 0..READS_TO_TRIGGER_EVICTION {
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
                    digests.add_row(kind, key, value);
                } else {
                    // A crash interrupted the split of this chunk. The stale row must not reappear
                    // when the next chunk is deleted, so this chunk is rewritten first.
                    awaited_dirty_chunks.insert(ChunkKey::from(&*start));
                }
            });
            read.map_err(|error| LoadError::Corrupt(error.to_string()))?;
            all.register_chunk(&start);
        }
        let rows = TableKind::ALL.into_iter().zip(rows);
        let tables = rows.map(|(kind, rows)| {
            on_progress();
            Table::new(kind.index_key_extractors(), rows)
        });
        let tables: Vec<_> = tables.collect();
        health.set_table_bytes(tables.iter().map(Table::memory_bytes).sum());
        Ok(Self {
            tables,
            digests,
            chunk_index: all,
            awaited_dirty_chunks,
            deferred_dirty_chunks: BTreeSet::new(),
            write_behind_cursor: ChunkKey::default(),
            last_write_behind_at: Instant::now(),
            is_current_call_durable: false,
            has_current_call_written: false,
            writer: SledWriter::start(db, tree, paths, health.clone())?,
            health,
        })
    }

    /// Returns one table.
    pub(crate) fn table(&self, kind: TableKind) -> &Table {
        &self.tables[kind as usize - 1]
    }

    /// Returns the digests of the replicated tables.
    pub(crate) fn digests(&self) -> &TableDigests {
        &self.digests
    }

    /// Marks the start of a storage call, and sets whether its writes must be persisted before it
    /// returns.
    pub(crate) fn begin_storage_call(&mut self, is_durable: bool) {
        (self.is_current_call_durable, self.has_current_call_written) = (is_durable, false);
    }

    /// Returns whether anything was written since `begin_storage_call`.
    pub(crate) fn has_current_call_written(&self) -> bool {
        self.has_current_call_written
    }

    /// Writes a row, or removes it if `value` is `None`.
    pub(crate) fn write_row(&mut self, kind: TableKind, key: &[u8], value: Option<&[u8]>) {
        self.has_current_call_written = true;
        let table = &mut self.tables[kind as usize - 1];
        let old = table.get(key);
        let is_new = old != value;
        if is_new {
            old.inspect(|old| self.digests.remove_row(kind, key, old));
            value.inspect(|new| self.digests.add_row(kind, key, new));
            table.put(key, value);
            let bytes = self.tables.iter().map(Table::memory_bytes).sum();
            self.health.set_table_bytes(bytes);
        }
        let chunk = self.chunk_index.chunk_containing(kind, key);
        // A durable call also waits for an earlier deferred write to the same chunk.
        if self.is_current_call_durable && (self.deferred_dirty_chunks.remove(&chunk) || is_new) {
            self.awaited_dirty_chunks.insert(chunk);
        } else if is_new && !self.awaited_dirty_chunks.contains(&chunk) {
            self.deferred_dirty_chunks.insert(chunk);
        }
    }

    /// Submits the changed chunks that callers wait for to the sled writer, and runs `callbacks`
    /// once they are persisted.
    pub(crate) fn commit(&mut self, callbacks: Vec<CommitCallback>) {
        let chunks = std::mem::take(&mut self.awaited_dirty_chunks);
        let writes: Vec<_> = chunks
            .iter()
            .flat_map(|chunk| self.plan_chunk_writes(chunk))
            .collect();
        if !writes.is_empty() {
            self.writer.submit(WriterTask::WriteChunks(writes));
        }
        if !callbacks.is_empty() {
            self.writer
                .submit(WriterTask::RunCommitCallbacks(callbacks));
        }
    }

    /// Submits a batch of changed chunks that no caller waits for, if one is due. Returns whether
    /// any such chunks remain.
    pub(crate) fn run_write_behind_step(&mut self) -> bool {
        if !self.deferred_dirty_chunks.is_empty()
            && !self.writer.is_busy()
            && self.last_write_behind_at.elapsed() >= WRITE_BEHIND_INTERVAL
        {
            self.submit_deferred_batch();
        }
        !self.deferred_dirty_chunks.is_empty()
    }

    /// Writes all dirty chunks and waits for the writer. Calls `on_progress` as it advances.
    fn flush_all(&mut self, on_progress: &dyn Fn()) -> Result<(), StoreError> {
        self.commit(Vec::new());
        let mut steps = 0;
        loop {
            self.health.ensure_not_failed()?;
            if self.writer.is_busy() {
                self.health.record_thread_heartbeat();
                // One batch may take long: a new table is a single chunk.
                if std::mem::replace(&mut steps, self.health.writer_heartbeat_count()) != steps {
                    on_progress();
                }
                std::thread::sleep(Duration::from_micros(100));
            } else if self.deferred_dirty_chunks.is_empty() {
                return Ok(());
            } else {
                self.submit_deferred_batch();
                on_progress();
            }
        }
    }

    /// Persists all rows, then the format version, which marks the store as initialized.
    pub(crate) fn write_format_version(
        &mut self,
        on_progress: &dyn Fn(),
    ) -> Result<(), StoreError> {
        self.flush_all(on_progress)?;
        self.writer.submit(WriterTask::WriteFormatVersion);
        self.flush_all(on_progress)
    }

    /// Persists all rows and closes sled. Without disk space, deferred writes are dropped.
    pub(crate) fn close(mut self, has_disk_space: bool) -> Result<(), StoreError> {
        if !has_disk_space {
            self.deferred_dirty_chunks.clear();
        }
        self.flush_all(&|| {})?;
        self.writer.close()
    }

    fn submit_deferred_batch(&mut self) {
        let mut writes = Vec::new();
        while writes.len() < CHUNKS_PER_WRITE_BEHIND_BATCH {
            let after_cursor = (Excluded(&self.write_behind_cursor), Unbounded);
            let next = self
                .deferred_dirty_chunks
                .range::<ChunkKey, _>(after_cursor)
                .next()
                .or(self.deferred_dirty_chunks.first());
            let Some(chunk) = next.cloned() else { break };
            self.deferred_dirty_chunks.remove(&chunk);
            writes.extend(self.plan_chunk_writes(&chunk));
            self.write_behind_cursor = chunk;
        }
        self.last_write_behind_at = Instant::now();
        self.writer.submit(WriterTask::WriteChunks(writes));
    }

    fn plan_chunk_writes(&mut self, chunk: &ChunkKey) -> Vec<ChunkWrite> {
        let table = &self.tables[usize::from(chunk[0]) - 1];
        let rows = self
            .chunk_index
            .rows_in_chunk(chunk, table.rows_from_key(Included(&chunk[1..])));
        self.chunk_index.plan_writes(chunk, &rows)
    }
}

/// Classifies a sled error as corruption or as an I/O error. A missing file is a lost blob.
pub(crate) fn classify_sled_error(error: sled::Error) -> LoadError {
    use std::io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
    match error {
        sled::Error::Io(error)
            if !matches!(error.kind(), InvalidData | NotFound | UnexpectedEof) =>
        {
            LoadError::Io(error)
        }
        error => LoadError::Corrupt(StoreError::from(error).into_reason()),
    }
}
