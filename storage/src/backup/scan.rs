//! Reads the store for a backup, one small batch per call on the storage thread.

use super::format::Row;
use crate::{
    embedded::{changed_rows::RowKey, tables::TableName, trees::Trees},
    error::StoreError,
    files::{self, StorePaths},
};

/// Row limit of one call, which with the byte limit delays other calls by a few milliseconds at
/// most.
const MAX_ROWS_PER_CALL: usize = 1024;
const MAX_BYTES_PER_CALL: usize = 256 << 10;

/// Position at which the scan continues.
#[derive(Clone, Debug, Default)]
pub(super) struct Cursor {
    table: usize,
    after: Option<Vec<u8>>,
}

/// A batch of rows of one table.
pub(super) struct RowChunk {
    pub(super) table: TableName,
    pub(super) rows: Vec<Row>,
}

/// Rows that changed during the backup, and the side files if this batch is the last.
pub(super) struct ChangedChunks {
    pub(super) chunks: Vec<RowChunk>,
    /// `None` if more rows changed than one call reads, in which case another batch follows.
    pub(super) files: Option<Vec<(&'static str, Vec<u8>)>>,
}

/// Reads the next batch of rows. Returns it with the cursor to continue from, or `None` at the end.
pub(super) fn rows(
    trees: &Trees,
    cursor: Cursor,
) -> Result<(Option<RowChunk>, Option<Cursor>), StoreError> {
    let Some(table) = TableName::ALL.get(cursor.table).copied() else {
        return Ok((None, None));
    };
    let (mut rows, mut bytes) = (Vec::new(), 0);
    for row in trees.rows_after(table, cursor.after.as_deref()) {
        let (key, value) = row?;
        bytes += key.len() + value.len();
        let is_full = rows.len() + 1 == MAX_ROWS_PER_CALL || bytes >= MAX_BYTES_PER_CALL;
        let after = is_full.then(|| key.clone());
        rows.push((key, Some(value)));
        if is_full {
            let next = Cursor { after, ..cursor };
            return Ok((Some(RowChunk { table, rows }), Some(next)));
        }
    }
    let next = Cursor {
        table: cursor.table + 1,
        after: None,
    };
    Ok((Some(RowChunk { table, rows }), Some(next)))
}

/// Reads rows that changed since the backup began. If none remain, also reads the side files: this
/// is the backup's point in time.
pub(super) fn read_changes(trees: &Trees, files: &StorePaths) -> Result<ChangedChunks, StoreError> {
    let changed = trees.changed_rows.take(MAX_ROWS_PER_CALL);
    let (keys, is_last) = changed.ok_or_else(|| {
        StoreError::failed("backup failed: too many rows changed while it was running")
    })?;
    let chunks = reread_rows(trees, keys)?;
    let files = match is_last {
        true => Some(read_side_files(files)?),
        false => None,
    };
    if is_last {
        trees.changed_rows.end();
    }
    Ok(ChangedChunks { chunks, files })
}

/// Reads the current values of `keys`, grouped by table.
fn reread_rows(trees: &Trees, keys: Vec<RowKey>) -> Result<Vec<RowChunk>, StoreError> {
    let mut chunks: Vec<RowChunk> = Vec::new();
    for (table, key) in keys {
        let value = trees.get_row(table, &key)?;
        match chunks.last_mut().filter(|chunk| chunk.table == table) {
            Some(chunk) => chunk.rows.push((key, value)),
            None => chunks.push(RowChunk {
                table,
                rows: vec![(key, value)],
            }),
        }
    }
    Ok(chunks)
}

/// Reads the slot table and the roster. A corrupt file is omitted.
fn read_side_files(files: &StorePaths) -> Result<Vec<(&'static str, Vec<u8>)>, StoreError> {
    let mut found = Vec::new();
    for (name, content) in [
        (super::online::SLOTS_FILE, files::SLOTS_FILE.read(files)),
        (super::online::ROSTER_FILE, files::ROSTER_FILE.read(files)),
    ] {
        match content {
            Ok(content) => found.extend(content.map(|content| (name, content))),
            Err(StoreError::CorruptRow { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}
