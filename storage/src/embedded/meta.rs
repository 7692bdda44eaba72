//! Single values by name, and the store's own format number.

use sled::Db;

use super::{
    kinds::{Decode, TableKind},
    trees::Trees,
};
use crate::{
    codec::{RowReader, RowWriter},
    error::StoreError,
};

/// The newest format of a store that this program reads, and the one it writes.
pub(crate) const FORMAT_VERSION: u32 = 4;

/// The oldest format that is opened in place: later ones have only added tables.
pub(crate) const OLDEST_IN_PLACE_FORMAT: u64 = 3;

/// sled's tree with the format alone: all formats have it, so that any program can tell.
const FORMAT_TREE: &str = "store";

pub(crate) const FORMAT_KEY: &[u8] = b"format";

impl Decode for Vec<u8> {
    fn decode(kind: TableKind, _: &[u8], row: &[u8]) -> Result<Self, StoreError> {
        Ok(RowReader::new(kind.name(), row)?.rest().to_vec())
    }
}

pub(crate) fn put(trees: &mut Trees, key: &str, value: &[u8]) {
    trees.put(
        TableKind::Meta,
        key.as_bytes(),
        &RowWriter::new().rest(value),
    );
}

/// The format that the store was written in; `None` if nothing was ever written.
pub(crate) fn read_format(db: &Db) -> Result<Option<u64>, StoreError> {
    let row = db.open_tree(FORMAT_TREE)?.get(FORMAT_KEY)?;
    row.map(|row| RowReader::new(FORMAT_TREE, &row)?.u64())
        .transpose()
}

/// Says of what format it is.
pub(super) fn put_format(db: &Db) -> Result<(), StoreError> {
    db.open_tree(FORMAT_TREE)?
        .insert(FORMAT_KEY, current_format_row())?;
    Ok(())
}

/// The row that says that a store has today's format.
pub(super) fn current_format_row() -> Vec<u8> {
    RowWriter::new().u64(u64::from(FORMAT_VERSION)).finish()
}
