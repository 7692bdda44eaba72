//! Opaque rows, whose bytes only the caller understands: rate-limit windows, which are to survive a
//! restart; and who is connected, for an application that must be told of ends, also after a crash.

use super::{
    expiry::{self, Envelope},
    kinds::{Decode, TableKind},
    trees::Trees,
};
use crate::{
    codec::{RowReader, RowWriter},
    error::StoreError,
};

/// One counter to save: key, value, and when it may be forgotten (unix milliseconds).
pub type CounterRow = (Vec<u8>, Vec<u8>, u64);

/// A key and its value.
pub type KeyValue = (Vec<u8>, Vec<u8>);

/// One stay: key, value, and until when it matters (unix milliseconds).
pub type ConnectionRecord = (Vec<u8>, Vec<u8>, u64);

/// A key, and what it stands for from now on.
pub type RowChange = (Vec<u8>, Option<(Vec<u8>, u64)>);

/// Puts rows, and removes the keys that have none.
pub(crate) fn apply_changes(trees: &mut Trees, kind: TableKind, rows: &[RowChange]) {
    for (key, row) in rows {
        match row {
            Some((value, due_ms)) => put(trees, kind, key, value, *due_ms),
            None => trees.remove(kind, key),
        }
    }
}

/// Stores a value until `due_ms`.
pub(crate) fn put(trees: &mut Trees, kind: TableKind, key: &[u8], value: &[u8], due_ms: u64) {
    expiry::put(trees, kind, key, due_ms, &RowWriter::new().rest(value));
}

impl Decode for (Vec<u8>, Vec<u8>, u64) {
    fn decode(kind: TableKind, key: &[u8], row: &[u8]) -> Result<Self, StoreError> {
        let envelope = Envelope::decode(kind.name(), row)?;
        let value = RowReader::new(kind.name(), envelope.body)?.rest();
        Ok((key.to_vec(), value.to_vec(), envelope.due_ms))
    }
}
