//! Emits the changes of an open stream to rooms.
//!
//! Emits to one room are sequential and ordered, while different rooms proceed concurrently.
//! Progress is reported in stream order.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use futures_util::{StreamExt, stream::FuturesOrdered};
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};
use tidings_common::backoff::Backoff;
use tidings_config::ChangeStreamSettings;
use tidings_dataplane::{
    cursor::room::room_log_key,
    event::{DATABASE_CHANGE_ID_PREFIX, EmitRequest, Event},
    handler::BoxFuture,
    hub::{EmitError, LocalNode},
    ingress::sender::OrderedSender,
    recovery::quorum::is_quorum,
};
use tidings_history::slots::MAX_ROOM_KEY_BYTES;
use tidings_mongo::{
    ChangeEvent, ChangeReadOutcome, ChangeReader, ChangeStreamError, ChangedDocument, Mongo,
    READ_CHANGES_OPERATION_NAME, ResumePoint, WatchSpec,
};
use tokio::{
    sync::{OwnedSemaphorePermit, mpsc, watch},
    task::JoinSet,
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use super::{
    StreamMetrics,
    read_ahead::ReadAheadBudget,
    reader::LeaseInput,
    selection::{build_watch_spec, choose_event_name},
};

/// Capacity of the queue between the task that reads changes and the task that emits them.
const CHANGE_QUEUE_CAPACITY: usize = 64;

const MAX_IN_FLIGHT_EMITS: usize = 64;

/// Delays between retries of a failed emit or write.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));

/// Retry interval for a MongoDB without change streams.
const NO_CHANGE_STREAMS_RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Interval at which the lack of change streams is reported again, so that the error does not
/// expire from health reports.
const NO_CHANGE_STREAMS_REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Time for which a stopping node waits for in-flight emits. The next reader repeats the unfinished
/// ones.
const EMIT_DRAIN_TIMEOUT: Duration = Duration::from_millis(250);

/// Settings and handles needed to read one stream.
pub(crate) struct StreamContext {
    pub(super) local_node: Arc<LocalNode>,
    pub(super) mongo: Mongo,
    pub(super) settings: ChangeStreamSettings,
    pub(super) metrics: Arc<StreamMetrics>,
    /// Set when an emit fails while this node has no quorum. The lease's runner clears it.
    pub(super) is_cut_off: AtomicBool,
    watch_spec: WatchSpec,
}

/// Handle to the task that reads a change stream and emits its changes. Dropping it aborts the
/// task.
pub(super) struct ChangeForwarder {
    _task: JoinSet<()>,
    stop_reading_signal: CancellationToken,
}

/// Reason why the task that reads and emits a stream's changes stopped.
#[derive(Clone, Copy)]
enum ForwarderExitReason {
    StreamFailed,
    HistoryLost,
    Drained,
}

/// In-flight emits, which complete in stream order with their resume token and change count.
type InFlightEmits = FuturesOrdered<BoxFuture<(ResumePoint, i64)>>;

/// The outcome of one read, with its share of the [`ReadAheadBudget`].
type ReadStep = (
    Result<ChangeReadOutcome, ChangeStreamError>,
    OwnedSemaphorePermit,
);

/// Guard that marks the stream as open in the metrics.
struct StreamOpenGuard<'a>(&'a StreamMetrics);

impl<'a> StreamOpenGuard<'a> {
    fn new(metrics: &'a StreamMetrics) -> Self {
        metrics.is_stream_open.store(true, Relaxed);
        Self(metrics)
    }
}

impl Drop for StreamOpenGuard<'_> {
    fn drop(&mut self) {
        self.0.is_stream_open.store(false, Relaxed);
    }
}

impl StreamContext {
    pub(crate) fn new(
        local_node: Arc<LocalNode>,
        mongo: Mongo,
        settings: ChangeStreamSettings,
        metrics: Arc<StreamMetrics>,
    ) -> Self {
        let watch_spec = build_watch_spec(&settings);
        Self {
            local_node,
            mongo,
            settings,
            metrics,
            is_cut_off: AtomicBool::new(false),
            watch_spec,
        }
    }

    /// Returns the `_id` of the stream's lease document.
    pub(super) fn lease_id(&self) -> String {
        format!("stream:{}", self.settings.name)
    }

    /// Stores a new stream's position before it counts as open. If the lease ended before the first
    /// checkpoint, the next reader would otherwise start at the present again, and skip changes.
    async fn save_start_position(&self, start: &ResumePoint) {
        let (lease, mut backoff) = (self.lease_id(), RETRY_BACKOFF);
        // Health reports the errors.
        while self.mongo.save_start_position(&lease, start).await.is_err() {
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Converts a changed document into an emit request, or returns the reason for skipping it.
    fn build_emit_request(
        &self,
        token: &ResumePoint,
        row: &ChangedDocument,
        event_name: &str,
    ) -> Result<EmitRequest, &'static str> {
        let template = self
            .settings
            .room
            .as_ref()
            .ok_or("the stream has no room")?;
        let is_present = |field: &str| row.field_as_string(field).is_some();
        if !template.variables().all(is_present) {
            return Err(
                "a field of the room name is missing, or is not a string, number or ObjectId",
            );
        }
        let room = template.expand(|field| row.field_as_string(field).unwrap_or_default());
        let json = row
            .to_json(&self.settings.fields)
            .ok_or("the document cannot be decoded")?;
        let arg =
            RawValue::from_string(json).map_err(|_| "the document cannot be converted to JSON")?;
        let hash = Sha256::digest(token.token_string().as_bytes());
        let hash = BASE64_URL_SAFE_NO_PAD.encode(&hash[..18]);
        Ok(EmitRequest {
            namespace: self.settings.namespace.clone(),
            rooms: vec![room],
            excluded_rooms: Vec::new(),
            event: Event {
                name: event_name.to_owned(),
                args: vec![arg],
                attachments: Vec::new(),
            },
            volatile: false,
            idempotency_key: Some(format!(
                "{DATABASE_CHANGE_ID_PREFIX}{}:{hash}",
                self.settings.name
            )),
            local_only: false,
        })
    }

    fn record_skipped_change(&self, reason: &str) {
        if self.metrics.record_skipped_change() {
            let stream = &self.settings.name;
            tracing::warn!(
                stream,
                why = reason,
                "skipping a change that cannot be converted to an event"
            );
        }
    }

    /// Marks an event as missing from its recoverable room, whose clients then have to reload.
    fn record_gap(&self, request: &EmitRequest) {
        let history = self.local_node.recovery_service.event_log();
        for room in &request.rooms {
            let key = room_log_key(&request.namespace, room);
            if key.len() <= MAX_ROOM_KEY_BYTES {
                history.abandon_event(key);
            }
        }
    }

    async fn has_quorum(&self) -> bool {
        let history = self.local_node.recovery_service.event_log();
        let roster = history.roster_status().await;
        is_quorum(&roster, |it| it.is_alive)
    }

    /// Emits with exponential backoff until the emit is accepted or fails permanently.
    async fn emit_with_retry(
        &self,
        request: EmitRequest,
        lease_deadline: watch::Receiver<Instant>,
    ) {
        let mut backoff = RETRY_BACKOFF;
        loop {
            // Do not emit past the lease: another node may hold it, and this task will be stopped
            // soon.
            if Instant::now() < *lease_deadline.borrow() {
                let mut sender = OrderedSender::new(self.local_node.clone());
                let emit = async { sender.emit(request.clone()).await?.wait_for_commit().await };
                match emit.await {
                    // Another node has emitted the change, and may have seen a later document.
                    Ok(_) | Err(EmitError::IdConflict) => {
                        self.metrics.emitted_changes.fetch_add(1, Relaxed);
                        return;
                    }
                    Err(
                        error @ (EmitError::UnknownNamespace(_)
                        | EmitError::InvalidRoomName(_)
                        | EmitError::InvalidEventName(_)),
                    ) => return self.record_skipped_change(&error.to_string()),
                    Err(EmitError::EventTooLarge(reason)) => {
                        self.record_gap(&request);
                        return self.record_skipped_change(&reason);
                    }
                    Err(
                        EmitError::CommitFailed(_)
                        | EmitError::Overloaded
                        | EmitError::NodeDraining
                        | EmitError::NodeJoiningCluster,
                    ) => {}
                }
                self.metrics.retried_emits.fetch_add(1, Relaxed);
                if !self.has_quorum().await {
                    self.is_cut_off.store(true, Relaxed);
                }
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }
}

impl ChangeForwarder {
    /// Spawns the task that reads and emits the changes after the resume token `token`. `retries`
    /// counts the earlier attempts at the same token.
    pub(super) fn start(
        context: Arc<StreamContext>,
        stream_generation: u64,
        (token, retries): (Option<ResumePoint>, u32),
        lease_deadline: watch::Receiver<Instant>,
        inputs: mpsc::Sender<LeaseInput<ResumePoint>>,
    ) -> Self {
        let stop_reading_signal = CancellationToken::new();
        let mut task = JoinSet::new();
        let finishing = stop_reading_signal.clone();
        let starts_now = token.is_none();
        task.spawn(async move {
            let read = async {
                match context
                    .mongo
                    .open_change_stream(&context.watch_spec, token, retries)
                    .await
                {
                    Ok(changes) => {
                        if starts_now && let Some(resume_token) = changes.start_position() {
                            context.save_start_position(&resume_token).await;
                            let started = LeaseInput::ChangesProcessed {
                                stream_generation,
                                resume_token,
                                change_count: 0,
                            };
                            let _ = inputs.send(started).await;
                        }
                        let mut pulling = JoinSet::new();
                        let (sender, steps) = mpsc::channel(CHANGE_QUEUE_CAPACITY);
                        pulling.spawn(read_changes(changes, sender));
                        let _reading = StreamOpenGuard::new(&context.metrics);
                        emit_changes_until_exit(
                            &context,
                            steps,
                            &finishing,
                            lease_deadline,
                            stream_generation,
                            &inputs,
                        )
                        .await
                    }
                    Err(ChangeStreamError::Unsupported) => {
                        report_unsupported_and_wait(&context).await
                    }
                    Err(error) => error_to_exit_reason(&context, &error),
                }
            };
            let overdue = async {
                finishing.cancelled().await;
                tokio::time::sleep(EMIT_DRAIN_TIMEOUT).await;
            };
            let end = tokio::select! {
                end = read => end,
                () = overdue => ForwarderExitReason::Drained,
            };
            let _ = inputs
                .send(match end {
                    ForwarderExitReason::StreamFailed => {
                        LeaseInput::StreamFailed { stream_generation }
                    }
                    ForwarderExitReason::HistoryLost => {
                        LeaseInput::HistoryLost { stream_generation }
                    }
                    ForwarderExitReason::Drained => LeaseInput::StreamDrained { stream_generation },
                })
                .await;
        });
        Self {
            _task: task,
            stop_reading_signal,
        }
    }

    /// Stops reading. Changes that were already read are still emitted, within
    /// [`EMIT_DRAIN_TIMEOUT`].
    pub(super) fn stop_and_drain(&self) {
        self.stop_reading_signal.cancel();
    }
}

/// Forwards everything that the change stream yields to a channel, until it fails or is
/// invalidated. Runs in its own task, because reading is not cancel-safe.
async fn read_changes(mut changes: ChangeReader, steps: mpsc::Sender<ReadStep>) {
    let budget = ReadAheadBudget::new();
    loop {
        let step = changes.next().await;
        let is_last = matches!(step, Err(_) | Ok(ChangeReadOutcome::Invalidated(_)));
        let document = match &step {
            Ok(ChangeReadOutcome::Change(change)) => change.document.as_ref(),
            _ => None,
        };
        let bytes = document.map_or(0, ChangedDocument::size_bytes);
        let permit = budget.reserve(bytes).await;
        if steps.send((step, permit)).await.is_err() || is_last {
            return;
        }
    }
}

async fn emit_changes_until_exit(
    context: &Arc<StreamContext>,
    mut steps: mpsc::Receiver<ReadStep>,
    finish: &CancellationToken,
    lease_deadline: watch::Receiver<Instant>,
    stream_generation: u64,
    inputs: &mpsc::Sender<LeaseInput<ResumePoint>>,
) -> ForwarderExitReason {
    let mut in_flight = InFlightEmits::new();
    // Room of each entry in `in_flight`, in the same order.
    let mut rooms: VecDeque<Option<String>> = VecDeque::new();
    let mut waiting: Option<(ResumePoint, EmitRequest, OwnedSemaphorePermit)> = None;
    let mut passed: Option<ResumePoint> = None;
    let mut end: Option<ForwarderExitReason> = None;
    loop {
        if let Some((token, request, permit)) = waiting.take_if(|(_, request, _)| {
            let is_busy = |room: &Option<String>| room.as_ref() == request.rooms.first();
            in_flight.len() < MAX_IN_FLIGHT_EMITS && !rooms.iter().any(is_busy)
        }) {
            rooms.push_back(request.rooms.first().cloned());
            let (context, lease_deadline) = (context.clone(), lease_deadline.clone());
            in_flight.push_back(Box::pin(async move {
                context.emit_with_retry(request, lease_deadline).await;
                drop(permit);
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
                Some((Ok(ChangeReadOutcome::Change(change)), permit)) => match change_to_emit_request(context, change) {
                    Ok((token, request)) => waiting = Some((token, request, permit)),
                    Err(progress) => queue_resume_token_only(progress, &mut in_flight, &mut rooms),
                },
                Some((Ok(ChangeReadOutcome::ResumePointAdvanced(token)), _)) if passed.as_ref() != Some(&token) => {
                    passed = Some(token.clone());
                    queue_resume_token_only((token, 0), &mut in_flight, &mut rooms);
                }
                Some((Ok(ChangeReadOutcome::ResumePointAdvanced(_) | ChangeReadOutcome::Idle), _)) => {}
                Some((Ok(ChangeReadOutcome::Invalidated(token)), _)) => {
                    queue_resume_token_only((token, 0), &mut in_flight, &mut rooms);
                    end = Some(ForwarderExitReason::StreamFailed);
                }
                Some((Err(error), _)) => end = Some(error_to_exit_reason(context, &error)),
                None => end = Some(ForwarderExitReason::StreamFailed),
            },
            Some((resume_token, change_count)) = in_flight.next(), if !in_flight.is_empty() => {
                rooms.pop_front();
                let accepted = LeaseInput::ChangesProcessed { stream_generation, resume_token, change_count };
                let _ = inputs.send(accepted).await;
            }
            () = finish.cancelled(), if end.is_none() => end = Some(ForwarderExitReason::Drained),
        }
    }
}

/// Logs once that change streams are unsupported, and waits until it is time to retry.
async fn report_unsupported_and_wait(context: &StreamContext) -> ForwarderExitReason {
    let reason = ChangeStreamError::Unsupported.to_string();
    if context.metrics.record_streams_unsupported() {
        let stream = &context.settings.name;
        tracing::warn!(stream, why = reason, "cannot open the change stream");
    }
    let started_at = Instant::now();
    while started_at.elapsed() < NO_CHANGE_STREAMS_RETRY_INTERVAL {
        context
            .mongo
            .record_failure(READ_CHANGES_OPERATION_NAME, &reason);
        tokio::time::sleep(NO_CHANGE_STREAMS_REPORT_INTERVAL).await;
    }
    ForwarderExitReason::StreamFailed
}

/// Queues a resume token that needs no emit behind the in-flight emits, so that progress is
/// reported in stream order.
fn queue_resume_token_only(
    done: (ResumePoint, i64),
    in_flight: &mut InFlightEmits,
    rooms: &mut VecDeque<Option<String>>,
) {
    rooms.push_back(None);
    in_flight.push_back(Box::pin(std::future::ready(done)));
}

/// Converts a change into an emit request. If there is none, returns its token and the number of
/// skipped changes as the error.
fn change_to_emit_request(
    context: &StreamContext,
    change: ChangeEvent,
) -> Result<(ResumePoint, EmitRequest), (ResumePoint, i64)> {
    let ChangeEvent {
        resume_point,
        operation_type,
        document,
    } = change;
    let request = match &document {
        Some(row) => match choose_event_name(&context.settings, operation_type, row) {
            Some(name) => context.build_emit_request(&resume_point, row, name),
            None => return Err((resume_point, 0)),
        },
        None => Err("the document was deleted before it was read, or its change exceeds 16 MB"),
    };
    match request {
        Ok(request) => Ok((resume_point, request)),
        Err(reason) => {
            context.record_skipped_change(reason);
            Err((resume_point, 1))
        }
    }
}

fn error_to_exit_reason(context: &StreamContext, error: &ChangeStreamError) -> ForwarderExitReason {
    match error {
        ChangeStreamError::HistoryLost => ForwarderExitReason::HistoryLost,
        ChangeStreamError::Unsupported | ChangeStreamError::Mongo(_) => {
            let stream = &context.settings.name;
            tracing::warn!(stream, %error, "the stream broke off; reopening it");
            ForwarderExitReason::StreamFailed
        }
    }
}
