//! Reads a collection's change stream in order, from a resume point.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use mongodb::bson::{Bson, Document, RawBsonRef, RawDocumentBuf, Timestamp, doc};
use mongodb::change_stream::event::OperationType;

use super::change_cursor::{ChangeCursor, ChangeQuery, RawChange, StartPosition};
use super::{
    ChangeEvent, ChangeReadOutcome, ChangeStreamError, FieldValue, Mongo, MongoError, MongoFuture,
    READ_CHANGES_OPERATION_NAME, ResumePoint, WatchSpec, filter, primary_read_preference, to_json,
    with_timeout,
};

/// Time that the server waits for a change before it returns an empty batch.
const MAX_AWAIT_TIME: Duration = Duration::from_millis(500);

/// Error codes after which a change stream cannot resume: the changes after its token are gone, the
/// token is invalid, or the next change exceeds MongoDB's size limit. A token from another
/// deployment can pass without an error.
const HISTORY_LOST_ERROR_CODES: [i32; 5] = [136, 260, 280, 286, 10334];

/// Error code of a standalone server, which has no change streams.
const NO_REPLICA_SET_ERROR_CODE: i32 = 40573;

/// Error code for a resume token whose own change is not in the stream.
const RESUME_TOKEN_NOT_FOUND_CODE: i32 = 280;

/// Maximum number of times that a change stream's timeout is doubled on retries. With the default
/// timeout, a retry waits for about three minutes at most.
const MAX_TIMEOUT_DOUBLINGS: u32 = 6;

/// Maximum size of a change's document and resume token together. MongoDB fails the stream at an
/// event above 16 MiB + 16 KiB (`BSONObjMaxInternalSize`), which leaves 2 KiB for other fields.
const MAX_CHANGE_BYTES: i32 = (16 << 20) + (14 << 10);

/// An open change stream.
pub struct ChangeReader {
    cursor: ChangeCursor,
    stream_opener: StreamOpener,
    /// Cluster time of the initial resume token, until the stream has returned a change.
    resume_cluster_time: Option<Timestamp>,
}

/// The parameters for opening and reopening a change stream.
struct StreamOpener {
    mongo: Mongo,
    watch_spec: WatchSpec,
    /// Number of earlier attempts to read from the same resume token; 0 once the stream has
    /// advanced.
    retry_count: u32,
}

/// The document of a change event.
#[derive(Debug)]
pub struct ChangedDocument(RawDocumentBuf);

impl WatchSpec {
    /// Builds the aggregation pipeline. It excludes the filter, because MongoDB cannot resume after
    /// a change whose document no longer matches (SERVER-67677).
    fn pipeline(&self) -> [Document; 3] {
        // Always let the end of the stream through.
        let operations = [&self.operation_types[..], &["invalidate".to_owned()]].concat();
        let operation_filter = doc! { "$match": { "operationType": { "$in": operations } } };
        // The full document already includes the update and the key. With those, a large change
        // would exceed the size limit.
        let fields = doc! { "$project": { "updateDescription": 0, "documentKey": 0 } };
        // An empty document stands for one that is too large. A real one has at least its `_id`.
        let bytes = doc! { "$add": [{ "$bsonSize": "$fullDocument" }, { "$bsonSize": "$_id" }] };
        let size_limit = doc! { "$set": { "fullDocument": {
            "$cond": [{ "$gt": [bytes, MAX_CHANGE_BYTES] }, { "$literal": {} }, "$fullDocument"],
        } } };
        [operation_filter, fields, size_limit]
    }

    /// Returns whether `document` matches the filter. A deleted document matches only an empty
    /// filter.
    fn matches_filter(&self, document: Option<&ChangedDocument>) -> bool {
        document.map_or(self.filter.is_empty(), |it| it.matches(&self.filter))
    }
}

impl Mongo {
    /// Opens a change stream after a resume point, or from now on.
    ///
    /// The timeout doubles with each retry at the same point, so that a slow response cannot block
    /// the stream forever.
    pub fn open_change_stream<'a>(
        &'a self,
        watch: &'a WatchSpec,
        after: Option<ResumePoint>,
        retry_count: u32,
    ) -> MongoFuture<'a, ChangeReader, ChangeStreamError> {
        Box::pin(async move {
            let stream_opener = StreamOpener {
                mongo: self.clone(),
                watch_spec: watch.clone(),
                retry_count,
            };
            let mut resume_cluster_time = after.as_ref().and_then(ResumePoint::cluster_time);
            let mut opened = stream_opener
                .open(after.map_or(StartPosition::Now, StartPosition::AfterResumePoint))
                .await;
            if let Some(time) = resume_cluster_time.take_if(|_| is_resume_token_missing(&opened)) {
                opened = stream_opener.open(StartPosition::AtClusterTime(time)).await;
            }
            self.record_outcome(READ_CHANGES_OPERATION_NAME, opened.as_ref().map(|_| ()));
            Ok(ChangeReader {
                cursor: opened.map_err(to_stream_error)?,
                stream_opener,
                resume_cluster_time,
            })
        })
    }
}

/// Returns whether a request failed because its resume token is not in the stream, as happens after
/// the watched operation types were changed. The stream then resumes at the token's time, and
/// repeats at most the changes of one transaction, with the same ids.
fn is_resume_token_missing<T>(outcome: &Result<T, MongoError>) -> bool {
    outcome
        .as_ref()
        .is_err_and(|error| error.code() == Some(RESUME_TOKEN_NOT_FOUND_CODE))
}

impl StreamOpener {
    async fn open(&self, start: StartPosition) -> Result<ChangeCursor, MongoError> {
        self.await_while_server_is_working(async {
            let database = self.mongo.database().await?;
            let query = ChangeQuery {
                collection: database.collection(&self.watch_spec.collection),
                options: doc! { "fullDocument": "updateLookup" },
                pipeline: self.watch_spec.pipeline().into(),
                max_await_time: MAX_AWAIT_TIME,
            };
            Ok(ChangeCursor::open(query, start).await?)
        })
        .await
    }

    /// Waits for a request for as long as the primary is working on it. MongoDB responds only once
    /// it has found a change or the end of the oplog, however many other writes come first.
    async fn await_while_server_is_working<T>(
        &self,
        request: impl Future<Output = Result<T, MongoError>>,
    ) -> Result<T, MongoError> {
        let timeout = self.mongo.timeout();
        let abandoned = async {
            let mut misses = 0;
            loop {
                tokio::time::sleep(MAX_AWAIT_TIME + timeout / 2).await;
                let error = match with_timeout(timeout, self.is_read_running_on_server()).await {
                    // With these errors the server is reachable, but does not list operations.
                    Ok(true) | Err(MongoError::AccessDenied(_) | MongoError::Failed(_)) => {
                        misses = 0;
                        continue;
                    }
                    Ok(false) => MongoError::Timeout(timeout),
                    Err(error) => error,
                };
                // After one miss, the response may still be in transit.
                misses += 1;
                if misses >= 2 << self.retry_count.min(MAX_TIMEOUT_DOUBLINGS) {
                    return error;
                }
            }
        };
        match select(pin!(request), pin!(abandoned)).await {
            Either::Left((outcome, _)) => outcome,
            Either::Right((error, _)) => Err(error),
        }
    }

    /// Returns whether the server lists a read of the watched collection that has run for longer
    /// than an idle stream waits.
    ///
    /// Every user may list its own operations.
    async fn is_read_running_on_server(&self) -> Result<bool, MongoError> {
        let admin = self.mongo.database().await?.client().database("admin");
        let name = &self.watch_spec.collection;
        let own = doc! { "$match": {
            "$or": [{ "command.aggregate": name }, { "command.collection": name }],
            // The field is missing while the operation waits to begin.
            "microsecs_running": { "$not": { "$lte": MAX_AWAIT_TIME.as_micros() as i64 * 3 / 2 } },
        } };
        let listing = admin.aggregate([doc! { "$currentOp": {} }, own]);
        Ok(listing
            .selection_criteria(primary_read_preference())
            .await?
            .advance()
            .await?)
    }
}

impl ChangeReader {
    /// Returns the earliest known position of a stream that has just been opened.
    pub fn start_position(&self) -> Option<ResumePoint> {
        self.cursor
            .resume_point()
            .or_else(|| self.cursor.peek_resume_point())
    }

    /// Reads the next change, or the stream's progress if there is none. Not cancel-safe: if the
    /// future is dropped, the stream must be dropped too.
    pub fn next<'a>(&'a mut self) -> MongoFuture<'a, ChangeReadOutcome, ChangeStreamError> {
        Box::pin(async move {
            let next = self.next_event().await;
            self.stream_opener
                .mongo
                .record_outcome(READ_CHANGES_OPERATION_NAME, next.as_ref().map(|_| ()));
            let Some(event) = next.map_err(to_stream_error)? else {
                let point = self.cursor.resume_point();
                return Ok(point.map_or(
                    ChangeReadOutcome::Idle,
                    ChangeReadOutcome::ResumePointAdvanced,
                ));
            };
            let resume_point = ResumePoint(event.id);
            let operation_type = match event.operation_type {
                OperationType::Insert => "insert",
                OperationType::Update => "update",
                OperationType::Replace => "replace",
                OperationType::Invalidate => {
                    return Ok(ChangeReadOutcome::Invalidated(resume_point));
                }
                // The pipeline admits no other operation.
                _ => return Ok(ChangeReadOutcome::ResumePointAdvanced(resume_point)),
            };
            let mut document = event.full_document.map(ChangedDocument);
            let is_too_large = document.take_if(|it| it.0.is_empty()).is_some();
            let watch_spec = &self.stream_opener.watch_spec;
            if !is_too_large && !watch_spec.matches_filter(document.as_ref()) {
                return Ok(ChangeReadOutcome::ResumePointAdvanced(resume_point));
            }
            Ok(ChangeReadOutcome::Change(ChangeEvent {
                resume_point,
                operation_type,
                document,
            }))
        })
    }

    async fn next_event(&mut self) -> Result<Option<RawChange>, MongoError> {
        let next = async { Ok(self.cursor.next_if_any().await?) };
        let next = self.stream_opener.await_while_server_is_working(next).await;
        if let Some(time) = self
            .resume_cluster_time
            .take_if(|_| is_resume_token_missing(&next))
        {
            self.cursor = self
                .stream_opener
                .open(StartPosition::AtClusterTime(time))
                .await?;
            return Ok(None);
        }
        if let Ok(event) = &next {
            self.stream_opener.retry_count = 0;
            self.resume_cluster_time.take_if(|_| event.is_some());
        }
        next
    }
}

impl ResumePoint {
    /// Returns the token as a string that is the same wherever and whenever the change is read.
    pub fn token_string(&self) -> String {
        let token = mongodb::bson::serialize_to_document(&self.0).unwrap_or_default();
        match token.get_str("_data") {
            Ok(data) => data.to_owned(),
            Err(_) => token.to_string(),
        }
    }

    /// Returns the time of the resume point by MongoDB's clock, in Unix seconds.
    pub fn unix_seconds(&self) -> Option<u32> {
        self.cluster_time().map(|it| it.time)
    }

    /// Decodes the token's timestamp. A token begins with the type byte of a timestamp and its
    /// value, in hexadecimal: see `resume_token.cpp` of the server, and mongosh's
    /// `decodeResumeToken`.
    fn cluster_time(&self) -> Option<Timestamp> {
        let text = self.token_string();
        let digits = text.strip_prefix("82")?;
        let hex_u32 = |at: usize| u32::from_str_radix(digits.get(at..at + 8)?, 16).ok();
        Some(Timestamp {
            time: hex_u32(0)?,
            increment: hex_u32(8)?,
        })
    }
}

impl ChangedDocument {
    /// Returns whether each field in `conditions` has its value.
    pub fn matches(&self, conditions: &[(String, FieldValue)]) -> bool {
        conditions.iter().all(|(path, value)| {
            let has = |expected: &Bson| {
                filter::matches_at_path(RawBsonRef::Document(&self.0), Some(path), expected)
            };
            value.matching_bson_values().iter().any(has)
        })
    }

    /// Returns the document's size as BSON.
    pub fn size_bytes(&self) -> usize {
        self.0.as_bytes().len()
    }

    /// Returns the document as JSON, limited to `fields` unless that is empty.
    pub fn to_json(&self, fields: &[String]) -> Option<String> {
        let mut text = String::new();
        if fields.is_empty() {
            to_json::write_document(&self.0, &mut text).ok()?;
            return Some(text);
        }
        let mut chosen = RawDocumentBuf::new();
        for field in self.0.iter() {
            let (name, value) = field.ok()?;
            let name: &str = name.as_ref();
            if fields.iter().any(|field| field == name) {
                chosen.append(mongodb::bson::raw::CString::try_from(name).ok()?, value);
            }
        }
        to_json::write_document(&chosen, &mut text).ok()?;
        Some(text)
    }

    /// Returns the field at the dotted `path` as a string for use in a room name.
    pub fn field_as_string(&self, path: &str) -> Option<String> {
        let mut document = &*self.0;
        let mut steps = path.split('.').peekable();
        while let Some(step) = steps.next() {
            let value = document.get(step).ok()??;
            match steps.peek() {
                None => return to_json::scalar_to_string(value).filter(|text| !text.is_empty()),
                Some(_) => document = value.as_document()?,
            }
        }
        None
    }
}

fn to_stream_error(error: MongoError) -> ChangeStreamError {
    match error.code() {
        Some(code) if HISTORY_LOST_ERROR_CODES.contains(&code) => ChangeStreamError::HistoryLost,
        Some(NO_REPLICA_SET_ERROR_CODE) => ChangeStreamError::Unsupported,
        _ => ChangeStreamError::Mongo(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn to_changed_document(document: Document) -> ChangedDocument {
        ChangedDocument(RawDocumentBuf::try_from(&document).unwrap())
    }

    #[test]
    fn projects_fields_and_resolves_paths() {
        let trade = to_changed_document(
            doc! { "userId": "alice", "at": { "desk": 7 }, "price": 190.5, "x": "" },
        );
        assert_eq!(
            trade.to_json(&["price".into(), "userId".into()]).unwrap(),
            r#"{"userId":"alice","price":190.5}"#
        );
        assert_eq!(trade.field_as_string("userId").as_deref(), Some("alice"));
        assert_eq!(trade.field_as_string("at.desk").as_deref(), Some("7"));
        for none in ["x", "y", "at", "userId.z", "price"] {
            assert_eq!(trade.field_as_string(none), None, "{none}");
        }
    }
}
