//! Revocations: tombstones of sessions that were ended before they expired.
//!
//! A revocation is retained until every copy of its sessions has expired, so that a partitioned
//! node cannot resurrect them.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{
    expiry::{self, ExpiringRow},
    kinds::TableKind,
    sessions::{self, Session},
    trees::StoreTables,
};
use crate::{
    codec::{RowReader, RowWriter, corrupt_row_error, decode_string},
    error::StoreError,
};

const TABLE_NAME: &str = "revocations";
/// First byte of the key of a single session's revocation, followed by the session id. Keys with
/// `USER_KEY_PREFIX` continue with a user instead.
const SESSION_KEY_PREFIX: u8 = b's';
const USER_KEY_PREFIX: u8 = b'u';

/// Revokes one session, or all sessions of a user.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// The session id, or `None` for all sessions of the user. A secret: `Debug` does not print it.
    #[serde(rename = "session")]
    pub session_id: Option<String>,
    /// The user that the sessions belong to.
    pub user: String,
    /// Sessions created at or before this time are revoked, in Unix milliseconds.
    pub revoked_ms: u64,
    /// Expiry of the revocation, in Unix milliseconds. It outlasts every session that it revoked.
    pub expires_ms: u64,
}

/// One page of revocations, in unspecified order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RevocationPage {
    /// The matching revocations.
    pub revocations: Vec<Revocation>,
    /// Key to continue after, or `None` on the last page.
    pub next_page_key: Option<Vec<u8>>,
}

impl Revocation {
    /// Returns the revocation that ends this version of a session and all earlier ones.
    pub fn for_session(session: &Session) -> Self {
        Self {
            session_id: Some(session.id.clone()),
            user: session.user.clone(),
            revoked_ms: session.created_ms,
            expires_ms: session.expires_ms,
        }
    }
}

impl fmt::Debug for Revocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Revocation")
            .field("session", &self.session_id.as_ref().map(|_| "***"))
            .field("user", &self.user)
            .field("revoked_ms", &self.revoked_ms)
            .field("expires_ms", &self.expires_ms)
            .finish()
    }
}

/// Stores a revocation and removes the sessions that it covers. `received_at_ms` is recorded only
/// if the stored revocation changes.
///
/// For a user-wide revocation, examines at most `limit` sessions after the id `after`. Returns the
/// removed sessions, and the id to continue after if there may be more.
pub(crate) fn apply_revocation(
    trees: &mut StoreTables,
    revocation: &Revocation,
    received_at_ms: u64,
    after: Option<&str>,
    limit: usize,
) -> Result<(Vec<Session>, Option<String>), StoreError> {
    let mut ended = match &revocation.session_id {
        Some(id) => trees
            .get_decoded_row(TableKind::Session, id)?
            .into_iter()
            .collect(),
        None => sessions::list_for_user(trees, &revocation.user, after.map(str::as_bytes), limit)?,
    };
    let is_page = revocation.session_id.is_none() && ended.len() == limit;
    let next = ended.last().filter(|_| is_page).map(|last| last.id.clone());
    ended.retain(|session| session.created_ms <= revocation.revoked_ms);
    let last_end_ms = ended.iter().map(|session| session.expires_ms).max();
    let key = match &revocation.session_id {
        Some(id) => row_key(SESSION_KEY_PREFIX, id),
        None => row_key(USER_KEY_PREFIX, &revocation.user),
    };
    let row = trees.table(TableKind::Revocation).get(&key);
    let known = row.and_then(|row| decode(&key, row).ok());
    let mut merged = revocation.clone();
    merged.expires_ms = merged.expires_ms.max(last_end_ms.unwrap_or_default());
    if let Some((known, _)) = &known {
        merged.revoked_ms = merged.revoked_ms.max(known.revoked_ms);
        merged.expires_ms = merged.expires_ms.max(known.expires_ms);
        // An id may have belonged to several users. Any tie-break works if all nodes use it.
        merged.user = merged.user.max(known.user.clone());
    }
    if known.is_none_or(|(known, _)| known != merged) {
        let row = encode(&merged, received_at_ms);
        expiry::put_expiring_row(trees, TableKind::Revocation, &key, merged.expires_ms, &row);
    }
    for session in &ended {
        trees.remove_row(TableKind::Session, session.id.as_bytes());
    }
    Ok((ended, next))
}

/// Returns the time up to which sessions with this id or user are revoked, if any.
pub(crate) fn revocation_cutoff_ms(
    trees: &StoreTables,
    id: &str,
    user: &str,
) -> Result<Option<u64>, StoreError> {
    let mut until_ms = None;
    for key in [
        row_key(SESSION_KEY_PREFIX, id),
        row_key(USER_KEY_PREFIX, user),
    ] {
        if let Some(row) = trees.table(TableKind::Revocation).get(&key) {
            until_ms = until_ms.max(Some(decode(&key, row)?.0.revoked_ms));
        }
    }
    Ok(until_ms)
}

/// Returns the revocation that covers `session`, if any, after extending it to last at least as
/// long as the session.
pub(crate) fn extend_to_cover_session(
    trees: &mut StoreTables,
    session: &Session,
) -> Result<Option<Revocation>, StoreError> {
    for key in [
        row_key(SESSION_KEY_PREFIX, &session.id),
        row_key(USER_KEY_PREFIX, &session.user),
    ] {
        let Some(row) = trees.table(TableKind::Revocation).get(&key) else {
            continue;
        };
        let (mut revocation, received_at_ms) = decode(&key, row)?;
        if revocation.revoked_ms >= session.created_ms {
            revocation.expires_ms = revocation.expires_ms.max(session.expires_ms);
            let row = encode(&revocation, received_at_ms);
            expiry::put_expiring_row(
                trees,
                TableKind::Revocation,
                &key,
                revocation.expires_ms,
                &row,
            );
            return Ok(Some(revocation));
        }
    }
    Ok(None)
}

/// Returns whether there is a revocation for this session id.
pub(crate) fn exists_for_session(trees: &StoreTables, id: &str) -> bool {
    let key = row_key(SESSION_KEY_PREFIX, id);
    trees.table(TableKind::Revocation).get(&key).is_some()
}

/// Returns the revocations of the session ids that start with `prefix` and follow the id `after`.
pub(crate) fn iter_with_id_prefix<'a>(
    trees: &'a StoreTables,
    prefix: &str,
    after: &str,
) -> impl Iterator<Item = Revocation> + use<'a> {
    let prefix = row_key(SESSION_KEY_PREFIX, prefix);
    let rows = trees
        .table(TableKind::Revocation)
        .rows_after_key(Some(&row_key(SESSION_KEY_PREFIX, after)));
    rows.take_while(move |(key, _)| key.starts_with(&prefix))
        .filter_map(|(key, row)| Some(decode(key, row).ok()?.0))
}

/// Returns the user-wide revocations.
pub(crate) fn iter_revoked_users(trees: &StoreTables) -> impl Iterator<Item = Revocation> {
    let table = trees.table(TableKind::Revocation);
    let rows = table.rows_after_key(Some(&[USER_KEY_PREFIX]));
    rows.filter_map(|(key, row)| decode(key, row).ok())
        .map(|(revocation, _)| revocation)
}

/// Returns the users of the user-wide revocations among the first `limit` expired rows.
pub(crate) fn iter_expired_users(
    trees: &StoreTables,
    now_ms: u64,
    limit: usize,
) -> impl Iterator<Item = &str> {
    let rows = trees.table(TableKind::Revocation).expired_rows(now_ms);
    rows.take(limit)
        .filter_map(|(key, _)| std::str::from_utf8(key.strip_prefix(&[USER_KEY_PREFIX])?).ok())
}

/// Scans `limit` rows after the key `after`, and returns those received at or after `since_ms`.
pub(crate) fn read_page(
    trees: &StoreTables,
    after: Option<&[u8]>,
    since_ms: u64,
    limit: usize,
) -> Result<RevocationPage, StoreError> {
    let mut page = RevocationPage::default();
    for (index, (key, row)) in trees
        .table(TableKind::Revocation)
        .rows_after_key(after)
        .enumerate()
    {
        if index + 1 == limit {
            page.next_page_key = Some(key.to_vec());
        }
        let (revocation, received_at_ms) = decode(key, row)?;
        if received_at_ms >= since_ms {
            page.revocations.push(revocation);
        }
        if page.next_page_key.is_some() {
            break;
        }
    }
    Ok(page)
}

fn row_key(kind: u8, name: &str) -> Vec<u8> {
    [&[kind], name.as_bytes()].concat()
}

fn encode(revocation: &Revocation, received_at_ms: u64) -> Vec<u8> {
    RowWriter::new()
        .put_u64(revocation.revoked_ms)
        .put_u64(received_at_ms)
        .finish_with_bytes(revocation.user.as_bytes())
}

pub(super) fn decode(key: &[u8], row: &[u8]) -> Result<(Revocation, u64), StoreError> {
    let envelope = ExpiringRow::decode(TABLE_NAME, row)?;
    let mut reader = RowReader::new(TABLE_NAME, envelope.body)?;
    let (revoked_ms, received_at_ms) = (reader.read_u64()?, reader.read_u64()?);
    let user = decode_string(TABLE_NAME, reader.into_remaining())?;
    let session_id = match key.split_first() {
        Some((&SESSION_KEY_PREFIX, id)) => Some(decode_string(TABLE_NAME, id)?),
        Some((&USER_KEY_PREFIX, _)) => None,
        _ => return Err(corrupt_row_error(TABLE_NAME, "malformed key".to_owned())),
    };
    let revocation = Revocation {
        session_id,
        user,
        revoked_ms,
        expires_ms: envelope.expires_at_ms,
    };
    Ok((revocation, received_at_ms))
}
