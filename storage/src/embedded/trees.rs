//! All open tables, as the storage thread has them: the rows in memory, and the history.

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use sled::Db;

use super::{
    changed_rows::ChangedRows,
    kinds::{Decode, Kind},
    persisted::{PAUSE, PersistedTables},
    table::Table,
    tables::{Row, TableName},
};
use crate::{
    error::StoreError,
    files::Files,
    journal::{
        Flaw, Journal, Leniency, Write,
        index::{HistoryIndex, Stored},
        syncer::{Syncer, Syncing},
    },
    health::Pulse,
};

/// Everything that is open. Only storage threads have it.
pub(crate) struct Trees {
    /// All rows but the history.
    pub(crate) persisted: PersistedTables,
    history: Journal<HistoryIndex>,
    /// What was written since a backup began.
    pub(crate) changed_rows: ChangedRows,
    /// Beaten while long reads go on, so that they are not taken for a stuck thread.
    pub(crate) pulse: Arc<Pulse>,
    syncer: Syncer,
    syncing: Syncing,
}

impl Trees {
    /// Opens the rows that sled has, and the history: a new one if nothing is said of what is lived with.
    /// `moves` is called now and then as long as it gets on.
    pub(crate) fn open(
        db: Db,
        files: &Files,
        history: Option<Leniency>,
        pulse: Arc<Pulse>,
        moves: &dyn Fn(),
    ) -> Result<Self, Flaw> {
        let (syncer, syncing) = Syncer::start(pulse.clone())?;
        let (folder, index, own) = (files.history(), HistoryIndex::default(), syncer.clone());
        // It comes first: a store is one when sled says so, and then it must have a history.
        let history = match history {
            None => Journal::create(&folder, index, own)?,
            Some(leniency) => Journal::open(&folder, index, leniency, own, moves)?,
        };
        let log = File::open(files.sled_log())?;
        Ok(Self {
            persisted: PersistedTables::open(db, log, pulse.clone(), syncer.clone(), moves)?,
            history,
            changed_rows: ChangedRows::default(),
            pulse,
            syncer,
            syncing,
        })
    }

    /// Has all written, and then that it is a store. Until then it is none.
    pub(crate) fn put_format(&mut self, moves: &dyn Fn()) -> Result<(), StoreError> {
        self.history.flush()?;
        self.persisted.put_format(moves)
    }

    /// Hands the history as it is to the system, so that it survives the death of the process.
    pub(crate) fn flush(&mut self) -> Result<(), StoreError> {
        Ok(self.history.flush()?)
    }

    /// Does a little of what nobody waits for; says when there is more to do, if there is. sled does not
    /// survive a full disk, so it is left alone without room.
    pub(crate) fn tidy(&mut self, has_room: bool) -> Result<Option<Duration>, StoreError> {
        let has_more = has_room && self.persisted.trickle();
        Ok(match self.history.tidy()? {
            true => Some(Duration::ZERO),
            false => has_more.then_some(PAUSE),
        })
    }

    /// Takes everything to the disk itself and lets go of it; without room only what somebody waits for.
    pub(crate) fn close(mut self, has_room: bool) -> Result<(), StoreError> {
        self.flush()?;
        self.persisted.close(has_room)?;
        drop((self.history, self.syncer));
        Ok(self.syncing.end()?)
    }
}

/// Rows that are in memory.
impl Trees {
    /// The rows of one kind.
    pub(crate) fn table(&self, kind: Kind) -> &Table {
        self.persisted.table(kind)
    }

    /// The row with this key, taken apart.
    pub(crate) fn one<T: Decode>(&self, kind: Kind, key: &str) -> Result<Option<T>, StoreError> {
        let row = self.table(kind).get(key.as_bytes());
        row.map(|row| T::decode(kind, key.as_bytes(), row))
            .transpose()
    }

    /// At most `limit` rows in the order of their keys, those after the key `after`.
    pub(crate) fn page<T: Decode>(
        &self,
        kind: Kind,
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<T>, StoreError> {
        let rows = self.table(kind).after(after).take(limit);
        rows.map(|(key, row)| T::decode(kind, key, row)).collect()
    }

    /// Writes one row.
    pub(crate) fn put(&mut self, kind: Kind, key: &[u8], value: &[u8]) {
        self.write(kind, key, Some(value));
    }

    /// Removes one row.
    pub(crate) fn take(&mut self, kind: Kind, key: &[u8]) {
        self.write(kind, key, None);
    }

    pub(super) fn write(&mut self, kind: Kind, key: &[u8], value: Option<&[u8]>) {
        self.changed_rows.note(TableName::Persisted(kind), key);
        self.persisted.write(kind, key, value);
    }
}

/// The history.
impl Trees {
    /// Changes rows of the history, all of them or none.
    pub(crate) fn write_history(&mut self, writes: &[Write<'_>]) -> Result<(), StoreError> {
        for write in writes {
            self.changed_rows
                .note(TableName::History(write.table), write.key);
        }
        Ok(self.history.commit(writes)?)
    }

    /// Reads all of the history, in no order: table, key, value.
    pub(crate) fn read_history(
        &mut self,
        mut each: impl FnMut(u8, &[u8], &[u8]) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let pulse = self.pulse.clone();
        self.history.each(|table, key, value| {
            pulse.beat();
            each(table, key, value)
        })
    }

    /// The value of a row of the history.
    pub(super) fn stored(&self, table: u8, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let stored = self.history.rows().get(table, key);
        stored.map(|stored| self.read_stored(stored)).transpose()
    }

    /// The first row of the history after this key.
    pub(super) fn next_stored(
        &self,
        table: u8,
        after: Option<&[u8]>,
    ) -> Option<Result<Row, StoreError>> {
        let (key, stored) = self.history.rows().next(table, after)?;
        let value = self.read_stored(stored);
        Some(value.map(|value| (key.to_vec(), value)))
    }

    fn read_stored(&self, stored: Stored) -> Result<Vec<u8>, StoreError> {
        self.pulse.beat();
        let Stored { place, length } = stored;
        Ok(self.history.read(place, length as usize)?)
    }
}
