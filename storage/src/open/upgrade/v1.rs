//! Migration from format 1, which had one sled tree per table and one sled row per row.

use std::fs;
use std::io;

use super::{Migration, SPACE_AMPLIFICATION, UpgradeError};
use crate::embedded::{persisted::classify_sled_error, tables::TableName};
use crate::open::create_store;

/// Bytes copied between two syncs and free space checks.
const BATCH_BYTES: usize = 16 << 20;

/// Maximum number of history segments that one batch can span.
const MAX_SEGMENTS_PER_BATCH: usize = 6;

pub(super) fn migrate(migration: &Migration<'_>) -> Result<(), UpgradeError> {
    let old = |error| UpgradeError::ReadOld(classify_sled_error(error));
    let mut new = create_store(migration.to)?;
    let (mut copied, mut all) = (BATCH_BYTES, 0);
    for table in TableName::ALL
        .into_iter()
        .filter(|table| *table != TableName::Format)
    {
        for row in &migration.old.open_tree(table.name()).map_err(old)? {
            let (key, value) = row.map_err(old)?;
            if copied >= BATCH_BYTES {
                copied = 0;
                new.flush()?;
                sync_history(migration)?;
                // The history has no space amplification.
                migration.check_free_space(BATCH_BYTES / SPACE_AMPLIFICATION as usize)?;
            }
            new.set_row(table, &key, Some(&value))?;
            (migration.on_progress)();
            copied += key.len() + value.len();
            if !matches!(table, TableName::History(_)) {
                all += key.len() + value.len();
            }
        }
    }
    migration.check_free_space(all)?;
    new.put_format(migration.on_progress)?;
    sync_history(migration)?;
    Ok(new.close(true)?)
}

/// Syncs the latest history segments, reporting progress after each so that a slow disk does not
/// time out.
fn sync_history(migration: &Migration<'_>) -> io::Result<()> {
    let entries = fs::read_dir(migration.to.history())?;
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
