//! Metadata values by key, and the store's format version.

use sled::Db;

use super::{
    kinds::{Decode, TableKind},
    trees::Trees,
};
use crate::{
    codec::{RowReader, RowWriter},
    error::StoreError,
};

/// The store format that this program writes, and the newest that it reads.
pub(crate) const FORMAT_VERSION: u32 = 4;

/// Oldest format that is opened without a migration: later ones only added tables.
pub(crate) const OLDEST_IN_PLACE_FORMAT: u64 = 3;

/// The sled tree that holds only the format version. Every format has it, so that any release can
/// read it.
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

/// Returns the store's format version, or `None` if the store is empty.
pub(crate) fn read_format(db: &Db) -> Result<Option<u64>, StoreError> {
    let row = db.open_tree(FORMAT_TREE)?.get(FORMAT_KEY)?;
    row.map(|row| RowReader::new(FORMAT_TREE, &row)?.u64())
        .transpose()
}

/// Writes the current format version.
pub(super) fn put_format(db: &Db) -> Result<(), StoreError> {
    db.open_tree(FORMAT_TREE)?
        .insert(FORMAT_KEY, current_format_row())?;
    Ok(())
}

/// Returns the encoded row for the current format version.
pub(super) fn current_format_row() -> Vec<u8> {
    RowWriter::new().u64(u64::from(FORMAT_VERSION)).finish()
}
