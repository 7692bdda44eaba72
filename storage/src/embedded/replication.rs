//! Replicated rows as nodes exchange them: read page by page, and merged into the local tables.
//!
//! **Invariant:** nodes that have merged each other's records hold the same rows, regardless of the
//! order of the records and of duplicates.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::{
    accounts::{self, AccountChange, AccountRecord, AccountTable},
    digests::{ReplicatedTable, WINDOW_BITS, window_of},
    kinds::{Decode, TableKind},
    revocations::{self, Revocation},
    sessions::{self, EXPIRED_SESSION_RETENTION_MS, MergeResult, Session},
    trees::Trees,
};
use crate::{
    codec::{check_key, decode_string},
    error::StoreError,
};

/// A replicated row or tombstone.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicatedRecord {
    /// A user, admin, API key or cookie secret, or its tombstone.
    Account(AccountRecord),
    /// The tombstone of one session, or of all sessions of a user.
    Revocation(Revocation),
    /// A session.
    Session(Session),
}

/// A request for one page of records.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ScanRequest {
    /// The table to read.
    pub table: ReplicatedTable,
    /// The windows to read, in ascending order. `None` reads the whole table in the order of its
    /// keys, which is the cheapest order to store.
    pub windows: Option<Vec<u64>>,
    /// The end of the previous page.
    pub after: Option<ScanPosition>,
}

/// The last row that a scan has read.
#[derive(Clone, Serialize, Deserialize)]
pub struct ScanPosition {
    /// The row's expiry in a scan of windows, else the number of its kind.
    rank: u64,
    key: Vec<u8>,
}

/// One page of a scan.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct RecordPage {
    /// The records. Rows that cannot be read are left out.
    pub records: Vec<ReplicatedRecord>,
    /// Position at which the next page begins; `None` on the last page.
    pub next: Option<ScanPosition>,
}

/// The effects of a merge.
#[derive(Debug, Default)]
pub struct MergeOutcome {
    /// Number of records that changed something.
    pub changed: u64,
    /// Sessions that were revoked.
    pub ended: Vec<Session>,
    /// Sessions that replaced one with the same id, live or ended.
    pub renewed: Vec<Session>,
    /// Users, admins, keys and secrets that changed.
    pub accounts: Vec<AccountChange>,
    /// Revocations of sessions that the sender still holds.
    pub missed_revocations: Vec<Revocation>,
}

/// A merge in progress.
pub(crate) struct Merge {
    records: VecDeque<ReplicatedRecord>,
    /// The last session examined for the first record, if that revokes all sessions of a user.
    after: Option<String>,
    pub(crate) outcome: MergeOutcome,
}

/// A row in the order of a scan: rank, kind, key and value.
type ScannedRow<'a> = (u64, TableKind, &'a [u8], &'a [u8]);

impl std::fmt::Debug for ScanPosition {
    /// Hides the key, which may be a session id.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ScanPosition").finish_non_exhaustive()
    }
}

impl ReplicatedRecord {
    /// Returns whether the record only withdraws access.
    pub(crate) fn is_tombstone(&self) -> bool {
        match self {
            Self::Account(account) => account.is_tombstone(),
            Self::Revocation(_) => true,
            Self::Session(_) => false,
        }
    }

    /// Checks that the record can be stored.
    fn check(&self) -> Result<(), StoreError> {
        let (id, user) = match self {
            Self::Account(account) => return account.check(),
            Self::Revocation(it) => (it.session.as_deref().unwrap_or_default(), &it.user),
            Self::Session(it) => (it.id.as_str(), &it.user),
        };
        check_key("session id", id.as_bytes())?;
        check_key("user", user.as_bytes())
    }
}

impl Merge {
    /// Starts a merge. Invalid records are logged and skipped.
    pub(crate) fn new(mut records: Vec<ReplicatedRecord>) -> Self {
        records.retain(|record| {
            let checked = record.check();
            let warn = |error: &_| tracing::warn!(%error, "ignored an invalid record from a peer");
            checked.inspect_err(warn).is_ok()
        });
        Self {
            records: records.into(),
            after: None,
            outcome: MergeOutcome::default(),
        }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.records.is_empty()
    }

    /// Merges records until about `limit` rows are handled. `on_change` is called with each session
    /// whose row changes, and with whether it was stored or removed.
    pub(crate) fn step(
        &mut self,
        trees: &mut Trees,
        now_ms: u64,
        limit: usize,
        on_change: &dyn Fn(&Session, bool),
    ) -> Result<(), StoreError> {
        let mut handled = 0;
        while handled < limit
            && let Some(record) = self.records.pop_front()
        {
            handled += 1;
            match record {
                ReplicatedRecord::Account(account) => {
                    let change = accounts::merge(trees, account);
                    self.outcome.changed += u64::from(change.is_some());
                    self.outcome.accounts.extend(change);
                }
                ReplicatedRecord::Session(session) => {
                    self.merge_session(trees, session, now_ms, on_change)?
                }
                ReplicatedRecord::Revocation(revocation) => {
                    let (before, after) = (trees.persisted.digests().totals(), self.after.take());
                    let (ended, next) =
                        revocations::put(trees, &revocation, now_ms, after.as_deref(), limit)?;
                    let is_new = after.is_none() && before != trees.persisted.digests().totals();
                    self.outcome.changed += u64::from(is_new);
                    handled += ended.len();
                    ended.iter().for_each(|session| on_change(session, false));
                    self.outcome.ended.extend(ended);
                    if next.is_some() {
                        self.after = next;
                        self.records
                            .push_front(ReplicatedRecord::Revocation(revocation));
                        break;
                    }
                }
            }
        }
        Ok(())
    }

    fn merge_session(
        &mut self,
        trees: &mut Trees,
        session: Session,
        now_ms: u64,
        on_change: &dyn Fn(&Session, bool),
    ) -> Result<(), StoreError> {
        if session
            .expires_ms
            .saturating_add(EXPIRED_SESSION_RETENTION_MS)
            <= now_ms
        {
            return Ok(());
        }
        match sessions::merge(trees, &session)? {
            MergeResult::Added => {
                on_change(&session, true);
                self.outcome.changed += 1;
            }
            MergeResult::Renewed => {
                on_change(&session, true);
                self.outcome.changed += 1;
                self.outcome.renewed.push(session);
            }
            MergeResult::Revoked(revocation) => self.outcome.missed_revocations.push(revocation),
            MergeResult::Duplicate | MergeResult::Outdated => {}
        }
        Ok(())
    }
}

/// Reads the next page of a scan, at most `limit` rows.
pub(crate) fn scan(trees: &Trees, scan: &ScanRequest, limit: usize) -> RecordPage {
    use TableKind::{Admin, ApiKey, Secret, User, Version};
    let kinds: &[TableKind] = match scan.table {
        ReplicatedTable::Accounts => &[User, Admin, ApiKey, Secret, Version],
        ReplicatedTable::Revocations => &[TableKind::Revocation],
        ReplicatedTable::Sessions => &[TableKind::Session],
    };
    let after = scan.after.as_ref();
    match (&scan.windows, kinds) {
        (Some(windows), [kind]) => page(trees, scan_by_window(trees, *kind, windows, after), limit),
        _ => page(trees, scan_by_key(trees, kinds, after), limit),
    }
}

fn scan_by_key<'a>(
    trees: &'a Trees,
    kinds: &'a [TableKind],
    after: Option<&'a ScanPosition>,
) -> impl Iterator<Item = ScannedRow<'a>> {
    let is_remaining =
        move |kind: &&TableKind| after.is_none_or(|after| **kind as u64 >= after.rank);
    kinds.iter().filter(is_remaining).flat_map(move |kind| {
        let rank = *kind as u64;
        let after = after.filter(|after| after.rank == rank);
        let rows = trees
            .table(*kind)
            .range_after(after.map(|after| &after.key[..]));
        rows.map(move |(key, value)| (rank, *kind, key, value))
    })
}

fn scan_by_window<'a>(
    trees: &'a Trees,
    kind: TableKind,
    windows: &'a [u64],
    after: Option<&'a ScanPosition>,
) -> impl Iterator<Item = ScannedRow<'a>> {
    let is_remaining = move |window: &&u64| after.is_none_or(|it| **window >= window_of(it.rank));
    windows.iter().filter(is_remaining).flat_map(move |window| {
        let rows = match after.filter(|after| window_of(after.rank) == *window) {
            Some(after) => trees
                .table(kind)
                .range_by_expiry(after.rank, Some(&after.key)),
            None => trees
                .table(kind)
                .range_by_expiry(window << WINDOW_BITS, None),
        };
        let rows = rows.take_while(move |(due_ms, ..)| window_of(*due_ms) == *window);
        rows.map(move |(due_ms, key, value)| (due_ms, kind, key, value))
    })
}

fn page<'a>(trees: &Trees, rows: impl Iterator<Item = ScannedRow<'a>>, limit: usize) -> RecordPage {
    let mut page = RecordPage::default();
    for (count, (rank, kind, key, value)) in (1..=limit).zip(rows) {
        page.records.extend(record(trees, kind, key, value));
        if count == limit {
            let key = key.to_vec();
            page.next = Some(ScanPosition { rank, key });
        }
    }
    page
}

fn record(trees: &Trees, kind: TableKind, key: &[u8], value: &[u8]) -> Option<ReplicatedRecord> {
    Some(match kind {
        TableKind::Session => ReplicatedRecord::Session(Session::decode(kind, key, value).ok()?),
        TableKind::Revocation => {
            ReplicatedRecord::Revocation(revocations::decode(key, value).ok()?.0)
        }
        TableKind::Version => ReplicatedRecord::Account(accounts::tombstone(trees, key)?),
        _ => {
            let table = AccountTable::ALL.into_iter().find(|it| it.kind() == kind)?;
            ReplicatedRecord::Account(accounts::record(
                trees,
                table,
                &decode_string("", key).ok()?,
            )?)
        }
    })
}
