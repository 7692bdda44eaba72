//! Background tasks of the hooks: batch queued events into requests, and apply the responses.

use std::{
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use futures_util::{StreamExt, future::join_all, stream};
use tidings_common::{
    backoff::RequestPermit,
    rejection_log::{Cause, log_rejection},
    utf8::truncate_utf8,
};
use tidings_config::HookEvent;
use tidings_dataplane::{hub::LocalNode, ingress::relay::ClusterRelay};
use tidings_storage::Store;
use tokio::{sync::Semaphore, task::JoinSet, time::timeout};

use super::{
    Hook, HookResult, Hooks, QueuedEvent,
    actions::ActionRunner,
    batching::InFlightRequest,
    client::{HookError, MAX_IN_FLIGHT_REQUESTS},
    queue::QueueSize,
    response,
    wire::{self, HookPayload},
};

/// Handles to the node that the workers need.
pub(super) type WorkerDeps = (Arc<LocalNode>, Arc<ClusterRelay>);

/// Time to wait for more events to batch while other requests are in flight.
const BATCH_DELAY: Duration = Duration::from_millis(5);

/// Maximum number of concurrent requests when a failed batch is retried with one request per
/// socket.
const MAX_CONCURRENT_SOCKET_RETRIES: usize = 4;

/// Interval at which the events of a batch that waits for its turn are checked for expiry.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Interval at which counts of repeated failures are logged.
const FAILURE_SUMMARY_INTERVAL: Duration = Duration::from_secs(60);

/// Maximum size of an event's name in the log. A client may have chosen it.
const MAX_LOGGED_NAME_BYTES: usize = 128;

/// The responses to a batch by event id, or the error of the whole request.
type BatchResult = Result<response::ResponsesById, HookError>;

/// Closes the hooks' queues when dropped, so that callers still waiting for a response are
/// released.
struct CloseQueuesOnDrop<'a>(&'a [Arc<Hook>]);

impl Drop for CloseQueuesOnDrop<'_> {
    fn drop(&mut self) {
        for hook in self.0 {
            if !hook.queue().is_idle() {
                tracing::warn!(
                    hook = hook.name(),
                    queued = hook.queued_count(),
                    "stopping before the hook has responded to all events"
                );
            }
            let abandoned = hook.queue().close();
            drop(abandoned);
        }
    }
}

/// Runs the tasks of all hooks.
pub(super) async fn run(hooks: &Hooks, store: &Store, (local, relay): WorkerDeps) {
    let _close_guard = CloseQueuesOnDrop(&hooks.hooks);
    let rows = store
        .list_connection_records()
        .await
        .unwrap_or_else(|error| {
            tracing::error!(
                %error,
                "failed to load the previous run's sockets and rooms; hooks will miss their ends"
            );
            Vec::new()
        });
    let work = hooks.iter().map(|hook| {
        let runner = ActionRunner(local.clone());
        async {
            tokio::join!(
                dispatch_loop(hook, runner),
                hook.run_row_writer(store),
                log_failure_summary_loop(hook)
            )
        }
    });
    tokio::join!(join_all(work), hooks.run_reporter(&local, &relay, rows));
}

/// Takes batches from the queue and spawns a request for each.
async fn dispatch_loop(hook: &Arc<Hook>, runner: ActionRunner) {
    let permits = Arc::new(Semaphore::new(MAX_IN_FLIGHT_REQUESTS));
    let mut requests = JoinSet::new();
    loop {
        hook.queue_changed_notify.notified().await;
        while hook.queue().has_sendable_events() {
            let has_in_flight = permits.available_permits() < MAX_IN_FLIGHT_REQUESTS;
            if has_in_flight && hook.queued_count() < hook.batching().batch_size(Instant::now()) {
                tokio::time::sleep(BATCH_DELAY).await;
            }
            let Ok(permit) = permits.clone().acquire_owned().await else {
                return;
            };
            let now = Instant::now();
            let batch_size = hook.batching().batch_size(now);
            let mut events = hook
                .queue()
                .take_batch(batch_size, |it| is_expired(hook, it, now));
            mark_expired(hook, &mut events, now);
            let (hook, runner) = (hook.clone(), runner.clone());
            requests.spawn(async move {
                send_batch(&hook, &runner, events).await;
                drop(permit);
            });
            while requests.try_join_next().is_some() {}
        }
    }
}

fn is_expired(hook: &Hook, event: &QueuedEvent, now: Instant) -> bool {
    hook.batching().has_exceeded_max_queue_time(
        event.queued_at,
        event.queue_timeout_multiplier,
        now,
    )
}

/// Waits until the hook takes another request, and marks the events that expire meanwhile. Returns
/// `None` if all do.
async fn wait_for_turn<'a>(
    hook: &'a Hook,
    events: &mut [QueuedEvent],
) -> Option<RequestPermit<'a>> {
    let mut acquiring = pin!(hook.client.queue.acquire());
    while !events.iter().all(|event| event.is_expired) {
        if let Ok(permit) = timeout(EXPIRY_CHECK_INTERVAL, &mut acquiring).await {
            return Some(permit);
        }
        mark_expired(hook, events, Instant::now());
    }
    None
}

fn mark_expired(hook: &Hook, events: &mut [QueuedEvent], now: Instant) {
    for event in events {
        event.is_expired |= is_expired(hook, event, now);
    }
}

/// Sends a batch of events in one request, and applies the responses.
async fn send_batch(hook: &Hook, runner: &ActionRunner, mut events: Vec<QueuedEvent>) {
    for persisted in events
        .iter_mut()
        .filter_map(|event| event.rows_written_rx.take())
    {
        // Send the event even if storing its row failed.
        let _ = persisted.await;
    }
    let permit = wait_for_turn(hook, &mut events).await;
    // The events of a lane are adjacent in a batch.
    let mut lanes: Vec<Vec<QueuedEvent>> = Vec::new();
    for event in events {
        match lanes.last_mut() {
            Some(lane) if lane.iter().any(|it| it.ordering_key == event.ordering_key) => {
                lane.push(event)
            }
            _ => lanes.push(vec![event]),
        }
    }
    let mut responses = call_hook(hook, permit, unexpired_payloads(lanes.iter().flatten())).await;
    let should_split = matches!(&responses, Err(error) if error.may_be_caused_by_payload());
    if should_split && lanes.len() > 1 {
        // One client's event may have caused the failure. Retry each lane separately to isolate it.
        let split: Vec<_> = lanes.iter().map(unexpired_payloads).collect();
        let split = split.into_iter().map(|payloads| async move {
            let permit = timeout(hook.settings().timeout, hook.client.queue.acquire()).await;
            call_hook(hook, permit.ok(), payloads).await
        });
        let split = Vec::from_iter(split);
        let split: Vec<_> = stream::iter(split)
            .buffered(MAX_CONCURRENT_SOCKET_RETRIES)
            .collect()
            .await;
        let completions = lanes.into_iter().zip(split);
        let completions = completions.map(|(events, mut responses)| {
            apply_results_for_socket(
                hook,
                runner,
                pair_events_with_results(events, &mut responses),
            )
        });
        join_all(completions).await;
        return;
    }
    let completions = lanes.into_iter();
    let completions: Vec<_> = completions
        .map(|events| pair_events_with_results(events, &mut responses))
        .collect();
    join_all(
        completions
            .into_iter()
            .map(|events| apply_results_for_socket(hook, runner, events)),
    )
    .await;
}

/// Pairs each of one socket's events with its result from the hook's response.
fn pair_events_with_results(
    events: Vec<QueuedEvent>,
    responses: &mut BatchResult,
) -> Vec<(QueuedEvent, HookResult)> {
    let events = events.into_iter().map(|event| {
        let result = match responses {
            _ if event.is_expired => Err(HookError::QueueFull),
            Ok(responses) => match responses.remove(&event.payload.id) {
                Some(result) => result
                    .inspect_err(|it| {
                        tidings_dataplane::hub::tail::report_malformed("hook response", it)
                    })
                    .map_err(HookError::InvalidResponse),
                None if event.payload.needs_result() => Err(HookError::MissingResult),
                None => Ok(response::HookResponse::default()),
            },
            Err(error) => Err(error.clone()),
        };
        (event, result)
    });
    events.collect()
}

/// Applies the results of one socket's events in order, then lets the queue send that socket's next
/// events.
async fn apply_results_for_socket(
    hook: &Hook,
    runner: &ActionRunner,
    events: Vec<(QueuedEvent, HookResult)>,
) {
    let done = QueueSize::from_events(events.iter().map(|(event, _)| event));
    let Some(lane) = events.first().map(|(event, _)| event.ordering_key.clone()) else {
        return;
    };
    for (event, result) in events {
        apply_event_result(hook, runner, event, result).await;
    }
    hook.queue().release_completed_batch(&lane, done);
    hook.queue_changed_notify.notify_one();
}

fn unexpired_payloads<'a>(
    events: impl IntoIterator<Item = &'a QueuedEvent>,
) -> Vec<&'a HookPayload> {
    let events = events.into_iter().filter(|event| !event.is_expired);
    events.map(|event| &event.payload).collect()
}

/// Sends a request, and records its outcome for batching and metrics.
async fn call_hook(
    hook: &Hook,
    permit: Option<RequestPermit<'_>>,
    payloads: Vec<&HookPayload>,
) -> BatchResult {
    if payloads.is_empty() {
        return Ok(response::ResponsesById::new());
    }
    let permit = permit.ok_or(HookError::Timeout)?;
    let (body, event_count) = (wire::encode_request_body(&payloads), payloads.len());
    let sent_at = Instant::now();
    let responses = hook
        .client
        .send_with_retry(permit, &body, || {
            hook.batching().request_timeout(event_count)
        })
        .await;
    let (request, now) = (
        InFlightRequest {
            sent_at,
            event_count,
        },
        Instant::now(),
    );
    match &responses {
        Ok(_) => hook.batching().on_response(request, now),
        Err(HookError::Timeout) => hook.batching().on_timeout(request, now),
        Err(error) if error.is_retryable() => hook.batching().on_transport_error(),
        Err(_) => {}
    }
    let error = match &responses {
        Ok(responses) => find_faulty_result(responses, &payloads),
        Err(error) => Some(error.clone()),
    };
    hook.metrics.record_request(hook.name(), error.as_ref());
    responses
}

/// Returns the error for a result that is invalid, or missing although its event needs one.
fn find_faulty_result(
    responses: &response::ResponsesById,
    payloads: &[&HookPayload],
) -> Option<HookError> {
    let invalid = responses.values().find_map(|it| it.as_ref().err());
    let lacks_result = |it: &&HookPayload| it.needs_result() && !responses.contains_key(&it.id);
    let missing = payloads
        .iter()
        .any(lacks_result)
        .then_some(HookError::MissingResult);
    invalid.cloned().map(HookError::InvalidResponse).or(missing)
}

/// Runs the actions in a response, then replies to the client.
async fn apply_event_result(
    hook: &Hook,
    runner: &ActionRunner,
    event: QueuedEvent,
    mut result: HookResult,
) {
    let QueuedEvent {
        payload,
        queued_at,
        socket_effect_sender_rx: sender,
        on_response,
        ..
    } = event;
    let sender = match sender {
        Some(sender) => sender.await.ok(),
        None => None,
    };
    let metrics = &hook.metrics;
    let counter = match result {
        Ok(_) => &metrics.answered_event_count,
        Err(_) => &metrics.unanswered_event_count,
    };
    counter.fetch_add(1, Relaxed);
    match &mut result {
        Ok(response) => {
            let actions = std::mem::take(&mut response.actions);
            let has_succeeded = runner.run(hook, &payload, sender.as_ref(), actions).await;
            // A refusal stands, and an error would only make the node repeat a report.
            let is_report = matches!(
                payload.kind(),
                HookEvent::Disconnect | HookEvent::Report(..)
            );
            let is_final = response.rejection.is_some() || is_report;
            if !has_succeeded && !is_final {
                result = Err(HookError::ActionFailed);
            }
        }
        Err(HookError::MissingResult) => log_rejection(Cause::MissingHookResult, || {
            format!(
                "{:?} at {}",
                truncate_utf8(&payload.event, MAX_LOGGED_NAME_BYTES),
                hook.name()
            )
        }),
        Err(_) => {}
    }
    let runner = on_response(result);
    if let Some(sender) = sender.filter(|_| !runner.is_empty()) {
        sender.send(runner).await;
    }
    metrics.latency.record(queued_at.elapsed());
}

/// Logs failure counts once a minute.
async fn log_failure_summary_loop(hook: &Hook) {
    loop {
        tokio::time::sleep(FAILURE_SUMMARY_INTERVAL).await;
        let dropped_count = std::mem::take(&mut hook.ledger.lock().dropped_count);
        hook.metrics.log_failure_summary(hook.name(), dropped_count);
    }
}
