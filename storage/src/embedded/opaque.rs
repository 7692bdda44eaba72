//! Expiring rows whose bytes only the caller interprets: rate-limit counters, which must survive a
//! restart, and connection records, from which hooks learn of disconnects after a crash.

use super::{
    expiry::{self, ExpiringRow},
    kinds::{DecodeRow, TableKind},
    trees::StoreTables,
};
use crate::{
    codec::{RowReader, RowWriter},
    error::StoreError,
};

/// A counter to save: key, value, and expiry time in Unix milliseconds.
pub type CounterRow = (Vec<u8>, Vec<u8>, u64);

/// A key and its value.
pub type KeyValue = (Vec<u8>, Vec<u8>);

/// Record of a connected client: key, value, and expiry time in Unix milliseconds.
pub type ConnectionRecord = (Vec<u8>, Vec<u8>, u64);

/// A key with its new value and expiry time, or with `None` to remove it.
pub type RowChange = (Vec<u8>, Option<(Vec<u8>, u64)>);

/// Stores the rows that have a value, and removes the others.
pub(crate) fn apply_changes(trees: &mut StoreTables, kind: TableKind, rows: &[RowChange]) {
    for (key, row) in rows {
        match row {
            Some((value, due_ms)) => put_with_expiry(trees, kind, key, value, *due_ms),
            None => trees.remove_row(kind, key),
        }
    }
}

/// Stores a value until `due_ms`.
pub(crate) fn put_with_expiry(
    trees: &mut StoreTables,
    kind: TableKind,
    key: &[u8],
    value: &[u8],
    due_ms: u64,
) {
    expiry::put_expiring_row(
        trees,
        kind,
        key,
        due_ms,
        &RowWriter::new().finish_with_bytes(value),
    );
}

impl DecodeRow for (Vec<u8>, Vec<u8>, u64) {
    fn decode(kind: TableKind, key: &[u8], row: &[u8]) -> Result<Self, StoreError> {
        let envelope = ExpiringRow::decode(kind.name(), row)?;
        let value = RowReader::new(kind.name(), envelope.body)?.into_remaining();
        Ok((key.to_vec(), value.to_vec(), envelope.expires_at_ms))
    }
}
