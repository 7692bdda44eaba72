//! Rows that expire: an envelope around the value says when a row may be removed.

use super::{kinds::TableKind, trees::Trees};
use crate::{
    codec::{RowReader, RowWriter},
    error::StoreError,
};

/// The kinds of rows that end.
const EXPIRING_KINDS: [TableKind; 5] = [
    TableKind::Session,
    TableKind::Counter,
    TableKind::Revocation,
    TableKind::MongoSession,
    TableKind::Connection,
];

/// What one sweep did.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SweepStats {
    /// Sessions removed.
    pub sessions: usize,
    /// Counters removed.
    pub counters: usize,
    /// Revocations removed.
    pub revocations: usize,
    /// Sessions of MongoDB's removed.
    pub mongo_sessions: usize,
    /// Stays removed.
    pub connections: usize,
    /// The limit was reached: sweep again.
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
            // They do not end.
            TableKind::User
            | TableKind::Admin
            | TableKind::ApiKey
            | TableKind::Meta
            | TableKind::Secret
            | TableKind::Version => {}
        }
    }
}

/// A stored row of a kind that ends.
pub(crate) struct Envelope<'a> {
    /// When the row may be removed.
    pub(crate) due_ms: u64,
    /// The row's own value, with a version byte of its own.
    pub(crate) body: &'a [u8],
}

impl<'a> Envelope<'a> {
    pub(crate) fn decode(table: &'static str, bytes: &'a [u8]) -> Result<Self, StoreError> {
        let mut reader = RowReader::new(table, bytes)?;
        let due_ms = reader.u64()?;
        // Where format 1 had this row in an index. Backups of that format hold such rows.
        reader.u64()?;
        let body = reader.rest();
        Ok(Self { due_ms, body })
    }
}

/// When a row may be removed.
pub(crate) fn expiry_of(row: &[u8]) -> Option<u64> {
    Envelope::decode("", row).ok().map(|row| row.due_ms)
}

/// Stores a row, in the place of one with the same key.
pub(crate) fn put(trees: &mut Trees, kind: TableKind, key: &[u8], due_ms: u64, body: &[u8]) {
    let times = RowWriter::new().u64(due_ms).u64(due_ms);
    trees.put(kind, key, &times.rest(body));
}

/// Removes what ended at or before `now_ms`, no more than `limit` rows, of each kind the oldest first.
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
