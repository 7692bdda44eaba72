//! Metadata values by key, and the store's format version.

use sled::Db;

use super::{
    kinds::{DecodeRow, TableKind},
    trees::StoreTables,
};
use crate::{
    codec::{RowReader, RowWriter},
    error::StoreError,
};

/// The store format that this program writes, and the newest that it reads.
pub(crate) const FORMAT_VERSION: u32 = 6;

/// Oldest format that is opened without a migration: later ones only added tables and fields.
pub(crate) const OLDEST_COMPATIBLE_FORMAT: u64 = 3;

/// The sled tree that holds only the format version. Every format has it, so that any release can
/// read it.
const FORMAT_VERSION_TREE_NAME: &str = "store";

pub(crate) const FORMAT_VERSION_KEY: &[u8] = b"format";

impl DecodeRow for Vec<u8> {
    fn decode(kind: TableKind, _: &[u8], row: &[u8]) -> Result<Self, StoreError> {
        Ok(RowReader::new(kind.name(), row)?.into_remaining().to_vec())
    }
}

pub(crate) fn put_metadata(trees: &mut StoreTables, key: &str, value: &[u8]) {
    trees.put_row(
        TableKind::Metadata,
        key.as_bytes(),
        &RowWriter::new().finish_with_bytes(value),
    );
}

/// Returns the store's format version, or `None` if the store is empty.
pub(crate) fn read_format_version(db: &Db) -> Result<Option<u64>, StoreError> {
    let row = db
        .open_tree(FORMAT_VERSION_TREE_NAME)?
        .get(FORMAT_VERSION_KEY)?;
    row.map(|row| RowReader::new(FORMAT_VERSION_TREE_NAME, &row)?.read_u64())
        .transpose()
}

/// Writes the current format version.
pub(super) fn write_format_version(db: &Db) -> Result<(), StoreError> {
    db.open_tree(FORMAT_VERSION_TREE_NAME)?
        .insert(FORMAT_VERSION_KEY, encode_format_version_row())?;
    Ok(())
}

/// Returns the encoded row for the current format version.
pub(super) fn encode_format_version_row() -> Vec<u8> {
    RowWriter::new().put_u64(u64::from(FORMAT_VERSION)).finish()
}
