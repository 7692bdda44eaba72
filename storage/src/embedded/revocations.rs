//! Revocations: what ended sessions before their time. They are kept until no copy of a session
//! could count any more: a node that had a copy and was cut off must not bring it back.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{
    expiry::{self, Envelope},
    kinds::TableKind,
    sessions::{self, Session},
    trees::Trees,
};
use crate::{
    codec::{RowReader, RowWriter, corrupt_row, decode_string},
    error::StoreError,
};

const TABLE_NAME: &str = "revocations";
/// The first byte of a key, which tells what the rest is.
const SESSION_KEY_PREFIX: u8 = b's';
const USER_KEY_PREFIX: u8 = b'u';

/// The end of one session, or of all sessions of a user.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// Which session; none: all of the user. A secret: `Debug` does not print it.
    pub session: Option<String>,
    /// Whose sessions.
    pub user: String,
    /// Sessions made until then are ended, unix milliseconds; later ones are not.
    pub revoked_ms: u64,
    /// How long it is kept, unix milliseconds: longer than any session that it ended.
    pub expires_ms: u64,
}

/// Some revocations, in no order that means anything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RevocationPage {
    /// Those that were found.
    pub revocations: Vec<Revocation>,
    /// Where to go on; none at the end.
    pub next: Option<Vec<u8>>,
}

impl Revocation {
    /// Returns the revocation that ends this version of a session and all earlier ones.
    pub fn for_session(session: &Session) -> Self {
        Self {
            session: Some(session.id.clone()),
            user: session.user.clone(),
            revoked_ms: session.created_ms,
            expires_ms: session.expires_ms,
        }
    }
}

impl fmt::Debug for Revocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Revocation")
            .field("session", &self.session.as_ref().map(|_| "***"))
            .field("user", &self.user)
            .field("revoked_ms", &self.revoked_ms)
            .field("expires_ms", &self.expires_ms)
            .finish()
    }
}

/// Ends the sessions that a revocation is about and keeps it, with `heard_ms` if it says anything
/// new. Of a user's sessions it looks at no more than `limit`, those after the id `after`. Returns the
/// sessions that it ended, and the id to go on after if there may be more.
pub(crate) fn put(
    trees: &mut Trees,
    revocation: &Revocation,
    received_at_ms: u64,
    after: Option<&str>,
    limit: usize,
) -> Result<(Vec<Session>, Option<String>), StoreError> {
    let mut ended = match &revocation.session {
        Some(id) => trees.get(TableKind::Session, id)?.into_iter().collect(),
        None => sessions::list_for_user(trees, &revocation.user, after.map(str::as_bytes), limit)?,
    };
    let is_page = revocation.session.is_none() && ended.len() == limit;
    let next = ended.last().filter(|_| is_page).map(|last| last.id.clone());
    ended.retain(|session| session.created_ms <= revocation.revoked_ms);
    let last_end_ms = ended.iter().map(|session| session.expires_ms).max();
    let key = match &revocation.session {
        Some(id) => key(SESSION_KEY_PREFIX, id),
        None => key(USER_KEY_PREFIX, &revocation.user),
    };
    let row = trees.table(TableKind::Revocation).get(&key);
    let known = row.and_then(|row| decode(&key, row).ok());
    let mut merged = revocation.clone();
    merged.expires_ms = merged.expires_ms.max(last_end_ms.unwrap_or_default());
    if let Some((known, _)) = &known {
        merged.revoked_ms = merged.revoked_ms.max(known.revoked_ms);
        merged.expires_ms = merged.expires_ms.max(known.expires_ms);
        // An id may have had several users. Any rule will do that all nodes share.
        merged.user = merged.user.max(known.user.clone());
    }
    if known.is_none_or(|(known, _)| known != merged) {
        let row = encode(&merged, received_at_ms);
        expiry::put(trees, TableKind::Revocation, &key, merged.expires_ms, &row);
    }
    for session in &ended {
        trees.remove(TableKind::Session, session.id.as_bytes());
    }
    Ok((ended, next))
}

/// Up to when sessions with this id and user are ended, if they are.
pub(crate) fn revoked_until(
    trees: &Trees,
    id: &str,
    user: &str,
) -> Result<Option<u64>, StoreError> {
    let mut until_ms = None;
    for key in [key(SESSION_KEY_PREFIX, id), key(USER_KEY_PREFIX, user)] {
        if let Some(row) = trees.table(TableKind::Revocation).get(&key) {
            until_ms = until_ms.max(Some(decode(&key, row)?.0.revoked_ms));
        }
    }
    Ok(until_ms)
}

/// Returns a revocation that ends this session, after making it last at least as long as the session.
pub(crate) fn extend_to_cover(
    trees: &mut Trees,
    session: &Session,
) -> Result<Option<Revocation>, StoreError> {
    for key in [
        key(SESSION_KEY_PREFIX, &session.id),
        key(USER_KEY_PREFIX, &session.user),
    ] {
        let Some(row) = trees.table(TableKind::Revocation).get(&key) else {
            continue;
        };
        let (mut revocation, received_at_ms) = decode(&key, row)?;
        if revocation.revoked_ms >= session.created_ms {
            revocation.expires_ms = revocation.expires_ms.max(session.expires_ms);
            let row = encode(&revocation, received_at_ms);
            expiry::put(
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

/// Whether there is a revocation of the session with this id.
pub(crate) fn exists(trees: &Trees, id: &str) -> bool {
    let key = key(SESSION_KEY_PREFIX, id);
    trees.table(TableKind::Revocation).get(&key).is_some()
}

/// Those of the next `limit` rows after a key that were heard of at `since_ms` or later.
pub(crate) fn page(
    trees: &Trees,
    after: Option<&[u8]>,
    since_ms: u64,
    limit: usize,
) -> Result<RevocationPage, StoreError> {
    let mut page = RevocationPage::default();
    for (index, (key, row)) in trees
        .table(TableKind::Revocation)
        .range_after(after)
        .enumerate()
    {
        if index + 1 == limit {
            page.next = Some(key.to_vec());
        }
        let (revocation, received_at_ms) = decode(key, row)?;
        if received_at_ms >= since_ms {
            page.revocations.push(revocation);
        }
        if page.next.is_some() {
            break;
        }
    }
    Ok(page)
}

fn key(kind: u8, name: &str) -> Vec<u8> {
    [&[kind], name.as_bytes()].concat()
}

fn encode(revocation: &Revocation, received_at_ms: u64) -> Vec<u8> {
    RowWriter::new()
        .u64(revocation.revoked_ms)
        .u64(received_at_ms)
        .rest(revocation.user.as_bytes())
}

pub(super) fn decode(key: &[u8], row: &[u8]) -> Result<(Revocation, u64), StoreError> {
    let envelope = Envelope::decode(TABLE_NAME, row)?;
    let mut reader = RowReader::new(TABLE_NAME, envelope.body)?;
    let (revoked_ms, received_at_ms) = (reader.u64()?, reader.u64()?);
    let user = decode_string(TABLE_NAME, reader.rest())?;
    let session = match key.split_first() {
        Some((&SESSION_KEY_PREFIX, id)) => Some(decode_string(TABLE_NAME, id)?),
        Some((&USER_KEY_PREFIX, _)) => None,
        _ => {
            return Err(corrupt_row(
                TABLE_NAME,
                "its key is not one of ours".to_owned(),
            ));
        }
    };
    let revocation = Revocation {
        session,
        user,
        revoked_ms,
        expires_ms: envelope.due_ms,
    };
    Ok((revocation, received_at_ms))
}
