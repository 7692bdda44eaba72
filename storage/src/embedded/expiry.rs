//! Expiring rows: an envelope around the value holds the time at which the row may be removed.

use super::{kinds::TableKind, trees::StoreTables};
use crate::{
    codec::{RowReader, RowWriter},
    error::StoreError,
};

const EXPIRING_TABLES: [TableKind; 5] = [
    TableKind::Session,
    TableKind::Counter,
    TableKind::Revocation,
    TableKind::MongoSession,
    TableKind::ConnectionRecord,
];

/// Numbers of expired rows removed by one sweep.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SweepStats {
    /// Sessions removed.
    pub removed_sessions: usize,
    /// Counters removed.
    pub removed_counters: usize,
    /// Revocations removed.
    pub removed_revocations: usize,
    /// Cached MongoDB sessions removed.
    pub removed_mongo_sessions: usize,
    /// Connection records removed.
    pub removed_connection_records: usize,
    /// Whether the limit was reached, so that another sweep is needed.
    pub has_more_expired_rows: bool,
}

impl SweepStats {
    fn count_removed_row(&mut self, kind: TableKind) {
        match kind {
            TableKind::Session => self.removed_sessions += 1,
            TableKind::Counter => self.removed_counters += 1,
            TableKind::Revocation => self.removed_revocations += 1,
            TableKind::MongoSession => self.removed_mongo_sessions += 1,
            TableKind::ConnectionRecord => self.removed_connection_records += 1,
            // These never expire.
            TableKind::User
            | TableKind::Admin
            | TableKind::ApiKey
            | TableKind::Metadata
            | TableKind::CookieSecret
            | TableKind::AccountVersion => {}
        }
    }
}

/// A stored row of an expiring table, split into its expiry time and its value.
pub(crate) struct ExpiringRow<'a> {
    /// Time at which the row may be removed, in Unix milliseconds.
    pub(crate) expires_at_ms: u64,
    /// The row's own value, with a version byte of its own.
    pub(crate) body: &'a [u8],
}

impl<'a> ExpiringRow<'a> {
    pub(crate) fn decode(table: &'static str, bytes: &'a [u8]) -> Result<Self, StoreError> {
        let mut reader = RowReader::new(table, bytes)?;
        let expires_at_ms = reader.read_u64()?;
        // Format 1 stored the row's index position here. Backups of that format contain such rows.
        reader.read_u64()?;
        let body = reader.into_remaining();
        Ok(Self {
            expires_at_ms,
            body,
        })
    }
}

/// Returns the expiry time of a stored row.
pub(crate) fn expiry_ms_of_row(row: &[u8]) -> Option<u64> {
    ExpiringRow::decode("", row)
        .ok()
        .map(|row| row.expires_at_ms)
}

/// Inserts or replaces a row that expires at `due_ms`.
pub(crate) fn put_expiring_row(
    trees: &mut StoreTables,
    kind: TableKind,
    key: &[u8],
    due_ms: u64,
    body: &[u8],
) {
    let times = RowWriter::new().put_u64(due_ms).put_u64(due_ms);
    trees.put_row(kind, key, &times.finish_with_bytes(body));
}

/// Removes up to `limit` rows that expired at or before `now_ms`, the oldest of each table first.
pub(crate) fn sweep_expired_rows(trees: &mut StoreTables, now_ms: u64, limit: usize) -> SweepStats {
    let mut stats = SweepStats::default();
    let mut remaining = limit;
    for kind in EXPIRING_TABLES {
        let expired = trees
            .table(kind)
            .expired_rows(now_ms)
            .take(remaining.saturating_add(1));
        let mut keys: Vec<Vec<u8>> = expired.map(|(key, _)| key.to_vec()).collect();
        stats.has_more_expired_rows |= keys.len() > remaining;
        keys.truncate(remaining);
        remaining -= keys.len();
        for key in keys {
            trees.remove_row(kind, &key);
            stats.count_removed_row(kind);
        }
    }
    stats
}
