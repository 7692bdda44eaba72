//! Versions and tombstones of the replicated rows that never expire: users, admins, API keys and
//! cookie secrets.
//!
//! The table `versions` holds each row's last modification time. A version without a row is a
//! tombstone, and is kept forever. A row without a version was written by a release that did not
//! replicate it; its creation time serves as its version. Conflicts are resolved by last writer
//! wins; on a tie a tombstone wins, and then the greater bytes.
//!
//! A row is written before its version. A crash in between leaves a valid state with the earlier
//! version, and the change had not been acknowledged.

use serde::{Deserialize, Serialize};

use super::{
    keys::ApiKey,
    kinds::{DecodeRow, TableKind},
    trees::StoreTables,
    users::User,
};
use crate::{
    codec::{RowReader, RowWriter, check_key_length, check_value_length, decode_string},
    error::StoreError,
};

/// A table of replicated rows that never expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountTable {
    /// Users, by name.
    Users,
    /// Admins, by name.
    Admins,
    /// API keys, by id.
    Keys,
    /// Generated secrets that sign cookies, by fingerprint.
    Secrets,
}

/// The state of one account row, as nodes exchange it. It has no `Debug`, as the row may be a
/// secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountRecord {
    table: AccountTable,
    key: String,
    #[serde(rename = "changed_ms")]
    changed_at_ms: Option<u64>,
    /// The row's stored bytes, or `None` if it was deleted (a tombstone).
    row: Option<Vec<u8>>,
}

/// A row that was changed by merging a peer's record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountChange {
    /// The row's table.
    pub table: AccountTable,
    /// The row's key.
    pub key: String,
    /// Time at which the local row was replaced or deleted, in Unix milliseconds. `None` if there
    /// was no local row, or if the peer's row was written by a release without replication.
    pub superseded_at_ms: Option<u64>,
}

impl AccountTable {
    pub(super) const ALL: [Self; 4] = [Self::Users, Self::Admins, Self::Keys, Self::Secrets];

    pub(crate) fn table_kind(self) -> TableKind {
        match self {
            Self::Users => TableKind::User,
            Self::Admins => TableKind::Admin,
            Self::Keys => TableKind::ApiKey,
            Self::Secrets => TableKind::CookieSecret,
        }
    }
}

impl AccountRecord {
    /// Returns whether the record deletes its row.
    pub(super) fn is_tombstone(&self) -> bool {
        self.row.is_none()
    }

    /// Checks that the record is within the size limits and that its row decodes.
    pub(super) fn validate(&self) -> Result<(), StoreError> {
        check_key_length("name", self.key.as_bytes())?;
        check_value_length("row", self.row.as_deref().unwrap_or_default())?;
        self.created_ms().map(drop)
    }

    fn created_ms(&self) -> Result<u64, StoreError> {
        let (kind, key) = (self.table.table_kind(), self.key.as_bytes());
        let Some(row) = &self.row else { return Ok(0) };
        Ok(match self.table {
            AccountTable::Users | AccountTable::Admins => User::decode(kind, key, row)?.created_ms,
            AccountTable::Keys => ApiKey::decode(kind, key, row)?.created_ms,
            AccountTable::Secrets => Vec::decode(kind, key, row).map(|_| 0)?,
        })
    }

    fn version_timestamp_ms(&self) -> u64 {
        let created_ms = || self.created_ms().unwrap_or_default();
        self.changed_at_ms.unwrap_or_else(created_ms)
    }

    /// Returns the sort key that resolves conflicts between copies of one row: the greatest wins.
    fn merge_precedence(&self) -> impl Ord {
        let is_versioned = self.changed_at_ms.is_some();
        (
            self.version_timestamp_ms(),
            self.is_tombstone(),
            is_versioned,
            &self.row,
        )
    }

    /// Returns whether the two rows were written independently, rather than one derived from the
    /// other.
    fn conflicts_with(&self, other: &Self) -> bool {
        let are_different = self.row.is_some() && other.row.is_some() && self.row != other.row;
        are_different
            && (self.created_ms() != other.created_ms()
                || self.version_timestamp_ms() == other.version_timestamp_ms())
    }
}

/// Returns an account row with its version, or its tombstone. Returns `None` if this node knows
/// nothing of it.
pub(crate) fn read_record(
    trees: &StoreTables,
    table: AccountTable,
    key: &str,
) -> Option<AccountRecord> {
    let row = trees.table(table.table_kind()).get(key.as_bytes());
    let version = trees
        .table(TableKind::AccountVersion)
        .get(&version_key(table, key));
    let changed_at_ms = version.and_then(|row| RowReader::new("", row).ok()?.read_u64().ok());
    (row.is_some() || changed_at_ms.is_some()).then(|| AccountRecord {
        table,
        key: key.to_owned(),
        changed_at_ms,
        row: row.map(<[u8]>::to_vec),
    })
}

/// Returns the tombstone for an entry of the table `versions`, or `None` if its account row still
/// exists.
pub(super) fn read_tombstone(trees: &StoreTables, version_key: &[u8]) -> Option<AccountRecord> {
    let (kind, key) = version_key.split_first()?;
    let mut tables = AccountTable::ALL.into_iter();
    let table = tables.find(|table| table.table_kind() as u8 == *kind)?;
    read_record(trees, table, &decode_string("", key).ok()?).filter(AccountRecord::is_tombstone)
}

/// Runs `write`, and gives the row a version later than its previous one, even if the clock is
/// behind.
pub(crate) fn write_and_bump_version(
    trees: &mut StoreTables,
    table: AccountTable,
    key: &str,
    now_ms: u64,
    write: impl FnOnce(&mut StoreTables),
) {
    let next_ms = read_record(trees, table, key)
        .map(|before| before.version_timestamp_ms().saturating_add(1));
    write(trees);
    put_row_version(trees, table, key, Some(now_ms.max(next_ms.unwrap_or(0))));
}

/// Stores a peer's record if it wins against the local state.
pub(super) fn merge_record(
    trees: &mut StoreTables,
    theirs: AccountRecord,
) -> Option<AccountChange> {
    let ours = read_record(trees, theirs.table, &theirs.key);
    let wins = |ours: &AccountRecord| theirs.merge_precedence() > ours.merge_precedence();
    let is_newer = ours.as_ref().is_none_or(wins);
    if ours.as_ref().is_some_and(|it| it.conflicts_with(&theirs)) {
        tracing::warn!(
            table = theirs.table.table_kind().name(),
            name = ?theirs.key,
            kept = if is_newer { "the peer's" } else { "this node's" },
            "conflict: two nodes have different entries with the same name; keeping the later one"
        );
    }
    if !is_newer {
        return None;
    }
    let AccountRecord {
        table,
        key,
        changed_at_ms,
        row,
    } = theirs;
    trees.write_row(table.table_kind(), key.as_bytes(), row.as_deref());
    put_row_version(trees, table, &key, changed_at_ms);
    let is_superseded = ours.is_some_and(|ours| ours.row.is_some() && ours.row != row);
    Some(AccountChange {
        table,
        key,
        superseded_at_ms: changed_at_ms.filter(|_| is_superseded),
    })
}

fn put_row_version(
    trees: &mut StoreTables,
    table: AccountTable,
    key: &str,
    changed_ms: Option<u64>,
) {
    let row = changed_ms.map(|changed_ms| RowWriter::new().put_u64(changed_ms).finish());
    trees.write_row(
        TableKind::AccountVersion,
        &version_key(table, key),
        row.as_deref(),
    );
}

fn version_key(table: AccountTable, key: &str) -> Vec<u8> {
    [&[table.table_kind() as u8], key.as_bytes()].concat()
}
