//! Emits the changes of an open stream to rooms.
//!
//! Emits to one room are sequential and ordered, while different rooms proceed concurrently.
//! Progress is reported in stream order.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use futures_util::{StreamExt, stream::FuturesOrdered};
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};
use tidings_storage::mongo::{
    ChangeEvent, ChangeReader, ChangeStep, ChangeStreamError, ChangedDocument, Mongo,
    READ_CHANGES_OPERATION, ResumePoint, WatchSpec,
};
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use super::{StreamMetrics, reader::Input};
use crate::{
    config::Stream,
    event::{CHANGE_ID_PREFIX, EmitRequest, Event},
    handler::BoxFuture,
    hub::EmitError,
    hub::LocalNode,
};

/// Capacity of the queue between the reading task and the pump.
const STEP_QUEUE_CAPACITY: usize = 64;

const MAX_IN_FLIGHT_EMITS: usize = 64;

/// Initial backoff after a failed emit.
const INITIAL_EMIT_BACKOFF: Duration = Duration::from_millis(100);

/// Maximum backoff after a failed emit.
const MAX_EMIT_BACKOFF: Duration = Duration::from_secs(2);

/// Retry interval for a MongoDB without change streams.
const UNSUPPORTED_RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Interval at which the lack of change streams is reported again, so that the error does not
/// expire from health reports.
const UNSUPPORTED_REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Time for which a stopping node waits for in-flight emits. The next reader repeats the unfinished
/// ones.
const FINISH_TIMEOUT: Duration = Duration::from_millis(250);

/// Settings and handles needed to read one stream.
pub(crate) struct StreamContext {
    pub(super) local: Arc<LocalNode>,
    pub(super) mongo: Mongo,
    pub(super) stream: Stream,
    pub(super) metrics: Arc<StreamMetrics>,
    watch: WatchSpec,
}

/// Handle to the task that reads and emits. Dropping it aborts the task.
pub(super) struct Pump {
    _task: JoinSet<()>,
    finish: CancellationToken,
}

/// Reason why a pump stopped.
#[derive(Clone, Copy)]
enum PumpExit {
    Broken,
    HistoryLost,
    Finished,
}

/// In-flight emits, which complete in stream order with their resume token and change count.
type InFlight = FuturesOrdered<BoxFuture<(ResumePoint, i64)>>;

/// Guard that marks the stream as open in the metrics.
struct ReadingGuard<'a>(&'a StreamMetrics);

impl<'a> ReadingGuard<'a> {
    fn new(metrics: &'a StreamMetrics) -> Self {
        metrics.is_reading.store(true, Relaxed);
        Self(metrics)
    }
}

impl Drop for ReadingGuard<'_> {
    fn drop(&mut self) {
        self.0.is_reading.store(false, Relaxed);
    }
}

impl StreamContext {
    pub(crate) fn new(
        local: Arc<LocalNode>,
        mongo: Mongo,
        stream: Stream,
        metrics: Arc<StreamMetrics>,
    ) -> Self {
        let filter = stream.filter.iter().map(|it| it.expand(|_| String::new()));
        let watch = WatchSpec {
            collection: stream.collection.clone(),
            operations: stream.operations.clone(),
            filter: filter.collect(),
        };
        Self {
            local,
            mongo,
            stream,
            metrics,
            watch,
        }
    }

    /// Converts a changed document into an emit request, or returns the reason for skipping it.
    fn build_request(
        &self,
        token: &ResumePoint,
        row: &ChangedDocument,
    ) -> Result<EmitRequest, &'static str> {
        let template = self.stream.room.as_ref().ok_or("the stream has no room")?;
        let is_present = |field: &str| row.text(field).is_some();
        if !template.variables().all(is_present) {
            return Err(
                "a field of the room name is missing, or is not a string, number or ObjectId",
            );
        }
        let room = template.expand(|field| row.text(field).unwrap_or_default());
        let json = row
            .json(&self.stream.fields)
            .ok_or("the document cannot be decoded")?;
        let arg =
            RawValue::from_string(json).map_err(|_| "the document cannot be converted to JSON")?;
        let hash = Sha256::digest(token.text().as_bytes());
        let hash = BASE64_URL_SAFE_NO_PAD.encode(&hash[..18]);
        Ok(EmitRequest {
            namespace: self.stream.namespace.clone(),
            rooms: vec![room],
            except: Vec::new(),
            event: Event {
                name: self.stream.event.clone(),
                args: vec![arg],
                attachments: Vec::new(),
            },
            volatile: false,
            id: Some(format!("{CHANGE_ID_PREFIX}{}:{hash}", self.stream.name)),
            local: false,
        })
    }

    fn skip(&self, reason: &str) {
        if self.metrics.record_skip() {
            let stream = &self.stream.name;
            tracing::warn!(
                stream,
                reason,
                "skipping a change that cannot be converted to an event"
            );
        }
    }

    /// Emits with exponential backoff until the emit is accepted or fails permanently.
    async fn emit_with_retry(
        &self,
        request: EmitRequest,
        lease_deadline: watch::Receiver<Instant>,
    ) {
        let mut backoff = INITIAL_EMIT_BACKOFF;
        loop {
            // Do not emit past the lease: another node may hold it, and this task will be stopped
            // soon.
            if Instant::now() < *lease_deadline.borrow() {
                match self.local.hub.emit(&self.local, request.clone()).await {
                    Ok(_) => {
                        self.metrics.emitted.fetch_add(1, Relaxed);
                        return;
                    }
                    Err(
                        error @ (EmitError::Namespace(_)
                        | EmitError::Room(_)
                        | EmitError::EventName(_)
                        | EmitError::TooLong(_)),
                    ) => return self.skip(&error.to_string()),
                    Err(EmitError::History(_) | EmitError::Draining | EmitError::Joining) => {}
                }
                self.metrics.retried.fetch_add(1, Relaxed);
            }
            tokio::time::sleep(backoff).await;
            backoff = MAX_EMIT_BACKOFF.min(backoff * 2);
        }
    }
}

impl Pump {
    /// Starts reading after `token`. `retries` counts the earlier attempts at the same token.
    pub(super) fn start(
        context: Arc<StreamContext>,
        generation: u64,
        (token, retries): (Option<ResumePoint>, u32),
        lease_deadline: watch::Receiver<Instant>,
        inputs: mpsc::Sender<Input<ResumePoint>>,
    ) -> Self {
        let finish = CancellationToken::new();
        let mut task = JoinSet::new();
        let finishing = finish.clone();
        task.spawn(async move {
            let read = async {
                match context
                    .mongo
                    .open_change_stream(&context.watch, token, retries)
                    .await
                {
                    Ok(changes) => {
                        let mut pulling = JoinSet::new();
                        let (sender, steps) = mpsc::channel(STEP_QUEUE_CAPACITY);
                        pulling.spawn(read_changes(changes, sender));
                        let _reading = ReadingGuard::new(&context.metrics);
                        pump(
                            &context,
                            steps,
                            &finishing,
                            lease_deadline,
                            generation,
                            &inputs,
                        )
                        .await
                    }
                    Err(ChangeStreamError::Unsupported) => wait_for_streams(&context).await,
                    Err(error) => exit_for_error(&context, &error),
                }
            };
            let overdue = async {
                finishing.cancelled().await;
                tokio::time::sleep(FINISH_TIMEOUT).await;
            };
            let end = tokio::select! {
                end = read => end,
                () = overdue => PumpExit::Finished,
            };
            let _ = inputs
                .send(match end {
                    PumpExit::Broken => Input::Broken { generation },
                    PumpExit::HistoryLost => Input::HistoryLost { generation },
                    PumpExit::Finished => Input::Finished { generation },
                })
                .await;
        });
        Self {
            _task: task,
            finish,
        }
    }

    /// Stops reading. Changes that were already read are still emitted, within [`FINISH_TIMEOUT`].
    pub(super) fn finish(&self) {
        self.finish.cancel();
    }
}

/// Forwards the stream's steps to a channel. Runs in its own task, because reading is not
/// cancel-safe.
async fn read_changes(
    mut changes: ChangeReader,
    steps: mpsc::Sender<Result<ChangeStep, ChangeStreamError>>,
) {
    loop {
        let step = changes.next().await;
        let is_last = matches!(step, Err(_) | Ok(ChangeStep::Invalidated(_)));
        if steps.send(step).await.is_err() || is_last {
            return;
        }
    }
}

async fn pump(
    context: &Arc<StreamContext>,
    mut steps: mpsc::Receiver<Result<ChangeStep, ChangeStreamError>>,
    finish: &CancellationToken,
    lease_deadline: watch::Receiver<Instant>,
    generation: u64,
    inputs: &mpsc::Sender<Input<ResumePoint>>,
) -> PumpExit {
    let mut in_flight = InFlight::new();
    // Room of each entry in `in_flight`, in the same order.
    let mut rooms: VecDeque<Option<String>> = VecDeque::new();
    let mut waiting: Option<(ResumePoint, EmitRequest)> = None;
    let mut passed: Option<ResumePoint> = None;
    let mut end: Option<PumpExit> = None;
    loop {
        if let Some((token, request)) = waiting.take_if(|(_, request)| {
            let is_busy = |room: &Option<String>| room.as_ref() == request.rooms.first();
            in_flight.len() < MAX_IN_FLIGHT_EMITS && !rooms.iter().any(is_busy)
        }) {
            rooms.push_back(request.rooms.first().cloned());
            let (context, lease_deadline) = (context.clone(), lease_deadline.clone());
            in_flight.push_back(Box::pin(async move {
                context.emit_with_retry(request, lease_deadline).await;
                (token, 1)
            }));
        }
        let has_capacity =
            end.is_none() && waiting.is_none() && in_flight.len() < MAX_IN_FLIGHT_EMITS;
        if let Some(end) = end
            && in_flight.is_empty()
            && waiting.is_none()
        {
            return end;
        }
        // All branches are cancel-safe.
        tokio::select! {
            step = steps.recv(), if has_capacity => match step {
                Some(Ok(ChangeStep::Change(change))) => match request_for_change(context, change) {
                    Ok(next) => waiting = Some(next),
                    Err(token) => push_completed((token, 1), &mut in_flight, &mut rooms),
                },
                Some(Ok(ChangeStep::Advanced(token))) if passed.as_ref() != Some(&token) => {
                    passed = Some(token.clone());
                    push_completed((token, 0), &mut in_flight, &mut rooms);
                }
                Some(Ok(ChangeStep::Advanced(_) | ChangeStep::Idle)) => {}
                Some(Ok(ChangeStep::Invalidated(token))) => {
                    push_completed((token, 0), &mut in_flight, &mut rooms);
                    end = Some(PumpExit::Broken);
                }
                Some(Err(error)) => end = Some(exit_for_error(context, &error)),
                None => end = Some(PumpExit::Broken),
            },
            Some((token, count)) = in_flight.next(), if !in_flight.is_empty() => {
                rooms.pop_front();
                let accepted = Input::Accepted { generation, token, count };
                let _ = inputs.send(accepted).await;
            }
            () = finish.cancelled(), if end.is_none() => end = Some(PumpExit::Finished),
        }
    }
}

/// Logs once that change streams are unsupported, and waits until it is time to retry.
async fn wait_for_streams(context: &StreamContext) -> PumpExit {
    let reason = ChangeStreamError::Unsupported.to_string();
    if context.metrics.unsupported() {
        let stream = &context.stream.name;
        tracing::warn!(stream, reason, "cannot open the change stream");
    }
    let started_at = Instant::now();
    while started_at.elapsed() < UNSUPPORTED_RETRY_INTERVAL {
        context
            .mongo
            .record_failure(READ_CHANGES_OPERATION, &reason);
        tokio::time::sleep(UNSUPPORTED_REPORT_INTERVAL).await;
    }
    PumpExit::Broken
}

/// Queues a token that needs no emit, so that it is reported in stream order.
fn push_completed(
    done: (ResumePoint, i64),
    in_flight: &mut InFlight,
    rooms: &mut VecDeque<Option<String>>,
) {
    rooms.push_back(None);
    in_flight.push_back(Box::pin(std::future::ready(done)));
}

/// Converts a change into an emit request. If it must be skipped, returns its token as the error.
fn request_for_change(
    context: &StreamContext,
    change: ChangeEvent,
) -> Result<(ResumePoint, EmitRequest), ResumePoint> {
    let ChangeEvent { token, document } = change;
    let request = match &document {
        Some(row) => context.build_request(&token, row),
        None => Err("the document was deleted before it was read"),
    };
    match request {
        Ok(request) => Ok((token, request)),
        Err(reason) => {
            context.skip(reason);
            Err(token)
        }
    }
}

fn exit_for_error(context: &StreamContext, error: &ChangeStreamError) -> PumpExit {
    match error {
        ChangeStreamError::HistoryLost => PumpExit::HistoryLost,
        ChangeStreamError::Unsupported | ChangeStreamError::Mongo(_) => {
            let stream = &context.stream.name;
            tracing::warn!(stream, %error, "the stream broke off; reopening it");
            PumpExit::Broken
        }
    }
}
