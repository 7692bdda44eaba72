//! Reads and watches an application's sessions collection.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::TryStreamExt;
use mongodb::bson::raw::RawDocumentBuf;
use mongodb::bson::{Bson, Document, doc};
use mongodb::change_stream::ChangeStream;
use mongodb::change_stream::event::{ChangeStreamEvent, OperationType, UpdateDescription};

use super::session::{MalformedSession, SessionFormat, SessionSummary, StoredSession};
use super::{
    Mongo, MongoError, MongoSessionError, Reply, ResumePoint, SessionChange, SessionWatchError,
    primary, with_timeout,
};

/// Name of a session read in health reports.
const READ_SESSION_OPERATION: &str = "read a session";

/// Time that the server waits for a change before it returns an empty batch.
const MAX_AWAIT_TIME: Duration = Duration::from_secs(1);

/// Error code of a standalone server, which has no change streams.
const NO_REPLICA_SET_CODE: i32 = 40573;

/// Error codes for a resume point that is expired or invalid, or whose next change exceeds
/// MongoDB's size limit.
const HISTORY_LOST_CODES: [i32; 5] = [260, 280, 286, 10334, 50811];

/// Handle to an application's sessions collection. Cheap to clone.
#[derive(Clone)]
pub struct MongoSessions {
    mongo: Mongo,
    collection: String,
    format: SessionFormat,
}

impl MongoSessions {
    /// Creates a handle for the sessions in `collection`.
    pub fn new(mongo: Mongo, collection: impl Into<String>, format: SessionFormat) -> Self {
        Self {
            mongo,
            collection: collection.into(),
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
    ) -> Reply<'a, Option<StoredSession>, MongoSessionError> {
        Box::pin(async move {
            let found = self
                .mongo
                .run(READ_SESSION_OPERATION, |database| async move {
                    let sessions = database.collection::<RawDocumentBuf>(&self.collection);
                    let find = sessions.find_one(doc! { "_id": id });
                    find.selection_criteria(primary()).await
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
        if !self.format.is_slow() {
            return self.format.parse(&document);
        }
        let format = self.format.clone();
        let parsed = tokio::task::spawn_blocking(move || format.parse(&document)).await;
        // The task does not panic, and is cancelled only at shutdown.
        parsed.unwrap_or(Err(MalformedSession::Cipher))
    }

    /// Returns summaries of the documents with these `_id`s. Missing documents are omitted.
    pub fn read_summaries(&self, ids: Vec<String>) -> Reply<'_, HashMap<String, SessionSummary>> {
        Box::pin(async move {
            let parsed = self.mongo.run("check sessions", |database| async move {
                let sessions = database.collection::<RawDocumentBuf>(&self.collection);
                let find = sessions.find(doc! { "_id": { "$in": ids } });
                let found = find.selection_criteria(primary()).await?;
                found.try_collect::<Vec<_>>().await
            });
            let named = parsed.await?.into_iter().filter_map(|document| {
                let id = document.get_str("_id").ok()?.to_owned();
                Some((id, SessionSummary::from_document(&document)))
            });
            Ok(named.collect())
        })
    }

    /// Opens a stream of session changes after a resume point, or from now on.
    pub fn watch(&self, after: Option<ResumePoint>) -> Reply<'_, SessionStream, SessionWatchError> {
        Box::pin(async move {
            let timeout = self.mongo.timeout();
            let open = async {
                let database = self.mongo.database().await?;
                let sessions = database.collection::<Document>(&self.collection);
                // Omit full documents: most changes concern users who are not connected to this
                // node.
                let fields = doc! { "$project": { "fullDocument": 0 } };
                let watch = sessions
                    .watch()
                    .pipeline([fields])
                    .max_await_time(MAX_AWAIT_TIME)
                    .selection_criteria(primary());
                let opened = match after.clone() {
                    Some(ResumePoint(token)) => watch.resume_after(token).await,
                    None => watch.await,
                };
                Ok(opened?)
            };
            let stream = with_timeout(timeout, open).await?;
            Ok(SessionStream {
                token: stream.resume_token().map(ResumePoint).or(after),
                stream,
                timeout: MAX_AWAIT_TIME + timeout,
            })
        })
    }
}

impl From<MongoError> for SessionWatchError {
    fn from(error: MongoError) -> Self {
        match error.code() {
            Some(NO_REPLICA_SET_CODE) => Self::Unsupported(
                "this MongoDB is not a replica set, so it has no change streams".into(),
            ),
            Some(code) if HISTORY_LOST_CODES.contains(&code) => Self::HistoryLost,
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
    stream: ChangeStream<ChangeStreamEvent<Document>>,
    token: Option<ResumePoint>,
    timeout: Duration,
}

impl SessionStream {
    /// Returns the next change, or `None` if there was none for a second. Not cancel-safe.
    ///
    /// After an error, a new stream can resume from [`SessionStream::token`].
    pub fn next<'a>(&'a mut self) -> Reply<'a, Option<SessionChange>, SessionWatchError> {
        Box::pin(async move {
            let next = async { Ok(self.stream.next_if_any().await?) };
            let event = with_timeout(self.timeout, next).await?;
            self.token = self
                .stream
                .resume_token()
                .map(ResumePoint)
                .or(self.token.take());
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
    pub fn token(&self) -> Option<ResumePoint> {
        self.token.clone()
    }
}

/// Converts a change event, or returns `None` if it is irrelevant.
fn to_session_change(event: ChangeStreamEvent<Document>) -> Option<SessionChange> {
    use OperationType::{Delete, Drop, DropDatabase, Insert, Invalidate, Rename, Replace, Update};
    let key = event.document_key.as_ref().and_then(|key| key.get("_id"));
    let id = key.and_then(Bson::as_str).map(str::to_owned);
    match event.operation_type {
        Delete => id.map(SessionChange::Deleted),
        Insert | Replace => id.map(SessionChange::Changed),
        Update => {
            let update = event.update_description;
            let new_expiry = update.and_then(|update| touched_expiry(&update));
            id.map(|id| match new_expiry {
                Some(expires_ms) => SessionChange::ExpiryChanged(id, expires_ms),
                None => SessionChange::Changed(id),
            })
        }
        Drop | DropDatabase | Rename | Invalidate => Some(SessionChange::AllDeleted),
        _ => None,
    }
}

/// Returns the new expiry if an update changed only timestamps, as connect-mongo's `touch` does.
fn touched_expiry(update: &UpdateDescription) -> Option<u64> {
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

    fn update(document: Document) -> UpdateDescription {
        mongodb::bson::deserialize_from_document(document).unwrap()
    }

    #[test]
    fn touch_is_distinguished_from_change() {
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
            let update = update(doc! { "updatedFields": fields, "removedFields": [] });
            assert_eq!(touched_expiry(&update), expected, "{update:?}");
        }
        for also in [
            doc! { "updatedFields": { "expires": at }, "removedFields": ["session.userId"] },
            doc! {
                "updatedFields": { "expires": at }, "removedFields": [],
                "truncatedArrays": [{ "field": "session.roles", "newSize": 1 }],
            },
        ] {
            assert_eq!(touched_expiry(&update(also)), None);
        }
    }
}
