//! Request and result types of MongoDB operations: plain data, independent of the driver.

use std::time::Duration;

use serde::Deserialize;

use super::session::MalformedSession;
use super::{ChangedDocument, MongoError, ResumePoint};

/// Name of change stream reads in health reports.
pub const READ_CHANGES_OPERATION_NAME: &str = "read changes";

/// Collection that holds the leases of change stream readers.
pub const LEASES_COLLECTION: &str = "tidings_leases";

/// Configuration of a [`Mongo`](super::Mongo) handle.
#[derive(Clone)]
pub struct MongoConfig {
    /// The connection string: hosts, user, TLS, and any option of the driver.
    pub uri: String,
    /// The database; one must be named here or in `uri`.
    pub database: Option<String>,
    /// Timeout of one operation.
    pub timeout: Duration,
}

/// A query for documents.
#[derive(Clone, Debug, PartialEq)]
pub struct FindQuery {
    /// The collection to query.
    pub collection: String,
    /// Fields and the values that they must equal. A value is never interpreted as an operator.
    pub filter: Vec<(String, FieldValue)>,
    /// Fields to return; all if empty.
    pub projected_fields: Vec<String>,
    /// Sort fields, each with whether it is descending.
    pub sort: Vec<(String, bool)>,
    /// Maximum number of documents.
    pub limit: u32,
    /// Maximum total size of the documents as JSON.
    pub max_result_bytes: usize,
}

/// A value that a field must equal in a filter.
#[derive(Clone, Debug, PartialEq)]
pub enum FieldValue {
    /// A string.
    String(String),
    /// A string, which also matches the ObjectId or integer that is written the same way.
    StringOrObjectIdOrInt(String),
    /// An ObjectId in 24 hexadecimal digits. Any other string matches no document.
    ObjectId(String),
    /// An integer, which matches int and long.
    Int(i64),
    /// A boolean.
    Bool(bool),
}

/// Error of a query.
#[derive(Debug, thiserror::Error)]
pub enum FindError {
    /// The MongoDB operation failed.
    #[error(transparent)]
    Mongo(#[from] MongoError),
    /// The result exceeds this size limit in bytes.
    #[error("the documents exceed {0} bytes")]
    ResultTooLarge(usize),
}

/// Selects the changes that a change stream reports.
#[derive(Clone, Debug, PartialEq)]
pub struct WatchSpec {
    /// The collection to watch.
    pub collection: String,
    /// Operation types: `insert`, `update`, `replace`.
    pub operation_types: Vec<String>,
    /// Fields and the values that they must equal in the document after the change.
    pub filter: Vec<(String, FieldValue)>,
}

/// Result of one read from a change stream.
#[derive(Debug)]
pub enum ChangeReadOutcome {
    /// A change that matches the filter.
    Change(ChangeEvent),
    /// The stream advanced to this resume point without a matching change.
    ResumePointAdvanced(ResumePoint),
    /// No change and no new resume point.
    Idle,
    /// The collection was dropped or renamed. The stream ends, and may be reopened from this point.
    Invalidated(ResumePoint),
}

/// A change to one document.
#[derive(Debug)]
pub struct ChangeEvent {
    /// Resume point after this change.
    pub resume_point: ResumePoint,
    /// The operation, by its name in [`WatchSpec::operation_types`].
    pub operation_type: &'static str,
    /// The document after the change, or `None` if it was deleted meanwhile or is too large.
    pub document: Option<ChangedDocument>,
}

/// Error that ends a change stream.
#[derive(Debug, thiserror::Error)]
pub enum ChangeStreamError {
    /// The changes after the resume point are no longer available, or the next one cannot be
    /// delivered.
    #[error("MongoDB can no longer deliver the changes after the resume point")]
    HistoryLost,
    /// The deployment has no change streams. Retrying soon is pointless.
    #[error("this MongoDB is not a replica set, so it has no change streams")]
    Unsupported,
    /// The MongoDB operation failed.
    #[error(transparent)]
    Mongo(#[from] MongoError),
}

/// A MongoDB index that exists on a collection, or that a query requires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Index {
    /// The indexed fields in order, each with whether it is descending.
    pub keys: Vec<(String, bool)>,
    /// The index's name; empty for a required index.
    pub name: String,
    /// Whether this is a TTL index.
    pub is_ttl_index: bool,
    /// Whether the index omits some documents.
    pub is_partial: bool,
}

impl Index {
    /// Describes a required index on `keys`.
    pub fn required_on_keys(keys: Vec<(String, bool)>) -> Self {
        Self {
            keys,
            name: String::new(),
            is_ttl_index: false,
            is_partial: false,
        }
    }

    /// Returns whether this index can serve the queries that `required` is for. The first
    /// `equality_fields` fields are compared for equality. The others sort, and may all be reversed
    /// together.
    pub fn satisfies_required_index(&self, required: &Index, equality_fields: usize) -> bool {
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

/// The MongoDB document of a change stream's lease: which node reads the stream, and how far it has
/// got.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct LeaseDocument {
    /// Fencing token, incremented each time the lease is claimed.
    #[serde(rename = "fence")]
    pub fencing_token: i64,
    /// Number of writes to the lease, by which other nodes see that its holder is alive.
    #[serde(rename = "beat")]
    pub renewal_count: i64,
    /// Name of the lease's holder.
    pub holder: String,
    /// Whether the holder has released the lease.
    #[serde(rename = "free")]
    pub is_released: bool,
    /// Number of changes processed.
    #[serde(rename = "done")]
    pub processed_change_count: i64,
    /// Number of times that changes were missed because the stream could not be resumed.
    #[serde(rename = "lost")]
    pub history_loss_count: i64,
    /// The point from which to resume.
    #[serde(default)]
    #[serde(rename = "token")]
    pub resume_point: Option<ResumePoint>,
}

/// An update that the holder writes when it renews or releases its lease.
#[derive(Clone, Debug)]
pub struct LeaseUpdate {
    /// The holder's fencing token. The update applies only if it still matches.
    pub fencing_token: i64,
    /// Number of changes processed; never less than the stored value.
    pub processed_change_count: i64,
    /// Number of times since the last update that changes were missed; added to the stored count.
    pub new_history_loss_count: i64,
    /// Whether to release the lease.
    pub should_release: bool,
    /// The new resume point, if it has advanced.
    pub resume_point: Option<ResumePoint>,
}

/// Information from a server's `hello` response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServerInfo {
    /// The server's clock, in Unix milliseconds.
    pub server_time_ms: i64,
    /// Whether the server supports change streams: it is a replica set member or a `mongos` router.
    pub has_change_streams: bool,
    /// Whether the server is a `mongos` router.
    pub is_sharded: bool,
}

/// Error reading a session from MongoDB.
#[derive(Clone, Debug, thiserror::Error)]
pub enum MongoSessionError {
    /// The MongoDB operation failed.
    #[error(transparent)]
    Mongo(#[from] MongoError),
    /// The session's document cannot be parsed.
    #[error("cannot parse a session's document: {0}")]
    Malformed(#[from] MalformedSession),
}

/// Error watching the sessions collection.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SessionWatchError {
    /// The server has no timely change streams, or the user may not open one. Retrying soon is
    /// pointless.
    #[error("{0}")]
    Unsupported(String),
    /// The changes since the resume point are no longer available.
    #[error("the changes since the resume point are no longer available")]
    HistoryLost,
    /// A transient MongoDB error; worth retrying.
    #[error(transparent)]
    Mongo(MongoError),
}

/// A change in the sessions collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionChange {
    /// The document with this `_id` was deleted.
    Deleted(String),
    /// Only the session's expiry changed, to this time in Unix milliseconds.
    ExpiryChanged(String, u64),
    /// The document with this `_id` was inserted or changed in another way.
    InsertedOrModified(String),
    /// The collection was dropped or renamed, which ends all sessions.
    AllDeleted,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index_on_fields(keys: &[&str]) -> Index {
        let key = |key: &&str| {
            let field = key.trim_start_matches('-');
            (field.to_owned(), field != *key)
        };
        Index::required_on_keys(keys.iter().map(key).collect())
    }

    #[test]
    fn index_satisfies_its_prefix_in_either_direction() {
        let required = index_on_fields(&["userId", "-at"]);
        for (keys, expected) in [
            (vec!["userId", "-at"], true),
            (vec!["userId", "at"], true),
            (vec!["-userId", "at", "x"], true),
            (vec!["userId"], false),
            (vec!["userId", "x", "-at"], false),
            (vec!["at", "userId"], false),
        ] {
            assert_eq!(
                index_on_fields(&keys).satisfies_required_index(&required, 1),
                expected,
                "{keys:?}"
            );
        }
        let two = index_on_fields(&["userId", "-at", "n"]);
        assert!(index_on_fields(&["userId", "at", "-n"]).satisfies_required_index(&two, 1));
        assert!(!index_on_fields(&["userId", "at", "n"]).satisfies_required_index(&two, 1));
        let partial = Index {
            is_partial: true,
            ..required.clone()
        };
        assert!(!partial.satisfies_required_index(&required, 1));
    }
}
