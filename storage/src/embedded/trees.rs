//! All open tables, as owned by the storage thread: the in-memory rows and the history journal.

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use sled::Db;

use super::{
    changed_rows::ChangedRows,
    kinds::{Decode, TableKind},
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
        syncer::{SyncThread, Syncer},
    },
};

/// The open tables of a store. Only storage threads access them.
pub(crate) struct Trees {
    /// All rows except the history.
    pub(crate) persisted: PersistedTables,
    history: Journal<HistoryIndex>,
    /// Rows written since a backup began.
    pub(crate) changed_rows: ChangedRows,
    /// Receives heartbeats during long reads, so that they are not mistaken for a stall.
    pub(crate) health: Arc<StorageHealth>,
    syncer: Syncer,
    sync_thread: SyncThread,
}

impl Trees {
    /// Loads the rows from sled and opens the history, or creates a new history if `history` is
    /// `None`. Calls `on_progress` as loading advances.
    pub(crate) fn open(
        db: Db,
        files: &StorePaths,
        history: Option<RecoveryMode>,
        health: Arc<StorageHealth>,
        on_progress: &dyn Fn(),
    ) -> Result<Self, LoadError> {
        let (syncer, sync_thread) = Syncer::start(health.clone())?;
        let (dir, index, history_syncer) =
            (files.history(), HistoryIndex::default(), syncer.clone());
        // The history comes first: once sled has a format version, a history must exist.
        let history = match history {
            None => Journal::create(&dir, index, history_syncer)?,
            Some(leniency) => Journal::open(&dir, index, leniency, history_syncer, on_progress)?,
        };
        let log = File::open(files.sled_log())?;
        Ok(Self {
            persisted: PersistedTables::open(db, log, health.clone(), syncer.clone(), on_progress)?,
            history,
            changed_rows: ChangedRows::default(),
            health,
            syncer,
            sync_thread,
        })
    }

    /// Persists all rows, then the format version, which marks the store as initialized.
    pub(crate) fn put_format(&mut self, on_progress: &dyn Fn()) -> Result<(), StoreError> {
        self.history.flush()?;
        self.persisted.put_format(on_progress)
    }

    /// Writes the buffered history to the operating system, so that it survives a process crash.
    pub(crate) fn flush(&mut self) -> Result<(), StoreError> {
        Ok(self.history.flush()?)
    }

    /// Runs one step of write-behind and compaction. Returns the delay until the next step, or
    /// `None` if no work remains.
    ///
    /// sled does not survive a full disk, so write-behind is skipped without disk space.
    pub(crate) fn run_maintenance(
        &mut self,
        has_disk_space: bool,
    ) -> Result<Option<Duration>, StoreError> {
        let has_more = has_disk_space && self.persisted.write_behind();
        Ok(match self.history.compact()? {
            true => Some(Duration::ZERO),
            false => has_more.then_some(WRITE_BEHIND_INTERVAL),
        })
    }

    /// Persists and syncs everything, then closes the tables. Without disk space, deferred writes
    /// are dropped.
    pub(crate) fn close(mut self, has_disk_space: bool) -> Result<(), StoreError> {
        self.flush()?;
        self.persisted.close(has_disk_space)?;
        drop((self.history, self.syncer));
        Ok(self.sync_thread.join()?)
    }
}

/// Access to the in-memory tables.
impl Trees {
    /// Returns one table.
    pub(crate) fn table(&self, kind: TableKind) -> &Table {
        self.persisted.table(kind)
    }

    /// Returns the decoded row for `key`.
    pub(crate) fn get<T: Decode>(
        &self,
        kind: TableKind,
        key: &str,
    ) -> Result<Option<T>, StoreError> {
        let row = self.table(kind).get(key.as_bytes());
        row.map(|row| T::decode(kind, key.as_bytes(), row))
            .transpose()
    }

    /// Returns up to `limit` decoded rows after the key `after`, in key order.
    pub(crate) fn page<T: Decode>(
        &self,
        kind: TableKind,
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<T>, StoreError> {
        let rows = self.table(kind).range_after(after).take(limit);
        rows.map(|(key, row)| T::decode(kind, key, row)).collect()
    }

    /// Writes one row.
    pub(crate) fn put(&mut self, kind: TableKind, key: &[u8], value: &[u8]) {
        self.write(kind, key, Some(value));
    }

    /// Removes one row.
    pub(crate) fn remove(&mut self, kind: TableKind, key: &[u8]) {
        self.write(kind, key, None);
    }

    pub(super) fn write(&mut self, kind: TableKind, key: &[u8], value: Option<&[u8]>) {
        self.changed_rows.record(TableName::Persisted(kind), key);
        self.persisted.write(kind, key, value);
    }
}

/// Access to the history.
impl Trees {
    /// Applies `writes` to the history atomically.
    pub(crate) fn write_history(&mut self, writes: &[RowWrite<'_>]) -> Result<(), StoreError> {
        for write in writes {
            self.changed_rows
                .record(TableName::History(write.table), write.key);
        }
        Ok(self.history.commit(writes)?)
    }

    /// Calls `visit` with the table, key and value of every history row, in no particular order.
    pub(crate) fn read_history(
        &mut self,
        mut visit: impl FnMut(u8, &[u8], &[u8]) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let health = self.health.clone();
        self.history.for_each_live(|table, key, value| {
            health.heartbeat();
            visit(table, key, value)
        })
    }

    /// Returns the value of a history row.
    pub(super) fn history_value(
        &self,
        table: u8,
        key: &[u8],
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let history_value = self.history.rows().get(table, key);
        history_value
            .map(|history_value| self.read_history_value(history_value))
            .transpose()
    }

    /// Returns the first history row after the key `after`.
    pub(super) fn next_history_row(
        &self,
        table: u8,
        after: Option<&[u8]>,
    ) -> Option<Result<Row, StoreError>> {
        let (key, location) = self.history.rows().next(table, after)?;
        let value = self.read_history_value(location);
        Some(value.map(|value| (key.to_vec(), value)))
    }

    fn read_history_value(&self, location: ValueLocation) -> Result<Vec<u8>, StoreError> {
        self.health.heartbeat();
        let ValueLocation { position, length } = location;
        Ok(self.history.read(position, length as usize)?)
    }
}
