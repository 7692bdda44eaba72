//! Reading the store for a backup, a little in each call of the storage thread.

use super::format::Row;
use crate::{
    embedded::{changed_rows::Place, tables::TableName, trees::Trees},
    error::StoreError,
    files::{self, Files},
};

/// Rows and bytes that one call reads: what calls behind it wait for is a few milliseconds.
const ROWS: usize = 1024;
const BYTES: usize = 256 << 10;

/// Where reading goes on.
#[derive(Clone, Debug, Default)]
pub(super) struct Cursor {
    table: usize,
    after: Option<Vec<u8>>,
}

/// Rows of one table.
pub(super) struct Piece {
    pub(super) table: TableName,
    pub(super) rows: Vec<Row>,
}

/// What ends a backup.
pub(super) struct Last {
    pub(super) pieces: Vec<Piece>,
    /// Without the files if more was written than one call reads: then there is another one.
    pub(super) files: Option<Vec<(&'static str, Vec<u8>)>>,
}

/// Reads the next rows; says where to go on, if that is not the end.
pub(super) fn rows(
    trees: &Trees,
    cursor: Cursor,
) -> Result<(Option<Piece>, Option<Cursor>), StoreError> {
    let Some(table) = TableName::ALL.get(cursor.table).copied() else {
        return Ok((None, None));
    };
    let (mut rows, mut bytes) = (Vec::new(), 0);
    for row in trees.after(table, cursor.after.as_deref()) {
        let (key, value) = row?;
        bytes += key.len() + value.len();
        let is_full = rows.len() + 1 == ROWS || bytes >= BYTES;
        let after = is_full.then(|| key.clone());
        rows.push((key, Some(value)));
        if is_full {
            let next = Cursor { after, ..cursor };
            return Ok((Some(Piece { table, rows }), Some(next)));
        }
    }
    let next = Cursor {
        table: cursor.table + 1,
        after: None,
    };
    Ok((Some(Piece { table, rows }), Some(next)))
}

/// Reads rows that were written since. If these are all, reads what lies beside the trees as well:
/// this is the moment that the backup is of.
pub(super) fn changes(trees: &Trees, files: &Files) -> Result<Last, StoreError> {
    let noted = trees.changed_rows.take(ROWS);
    let (places, is_last) = noted.ok_or_else(|| {
        StoreError::failed("a backup was overtaken by what was written meanwhile")
    })?;
    let pieces = again(trees, places)?;
    let files = match is_last {
        true => Some(beside(files)?),
        false => None,
    };
    if is_last {
        trees.changed_rows.end();
    }
    Ok(Last { pieces, files })
}

/// The rows at these places as they are now, table by table.
fn again(trees: &Trees, places: Vec<Place>) -> Result<Vec<Piece>, StoreError> {
    let mut pieces: Vec<Piece> = Vec::new();
    for (table, key) in places {
        let value = trees.value(table, &key)?;
        match pieces.last_mut().filter(|piece| piece.table == table) {
            Some(piece) => piece.rows.push((key, value)),
            None => pieces.push(Piece {
                table,
                rows: vec![(key, value)],
            }),
        }
    }
    Ok(pieces)
}

/// What of a damaged file there is nobody can tell: then it is left out.
fn beside(files: &Files) -> Result<Vec<(&'static str, Vec<u8>)>, StoreError> {
    let mut found = Vec::new();
    for (name, content) in [
        (super::online::SLOTS, files::SLOTS.read(files)),
        (super::online::ROSTER, files::ROSTER.read(files)),
    ] {
        match content {
            Ok(content) => found.extend(content.map(|content| (name, content))),
            Err(StoreError::Damaged { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}
