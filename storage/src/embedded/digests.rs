//! PURE: digests of the replicated tables, by which two nodes find the rows in which they differ.
//!
//! Rows are grouped by when they expire: into *windows* of about a minute, and those into *groups*
//! of 256 windows. A digest is the XOR of its rows' hashes, so each write updates it in place.
//! Grouping by expiry lets nodes skip what one has swept and the other has not, keeps the writes of
//! an outage in few windows, and makes a window a range of an index that the table already has.

use std::collections::BTreeMap;
use std::hash::Hasher;

use serde::{Deserialize, Serialize};

use super::{expiry::ExpiringRow, kinds::TableKind};

/// Base-2 logarithm of the length in milliseconds of an expiry window, the smallest set of rows
/// that has a digest.
pub(super) const LOG2_EXPIRY_WINDOW_MS: u32 = 16;

/// Base-2 logarithm of the number of expiry windows in a group.
const LOG2_WINDOWS_PER_GROUP: u32 = 8;

/// Number of expiry windows in a group.
pub const WINDOWS_PER_GROUP: u64 = 1 << LOG2_WINDOWS_PER_GROUP;

/// The expiry window that holds all rows that never expire.
const WINDOW_FOR_NON_EXPIRING_ROWS: u64 = expiry_window_number(u64::MAX);

/// Position of the local receive time in a revocation's body. It differs between nodes, so it is
/// not hashed.
const RECEIVED_AT_BYTE_RANGE: std::ops::Range<usize> = 9..17;

/// A table, or set of tables, that nodes replicate and compare by one digest.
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
    #[serde(rename = "rows")]
    pub row_count: u64,
}

/// The digests of all replicated tables.
#[derive(Default)]
pub(crate) struct TableDigests([DigestTree; 3]);

/// The digests of one table: in total, per group of expiry windows, and per window. Empty groups
/// and windows have no entry.
#[derive(Default)]
struct DigestTree {
    table_digest: Digest,
    digests_by_window_group: BTreeMap<u64, Digest>,
    digests_by_expiry_window: BTreeMap<u64, Digest>,
}

impl ReplicatedTable {
    /// All tables, in synchronization order: those that withdraw access come first.
    pub const ALL: [Self; 3] = [Self::Accounts, Self::Revocations, Self::Sessions];
}

impl TableDigests {
    /// Adds a stored row to the digests.
    pub(crate) fn add_row(&mut self, kind: TableKind, key: &[u8], value: &[u8]) {
        self.add_or_remove_row(kind, key, value, 1);
    }

    /// Removes a deleted or replaced row from the digests.
    pub(crate) fn remove_row(&mut self, kind: TableKind, key: &[u8], value: &[u8]) {
        self.add_or_remove_row(kind, key, value, -1);
    }

    /// Returns the digest of each table, in the order of [`ReplicatedTable::ALL`].
    pub(crate) fn table_digests(&self) -> [Digest; 3] {
        self.0.each_ref().map(|tree| tree.table_digest)
    }

    /// Returns the digests of at most `limit` groups of expiry windows, from group `first` on.
    pub(crate) fn list_window_group_digests(
        &self,
        table: ReplicatedTable,
        first: u64,
        limit: usize,
    ) -> Vec<(u64, Digest)> {
        let groups = self.0[table as usize]
            .digests_by_window_group
            .range(first..)
            .take(limit);
        groups.map(|(group, digest)| (*group, *digest)).collect()
    }

    /// Returns the digests of the expiry windows in one group.
    pub(crate) fn list_expiry_window_digests(
        &self,
        table: ReplicatedTable,
        group: u64,
    ) -> Vec<(u64, Digest)> {
        let windows = self.0[table as usize]
            .digests_by_expiry_window
            .range(group << LOG2_WINDOWS_PER_GROUP..);
        let windows = windows.take_while(|(window, _)| window_group_number(**window) == group);
        windows.map(|(window, digest)| (*window, *digest)).collect()
    }

    fn add_or_remove_row(&mut self, kind: TableKind, key: &[u8], value: &[u8], rows: i64) {
        let Some((table, window, hash)) = classify_and_hash_row(kind, key, value) else {
            return;
        };
        let apply = |digest: &mut Digest| {
            digest.hash ^= hash;
            digest.row_count = digest.row_count.wrapping_add_signed(rows);
            digest.row_count
        };
        let tree = &mut self.0[table as usize];
        apply(&mut tree.table_digest);
        for (level, index) in [
            (
                &mut tree.digests_by_window_group,
                window_group_number(window),
            ),
            (&mut tree.digests_by_expiry_window, window),
        ] {
            if apply(level.entry(index).or_default()) == 0 {
                level.remove(&index);
            }
        }
    }
}

/// Returns the number of the expiry window (about a minute long) that contains `due_ms`.
pub const fn expiry_window_number(due_ms: u64) -> u64 {
    due_ms >> LOG2_EXPIRY_WINDOW_MS
}

/// Returns the number of the group of 256 expiry windows that contains `window`.
pub const fn window_group_number(window: u64) -> u64 {
    window >> LOG2_WINDOWS_PER_GROUP
}

/// Returns a row's replicated table, expiry window and hash, or `None` if the row is not
/// replicated.
fn classify_and_hash_row(
    kind: TableKind,
    key: &[u8],
    value: &[u8],
) -> Option<(ReplicatedTable, u64, u64)> {
    let (table, due_ms, parts) = match kind {
        TableKind::User
        | TableKind::Admin
        | TableKind::ApiKey
        | TableKind::CookieSecret
        | TableKind::AccountVersion => {
            let hash = hash_row(kind, key, 0, [value, &[]]);
            return Some((
                ReplicatedTable::Accounts,
                WINDOW_FOR_NON_EXPIRING_ROWS,
                hash,
            ));
        }
        TableKind::Session => {
            let ExpiringRow {
                expires_at_ms,
                body,
            } = ExpiringRow::decode("", value).ok()?;
            (ReplicatedTable::Sessions, expires_at_ms, [body, &[]])
        }
        TableKind::Revocation => {
            let ExpiringRow {
                expires_at_ms,
                body,
            } = ExpiringRow::decode("", value).ok()?;
            let parts = [
                body.get(..RECEIVED_AT_BYTE_RANGE.start)?,
                body.get(RECEIVED_AT_BYTE_RANGE.end..)?,
            ];
            (ReplicatedTable::Revocations, expires_at_ms, parts)
        }
        TableKind::MongoSession
        | TableKind::ConnectionRecord
        | TableKind::Counter
        | TableKind::Metadata => {
            return None;
        }
    };
    Some((
        table,
        expiry_window_number(due_ms),
        hash_row(kind, key, due_ms, parts),
    ))
}

#[expect(
    deprecated,
    reason = "all releases must agree on the hash, and the algorithm of `DefaultHasher` may change"
)]
fn hash_row(kind: TableKind, key: &[u8], due_ms: u64, parts: [&[u8]; 2]) -> u64 {
    let mut hasher = std::hash::SipHasher::new_with_keys(kind as u64, key.len() as u64);
    for part in [key, &due_ms.to_be_bytes(), parts[0], parts[1]] {
        hasher.write(part);
    }
    hasher.finish()
}
