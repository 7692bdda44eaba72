//! Expiring rows: an envelope around the value holds the time at which the row may be removed.

use super::{kinds::TableKind, trees::Trees};
use crate::{
    codec::{RowReader, RowWriter},
    error::StoreError,
};

const EXPIRING_KINDS: [TableKind; 5] = [
    TableKind::Session,
    TableKind::Counter,
    TableKind::Revocation,
    TableKind::MongoSession,
    TableKind::Connection,
];

/// Numbers of expired rows removed by one sweep.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SweepStats {
    /// Sessions removed.
    pub sessions: usize,
    /// Counters removed.
    pub counters: usize,
    /// Revocations removed.
    pub revocations: usize,
    /// Cached MongoDB sessions removed.
    pub mongo_sessions: usize,
    /// Connection records removed.
    pub connections: usize,
    /// Whether the limit was reached, so that another sweep is needed.
    pub has_more: bool,
}

impl SweepStats {
    fn count(&mut self, kind: TableKind) {
        match kind {
            TableKind::Session => self.sessions += 1,
            TableKind::Counter => self.counters += 1,
            TableKind::Revocation => self.revocations += 1,
            TableKind::MongoSession => self.mongo_sessions += 1,
            TableKind::Connection => self.connections += 1,
            // These never expire.
            TableKind::User
            | TableKind::Admin
            | TableKind::ApiKey
            | TableKind::Meta
            | TableKind::Secret
            | TableKind::Version => {}
        }
    }
}

/// A stored row of an expiring table.
pub(crate) struct Envelope<'a> {
    /// Time at which the row may be removed, in Unix milliseconds.
    pub(crate) due_ms: u64,
    /// The row's own value, with a version byte of its own.
    pub(crate) body: &'a [u8],
}

impl<'a> Envelope<'a> {
    pub(crate) fn decode(table: &'static str, bytes: &'a [u8]) -> Result<Self, StoreError> {
        let mut reader = RowReader::new(table, bytes)?;
        let due_ms = reader.u64()?;
        // Format 1 stored the row's index position here. Backups of that format contain such rows.
        reader.u64()?;
        let body = reader.rest();
        Ok(Self { due_ms, body })
    }
}

/// Returns the expiry time of a stored row.
pub(crate) fn expiry_of(row: &[u8]) -> Option<u64> {
    Envelope::decode("", row).ok().map(|row| row.due_ms)
}

/// Inserts or replaces a row that expires at `due_ms`.
pub(crate) fn put(trees: &mut Trees, kind: TableKind, key: &[u8], due_ms: u64, body: &[u8]) {
    let times = RowWriter::new().u64(due_ms).u64(due_ms);
    trees.put(kind, key, &times.rest(body));
}

/// Removes up to `limit` rows that expired at or before `now_ms`, the oldest of each table first.
pub(crate) fn sweep(trees: &mut Trees, now_ms: u64, limit: usize) -> SweepStats {
    let mut stats = SweepStats::default();
    let mut remaining = limit;
    for kind in EXPIRING_KINDS {
        let expired = trees
            .table(kind)
            .expired(now_ms)
            .take(remaining.saturating_add(1));
        let mut keys: Vec<Vec<u8>> = expired.map(|(key, _)| key.to_vec()).collect();
        stats.has_more |= keys.len() > remaining;
        keys.truncate(remaining);
        remaining -= keys.len();
        for key in keys {
            trees.remove(kind, &key);
            stats.count(kind);
        }
    }
    stats
}
