//! From format 1: sled had a tree for each table, and one row for each of theirs.

use std::fs;
use std::io;

use super::{Failed, GROWTH, Migration};
use crate::embedded::{persisted::flaw, tables::TableName};
use crate::open::begin_store;

/// Bytes that are copied before they are taken to the disk, and the room that is left is looked at.
const PORTION: usize = 16 << 20;

/// Files of the history that such a portion may be in.
const LATEST: usize = 6;

pub(super) fn copy(migration: &Migration<'_>) -> Result<(), Failed> {
    let old = |error| Failed::Old(flaw(error));
    let mut new = begin_store(migration.to)?;
    let (mut copied, mut all) = (PORTION, 0);
    for table in TableName::ALL
        .into_iter()
        .filter(|table| *table != TableName::Format)
    {
        for row in &migration.old.open_tree(table.text()).map_err(old)? {
            let (key, value) = row.map_err(old)?;
            if copied >= PORTION {
                copied = 0;
                new.flush()?;
                sync_history(migration)?;
                // The history takes no more than its length.
                migration.check_room(PORTION / GROWTH as usize)?;
            }
            new.set(table, &key, Some(&value))?;
            (migration.moves)();
            copied += key.len() + value.len();
            if !matches!(table, TableName::History(_)) {
                all += key.len() + value.len();
            }
        }
    }
    migration.check_room(all)?;
    new.put_format(migration.moves)?;
    sync_history(migration)?;
    Ok(new.close(true)?)
}

/// Takes what was written last to the disk, file by file: a slow one gets on with each.
fn sync_history(migration: &Migration<'_>) -> io::Result<()> {
    let entries = fs::read_dir(migration.to.history())?;
    let mut paths = entries
        .map(|entry| Ok(entry?.path()))
        .collect::<io::Result<Vec<_>>>()?;
    paths.sort_unstable();
    for path in paths.iter().rev().take(LATEST) {
        fs::File::open(path)?.sync_data()?;
        (migration.moves)();
    }
    Ok(())
}
