//! The sessions table, indexed by id and by user.

use std::{cmp::Ordering, fmt, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{
    CacheableSession,
    expiry::{self, ExpiringRow},
    kinds::{DecodeRow, TableKind},
    revocations::{self, Revocation},
    trees::StoreTables,
};
use crate::{
    codec::{MAX_KEY_BYTES, RowReader, RowWriter, corrupt_row_error, decode_string},
    error::StoreError,
};

/// Time for which an expired session is retained, so that `expired` can be distinguished from
/// `unknown`.
pub const EXPIRED_SESSION_RETENTION_MS: u64 = 60 * 60 * 1000;

/// Separates the user from the claims in a row. UTF-8 never contains this byte.
const CLAIMS_SEPARATOR: u8 = 0xff;

/// A user's login session.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// The id that the client presents. A secret: `Debug` does not print it.
    pub id: String,
    /// The user that the session belongs to.
    pub user: String,
    /// Creation time, in Unix milliseconds. Of two sessions with the same id, the later one wins.
    pub created_ms: u64,
    /// Expiry time, in Unix milliseconds.
    pub expires_ms: u64,
    /// A JSON object that describes the user, if the session was given one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claims: Option<Arc<str>>,
}

/// The outcome of storing a peer's copy of a session.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SessionMergeResult {
    /// The peer's session was stored, and was unknown to this node.
    Added,
    /// The peer's session was stored, and this node had, or may have had, an earlier version.
    ReplacedOlder,
    /// This version of the session was already stored.
    Duplicate,
    /// A later version is already stored.
    Outdated,
    /// The session was ended by this revocation.
    Revoked(Revocation),
}

impl SessionMergeResult {
    /// Returns whether the merged session is now the version that the store holds.
    pub(crate) fn is_current_version(&self) -> bool {
        matches!(self, Self::Added | Self::ReplacedOlder | Self::Duplicate)
    }
}

impl Session {
    /// Returns the sort key that resolves conflicts between versions of one session: the greatest
    /// wins. A copy that has lost its claims on a node of an earlier release loses.
    fn merge_precedence(&self) -> (u64, u64, &str, Option<&str>) {
        (
            self.created_ms,
            self.expires_ms,
            &self.user,
            self.claims.as_deref(),
        )
    }
}

#[cfg(test)]
impl Session {
    /// Creates a session that expires in the far future.
    pub(crate) fn for_test(id: impl ToString, user: &str) -> Self {
        Self {
            id: id.to_string(),
            user: user.to_owned(),
            created_ms: 1,
            expires_ms: 1 << 50,
            claims: None,
        }
    }
}

impl CacheableSession for Session {
    fn key(&self) -> &str {
        &self.id
    }

    fn expires_at_ms(&self) -> u64 {
        self.expires_ms
    }

    fn heap_bytes(&self) -> usize {
        self.id.len() + self.user.len() + self.claims.as_deref().map_or(0, str::len)
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("id", &"***")
            .field("user", &self.user)
            .field("created_ms", &self.created_ms)
            .field("expires_ms", &self.expires_ms)
            .finish()
    }
}

/// Stores a new session and returns it. Its creation time is moved past any matching revocation and
/// past the session that it replaces.
pub(crate) fn create(trees: &mut StoreTables, mut session: Session) -> Result<Session, StoreError> {
    let ended_ms = revocations::revocation_cutoff_ms(trees, &session.id, &session.user)?;
    let before = trees.get_decoded_row::<Session>(TableKind::Session, &session.id)?;
    let before_ms = before.map(|before| before.created_ms);
    if let Some(last_ms) = ended_ms.max(before_ms) {
        session.created_ms = session.created_ms.max(last_ms.saturating_add(1));
    }
    put(trees, &session);
    Ok(session)
}

/// Merges a session from another node, unless it is revoked or a later version is stored. Of two
/// created in the same millisecond, the longer-lived one wins.
pub(crate) fn merge(
    trees: &mut StoreTables,
    session: &Session,
) -> Result<SessionMergeResult, StoreError> {
    let ended_ms = revocations::revocation_cutoff_ms(trees, &session.id, &session.user)?;
    if ended_ms >= Some(session.created_ms)
        && let Some(revocation) = revocations::extend_to_cover_session(trees, session)?
    {
        return Ok(SessionMergeResult::Revoked(revocation));
    }
    let Some(local) = trees.get_decoded_row::<Session>(TableKind::Session, &session.id)? else {
        put(trees, session);
        return Ok(ended_ms.map_or(SessionMergeResult::Added, |_| {
            SessionMergeResult::ReplacedOlder
        }));
    };
    let (winner, loser, result) = match session.merge_precedence().cmp(&local.merge_precedence()) {
        Ordering::Equal => return Ok(SessionMergeResult::Duplicate),
        Ordering::Less => (&local, session, SessionMergeResult::Outdated),
        Ordering::Greater => (session, &local, SessionMergeResult::ReplacedOlder),
    };
    put(trees, winner);
    if loser.expires_ms > winner.expires_ms {
        // Without a tombstone, a node that still has the loser would bring it back once the winner
        // is swept.
        revocations::apply_revocation(
            trees,
            &Revocation::for_session(loser),
            winner.created_ms,
            None,
            1,
        )?;
    }
    Ok(result)
}

pub(crate) fn put(trees: &mut StoreTables, session: &Session) {
    let due_ms = session
        .expires_ms
        .saturating_add(EXPIRED_SESSION_RETENTION_MS);
    let row = encode(session);
    expiry::put_expiring_row(
        trees,
        TableKind::Session,
        session.id.as_bytes(),
        due_ms,
        &row,
    );
}

/// Removes a session and returns it. The row is touched even if absent, so that the caller waits
/// until an earlier removal is durable.
pub(crate) fn delete(trees: &mut StoreTables, id: &str) -> Result<Option<Session>, StoreError> {
    let session = trees.get_decoded_row(TableKind::Session, id)?;
    trees.remove_row(TableKind::Session, id.as_bytes());
    Ok(session)
}

/// Returns all decodable sessions, the latest expiry first.
pub(crate) fn iter_by_descending_expiry(trees: &StoreTables) -> impl Iterator<Item = Session> {
    let rows = trees.table(TableKind::Session).rows_by_descending_expiry();
    rows.filter_map(|(key, row)| Session::decode(TableKind::Session, key, row).ok())
}

/// Returns up to `limit` sessions of a user after the id `after`, ordered by id.
pub(crate) fn list_for_user(
    trees: &StoreTables,
    user: &str,
    after: Option<&[u8]>,
    limit: usize,
) -> Result<Vec<Session>, StoreError> {
    let rows = trees
        .table(TableKind::Session)
        .rows_of_owner(user.as_bytes(), after);
    rows.take(limit)
        .map(|(key, row)| Session::decode(TableKind::Session, key, row))
        .collect()
}

/// Removes up to `limit` sessions of a user after the id `after`. Returns them, and the id to
/// continue after if there may be more.
pub(crate) fn delete_for_user(
    trees: &mut StoreTables,
    user: &str,
    after: Option<&str>,
    limit: usize,
) -> Result<(Vec<Session>, Option<String>), StoreError> {
    let sessions = list_for_user(trees, user, after.map(str::as_bytes), limit)?;
    for session in &sessions {
        trees.remove_row(TableKind::Session, session.id.as_bytes());
    }
    let last = sessions.last().filter(|_| sessions.len() == limit);
    let next = last.map(|last| last.id.clone());
    Ok((sessions, next))
}

/// Returns the user of a stored session, or `None` if the row is corrupt.
pub(crate) fn session_user_from_row(row: &[u8]) -> Option<&[u8]> {
    let body = ExpiringRow::decode("", row).ok()?.body;
    let mut reader = RowReader::new("", body).ok()?;
    reader.read_raw_bytes(16).ok()?;
    Some(split_user_and_claims(reader.into_remaining()).0)
}

fn split_user_and_claims(bytes: &[u8]) -> (&[u8], Option<&[u8]>) {
    let mut parts = bytes.splitn(2, |byte| *byte == CLAIMS_SEPARATOR);
    (parts.next().unwrap_or_default(), parts.next())
}

fn encode(session: &Session) -> Vec<u8> {
    let mut row = RowWriter::new()
        .put_u64(session.created_ms)
        .put_u64(session.expires_ms)
        .finish_with_bytes(session.user.as_bytes());
    if let Some(claims) = &session.claims {
        row.push(CLAIMS_SEPARATOR);
        row.extend_from_slice(claims.as_bytes());
    }
    row
}

impl DecodeRow for Session {
    fn decode(kind: TableKind, key: &[u8], row: &[u8]) -> Result<Self, StoreError> {
        let mut reader = RowReader::new(kind.name(), ExpiringRow::decode(kind.name(), row)?.body)?;
        let (created_ms, expires_ms) = (reader.read_u64()?, reader.read_u64()?);
        let (user, claims) = split_user_and_claims(reader.into_remaining());
        let user = decode_string(kind.name(), user)?;
        let claims = claims.map(|claims| decode_string(kind.name(), claims));
        if user.len() > MAX_KEY_BYTES {
            return Err(corrupt_row_error(
                kind.name(),
                "the user id is too long".to_owned(),
            ));
        }
        Ok(Self {
            id: decode_string(kind.name(), key)?,
            user,
            created_ms,
            expires_ms,
            claims: claims.transpose()?.map(Arc::from),
        })
    }
}
