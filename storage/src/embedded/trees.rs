//! All open tables, as owned by the storage thread: the in-memory rows and the history journal.

use std::fs::File;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use sled::Db;
use tokio::sync::oneshot;

use super::{
    changed_rows::ChangedRowTracker,
    kinds::{DecodeRow, TableKind},
    persisted::{PersistedTables, WRITE_BEHIND_INTERVAL},
    table::Table,
    tables::{Row, TableName},
};
use crate::{
    error::StoreError,
    files::StorePaths,
    health::StorageHealth,
    journal::{
        Journal, LoadError, RecoveryMode, RowWrite,
        index::{HistoryIndex, ValueLocation},
        syncer::{FileSyncer, SyncThread, SyncedFile},
    },
};

/// The open tables of a store. Only storage threads access them.
pub(crate) struct StoreTables {
    /// All rows except the history.
    pub(crate) persisted_tables: PersistedTables,
    pub(crate) history_journal: Journal<HistoryIndex>,
    /// Rows written since a backup began.
    pub(crate) changed_row_tracker: ChangedRowTracker,
    /// Shared health state. Long reads record heartbeats in it, so that they are not mistaken for a
    /// stall.
    pub(crate) health: Arc<StorageHealth>,
    sled_log: Arc<SyncedFile>,
    file_syncer: FileSyncer,
    sync_thread: SyncThread,
}

impl StoreTables {
    /// Loads the rows from sled and opens the history, or creates a new history if `history` is
    /// `None`. Calls `on_progress` as loading advances.
    pub(crate) fn open(
        db: Db,
        files: &StorePaths,
        history: Option<RecoveryMode>,
        health: Arc<StorageHealth>,
        on_progress: &dyn Fn(),
    ) -> Result<Self, LoadError> {
        let (file_syncer, sync_thread) = FileSyncer::start(health.clone())?;
        let (dir, index, history_syncer) = (
            files.history_dir(),
            HistoryIndex::default(),
            file_syncer.clone(),
        );
        // The history comes first: once sled has a format version, a history must exist.
        let history_journal = match history {
            None => Journal::create(&dir, index, history_syncer)?,
            Some(leniency) => Journal::open(&dir, index, leniency, history_syncer, on_progress)?,
        };
        Ok(Self {
            sled_log: SyncedFile::new(File::open(files.sled_log_file())?),
            persisted_tables: PersistedTables::open(db, files, health.clone(), on_progress)?,
            history_journal,
            changed_row_tracker: ChangedRowTracker::default(),
            health,
            file_syncer,
            sync_thread,
        })
    }

    /// Persists all rows, then the format version, which marks the store as initialized.
    pub(crate) fn write_format_version(
        &mut self,
        on_progress: &dyn Fn(),
    ) -> Result<(), StoreError> {
        self.history_journal.flush()?;
        self.persisted_tables.write_format_version(on_progress)
    }

    /// Writes the buffered history to the operating system, so that it survives a process crash.
    pub(crate) fn flush_history(&mut self) -> Result<(), StoreError> {
        Ok(self.history_journal.flush()?)
    }

    /// Starts to sync the history and all committed rows, whose blobs are synced already. The
    /// receiver gets a value once that has succeeded.
    pub(crate) fn start_sync(&mut self) -> Result<oneshot::Receiver<()>, StoreError> {
        self.file_syncer.queue_file_sync(&self.sled_log);
        Ok(self.history_journal.start_sync()?)
    }

    /// Runs one step of write-behind, erasure and compaction. Returns the delay until the next
    /// step, or `None` if no work remains.
    ///
    /// sled does not survive a full disk, so write-behind is skipped without disk space.
    pub(crate) fn run_maintenance(
        &mut self,
        has_disk_space: bool,
    ) -> Result<Option<Duration>, StoreError> {
        let has_more = has_disk_space && self.persisted_tables.run_write_behind_step();
        let now = Instant::now();
        self.history_journal
            .request_sweep_if_due(now, unix_seconds());
        let erasure_delay = match has_disk_space && self.history_journal.has_pending_erasure() {
            true => self.history_journal.erase_step(now)?,
            false => None,
        };
        Ok(match self.history_journal.compact_step_if_needed()? {
            true => Some(Duration::ZERO),
            false if has_more => {
                Some(WRITE_BEHIND_INTERVAL.min(erasure_delay.unwrap_or(Duration::MAX)))
            }
            false => erasure_delay,
        })
    }

    /// Persists and syncs everything, then closes the tables. Without disk space, deferred writes
    /// are dropped.
    pub(crate) fn close(mut self, has_disk_space: bool) -> Result<(), StoreError> {
        self.flush_history()?;
        self.persisted_tables.close(has_disk_space)?;
        self.history_journal.sync_extent()?;
        drop((self.history_journal, self.file_syncer));
        Ok(self.sync_thread.join()?)
    }
}

/// Access to the in-memory tables.
impl StoreTables {
    /// Returns one table.
    pub(crate) fn table(&self, kind: TableKind) -> &Table {
        self.persisted_tables.table(kind)
    }

    /// Returns the decoded row for `key`.
    pub(crate) fn get_decoded_row<T: DecodeRow>(
        &self,
        kind: TableKind,
        key: &str,
    ) -> Result<Option<T>, StoreError> {
        let row = self.table(kind).get(key.as_bytes());
        row.map(|row| T::decode(kind, key.as_bytes(), row))
            .transpose()
    }

    /// Returns up to `limit` decoded rows after the key `after`, in key order.
    pub(crate) fn read_page<T: DecodeRow>(
        &self,
        kind: TableKind,
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<T>, StoreError> {
        let rows = self.table(kind).rows_after_key(after).take(limit);
        rows.map(|(key, row)| T::decode(kind, key, row)).collect()
    }

    /// Writes one row.
    pub(crate) fn put_row(&mut self, kind: TableKind, key: &[u8], value: &[u8]) {
        self.write_row(kind, key, Some(value));
    }

    /// Removes one row.
    pub(crate) fn remove_row(&mut self, kind: TableKind, key: &[u8]) {
        self.write_row(kind, key, None);
    }

    pub(super) fn write_row(&mut self, kind: TableKind, key: &[u8], value: Option<&[u8]>) {
        self.changed_row_tracker
            .record_write(TableName::Persisted(kind), key);
        self.persisted_tables.write_row(kind, key, value);
    }
}

/// Access to the history.
impl StoreTables {
    /// Applies `writes` to the history atomically. See [`Journal::commit`].
    pub(crate) fn write_history(
        &mut self,
        writes: &[RowWrite<'_>],
        tails: &[&[u8]],
        value_prefix: &[u8],
    ) -> Result<(), StoreError> {
        for write in writes {
            self.changed_row_tracker
                .record_write(TableName::History(write.table_id), write.key);
        }
        Ok(self.history_journal.commit(writes, tails, value_prefix)?)
    }

    /// Calls `visit` with the table, key and value of every history row, in no particular order.
    pub(crate) fn for_each_history_row(
        &mut self,
        mut visit: impl FnMut(u8, &[u8], &[u8]) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let health = self.health.clone();
        self.history_journal.for_each_live_row(|table, key, value| {
            health.record_thread_heartbeat();
            visit(table, key, value)
        })
    }

    pub(super) fn history_index(&self) -> &HistoryIndex {
        self.history_journal.row_index()
    }

    /// Returns the value of a history row.
    pub(super) fn get_history_value(
        &self,
        table: u8,
        key: &[u8],
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let history_value = self.history_journal.row_index().get_location(table, key);
        history_value
            .map(|history_value| self.read_history_value_at(table, key, history_value))
            .transpose()
    }

    /// Returns the first history row after the key `after`.
    pub(super) fn next_history_row(
        &self,
        table: u8,
        after: Option<&[u8]>,
    ) -> Option<Result<Row, StoreError>> {
        let (key, location) = self
            .history_journal
            .row_index()
            .first_row_after(table, after)?;
        let value = self.read_history_value_at(table, &key, location);
        Some(value.map(|value| (key, value)))
    }

    fn read_history_value_at(
        &self,
        table: u8,
        key: &[u8],
        location: ValueLocation,
    ) -> Result<Vec<u8>, StoreError> {
        self.health.record_thread_heartbeat();
        let ValueLocation { position, length } = location;
        let tail = self.history_index().tail_of(table, key);
        Ok(self
            .history_journal
            .read_whole_value(position, length as usize, tail)?)
    }
}

/// Returns the wall-clock time, by which sweeps are scheduled.
pub(super) fn unix_seconds() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}
