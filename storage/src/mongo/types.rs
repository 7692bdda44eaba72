//! What MongoDB is asked, and what it answers: plain data, which needs no driver.

use std::time::Duration;

use serde::Deserialize;

use super::session::MalformedSession;
use super::{ChangedDocument, MongoError, ResumePoint};

/// What health calls the reading of changes.
pub const READ_CHANGES_OPERATION: &str = "read changes";

/// The collection of the documents that say who reads a stream of changes.
pub const LEASES_COLLECTION: &str = "tidings_leases";

/// What a [`Mongo`](super::Mongo) needs to know.
#[derive(Clone)]
pub struct MongoConfig {
    /// The connection string: hosts, user, TLS, and any option of the driver.
    pub uri: String,
    /// The database; one must be named here or in `uri`.
    pub database: Option<String>,
    /// The longest time that an operation may take.
    pub timeout: Duration,
}

/// Which documents to read.
#[derive(Clone, Debug, PartialEq)]
pub struct FindQuery {
    /// Where.
    pub collection: String,
    /// Fields and the values that they must have. Values are values: none is ever taken for an
    /// operator.
    pub filter: Vec<(String, FieldValue)>,
    /// The fields that are given; all if there are none.
    pub fields: Vec<String>,
    /// By which fields, each with whether it descends.
    pub sort: Vec<(String, bool)>,
    /// Documents at most.
    pub limit: u32,
    /// Bytes of JSON at most.
    pub max_bytes: usize,
}

/// A value that a field must have.
#[derive(Clone, Debug, PartialEq)]
pub enum FieldValue {
    /// A text.
    String(String),
    /// A text, or the ObjectId or whole number that is written so.
    Untyped(String),
    /// The id of these 24 hexadecimal digits; no document has one of any other text.
    ObjectId(String),
    /// A whole number, int or long.
    Int(i64),
    /// A truth value.
    Bool(bool),
}

/// Why no documents are given.
#[derive(Debug, thiserror::Error)]
pub enum FindError {
    /// MongoDB did not answer as it should.
    #[error(transparent)]
    Mongo(#[from] MongoError),
    /// The documents take more than the allowed bytes.
    #[error("the documents take more than {0} bytes")]
    TooLarge(usize),
}

/// Which changes to read.
#[derive(Clone, Debug, PartialEq)]
pub struct WatchSpec {
    /// The collection.
    pub collection: String,
    /// The kinds of change: `insert`, `update`, `replace`.
    pub operations: Vec<String>,
    /// Fields of the document as it is after the change, and the values that they must have.
    pub filter: Vec<(String, FieldValue)>,
}

/// One step of a stream of changes.
#[derive(Debug)]
pub enum ChangeStep {
    /// A change.
    Change(ChangeEvent),
    /// None that passes the filter until here, from where a stream may go on.
    Advanced(ResumePoint),
    /// None until now.
    Idle,
    /// The collection is gone. The stream ends, and may be opened again from here.
    Invalidated(ResumePoint),
}

/// A change.
#[derive(Debug)]
pub struct ChangeEvent {
    /// The place after it.
    pub token: ResumePoint,
    /// The document as it is after the change; none if it was deleted meanwhile.
    pub document: Option<ChangedDocument>,
}

/// Why a stream of changes broke off.
#[derive(Debug, thiserror::Error)]
pub enum ChangeStreamError {
    /// MongoDB does not have the changes any more, or cannot tell the next one.
    #[error("MongoDB does not tell the changes after this place any more")]
    HistoryLost,
    /// This MongoDB has no change streams. Trying again soon is useless.
    #[error("this MongoDB is no replica set, so it has no change streams")]
    Unsupported,
    /// MongoDB did not answer as it should.
    #[error(transparent)]
    Mongo(#[from] MongoError),
}

/// An index as it is, or as it is wished for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Index {
    /// Its fields in order, each with whether it descends.
    pub keys: Vec<(String, bool)>,
    /// What it is called; empty for a wish.
    pub name: String,
    /// It lets documents expire.
    pub expires: bool,
    /// It has not all documents.
    pub is_partial: bool,
}

impl Index {
    /// An index that is wished for.
    pub fn required(keys: Vec<(String, bool)>) -> Self {
        Self {
            keys,
            name: String::new(),
            expires: false,
            is_partial: false,
        }
    }

    /// Whether this index does what a wish is for, whose first `equal` fields are compared and whose
    /// others sort: those may all be turned round.
    pub fn satisfies(&self, required: &Index, equality_fields: usize) -> bool {
        let Some(own) = self.keys.get(..required.keys.len()) else {
            return false;
        };
        let pairs = || own.iter().zip(&required.keys);
        let sort_matches = |same: bool| {
            let mut sorting = pairs().skip(equality_fields);
            sorting.all(|(own, required)| (own.1 == required.1) == same)
        };
        !self.is_partial
            && pairs().all(|(own, required)| own.0 == required.0)
            && (sort_matches(true) || sort_matches(false))
    }
}

/// A document that says who reads a stream of changes, and how far it has come.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct LeaseDocument {
    /// How often the stream was taken.
    pub fence: i64,
    /// How often the document was written.
    #[serde(rename = "beat")]
    pub renewals: i64,
    /// Who took it.
    pub holder: String,
    /// Whether it was let go.
    pub free: bool,
    /// Changes that were dealt with.
    pub done: i64,
    /// How often changes were missed.
    pub lost: i64,
    /// Where to go on.
    #[serde(default)]
    pub token: Option<ResumePoint>,
}

/// What the holder writes there.
#[derive(Clone, Debug)]
pub struct LeaseUpdate {
    /// The condition: it was not taken since.
    pub fence: i64,
    /// Changes that were dealt with; never fewer than were written before.
    pub done: i64,
    /// How often more changes were missed.
    pub lost: i64,
    /// Whether it is let go.
    pub free: bool,
    /// Where to go on, if that is another place.
    pub token: Option<ResumePoint>,
}

/// A server, as it describes itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServerInfo {
    /// Its clock, Unix milliseconds.
    pub now_ms: i64,
    /// Whether it has change streams: it is of a replica set, or a router to some.
    pub has_change_streams: bool,
}

/// Why a session was not read.
#[derive(Clone, Debug, thiserror::Error)]
pub enum MongoSessionError {
    /// MongoDB did not answer as it should.
    #[error(transparent)]
    Mongo(#[from] MongoError),
    /// The session's document is not one that is understood.
    #[error("a session's document cannot be read: {0}")]
    Malformed(#[from] MalformedSession),
}

/// Why changes of sessions cannot be told.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SessionWatchError {
    /// The server has no change streams, or the user no right to one. Trying again soon is useless.
    #[error("{0}")]
    Unsupported(String),
    /// What changed since the place to go on from is not known any more.
    #[error("what changed meanwhile is not known any more")]
    HistoryLost,
    /// MongoDB is in trouble; worth trying again.
    #[error(transparent)]
    Mongo(MongoError),
}

/// What happened to sessions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionChange {
    /// The document with this `_id` was deleted.
    Deleted(String),
    /// Only its end was moved, to these unix milliseconds.
    ExpiryChanged(String, u64),
    /// Something else of it changed.
    Changed(String),
    /// The collection was dropped or renamed: all are gone.
    AllDeleted,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index(keys: &[&str]) -> Index {
        let key = |key: &&str| {
            let field = key.trim_start_matches('-');
            (field.to_owned(), field != *key)
        };
        Index::required(keys.iter().map(key).collect())
    }

    #[test]
    fn index_satisfies_its_prefix_in_either_direction() {
        let required = index(&["userId", "-at"]);
        for (keys, expected) in [
            (vec!["userId", "-at"], true),
            (vec!["userId", "at"], true),
            (vec!["-userId", "at", "x"], true),
            (vec!["userId"], false),
            (vec!["userId", "x", "-at"], false),
            (vec!["at", "userId"], false),
        ] {
            assert_eq!(index(&keys).satisfies(&required, 1), expected, "{keys:?}");
        }
        let two = index(&["userId", "-at", "n"]);
        assert!(index(&["userId", "at", "-n"]).satisfies(&two, 1));
        assert!(!index(&["userId", "at", "n"]).satisfies(&two, 1));
        let partial = Index {
            is_partial: true,
            ..required.clone()
        };
        assert!(!partial.satisfies(&required, 1));
    }
}
