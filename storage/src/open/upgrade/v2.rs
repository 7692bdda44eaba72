//! Migration from format 2, which had long-lived rows in sled, sessions and related rows in the
//! journal `sessions`, and counters in the journal `counters`. The history is left in place.

use std::{io, path::PathBuf, sync::Arc};

use tidings_util::files::{remove_dir_if_exists, sync_parent_dir};

use super::{Migration, UpgradeError};
use crate::{
    embedded::{
        kinds::TableKind,
        persisted::{PersistedTables, classify_sled_error},
    },
    files::StorePaths,
    health::StorageHealth,
    journal::{Journal, JournalIndex, Position, RowWrite, syncer::FileSyncer},
    open::sled_config,
};

/// Tables that format 2 stored in sled.
const SLED_TABLES: [TableKind; 4] = [
    TableKind::User,
    TableKind::Admin,
    TableKind::ApiKey,
    TableKind::Metadata,
];

/// Tables that format 2 stored in journals, with their ids there.
const JOURNAL_TABLES: [(u8, TableKind); 5] = [
    (1, TableKind::Session),
    (3, TableKind::Counter),
    (4, TableKind::Revocation),
    (5, TableKind::MongoSession),
    (6, TableKind::ConnectionRecord),
];

fn old_journal_dirs(files: &StorePaths) -> [PathBuf; 2] {
    ["sessions", "counters"].map(|name| files.root.join(name))
}

pub(super) fn migrate(migration: &Migration<'_>) -> Result<(), UpgradeError> {
    let old = |error| UpgradeError::ReadOldStore(classify_sled_error(error));
    let health = Arc::new(StorageHealth::new(0));
    let (syncer, sync_thread) = FileSyncer::start(health.clone())?;
    let new = sled_config(migration.target_paths)
        .open()
        .map_err(crate::StoreError::from)?;
    let persisted =
        PersistedTables::open(new, migration.target_paths, health, migration.on_progress);
    let mut migrated = MigratedRows {
        persisted_tables: persisted.map_err(crate::StoreError::from)?,
        total_bytes: 0,
    };
    for kind in SLED_TABLES {
        for row in &migration.old_db.open_tree(kind.name()).map_err(old)? {
            let (key, value) = row.map_err(old)?;
            migrated.put(kind, &key, Some(&value));
            (migration.on_progress)();
        }
    }
    for journal in old_journal_dirs(migration.source_paths) {
        let rows = Journal::open(
            &journal,
            &mut migrated,
            migration.recovery_mode,
            syncer.clone(),
            migration.on_progress,
        );
        drop(rows.map_err(UpgradeError::ReadOldStore)?);
    }
    migration.check_free_space(migrated.total_bytes)?;
    migrated
        .persisted_tables
        .write_format_version(migration.on_progress)?;
    migrated.persisted_tables.close(true)?;
    drop(syncer);
    Ok(sync_thread.join()?)
}

/// Removes the journals whose rows the current format stores in sled.
pub(in crate::open) fn remove_old_journals(files: &StorePaths) -> io::Result<()> {
    for journal in old_journal_dirs(files) {
        if journal.exists() {
            remove_dir_if_exists(&journal)?;
            sync_parent_dir(&journal)?;
        }
    }
    Ok(())
}

/// Collects migrated rows as they are replayed. The last write to a row wins.
struct MigratedRows {
    persisted_tables: PersistedTables,
    total_bytes: usize,
}

impl MigratedRows {
    fn put(&mut self, kind: TableKind, key: &[u8], value: Option<&[u8]>) -> Option<usize> {
        let before = self.persisted_tables.table(kind).get(key).map(<[u8]>::len);
        self.persisted_tables.write_row(kind, key, value);
        self.total_bytes -= before.map_or(0, |before| key.len() + before);
        self.total_bytes += value.map_or(0, |value| key.len() + value.len());
        before
    }
}

fn table_kind_of(write: RowWrite<'_>) -> Option<TableKind> {
    let found = JOURNAL_TABLES
        .iter()
        .find(|(number, _)| *number == write.table_id);
    found.map(|(_, kind)| *kind)
}

impl JournalIndex for &mut MigratedRows {
    /// Applies a write. Rows of unknown tables are dropped.
    fn apply_write(&mut self, write: RowWrite<'_>, _: Position) -> Option<usize> {
        self.put(table_kind_of(write)?, write.key, write.value)
    }

    fn is_live(&self, write: RowWrite<'_>, _: Position) -> bool {
        let value =
            table_kind_of(write).and_then(|kind| self.persisted_tables.table(kind).get(write.key));
        write.value.is_some() && value == write.value
    }

    fn relocate_row(&mut self, _: RowWrite<'_>, _: Position) {}
}
