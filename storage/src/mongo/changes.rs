//! Reads a collection's change stream in order, from a resume point.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use mongodb::bson::{Bson, Document, RawBsonRef, RawDocumentBuf, Timestamp, doc};
use mongodb::change_stream::ChangeStream;
use mongodb::change_stream::event::{ChangeStreamEvent, OperationType};
use mongodb::options::FullDocumentType;

use super::{
    ChangeEvent, ChangeStep, ChangeStreamError, Mongo, MongoError, READ_CHANGES_OPERATION, Reply,
    ResumePoint, WatchSpec, filter, primary, to_json, with_timeout,
};

/// Time that the server waits for a change before it returns an empty batch.
const MAX_AWAIT_TIME: Duration = Duration::from_millis(500);

/// Permanent errors: the changes after the token are gone, the token is from another deployment, or
/// the next change exceeds MongoDB's size limit.
const HISTORY_LOST_CODES: [i32; 5] = [136, 260, 280, 286, 10334];

/// Error code of a standalone server, which has no change streams.
const NO_REPLICA_SET_CODE: i32 = 40573;

/// Error code for a resume token whose own change is not in the stream.
const TOKEN_NOT_FOUND_CODE: i32 = 280;

/// Changes in one response. While a backlog is read, the position advances after each.
const BATCH_SIZE: u32 = 1000;

/// Caps the exponential backoff of the timeout. With the default timeout, a retry waits for about
/// three minutes at most.
const MAX_BACKOFF_DOUBLINGS: u32 = 6;

type Cursor = ChangeStream<ChangeStreamEvent<RawDocumentBuf>>;

/// An open change stream.
pub struct ChangeReader {
    cursor: Cursor,
    source: StreamSource,
    /// Cluster time of the initial resume token, until the stream has returned a change.
    resumed_at: Option<Timestamp>,
}

/// The parameters for opening and reopening a change stream.
struct StreamSource {
    mongo: Mongo,
    watch: WatchSpec,
    /// Earlier attempts at the same resume token; 0 once the stream has advanced.
    retries: u32,
}

enum StartPosition {
    Now,
    After(ResumePoint),
    At(Timestamp),
}

/// The document of a change event.
#[derive(Debug)]
pub struct ChangedDocument(RawDocumentBuf);

impl WatchSpec {
    /// Builds the aggregation pipeline. It excludes the filter, because MongoDB cannot resume after
    /// a change whose document no longer matches (SERVER-67677).
    fn pipeline(&self) -> [Document; 2] {
        // Always let the end of the stream through.
        let operations = [&self.operations[..], &["invalidate".to_owned()]].concat();
        let operation_filter = doc! { "$match": { "operationType": { "$in": operations } } };
        // The full document already includes the update. With both, a large change would exceed the
        // size limit.
        let fields = doc! { "$project": { "updateDescription": 0 } };
        [operation_filter, fields]
    }

    /// Returns whether `document` matches the filter. A deleted document matches only an empty
    /// filter.
    fn matches_filter(&self, document: Option<&RawDocumentBuf>) -> bool {
        self.filter.iter().all(|(path, value)| {
            let has = |expected: &Bson| {
                document.is_some_and(|it| {
                    filter::matches(RawBsonRef::Document(it), Some(path), expected)
                })
            };
            value.alternatives().iter().any(has)
        })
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
        retries: u32,
    ) -> Reply<'a, ChangeReader, ChangeStreamError> {
        Box::pin(async move {
            let source = StreamSource {
                mongo: self.clone(),
                watch: watch.clone(),
                retries,
            };
            let mut resumed_at = after.as_ref().and_then(ResumePoint::cluster_time);
            let mut opened = source
                .open(after.map_or(StartPosition::Now, StartPosition::After))
                .await;
            if let Some(time) = resumed_at.take_if(|_| is_token_not_found(&opened)) {
                opened = source.open(StartPosition::At(time)).await;
            }
            self.record_outcome(READ_CHANGES_OPERATION, opened.as_ref().map(|_| ()));
            Ok(ChangeReader {
                cursor: opened.map_err(to_stream_error)?,
                source,
                resumed_at,
            })
        })
    }
}

/// Returns whether the resume token was not found, as after a change of `operations`. The stream
/// then resumes at the token's time, and repeats at most the changes of one transaction, with the
/// same ids.
fn is_token_not_found<T>(outcome: &Result<T, MongoError>) -> bool {
    outcome
        .as_ref()
        .is_err_and(|error| error.code() == Some(TOKEN_NOT_FOUND_CODE))
}

impl StreamSource {
    async fn open(&self, start: StartPosition) -> Result<Cursor, MongoError> {
        self.wait_while_running(async {
            let database = self.mongo.database().await?;
            let collection = database.collection::<RawDocumentBuf>(&self.watch.collection);
            let watching = collection
                .watch()
                .pipeline(self.watch.pipeline())
                .full_document(FullDocumentType::UpdateLookup)
                .max_await_time(MAX_AWAIT_TIME)
                .batch_size(BATCH_SIZE)
                .selection_criteria(primary());
            let watching = match start {
                StartPosition::Now => watching,
                StartPosition::After(ResumePoint(token)) => watching.start_after(token),
                StartPosition::At(time) => watching.start_at_operation_time(time),
            };
            Ok(watching.await?)
        })
        .await
    }

    /// Waits for a request for as long as the primary is working on it. MongoDB responds only once
    /// it has found a change or the end of the oplog, however many other writes come first.
    async fn wait_while_running<T>(
        &self,
        request: impl Future<Output = Result<T, MongoError>>,
    ) -> Result<T, MongoError> {
        let timeout = self.mongo.timeout();
        let abandoned = async {
            let mut misses = 0;
            loop {
                tokio::time::sleep(MAX_AWAIT_TIME + timeout / 2).await;
                let error = match with_timeout(timeout, self.is_running()).await {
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
                if misses >= 2 << self.retries.min(MAX_BACKOFF_DOUBLINGS) {
                    return error;
                }
            }
        };
        match select(pin!(request), pin!(abandoned)).await {
            Either::Left((outcome, _)) => outcome,
            Either::Right((error, _)) => Err(error),
        }
    }

    /// Returns whether a read of the collection has run for longer than an idle stream waits. Every
    /// user may list its own operations. The driver cannot tag them: it puts `comment` into the
    /// stage.
    async fn is_running(&self) -> Result<bool, MongoError> {
        let admin = self.mongo.database().await?.client().database("admin");
        let name = &self.watch.collection;
        let own = doc! { "$match": {
            "$or": [{ "command.aggregate": name }, { "command.collection": name }],
            // The field is missing while the operation waits to begin.
            "microsecs_running": { "$not": { "$lte": MAX_AWAIT_TIME.as_micros() as i64 * 3 / 2 } },
        } };
        let listing = admin.aggregate([doc! { "$currentOp": {} }, own]);
        Ok(listing
            .selection_criteria(primary())
            .await?
            .advance()
            .await?)
    }
}

impl ChangeReader {
    /// Reads the next step. Not cancel-safe: if the future is dropped, the stream must be dropped
    /// too.
    pub fn next<'a>(&'a mut self) -> Reply<'a, ChangeStep, ChangeStreamError> {
        Box::pin(async move {
            let next = self.next_event().await;
            self.source
                .mongo
                .record_outcome(READ_CHANGES_OPERATION, next.as_ref().map(|_| ()));
            let Some(event) = next.map_err(to_stream_error)? else {
                let token = self.cursor.resume_token();
                return Ok(token.map_or(ChangeStep::Idle, |token| {
                    ChangeStep::Advanced(ResumePoint(token))
                }));
            };
            let token = ResumePoint(event.id);
            Ok(match event.operation_type {
                OperationType::Invalidate => ChangeStep::Invalidated(token),
                _ if !self
                    .source
                    .watch
                    .matches_filter(event.full_document.as_ref()) =>
                {
                    ChangeStep::Advanced(token)
                }
                _ => ChangeStep::Change(ChangeEvent {
                    token,
                    document: event.full_document.map(ChangedDocument),
                }),
            })
        })
    }

    async fn next_event(
        &mut self,
    ) -> Result<Option<ChangeStreamEvent<RawDocumentBuf>>, MongoError> {
        let next = async { Ok(self.cursor.next_if_any().await?) };
        let next = self.source.wait_while_running(next).await;
        if let Some(time) = self.resumed_at.take_if(|_| is_token_not_found(&next)) {
            self.cursor = self.source.open(StartPosition::At(time)).await?;
            return Ok(None);
        }
        if let Ok(event) = &next {
            self.source.retries = 0;
            self.resumed_at.take_if(|_| event.is_some());
        }
        next
    }
}

impl ResumePoint {
    /// Returns the token as a string that is the same wherever and whenever the change is read.
    pub fn text(&self) -> String {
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
        let text = self.text();
        let digits = text.strip_prefix("82")?;
        let hex_u32 = |at: usize| u32::from_str_radix(digits.get(at..at + 8)?, 16).ok();
        Some(Timestamp {
            time: hex_u32(0)?,
            increment: hex_u32(8)?,
        })
    }
}

impl ChangedDocument {
    /// Returns the document as JSON, limited to `fields` unless that is empty.
    pub fn json(&self, fields: &[String]) -> Option<String> {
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
    pub fn text(&self, path: &str) -> Option<String> {
        let mut document = &*self.0;
        let mut steps = path.split('.').peekable();
        while let Some(step) = steps.next() {
            let value = document.get(step).ok()??;
            match steps.peek() {
                None => return to_json::text(value).filter(|text| !text.is_empty()),
                Some(_) => document = value.as_document()?,
            }
        }
        None
    }
}

fn to_stream_error(error: MongoError) -> ChangeStreamError {
    match error.code() {
        Some(code) if HISTORY_LOST_CODES.contains(&code) => ChangeStreamError::HistoryLost,
        Some(NO_REPLICA_SET_CODE) => ChangeStreamError::Unsupported,
        _ => ChangeStreamError::Mongo(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(document: Document) -> ChangedDocument {
        ChangedDocument(RawDocumentBuf::try_from(&document).unwrap())
    }

    #[test]
    fn projects_fields_and_resolves_paths() {
        let trade = row(doc! { "userId": "alice", "at": { "desk": 7 }, "price": 190.5, "x": "" });
        assert_eq!(
            trade.json(&["price".into(), "userId".into()]).unwrap(),
            r#"{"userId":"alice","price":190.5}"#
        );
        assert_eq!(trade.text("userId").as_deref(), Some("alice"));
        assert_eq!(trade.text("at.desk").as_deref(), Some("7"));
        for none in ["x", "y", "at", "userId.z", "price"] {
            assert_eq!(trade.text(none), None, "{none}");
        }
    }
}
