//! All open tables, as the storage thread has them: the rows in memory, and the history.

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

/// Everything that is open. Only storage threads have it.
pub(crate) struct Trees {
    /// All rows but the history.
    pub(crate) persisted: PersistedTables,
    history: Journal<HistoryIndex>,
    /// What was written since a backup began.
    pub(crate) changed_rows: ChangedRows,
    /// Beaten while long reads go on, so that they are not taken for a stuck thread.
    pub(crate) health: Arc<StorageHealth>,
    syncer: Syncer,
    sync_thread: SyncThread,
}

impl Trees {
    /// Opens the rows that sled has, and the history: a new one if nothing is said of what is lived with.
    /// `moves` is called now and then as long as it gets on.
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
        // It comes first: a store is one when sled says so, and then it must have a history.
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

    /// Has all written, and then that it is a store. Until then it is none.
    pub(crate) fn put_format(&mut self, on_progress: &dyn Fn()) -> Result<(), StoreError> {
        self.history.flush()?;
        self.persisted.put_format(on_progress)
    }

    /// Hands the history as it is to the system, so that it survives the death of the process.
    pub(crate) fn flush(&mut self) -> Result<(), StoreError> {
        Ok(self.history.flush()?)
    }

    /// Does a little of what nobody waits for; says when there is more to do, if there is. sled does not
    /// survive a full disk, so it is left alone without room.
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

    /// Takes everything to the disk itself and lets go of it; without room only what somebody waits for.
    pub(crate) fn close(mut self, has_disk_space: bool) -> Result<(), StoreError> {
        self.flush()?;
        self.persisted.close(has_disk_space)?;
        drop((self.history, self.syncer));
        Ok(self.sync_thread.join()?)
    }
}

/// Rows that are in memory.
impl Trees {
    /// The rows of one kind.
    pub(crate) fn table(&self, kind: TableKind) -> &Table {
        self.persisted.table(kind)
    }

    /// The row with this key, taken apart.
    pub(crate) fn get<T: Decode>(
        &self,
        kind: TableKind,
        key: &str,
    ) -> Result<Option<T>, StoreError> {
        let row = self.table(kind).get(key.as_bytes());
        row.map(|row| T::decode(kind, key.as_bytes(), row))
            .transpose()
    }

    /// At most `limit` rows in the order of their keys, those after the key `after`.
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

/// The history.
impl Trees {
    /// Changes rows of the history, all of them or none.
    pub(crate) fn write_history(&mut self, writes: &[RowWrite<'_>]) -> Result<(), StoreError> {
        for write in writes {
            self.changed_rows
                .record(TableName::History(write.table), write.key);
        }
        Ok(self.history.commit(writes)?)
    }

    /// Reads all of the history, in no order: table, key, value.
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

    /// The value of a row of the history.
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

    /// The first row of the history after this key.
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
