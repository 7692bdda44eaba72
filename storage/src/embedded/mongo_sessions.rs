//! Local cache of the sessions that an application stores in MongoDB, keyed by document `_id`.

use std::fmt;

use super::{
    CacheableSession,
    expiry::{self, ExpiringRow},
    kinds::{DecodeRow, TableKind},
    trees::StoreTables,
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
    pub session_id: String,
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
        f.debug_struct("CachedMongoSession")
            .field("user", &self.user)
            .field("expires_ms", &self.expires_ms)
            .field("read_ms", &self.read_at_ms)
            .finish_non_exhaustive()
    }
}

impl CacheableSession for CachedMongoSession {
    fn key(&self) -> &str {
        &self.document_id
    }

    fn expires_at_ms(&self) -> u64 {
        self.expires_ms
    }

    fn heap_bytes(&self) -> usize {
        self.document_id.len() + self.session_id.len() + self.user.len()
    }
}

pub(crate) fn put(trees: &mut StoreTables, session: &CachedMongoSession) {
    let due_ms = session
        .expires_ms
        .min(session.read_at_ms.saturating_add(MAX_CACHE_AGE_MS));
    let row = encode(session);
    expiry::put_expiring_row(
        trees,
        TableKind::MongoSession,
        session.document_id.as_bytes(),
        due_ms,
        &row,
    );
}

/// Removes a cached session. The removal is written immediately although no caller waits for it,
/// because after a crash the session would be valid again.
pub(crate) fn delete(trees: &mut StoreTables, document_id: &str) {
    trees.persisted_tables.begin_storage_call(true);
    trees.remove_row(TableKind::MongoSession, document_id.as_bytes());
}

fn encode(session: &CachedMongoSession) -> Vec<u8> {
    RowWriter::new()
        .put_u64(session.expires_ms)
        .put_u64(session.read_at_ms)
        .put_u64(session.content_hash)
        .put_string(&session.session_id)
        .finish_with_bytes(session.user.as_bytes())
}

impl DecodeRow for CachedMongoSession {
    fn decode(kind: TableKind, key: &[u8], row: &[u8]) -> Result<Self, StoreError> {
        let mut reader = RowReader::new(kind.name(), ExpiringRow::decode(kind.name(), row)?.body)?;
        Ok(Self {
            document_id: decode_string(kind.name(), key)?,
            expires_ms: reader.read_u64()?,
            read_at_ms: reader.read_u64()?,
            content_hash: reader.read_u64()?,
            session_id: reader.read_string()?,
            user: decode_string(kind.name(), reader.into_remaining())?,
        })
    }
}
