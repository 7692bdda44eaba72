//! Rows that expire: an envelope around the value says when a row may be removed.

use super::{kinds::Kind, trees::Trees};
use crate::{
    codec::{Reader, Writer},
    error::StoreError,
};

/// The kinds of rows that end.
const ENDING: [Kind; 5] = [
    Kind::Session,
    Kind::Counter,
    Kind::Revocation,
    Kind::Shared,
    Kind::Stay,
];

/// What one sweep did.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Swept {
    /// Sessions removed.
    pub sessions: usize,
    /// Counters removed.
    pub counters: usize,
    /// Revocations removed.
    pub revocations: usize,
    /// Sessions of MongoDB's removed.
    pub shared: usize,
    /// Stays removed.
    pub stays: usize,
    /// The limit was reached: sweep again.
    pub more: bool,
}

impl Swept {
    fn count(&mut self, kind: Kind) {
        match kind {
            Kind::Session => self.sessions += 1,
            Kind::Counter => self.counters += 1,
            Kind::Revocation => self.revocations += 1,
            Kind::Shared => self.shared += 1,
            Kind::Stay => self.stays += 1,
            // They do not end.
            Kind::User | Kind::Admin | Kind::Key | Kind::Meta | Kind::Secret | Kind::Version => {}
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
        let mut reader = Reader::new(table, bytes)?;
        let due_ms = reader.u64()?;
        // Where format 1 had this row in an index. Backups of that format hold such rows.
        reader.u64()?;
        let body = reader.rest();
        Ok(Self { due_ms, body })
    }
}

/// When a row may be removed.
pub(crate) fn due(row: &[u8]) -> Option<u64> {
    Envelope::decode("", row).ok().map(|row| row.due_ms)
}

/// Stores a row, in the place of one with the same key.
pub(crate) fn put(trees: &mut Trees, kind: Kind, key: &[u8], due_ms: u64, body: &[u8]) {
    let times = Writer::new().u64(due_ms).u64(due_ms);
    trees.put(kind, key, &times.rest(body));
}

/// Removes what ended at or before `now_ms`, no more than `limit` rows, of each kind the oldest first.
pub(crate) fn sweep(trees: &mut Trees, now_ms: u64, limit: usize) -> Swept {
    let mut swept = Swept::default();
    let mut left = limit;
    for kind in ENDING {
        let due = trees.table(kind).due(now_ms).take(left.saturating_add(1));
        let mut keys: Vec<Vec<u8>> = due.map(|(key, _)| key.to_vec()).collect();
        swept.more |= keys.len() > left;
        keys.truncate(left);
        left -= keys.len();
        for key in keys {
            trees.take(kind, &key);
            swept.count(kind);
        }
    }
    swept
}
