//! Local cache of the sessions that an application stores in MongoDB, keyed by document `_id`.

use std::fmt;

use super::{
    Keyed,
    expiry::{self, Envelope},
    kinds::{Decode, TableKind},
    trees::Trees,
};
use crate::{
    codec::{RowReader, RowWriter, decode_string},
    error::StoreError,
};

/// Maximum time for which a session is cached without being read again. It equals connect-mongo's
/// default lifetime for sessions without an expiry.
const MAX_CACHE_AGE_MS: u64 = 14 * 24 * 60 * 60 * 1000;

/// A MongoDB session as it was last read.
#[derive(Clone, PartialEq, Eq)]
pub struct CachedMongoSession {
    /// The `_id` of the session's document. A secret like the session id; `Debug` prints neither.
    pub document_id: String,
    /// The session id that the client presents.
    pub id: String,
    /// The user that the session belongs to.
    pub user: String,
    /// Expiry time, in Unix milliseconds.
    pub expires_ms: u64,
    /// Time of the read, in Unix milliseconds.
    pub read_at_ms: u64,
    /// Hash of the document's content, used to detect changes.
    pub content_hash: u64,
}

impl fmt::Debug for CachedMongoSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedSession")
            .field("user", &self.user)
            .field("expires_ms", &self.expires_ms)
            .field("read_ms", &self.read_at_ms)
            .finish_non_exhaustive()
    }
}

impl Keyed for CachedMongoSession {
    fn key(&self) -> &str {
        &self.document_id
    }
}

pub(crate) fn put(trees: &mut Trees, session: &CachedMongoSession) {
    let due_ms = session
        .expires_ms
        .min(session.read_at_ms.saturating_add(MAX_CACHE_AGE_MS));
    let row = encode(session);
    expiry::put(
        trees,
        TableKind::MongoSession,
        session.document_id.as_bytes(),
        due_ms,
        &row,
    );
}

/// Removes a cached session. The removal is written immediately although no caller waits for it,
/// because after a crash the session would be valid again.
pub(crate) fn delete(trees: &mut Trees, document_id: &str) {
    trees.persisted.begin_call(true);
    trees.remove(TableKind::MongoSession, document_id.as_bytes());
}

fn encode(session: &CachedMongoSession) -> Vec<u8> {
    RowWriter::new()
        .u64(session.expires_ms)
        .u64(session.read_at_ms)
        .u64(session.content_hash)
        .string(&session.id)
        .rest(session.user.as_bytes())
}

impl Decode for CachedMongoSession {
    fn decode(kind: TableKind, key: &[u8], row: &[u8]) -> Result<Self, StoreError> {
        let mut reader = RowReader::new(kind.name(), Envelope::decode(kind.name(), row)?.body)?;
        Ok(Self {
            document_id: decode_string(kind.name(), key)?,
            expires_ms: reader.u64()?,
            read_at_ms: reader.u64()?,
            content_hash: reader.u64()?,
            id: reader.string()?,
            user: decode_string(kind.name(), reader.rest())?,
        })
    }
}
