//! Sessions that an application keeps in MongoDB, as last read, by their documents' `_id`s.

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

/// The longest that a session is known without being read again: as long as connect-mongo lets one
/// live that says nothing of its end.
const MAX_CACHE_AGE_MS: u64 = 14 * 24 * 60 * 60 * 1000;

/// One login, as it was read.
#[derive(Clone, PartialEq, Eq)]
pub struct CachedMongoSession {
    /// The `_id` of its document. A secret, as the session id is; `Debug` prints neither.
    pub document_id: String,
    /// What the client presents.
    pub id: String,
    /// Whose login it is.
    pub user: String,
    /// From when on it is no longer valid, unix milliseconds.
    pub expires_ms: u64,
    /// When it was read, unix milliseconds.
    pub read_at_ms: u64,
    /// Tells one content of the document from another.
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

/// Nobody waits for it, but it is written at once: after a kill the session would count again.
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
