//! PURE: digests of the replicated tables, by which two nodes find the rows in which they differ.
//!
//! Rows are grouped by when they expire: into *windows* of about a minute, and those into *groups*
//! of 256 windows. A digest is the XOR of its rows' hashes, so each write updates it in place.
//! Grouping by expiry lets nodes skip what one has swept and the other has not, keeps the writes of
//! an outage in few windows, and makes a window a range of an index that the table already has.

use std::collections::BTreeMap;
use std::hash::Hasher;

use serde::{Deserialize, Serialize};

use super::{expiry::Envelope, kinds::TableKind};

/// A window is `1 << WINDOW_BITS` milliseconds long.
pub(super) const WINDOW_BITS: u32 = 16;

/// A group has `1 << GROUP_BITS` windows.
const GROUP_BITS: u32 = 8;

/// The window of all rows that never expire.
const NEVER_EXPIRES_WINDOW: u64 = window_of(u64::MAX);

/// Position of the local receive time in a revocation's body. It differs between nodes, so it is
/// not hashed.
const LOCAL_TIME_BYTES: std::ops::Range<usize> = 9..17;

/// A set of rows that nodes compare as one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ReplicatedTable {
    /// Users, admins, API keys and cookie secrets, with their tombstones.
    Accounts,
    /// Tombstones of sessions.
    Revocations,
    /// Sessions.
    Sessions,
}

/// Summary of a set of rows. Equal sets have equal digests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Digest {
    /// XOR of the rows' hashes.
    pub hash: u64,
    /// Number of rows.
    pub rows: u64,
}

/// The digests of all replicated tables.
#[derive(Default)]
pub(crate) struct Digests([DigestTree; 3]);

/// The digests of one table. Empty groups and windows have no entry.
#[derive(Default)]
struct DigestTree {
    total: Digest,
    groups: BTreeMap<u64, Digest>,
    windows: BTreeMap<u64, Digest>,
}

impl ReplicatedTable {
    /// All tables, in synchronization order: those that withdraw access come first.
    pub const ALL: [Self; 3] = [Self::Accounts, Self::Revocations, Self::Sessions];
}

impl Digests {
    /// Adds a stored row to the digests.
    pub(crate) fn add(&mut self, kind: TableKind, key: &[u8], value: &[u8]) {
        self.update(kind, key, value, 1);
    }

    /// Removes a deleted or replaced row from the digests.
    pub(crate) fn remove(&mut self, kind: TableKind, key: &[u8], value: &[u8]) {
        self.update(kind, key, value, -1);
    }

    /// Returns the digest of each table, in the order of [`ReplicatedTable::ALL`].
    pub(crate) fn totals(&self) -> [Digest; 3] {
        self.0.each_ref().map(|tree| tree.total)
    }

    /// Returns the digests of at most `limit` groups, from group `first` on.
    pub(crate) fn groups(
        &self,
        table: ReplicatedTable,
        first: u64,
        limit: usize,
    ) -> Vec<(u64, Digest)> {
        let groups = self.0[table as usize].groups.range(first..).take(limit);
        groups.map(|(group, digest)| (*group, *digest)).collect()
    }

    /// Returns the digests of the windows of a group.
    pub(crate) fn windows(&self, table: ReplicatedTable, group: u64) -> Vec<(u64, Digest)> {
        let windows = self.0[table as usize].windows.range(group << GROUP_BITS..);
        let windows = windows.take_while(|(window, _)| group_of(**window) == group);
        windows.map(|(window, digest)| (*window, *digest)).collect()
    }

    fn update(&mut self, kind: TableKind, key: &[u8], value: &[u8], rows: i64) {
        let Some((table, window, hash)) = locate(kind, key, value) else {
            return;
        };
        let apply = |digest: &mut Digest| {
            digest.hash ^= hash;
            digest.rows = digest.rows.wrapping_add_signed(rows);
            digest.rows
        };
        let tree = &mut self.0[table as usize];
        apply(&mut tree.total);
        for (level, index) in [
            (&mut tree.groups, group_of(window)),
            (&mut tree.windows, window),
        ] {
            if apply(level.entry(index).or_default()) == 0 {
                level.remove(&index);
            }
        }
    }
}

/// Returns the window of rows that expire at `due_ms`.
pub const fn window_of(due_ms: u64) -> u64 {
    due_ms >> WINDOW_BITS
}

/// Returns the group that a window is in.
pub const fn group_of(window: u64) -> u64 {
    window >> GROUP_BITS
}

/// Returns a row's table, window and hash, or `None` if the row is not replicated.
fn locate(kind: TableKind, key: &[u8], value: &[u8]) -> Option<(ReplicatedTable, u64, u64)> {
    let (table, due_ms, parts) = match kind {
        TableKind::User
        | TableKind::Admin
        | TableKind::ApiKey
        | TableKind::Secret
        | TableKind::Version => {
            let hash = hash(kind, key, 0, [value, &[]]);
            return Some((ReplicatedTable::Accounts, NEVER_EXPIRES_WINDOW, hash));
        }
        TableKind::Session => {
            let Envelope { due_ms, body } = Envelope::decode("", value).ok()?;
            (ReplicatedTable::Sessions, due_ms, [body, &[]])
        }
        TableKind::Revocation => {
            let Envelope { due_ms, body } = Envelope::decode("", value).ok()?;
            let parts = [
                body.get(..LOCAL_TIME_BYTES.start)?,
                body.get(LOCAL_TIME_BYTES.end..)?,
            ];
            (ReplicatedTable::Revocations, due_ms, parts)
        }
        TableKind::MongoSession | TableKind::Connection | TableKind::Counter | TableKind::Meta => {
            return None;
        }
    };
    Some((table, window_of(due_ms), hash(kind, key, due_ms, parts)))
}

#[expect(
    deprecated,
    reason = "all releases must agree on the hash, and the algorithm of `DefaultHasher` may change"
)]
fn hash(kind: TableKind, key: &[u8], due_ms: u64, parts: [&[u8]; 2]) -> u64 {
    let mut hasher = std::hash::SipHasher::new_with_keys(kind as u64, key.len() as u64);
    for part in [key, &due_ms.to_be_bytes(), parts[0], parts[1]] {
        hasher.write(part);
    }
    hasher.finish()
}
