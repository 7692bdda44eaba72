//! Migration from format 1, which had one sled tree per table and one sled row per row.

use std::fs;
use std::io;

use super::{Migration, PEAK_DISK_USAGE_FACTOR, UpgradeError};
use crate::embedded::{persisted::classify_sled_error, tables::TableName};
use crate::open::create_store;

/// Bytes copied between two syncs and free space checks.
const BATCH_BYTES: usize = 16 << 20;

/// Maximum number of history segments that one batch can span.
const MAX_SEGMENTS_PER_BATCH: usize = 6;

pub(super) fn migrate(migration: &Migration<'_>) -> Result<(), UpgradeError> {
    let old = |error| UpgradeError::ReadOldStore(classify_sled_error(error));
    let mut new = create_store(migration.target_paths)?;
    let (mut copied, mut all) = (BATCH_BYTES, 0);
    for table in TableName::ALL
        .into_iter()
        .filter(|table| *table != TableName::FormatVersion)
    {
        for row in &migration.old_db.open_tree(table.name()).map_err(old)? {
            let (key, value) = row.map_err(old)?;
            if copied >= BATCH_BYTES {
                copied = 0;
                new.flush_history()?;
                sync_history(migration)?;
                // The history has no space amplification.
                migration.check_free_space(BATCH_BYTES / PEAK_DISK_USAGE_FACTOR as usize)?;
            }
            new.set_raw_row(table, &key, Some(&value))?;
            (migration.on_progress)();
            copied += key.len() + value.len();
            if !matches!(table, TableName::History(_)) {
                all += key.len() + value.len();
            }
        }
    }
    migration.check_free_space(all)?;
    new.write_format_version(migration.on_progress)?;
    sync_history(migration)?;
    Ok(new.close(true)?)
}

/// Syncs the latest history segments, reporting progress after each so that a slow disk does not
/// time out.
fn sync_history(migration: &Migration<'_>) -> io::Result<()> {
    let entries = fs::read_dir(migration.target_paths.history_dir())?;
    let mut paths = entries
        .map(|entry| Ok(entry?.path()))
        .collect::<io::Result<Vec<_>>>()?;
    paths.sort_unstable();
    for path in paths.iter().rev().take(MAX_SEGMENTS_PER_BATCH) {
        fs::File::open(path)?.sync_data()?;
        (migration.on_progress)();
    }
    Ok(())
}
