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
    digests::{LOG2_EXPIRY_WINDOW_MS, ReplicatedTable, expiry_window_number},
    kinds::{DecodeRow, TableKind},
    revocations::{self, Revocation},
    sessions::{self, EXPIRED_SESSION_RETENTION_MS, Session, SessionMergeResult},
    trees::StoreTables,
};
use crate::{
    codec::{check_key_length, decode_string},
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

/// A request for one page of a replicated table's records.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ScanRequest {
    /// The table to read.
    pub table: ReplicatedTable,
    /// The expiry windows to read, in ascending order. `None` reads the whole table in the order of
    /// its keys, which is the cheapest order to store.
    #[serde(rename = "windows")]
    pub expiry_windows: Option<Vec<u64>>,
    /// The end of the previous page.
    #[serde(rename = "after")]
    pub resume_after: Option<ScanPosition>,
}

/// The last row that a scan has read.
#[derive(Clone, Serialize, Deserialize)]
pub struct ScanPosition {
    /// The row's expiry time in a scan by expiry window, or its table id in a scan by key.
    #[serde(rename = "rank")]
    sort_rank: u64,
    key: Vec<u8>,
}

/// One page of the records of a replicated table.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct RecordPage {
    /// The records. Rows that cannot be read are left out.
    pub records: Vec<ReplicatedRecord>,
    /// Position at which the next page begins; `None` on the last page.
    #[serde(rename = "next")]
    pub next_position: Option<ScanPosition>,
}

/// The local effects of merging a peer's records.
#[derive(Debug, Default)]
pub struct MergeOutcome {
    /// Number of records that changed something.
    pub applied_record_count: u64,
    /// Revocations that were new here, or newer.
    pub new_revocations: Vec<Revocation>,
    /// Sessions that were revoked.
    pub revoked_sessions: Vec<Session>,
    /// Sessions that replaced one with the same id, live or ended.
    pub renewed_sessions: Vec<Session>,
    /// Users, admins, keys and secrets that changed.
    pub account_changes: Vec<AccountChange>,
    /// Local revocations that the sending peer has missed, as it still holds their sessions.
    pub revocations_missed_by_peer: Vec<Revocation>,
}

/// A merge of a peer's records into the local tables, done in bounded steps.
pub(crate) struct IncrementalMerge {
    pending_records: VecDeque<ReplicatedRecord>,
    /// Id of the last session examined, while the first pending record revokes all sessions of a
    /// user.
    last_examined_session_id: Option<String>,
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
    /// Returns whether the record is a deletion or revocation, which can only withdraw access.
    pub(crate) fn is_tombstone(&self) -> bool {
        match self {
            Self::Account(account) => account.is_tombstone(),
            Self::Revocation(_) => true,
            Self::Session(_) => false,
        }
    }

    /// Checks that the record can be stored.
    fn validate(&self) -> Result<(), StoreError> {
        let (id, user) = match self {
            Self::Account(account) => return account.validate(),
            Self::Revocation(it) => (it.session_id.as_deref().unwrap_or_default(), &it.user),
            Self::Session(it) => (it.id.as_str(), &it.user),
        };
        check_key_length("session id", id.as_bytes())?;
        check_key_length("user", user.as_bytes())
    }
}

impl IncrementalMerge {
    /// Starts a merge. Invalid records are logged and skipped.
    pub(crate) fn new(mut records: Vec<ReplicatedRecord>) -> Self {
        records.retain(|record| {
            let checked = record.validate();
            let warn = |error: &_| tracing::warn!(%error, "ignored an invalid record from a peer");
            checked.inspect_err(warn).is_ok()
        });
        Self {
            pending_records: records.into(),
            last_examined_session_id: None,
            outcome: MergeOutcome::default(),
        }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.pending_records.is_empty()
    }

    /// Merges records until about `limit` rows are handled. `on_change` is called with each session
    /// whose row changes, and with whether it was stored or removed.
    pub(crate) fn merge_next_batch(
        &mut self,
        trees: &mut StoreTables,
        now_ms: u64,
        limit: usize,
        on_change: &dyn Fn(&Session, bool),
    ) -> Result<(), StoreError> {
        let mut handled = 0;
        while handled < limit
            && let Some(record) = self.pending_records.pop_front()
        {
            handled += 1;
            match record {
                ReplicatedRecord::Account(account) => {
                    let change = accounts::merge_record(trees, account);
                    self.outcome.applied_record_count += u64::from(change.is_some());
                    self.outcome.account_changes.extend(change);
                }
                ReplicatedRecord::Session(session) => {
                    self.merge_session(trees, session, now_ms, on_change)?
                }
                ReplicatedRecord::Revocation(revocation) => {
                    let (before, after) = (
                        trees.persisted_tables.digests().table_digests(),
                        self.last_examined_session_id.take(),
                    );
                    let (ended, next) = revocations::apply_revocation(
                        trees,
                        &revocation,
                        now_ms,
                        after.as_deref(),
                        limit,
                    )?;
                    let is_new = after.is_none()
                        && before != trees.persisted_tables.digests().table_digests();
                    self.outcome.applied_record_count += u64::from(is_new);
                    self.outcome
                        .new_revocations
                        .extend(is_new.then(|| revocation.clone()));
                    handled += ended.len();
                    ended.iter().for_each(|session| on_change(session, false));
                    self.outcome.revoked_sessions.extend(ended);
                    if next.is_some() {
                        self.last_examined_session_id = next;
                        self.pending_records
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
        trees: &mut StoreTables,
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
            SessionMergeResult::Added => {
                on_change(&session, true);
                self.outcome.applied_record_count += 1;
            }
            SessionMergeResult::ReplacedOlder => {
                on_change(&session, true);
                self.outcome.applied_record_count += 1;
                self.outcome.renewed_sessions.push(session);
            }
            SessionMergeResult::Revoked(revocation) => {
                self.outcome.revocations_missed_by_peer.push(revocation)
            }
            SessionMergeResult::Duplicate | SessionMergeResult::Outdated => {}
        }
        Ok(())
    }
}

/// Reads the next page of a scan, at most `limit` rows.
pub(crate) fn scan_page(trees: &StoreTables, scan: &ScanRequest, limit: usize) -> RecordPage {
    use TableKind::{AccountVersion, Admin, ApiKey, CookieSecret, User};
    let kinds: &[TableKind] = match scan.table {
        ReplicatedTable::Accounts => &[User, Admin, ApiKey, CookieSecret, AccountVersion],
        ReplicatedTable::Revocations => &[TableKind::Revocation],
        ReplicatedTable::Sessions => &[TableKind::Session],
    };
    let after = scan.resume_after.as_ref();
    match (&scan.expiry_windows, kinds) {
        (Some(windows), [kind]) => {
            collect_page(trees, scan_by_window(trees, *kind, windows, after), limit)
        }
        _ => collect_page(trees, scan_by_key(trees, kinds, after), limit),
    }
}

fn scan_by_key<'a>(
    trees: &'a StoreTables,
    kinds: &'a [TableKind],
    after: Option<&'a ScanPosition>,
) -> impl Iterator<Item = ScannedRow<'a>> {
    let is_remaining =
        move |kind: &&TableKind| after.is_none_or(|after| **kind as u64 >= after.sort_rank);
    kinds.iter().filter(is_remaining).flat_map(move |kind| {
        let rank = *kind as u64;
        let after = after.filter(|after| after.sort_rank == rank);
        let rows = trees
            .table(*kind)
            .rows_after_key(after.map(|after| &after.key[..]));
        rows.map(move |(key, value)| (rank, *kind, key, value))
    })
}

fn scan_by_window<'a>(
    trees: &'a StoreTables,
    kind: TableKind,
    windows: &'a [u64],
    after: Option<&'a ScanPosition>,
) -> impl Iterator<Item = ScannedRow<'a>> {
    let is_remaining =
        move |window: &&u64| after.is_none_or(|it| **window >= expiry_window_number(it.sort_rank));
    windows.iter().filter(is_remaining).flat_map(move |window| {
        let rows = match after.filter(|after| expiry_window_number(after.sort_rank) == *window) {
            Some(after) => trees
                .table(kind)
                .rows_expiring_from(after.sort_rank, Some(&after.key)),
            None => trees
                .table(kind)
                .rows_expiring_from(window << LOG2_EXPIRY_WINDOW_MS, None),
        };
        let rows = rows.take_while(move |(due_ms, ..)| expiry_window_number(*due_ms) == *window);
        rows.map(move |(due_ms, key, value)| (due_ms, kind, key, value))
    })
}

fn collect_page<'a>(
    trees: &StoreTables,
    rows: impl Iterator<Item = ScannedRow<'a>>,
    limit: usize,
) -> RecordPage {
    let mut page = RecordPage::default();
    for (count, (sort_rank, kind, key, value)) in (1..=limit).zip(rows) {
        page.records.extend(row_to_record(trees, kind, key, value));
        if count == limit {
            let key = key.to_vec();
            page.next_position = Some(ScanPosition { sort_rank, key });
        }
    }
    page
}

fn row_to_record(
    trees: &StoreTables,
    kind: TableKind,
    key: &[u8],
    value: &[u8],
) -> Option<ReplicatedRecord> {
    Some(match kind {
        TableKind::Session => ReplicatedRecord::Session(Session::decode(kind, key, value).ok()?),
        TableKind::Revocation => {
            ReplicatedRecord::Revocation(revocations::decode(key, value).ok()?.0)
        }
        TableKind::AccountVersion => {
            ReplicatedRecord::Account(accounts::read_tombstone(trees, key)?)
        }
        _ => {
            let table = AccountTable::ALL
                .into_iter()
                .find(|it| it.table_kind() == kind)?;
            ReplicatedRecord::Account(accounts::read_record(
                trees,
                table,
                &decode_string("", key).ok()?,
            )?)
        }
    })
}
