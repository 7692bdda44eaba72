//! Reads the store for a backup, one small batch per call on the storage thread.

use super::format::Row;
use crate::{
    embedded::{changed_rows::RowKey, tables::TableName, trees::StoreTables},
    error::StoreError,
    files::{self, StorePaths},
};

/// Maximum rows that a backup reads in one storage call. Together with the byte limit, it delays
/// other calls by a few milliseconds at most.
const MAX_ROWS_PER_READ: usize = 1024;
const MAX_BYTES_PER_READ: usize = 256 << 10;

/// Position at which a backup's scan of the tables continues.
#[derive(Clone, Debug, Default)]
pub(super) struct ScanCursor {
    table_index: usize,
    resume_after_key: Option<Vec<u8>>,
}

/// A batch of rows of one table.
pub(super) struct RowChunk {
    pub(super) table: TableName,
    pub(super) rows: Vec<Row>,
}

/// A batch of rows that changed during the backup. The last batch also has the slot table and
/// roster files.
pub(super) struct ChangedRowsBatch {
    pub(super) chunks: Vec<RowChunk>,
    /// Names and contents of the slot table and roster files. `None` if more rows changed than one
    /// call reads, in which case another batch follows.
    pub(super) cluster_state_files: Option<Vec<(&'static str, Vec<u8>)>>,
}

/// Reads the next batch of rows. Returns it with the cursor to continue from, or `None` at the end.
pub(super) fn read_next_row_chunk(
    trees: &StoreTables,
    cursor: ScanCursor,
) -> Result<(Option<RowChunk>, Option<ScanCursor>), StoreError> {
    let Some(table) = TableName::ALL.get(cursor.table_index).copied() else {
        return Ok((None, None));
    };
    let (mut rows, mut bytes) = (Vec::new(), 0);
    for row in trees.raw_rows_after_key(table, cursor.resume_after_key.as_deref()) {
        let (key, value) = row?;
        bytes += key.len() + value.len();
        let is_full = rows.len() + 1 == MAX_ROWS_PER_READ || bytes >= MAX_BYTES_PER_READ;
        let resume_after_key = is_full.then(|| key.clone());
        rows.push((key, Some(value)));
        if is_full {
            let next = ScanCursor {
                resume_after_key,
                ..cursor
            };
            return Ok((Some(RowChunk { table, rows }), Some(next)));
        }
    }
    let next = ScanCursor {
        table_index: cursor.table_index + 1,
        resume_after_key: None,
    };
    Ok((Some(RowChunk { table, rows }), Some(next)))
}

/// Reads a batch of the rows that changed since the backup began. If none remain, also reads the
/// slot table and roster files, which fixes the backup's point in time.
pub(super) fn read_changed_rows(
    trees: &StoreTables,
    files: &StorePaths,
) -> Result<ChangedRowsBatch, StoreError> {
    let changed = trees.changed_row_tracker.take_batch(MAX_ROWS_PER_READ);
    let (keys, is_last) = changed.ok_or_else(|| {
        StoreError::failed("backup failed: too many rows changed while it was running")
    })?;
    let chunks = reread_rows(trees, keys)?;
    let cluster_state_files = match is_last {
        true => Some(read_cluster_state_files(files)?),
        false => None,
    };
    if is_last {
        trees.changed_row_tracker.stop_tracking();
    }
    Ok(ChangedRowsBatch {
        chunks,
        cluster_state_files,
    })
}

/// Reads the current values of `keys`, grouped by table.
fn reread_rows(trees: &StoreTables, keys: Vec<RowKey>) -> Result<Vec<RowChunk>, StoreError> {
    let mut chunks: Vec<RowChunk> = Vec::new();
    for (table, key) in keys {
        let value = trees.get_raw_row(table, &key)?;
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
fn read_cluster_state_files(
    files: &StorePaths,
) -> Result<Vec<(&'static str, Vec<u8>)>, StoreError> {
    let mut found = Vec::new();
    for (name, content) in [
        (
            super::online::SLOT_TABLE_FILE_NAME,
            files::SLOT_TABLE_FILE.read(files),
        ),
        (
            super::online::NODE_ROSTER_FILE_NAME,
            files::NODE_ROSTER_FILE.read(files),
        ),
    ] {
        match content {
            Ok(content) => found.extend(content.map(|content| (name, content))),
            Err(StoreError::CorruptRow { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}
