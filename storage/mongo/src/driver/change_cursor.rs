//! A change stream's cursor, which resumes from its own position after a transient error.
//!
//! The driver's `ChangeStream` (3.10) is avoided. `ChangeStreamAggregate::build` consumes the resume
//! token, so a resume that is itself retried goes back to the stream's original start. For a stream
//! that started at the present, that skips changes without an error.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::TryStreamExt;
use mongodb::Collection;
use mongodb::bson::{
    Document, RawDocumentBuf, Timestamp, deserialize_from_slice, doc, serialize_to_bson,
};
use mongodb::change_stream::event::ChangeStreamEvent;
use mongodb::error::{Error, ErrorKind, Result};
use mongodb::raw_batch_cursor::RawBatchCursor;
use serde::Deserialize;

use super::{ResumePoint, primary_read_preference};

/// Maximum changes in one response from the server. While a backlog is read, the resume point
/// advances after each response.
const BATCH_SIZE: u32 = 1000;

const CURSOR_NOT_FOUND_CODE: i32 = 43;

pub(super) type RawChange = ChangeStreamEvent<RawDocumentBuf>;

/// The parameters of a change stream, apart from its position.
#[derive(Clone)]
pub(super) struct ChangeQuery {
    pub(super) collection: Collection<Document>,
    /// Options of the `$changeStream` stage.
    pub(super) options: Document,
    /// The stages that follow `$changeStream`.
    pub(super) pipeline: Vec<Document>,
    /// Time that the server waits for a change before it returns an empty batch.
    pub(super) max_await_time: Duration,
}

pub(super) enum StartPosition {
    Now,
    AfterResumePoint(ResumePoint),
    AtClusterTime(Timestamp),
}

/// An open change stream.
pub(super) struct ChangeCursor {
    query: ChangeQuery,
    batches: RawBatchCursor,
    /// The unread rest of the last response.
    batch: Batch,
    /// Position after the last change that was returned.
    last_change: Option<ResumePoint>,
    /// Whether a `getMore` has succeeded. Until then errors go to the caller, which backs off.
    may_resume: bool,
}

#[derive(Deserialize)]
struct Response {
    cursor: Batch,
}

#[derive(Deserialize)]
struct Batch {
    /// The server's cursor id; 0 once the stream has ended.
    id: i64,
    #[serde(rename = "firstBatch", alias = "nextBatch")]
    changes: VecDeque<RawDocumentBuf>,
    #[serde(rename = "postBatchResumeToken")]
    end: Option<ResumePoint>,
}

impl ChangeCursor {
    pub(super) async fn open(query: ChangeQuery, start: StartPosition) -> Result<Self> {
        let mut options = query.options.clone();
        let mut last_change = None;
        match start {
            StartPosition::Now => {}
            StartPosition::AfterResumePoint(point) => {
                options.insert("startAfter", serialize_to_bson(&point)?);
                last_change = Some(point);
            }
            StartPosition::AtClusterTime(time) => {
                options.insert("startAtOperationTime", time);
            }
        }
        let mut pipeline = vec![doc! { "$changeStream": options }];
        pipeline.extend_from_slice(&query.pipeline);
        let aggregate = query
            .collection
            .aggregate(pipeline)
            .max_await_time(query.max_await_time)
            .batch_size(BATCH_SIZE)
            .selection_criteria(primary_read_preference());
        let mut batches = Box::pin(aggregate.batch()).await?;
        let batch = read_batch(&mut batches).await?;
        Ok(Self {
            query,
            batches,
            batch,
            last_change,
            may_resume: false,
        })
    }

    /// Returns the next change, or `None` if the server had none. Not cancel-safe.
    pub(super) async fn next_if_any(&mut self) -> Result<Option<RawChange>> {
        if self.batch.changes.is_empty() && self.is_alive() {
            self.fetch_or_resume().await?;
        }
        let Some(change) = self.batch.changes.front() else {
            return Ok(None);
        };
        let change: RawChange = deserialize_from_slice(change.as_bytes())?;
        self.batch.changes.pop_front();
        self.last_change = Some(ResumePoint(change.id.clone()));
        Ok(Some(change))
    }

    /// Returns the position up to which all changes have been returned.
    pub(super) fn resume_point(&self) -> Option<ResumePoint> {
        let end = self
            .batch
            .end
            .as_ref()
            .filter(|_| self.batch.changes.is_empty());
        end.or(self.last_change.as_ref()).cloned()
    }

    /// Returns the position of the next change, if it has been fetched already.
    pub(super) fn peek_resume_point(&self) -> Option<ResumePoint> {
        let token = self.batch.changes.front()?.get_document("_id").ok()?;
        deserialize_from_slice(token.as_bytes()).ok()
    }

    /// Returns whether the server may send further changes.
    pub(super) fn is_alive(&self) -> bool {
        self.batch.id != 0
    }

    async fn fetch_or_resume(&mut self) -> Result<()> {
        match read_batch(&mut self.batches).await {
            Ok(batch) => {
                self.batch = batch;
                self.may_resume = true;
            }
            Err(error) if self.may_resume && is_resumable(&error) => {
                let start = StartPosition::AfterResumePoint(self.resume_point().ok_or(error)?);
                let query = self.query.clone();
                *self = Self::open(query, start).await?;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

async fn read_batch(batches: &mut RawBatchCursor) -> Result<Batch> {
    let response = batches.try_next().await?;
    let response = response.ok_or(std::io::ErrorKind::UnexpectedEof)?;
    let response: Response = deserialize_from_slice(response.as_raw_document().as_bytes())?;
    Ok(response.cursor)
}

/// Returns whether an error is transient, by the rule of the driver's private `Error::is_resumable`.
fn is_resumable(error: &Error) -> bool {
    match &*error.kind {
        ErrorKind::Command(command) => {
            command.code == CURSOR_NOT_FOUND_CODE
                || error.contains_label("ResumableChangeStreamError")
        }
        _ => true,
    }
}
