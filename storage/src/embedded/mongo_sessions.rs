//! Sessions that an application keeps in MongoDB, as last read, by their documents' `_id`s.

use std::fmt;

use super::{
    Keyed,
    expiry::{self, Envelope},
    kinds::{Decode, Kind},
    trees::Trees,
};
use crate::{
    codec::{Reader, Writer, text},
    error::StoreError,
};

/// The longest that a session is known without being read again: as long as connect-mongo lets one
/// live that says nothing of its end.
const KEPT_MS: u64 = 14 * 24 * 60 * 60 * 1000;

/// One login, as it was read.
#[derive(Clone, PartialEq, Eq)]
pub struct SharedSession {
    /// The `_id` of its document. A secret, as the session id is; `Debug` prints neither.
    pub document: String,
    /// What the client presents.
    pub id: String,
    /// Whose login it is.
    pub user: String,
    /// From when on it is no longer valid, unix milliseconds.
    pub expires_ms: u64,
    /// When it was read, unix milliseconds.
    pub read_ms: u64,
    /// Tells one content of the document from another.
    pub content: u64,
}

impl fmt::Debug for SharedSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedSession")
            .field("user", &self.user)
            .field("expires_ms", &self.expires_ms)
            .field("read_ms", &self.read_ms)
            .finish_non_exhaustive()
    }
}

impl Keyed for SharedSession {
    fn key(&self) -> &str {
        &self.document
    }
}

pub(crate) fn put(trees: &mut Trees, session: &SharedSession) {
    let due_ms = session
        .expires_ms
        .min(session.read_ms.saturating_add(KEPT_MS));
    let row = encode(session);
    expiry::put(
        trees,
        Kind::Shared,
        session.document.as_bytes(),
        due_ms,
        &row,
    );
}

/// Nobody waits for it, but it is written at once: after a kill the session would count again.
pub(crate) fn delete(trees: &mut Trees, document: &str) {
    trees.persisted.begin(true);
    trees.take(Kind::Shared, document.as_bytes());
}

fn encode(session: &SharedSession) -> Vec<u8> {
    Writer::new()
        .u64(session.expires_ms)
        .u64(session.read_ms)
        .u64(session.content)
        .text(&session.id)
        .rest(session.user.as_bytes())
}

impl Decode for SharedSession {
    fn decode(kind: Kind, key: &[u8], row: &[u8]) -> Result<Self, StoreError> {
        let mut reader = Reader::new(kind.name(), Envelope::decode(kind.name(), row)?.body)?;
        Ok(Self {
            document: text(kind.name(), key)?,
            expires_ms: reader.u64()?,
            read_ms: reader.u64()?,
            content: reader.u64()?,
            id: reader.text()?,
            user: text(kind.name(), reader.rest())?,
        })
    }
}
