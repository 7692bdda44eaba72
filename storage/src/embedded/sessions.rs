//! Logins, by id and by user.

use std::{cmp::Ordering, fmt};

use serde::{Deserialize, Serialize};

use super::{
    Keyed,
    expiry::{self, Envelope},
    kinds::{Decode, TableKind},
    revocations::{self, Revocation},
    trees::Trees,
};
use crate::{
    codec::{MAX_KEY_BYTES, RowReader, RowWriter, corrupt_row, decode_string},
    error::StoreError,
};

/// How long a session is kept after it expired, so that `expired` can be told from `unknown`.
pub const EXPIRED_SESSION_RETENTION_MS: u64 = 60 * 60 * 1000;

/// One login of one user.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// What the client presents. A secret: `Debug` does not print it.
    pub id: String,
    /// Whose login it is.
    pub user: String,
    /// When it was made, unix milliseconds. Of two with the same id the later one counts.
    pub created_ms: u64,
    /// From when on it is no longer valid, unix milliseconds.
    pub expires_ms: u64,
}

/// The outcome of storing a peer's copy of a session.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum MergeResult {
    /// The copy was stored; the session was unknown here.
    Added,
    /// The copy was stored; an earlier version was here or may have been.
    Renewed,
    /// This version of the session was already stored.
    Duplicate,
    /// A later version is here.
    Outdated,
    /// The session was ended by this revocation.
    Revoked(Revocation),
}

impl MergeResult {
    /// Whether the copy is the version that the store holds.
    pub(crate) fn is_current(&self) -> bool {
        matches!(self, Self::Added | Self::Renewed | Self::Duplicate)
    }
}

impl Session {
    /// Orders the versions of one session: the greatest wins.
    fn precedence(&self) -> (u64, u64, &str) {
        (self.created_ms, self.expires_ms, &self.user)
    }
}

#[cfg(test)]
impl Session {
    /// One that lasts.
    pub(crate) fn for_test(id: impl ToString, user: &str) -> Self {
        Self {
            id: id.to_string(),
            user: user.to_owned(),
            created_ms: 1,
            expires_ms: 1 << 50,
        }
    }
}

impl Keyed for Session {
    fn key(&self) -> &str {
        &self.id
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

/// Stores a session that is made now, later than whatever ended sessions like it and than the one
/// that it takes the place of. Returns it as it is stored.
pub(crate) fn create(trees: &mut Trees, mut session: Session) -> Result<Session, StoreError> {
    let ended_ms = revocations::revoked_until(trees, &session.id, &session.user)?;
    let before = trees.get::<Session>(TableKind::Session, &session.id)?;
    let before_ms = before.map(|before| before.created_ms);
    if let Some(last_ms) = ended_ms.max(before_ms) {
        session.created_ms = session.created_ms.max(last_ms.saturating_add(1));
    }
    put(trees, &session);
    Ok(session)
}

/// Stores a copy of a session that was made elsewhere, unless it was ended or a later one is here. Of two made
/// in the same millisecond the longer one wins.
pub(crate) fn merge(trees: &mut Trees, session: &Session) -> Result<MergeResult, StoreError> {
    let ended_ms = revocations::revoked_until(trees, &session.id, &session.user)?;
    if ended_ms >= Some(session.created_ms)
        && let Some(revocation) = revocations::extend_to_cover(trees, session)?
    {
        return Ok(MergeResult::Revoked(revocation));
    }
    let Some(local) = trees.get::<Session>(TableKind::Session, &session.id)? else {
        put(trees, session);
        return Ok(ended_ms.map_or(MergeResult::Added, |_| MergeResult::Renewed));
    };
    let (winner, loser, result) = match session.precedence().cmp(&local.precedence()) {
        Ordering::Equal => return Ok(MergeResult::Duplicate),
        Ordering::Less => (&local, session, MergeResult::Outdated),
        Ordering::Greater => (session, &local, MergeResult::Renewed),
    };
    put(trees, winner);
    if loser.expires_ms > winner.expires_ms {
        // Without a tombstone, a node that still has the loser would bring it back once the winner is swept.
        revocations::put(
            trees,
            &Revocation::for_session(loser),
            winner.created_ms,
            None,
            1,
        )?;
    }
    Ok(result)
}

pub(crate) fn put(trees: &mut Trees, session: &Session) {
    let due_ms = session
        .expires_ms
        .saturating_add(EXPIRED_SESSION_RETENTION_MS);
    let row = encode(session);
    expiry::put(
        trees,
        TableKind::Session,
        session.id.as_bytes(),
        due_ms,
        &row,
    );
}

/// Whoever removes one that is gone waits until that is kept, too.
pub(crate) fn delete(trees: &mut Trees, id: &str) -> Result<Option<Session>, StoreError> {
    let session = trees.get(TableKind::Session, id)?;
    trees.remove(TableKind::Session, id.as_bytes());
    Ok(session)
}

/// Sessions that can be read, those that last longest first.
pub(crate) fn latest_expiring_first(trees: &Trees) -> impl Iterator<Item = Session> {
    let rows = trees.table(TableKind::Session).latest_expiring_first();
    rows.filter_map(|(key, row)| Session::decode(TableKind::Session, key, row).ok())
}

/// At most `limit` sessions of a user, ordered by id, those after the id `after`.
pub(crate) fn list_for_user(
    trees: &Trees,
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

/// Removes at most `limit` sessions of a user, those after the id `after`. Returns them, and the id to
/// go on after if there may be more.
pub(crate) fn delete_for_user(
    trees: &mut Trees,
    user: &str,
    after: Option<&str>,
    limit: usize,
) -> Result<(Vec<Session>, Option<String>), StoreError> {
    let sessions = list_for_user(trees, user, after.map(str::as_bytes), limit)?;
    for session in &sessions {
        trees.remove(TableKind::Session, session.id.as_bytes());
    }
    let last = sessions.last().filter(|_| sessions.len() == limit);
    let next = last.map(|last| last.id.clone());
    Ok((sessions, next))
}

/// Whose session a row is; none if it cannot be read.
pub(crate) fn owner(row: &[u8]) -> Option<&[u8]> {
    let body = Envelope::decode("", row).ok()?.body;
    let mut reader = RowReader::new("", body).ok()?;
    reader.take(16).ok()?;
    Some(reader.rest())
}

fn encode(session: &Session) -> Vec<u8> {
    RowWriter::new()
        .u64(session.created_ms)
        .u64(session.expires_ms)
        .rest(session.user.as_bytes())
}

impl Decode for Session {
    fn decode(kind: TableKind, key: &[u8], row: &[u8]) -> Result<Self, StoreError> {
        let mut reader = RowReader::new(kind.name(), Envelope::decode(kind.name(), row)?.body)?;
        let (created_ms, expires_ms) = (reader.u64()?, reader.u64()?);
        let user = decode_string(kind.name(), reader.rest())?;
        if user.len() > MAX_KEY_BYTES {
            return Err(corrupt_row(kind.name(), "its user is too long".to_owned()));
        }
        Ok(Self {
            id: decode_string(kind.name(), key)?,
            user,
            created_ms,
            expires_ms,
        })
    }
}
