//! Reads and watches an application's sessions collection.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::TryStreamExt;
use mongodb::bson::raw::RawDocumentBuf;
use mongodb::bson::{Bson, Document, doc};
use mongodb::change_stream::event::{OperationType, UpdateDescription};

use super::change_cursor::{ChangeCursor, ChangeQuery, RawChange, StartPosition};
use super::privileges::is_from_mongos;
use super::session::{MalformedSession, SessionFormat, SessionSummary, StoredSession};
use super::{
    Mongo, MongoError, MongoFuture, MongoSessionError, ResumePoint, SessionChange,
    SessionWatchError, primary_read_preference, with_timeout,
};

/// Name of a session read in health reports.
const READ_SESSION_OPERATION_NAME: &str = "read a session";

/// Time that the server waits for a change before it returns an empty batch.
const MAX_AWAIT_TIME: Duration = Duration::from_secs(1);

/// Number of sessions in a sample. Most may belong to visitors who have not logged in.
const SAMPLE_SIZE: i64 = 1000;

/// Number of sessions in a sample if each needs a key derivation.
const ENCRYPTED_SAMPLE_SIZE: i64 = 20;

/// Error code of a standalone server, which has no change streams.
const NO_REPLICA_SET_ERROR_CODE: i32 = 40573;

/// Error codes for a resume point that is expired or invalid, or whose next change exceeds
/// MongoDB's size limit.
const HISTORY_LOST_ERROR_CODES: [i32; 5] = [260, 280, 286, 10334, 50811];

/// Handle to an application's sessions collection. Cheap to clone.
#[derive(Clone)]
pub struct MongoSessions {
    mongo: Mongo,
    collection_name: String,
    format: SessionFormat,
}

impl MongoSessions {
    /// Creates a handle for the sessions in `collection`.
    pub fn new(mongo: Mongo, collection: impl Into<String>, format: SessionFormat) -> Self {
        Self {
            mongo,
            collection_name: collection.into(),
            format,
        }
    }

    /// Returns the session format.
    pub fn format(&self) -> &SessionFormat {
        &self.format
    }

    /// Returns the underlying MongoDB handle.
    pub fn mongo(&self) -> &Mongo {
        &self.mongo
    }

    /// Reads the session whose document has this `_id`, in one indexed lookup.
    pub fn read_session<'a>(
        &'a self,
        id: &'a str,
    ) -> MongoFuture<'a, Option<StoredSession>, MongoSessionError> {
        Box::pin(async move {
            let found =
                self.mongo
                    .run_operation(READ_SESSION_OPERATION_NAME, |database| async move {
                        let sessions = database.collection::<RawDocumentBuf>(&self.collection_name);
                        let find = sessions.find_one(doc! { "_id": id });
                        find.selection_criteria(primary_read_preference()).await
                    });
            let Some(document) = found.await? else {
                return Ok(None);
            };
            let parsed = self.parse(document).await;
            if let Err(malformed) = &parsed {
                // Not a MongoDB failure, but its operator is the one who can fix it.
                self.mongo
                    .record_failure("sessions", &malformed.to_string());
            } else {
                self.mongo.record_success("sessions");
            }
            Ok(Some(parsed?))
        })
    }

    async fn parse(&self, document: RawDocumentBuf) -> Result<StoredSession, MalformedSession> {
        if !self.format.is_parsing_cpu_heavy() {
            return self.format.parse(&document);
        }
        let format = self.format.clone();
        let parsed = tokio::task::spawn_blocking(move || format.parse(&document)).await;
        // The task does not panic, and is cancelled only at shutdown.
        parsed.unwrap_or(Err(MalformedSession::DecryptionFailed))
    }

    /// Returns summaries of the documents with these `_id`s. Missing documents are omitted.
    pub fn read_summaries(
        &self,
        ids: Vec<String>,
    ) -> MongoFuture<'_, HashMap<String, SessionSummary>> {
        Box::pin(async move {
            let parsed = self
                .mongo
                .run_operation("check sessions", |database| async move {
                    let sessions = database.collection::<RawDocumentBuf>(&self.collection_name);
                    let find = sessions.find(doc! { "_id": { "$in": ids } });
                    let found = find.selection_criteria(primary_read_preference()).await?;
                    found.try_collect::<Vec<_>>().await
                });
            let named = parsed.await?.into_iter().filter_map(|document| {
                let id = document.get_str("_id").ok()?.to_owned();
                Some((id, SessionSummary::from_document(&document)))
            });
            Ok(named.collect())
        })
    }

    /// Returns whether the collection has no documents, or does not exist.
    pub fn is_empty(&self) -> MongoFuture<'_, bool> {
        Box::pin(async move { Ok(self.read_newest(1).await?.is_empty()) })
    }

    /// Parses the newest sessions, up to the first that has a user.
    pub fn sample(&self) -> MongoFuture<'_, Vec<Result<StoredSession, MalformedSession>>> {
        Box::pin(async move {
            let limit = match self.format.is_parsing_cpu_heavy() {
                true => ENCRYPTED_SAMPLE_SIZE,
                false => SAMPLE_SIZE,
            };
            let mut sessions = Vec::new();
            for document in self.read_newest(limit).await? {
                let session = self.parse(document).await;
                let has_user = session.as_ref().is_ok_and(|it| it.user.is_some());
                sessions.push(session);
                if has_user {
                    break;
                }
            }
            Ok(sessions)
        })
    }

    async fn read_newest(&self, limit: i64) -> Result<Vec<RawDocumentBuf>, MongoError> {
        let found = self
            .mongo
            .run_operation("sample sessions", |database| async move {
                let sessions = database.collection::<RawDocumentBuf>(&self.collection_name);
                // Session ids are random, so `_id` does not tell their age.
                let find = sessions
                    .find(doc! {})
                    .sort(doc! { "$natural": -1 })
                    .limit(limit);
                let found = find.selection_criteria(primary_read_preference()).await?;
                found.try_collect::<Vec<_>>().await
            });
        found.await
    }

    /// Opens a stream of session changes after a resume point, or from now on.
    pub fn watch(
        &self,
        after: Option<ResumePoint>,
    ) -> MongoFuture<'_, SessionStream, SessionWatchError> {
        Box::pin(async move {
            let timeout = self.mongo.timeout();
            let identify = async {
                let database = self.mongo.database().await?;
                // Servers before 4.4.2 lack `hello`.
                Ok(database.run_command(doc! { "isMaster": 1 }).await?)
            };
            let server: Document = with_timeout(timeout, identify).await?;
            if is_from_mongos(&server) {
                // A change waits for every shard, and an idle one reports only every ten seconds.
                let reason = "this MongoDB is sharded, so its change streams can be late";
                return Err(SessionWatchError::Unsupported(reason.into()));
            }
            let open = async {
                let database = self.mongo.database().await?;
                let sessions = database.collection::<Document>(&self.collection_name);
                // Omit full documents: most changes concern users who are not connected to this
                // node.
                let fields = doc! { "$project": { "fullDocument": 0 } };
                let query = ChangeQuery {
                    collection: sessions,
                    options: Document::new(),
                    pipeline: vec![fields],
                    max_await_time: MAX_AWAIT_TIME,
                };
                let start = after.map_or(StartPosition::Now, StartPosition::AfterResumePoint);
                Ok(ChangeCursor::open(query, start).await?)
            };
            let stream = with_timeout(timeout, open).await?;
            Ok(SessionStream {
                stream,
                timeout: MAX_AWAIT_TIME + timeout,
            })
        })
    }
}

impl From<MongoError> for SessionWatchError {
    fn from(error: MongoError) -> Self {
        match error.code() {
            Some(NO_REPLICA_SET_ERROR_CODE) => Self::Unsupported(
                "this MongoDB is not a replica set, so it has no change streams".into(),
            ),
            Some(code) if HISTORY_LOST_ERROR_CODES.contains(&code) => Self::HistoryLost,
            // Any other rejection, such as the special code of Atlas' small tiers. Sessions are
            // polled instead meanwhile.
            _ if matches!(error, MongoError::AccessDenied(_) | MongoError::Failed(_)) => {
                Self::Unsupported(error.to_string())
            }
            _ => Self::Mongo(error),
        }
    }
}

/// An open change stream of the sessions collection.
pub struct SessionStream {
    stream: ChangeCursor,
    timeout: Duration,
}

impl SessionStream {
    /// Returns the next change, or `None` if there was none for a second. Not cancel-safe.
    ///
    /// After an error, a new stream can resume from [`SessionStream::resume_point`].
    pub fn next<'a>(&'a mut self) -> MongoFuture<'a, Option<SessionChange>, SessionWatchError> {
        Box::pin(async move {
            let next = async { Ok(self.stream.next_if_any().await?) };
            let event = with_timeout(self.timeout, next).await?;
            let Some(event) = event else {
                // The stream ends when its collection is dropped, and cannot be resumed from there.
                return match self.stream.is_alive() {
                    true => Ok(None),
                    false => Err(SessionWatchError::HistoryLost),
                };
            };
            Ok(to_session_change(event))
        })
    }

    /// Returns the current resume point.
    pub fn resume_point(&self) -> Option<ResumePoint> {
        self.stream.resume_point()
    }
}

/// Converts a change event, or returns `None` if it is irrelevant.
fn to_session_change(event: RawChange) -> Option<SessionChange> {
    use OperationType::{Delete, Drop, DropDatabase, Insert, Invalidate, Rename, Replace, Update};
    let key = event.document_key.as_ref().and_then(|key| key.get("_id"));
    let id = key.and_then(Bson::as_str).map(str::to_owned);
    match event.operation_type {
        Delete => id.map(SessionChange::Deleted),
        Insert | Replace => id.map(SessionChange::InsertedOrModified),
        Update => {
            let update = event.update_description;
            let new_expiry = update.and_then(|update| new_expiry_if_content_unchanged(&update));
            id.map(|id| match new_expiry {
                Some(expires_ms) => SessionChange::ExpiryChanged(id, expires_ms),
                None => SessionChange::InsertedOrModified(id),
            })
        }
        Drop | DropDatabase | Rename | Invalidate => Some(SessionChange::AllDeleted),
        _ => None,
    }
}

/// Returns the new expiry if an update changed only timestamps, as connect-mongo's `touch` does.
fn new_expiry_if_content_unchanged(update: &UpdateDescription) -> Option<u64> {
    let truncated = update.truncated_arrays.as_deref().unwrap_or_default();
    if !update.removed_fields.is_empty() || !truncated.is_empty() {
        return None;
    }
    let fields = &update.updated_fields;
    let is_stamp = |name: &str| ["expires", "lastModified", "updatedAt"].contains(&name);
    if !fields.keys().all(|name| is_stamp(name)) {
        return None;
    }
    let expires = fields.get_datetime("expires").ok()?;
    Some(expires.timestamp_millis().max(0).unsigned_abs())
}

#[cfg(test)]
mod tests {
    use mongodb::bson::DateTime;

    use super::*;

    fn parse_update_description(document: Document) -> UpdateDescription {
        mongodb::bson::deserialize_from_document(document).unwrap()
    }

    #[test]
    fn expiry_only_update_is_distinguished_from_content_change() {
        let at = DateTime::from_millis(5);
        for (fields, expected) in [
            (doc! { "expires": at }, Some(5)),
            (
                doc! { "expires": at, "lastModified": at, "updatedAt": at },
                Some(5),
            ),
            (doc! { "expires": at, "session": true }, None),
            (doc! { "expires": at, "session.userId": true }, None),
            (doc! { "lastModified": at }, None),
            (doc! {}, None),
        ] {
            let update =
                parse_update_description(doc! { "updatedFields": fields, "removedFields": [] });
            assert_eq!(
                new_expiry_if_content_unchanged(&update),
                expected,
                "{update:?}"
            );
        }
        for also in [
            doc! { "updatedFields": { "expires": at }, "removedFields": ["session.userId"] },
            doc! {
                "updatedFields": { "expires": at }, "removedFields": [],
                "truncatedArrays": [{ "field": "session.roles", "newSize": 1 }],
            },
        ] {
            assert_eq!(
                new_expiry_if_content_unchanged(&parse_update_description(also)),
                None
            );
        }
    }
}
