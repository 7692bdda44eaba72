//! A single hook: its URL, its event queue, and its ledger.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};

use parking_lot::{Mutex, MutexGuard};
use serde_json::value::{RawValue, to_raw_value};
use tidings_common::{
    clock::now_ms,
    memory::{MemoryCharge, MemoryUse},
    random,
};
use tidings_config as config;
use tidings_config::HookEvent;
use tidings_dataplane::{
    handler::{Effect, EffectSender, SocketContext, SocketView},
    ingress::relay::ClusterRelay,
    room_index::SocketEntry,
};
use tokio::sync::{Notify, oneshot};

use super::{
    batching::AdaptiveBatching,
    client::{HookClient, HookError},
    ledger::Ledger,
    metrics::HookMetrics,
    queue::{self, HookEventQueue, QueueFull},
    response::HookResponse,
    wire::{ConnectDetails, HookPayload, SenderDetails},
};

/// Maximum queueing time of a connect or a report while the hook is responsive, in
/// multiples of the hook's timeout.
const LIFECYCLE_QUEUE_TIMEOUT_MULTIPLIER: u32 = 20;

/// Maximum queueing time of other events, in multiples of the hook's timeout. Shorter, since the
/// client may have given up.
const EVENT_QUEUE_TIMEOUT_MULTIPLIER: u32 = 3;

/// Estimated memory of an event's channels, callback and lane.
const EVENT_OVERHEAD_BYTES: usize = 768;

/// Estimated memory of an argument or a room, besides its text.
const LIST_ITEM_OVERHEAD_BYTES: usize = 32;

/// A configured hook URL and its queue of events.
pub(crate) struct Hook {
    settings: config::Hook,
    /// Unique display name for logs and metrics: the URL without secrets.
    name: String,
    pub(super) client: HookClient,
    queue: Mutex<HookEventQueue<QueuedEvent>>,
    /// Controls the batch size and request timeouts.
    batching: Mutex<AdaptiveBatching>,
    /// Notified when the queue may have events ready to send.
    pub(super) queue_changed_notify: Notify,
    pub(super) ledger: Mutex<Ledger>,
    pub(super) rows_changed_notify: Notify,
    pub(super) row_write_waiters: Mutex<Vec<oneshot::Sender<()>>>,
    /// Held during a write of the ledger's rows, which keeps the writes in order.
    pub(super) row_write_turn: tokio::sync::Mutex<()>,
    /// Relay to other nodes, set when the node starts.
    pub(super) cluster_relay: OnceLock<Arc<ClusterRelay>>,
    /// Sequence number of the latest event.
    last_event_seq: AtomicU64,
    pub(crate) metrics: HookMetrics,
}

/// The response to one event, or the reason why there is none.
pub(crate) type HookResult = Result<HookResponse, HookError>;

/// Callback that turns a hook's result into effects on the client's socket.
pub(super) type ResponseHandler = Box<dyn FnOnce(HookResult) -> Vec<Effect> + Send>;

/// An event that is queued for, or in flight to, a hook.
pub(super) struct QueuedEvent {
    pub(super) payload: HookPayload,
    /// Key of the queue lane within which events stay in order: the socket id, the user for
    /// connects and disconnects, or the room for its reports.
    pub(super) ordering_key: Arc<str>,
    pub(super) queued_at: Instant,
    /// Maximum queueing time while the hook is responsive, in multiples of the hook's timeout.
    pub(super) queue_timeout_multiplier: u32,
    /// Whether the event has waited too long and will fail without being sent.
    pub(super) is_expired: bool,
    /// Resolves when the ledger's row is stored, which must happen before the event is sent.
    pub(super) rows_written_rx: Option<oneshot::Receiver<()>>,
    /// Yields the handle for applying effects to the client's socket, if there is one.
    pub(super) socket_effect_sender_rx: Option<oneshot::Receiver<EffectSender>>,
    pub(super) on_response: ResponseHandler,
    _charge: MemoryCharge,
}

/// A client event to send to a hook.
pub(crate) struct HookRequest {
    /// Event name.
    pub(crate) event_name: String,
    /// Event arguments, as raw JSON.
    pub(crate) args: Vec<Box<RawValue>>,
    /// Rooms that the event concerns, if any.
    pub(crate) rooms: Vec<Arc<str>>,
    /// Whether the client expects an acknowledgement.
    pub(crate) expects_ack: bool,
}

impl queue::QueueItem for QueuedEvent {
    fn size_bytes(&self) -> usize {
        payload_bytes(&self.payload)
    }
}

impl QueuedEvent {
    /// Creates an event that is ordered with its socket's other events, with the default wait limit
    /// and no handle for applying effects to the socket.
    pub(super) fn new(payload: HookPayload, on_response: ResponseHandler) -> Self {
        let item_count = payload.args.len() + payload.rooms.len();
        let overhead = EVENT_OVERHEAD_BYTES + item_count * LIST_ITEM_OVERHEAD_BYTES;
        Self {
            _charge: MemoryUse::BackendQueues.charge(payload_bytes(&payload) + overhead),
            ordering_key: payload.socket_id.clone(),
            payload,
            queued_at: Instant::now(),
            queue_timeout_multiplier: EVENT_QUEUE_TIMEOUT_MULTIPLIER,
            is_expired: false,
            rows_written_rx: None,
            socket_effect_sender_rx: None,
            on_response,
        }
    }

    /// Creates a connect or a report, which may wait longer than a client's event.
    pub(super) fn for_lifecycle(payload: HookPayload, on_response: ResponseHandler) -> Self {
        Self {
            queue_timeout_multiplier: LIFECYCLE_QUEUE_TIMEOUT_MULTIPLIER,
            ..Self::new(payload, on_response)
        }
    }
}

impl Hook {
    /// Creates a hook from its settings, with a display name that is not in `taken_names`.
    pub(super) fn new(settings: &config::Hook, taken_names: &[String]) -> Result<Self, String> {
        let redacted_url = settings.url.to_string();
        let numbered = (2..).map(|number| format!("{redacted_url} ({number})"));
        let mut names = std::iter::once(redacted_url.clone()).chain(numbered);
        let name = names.find(|name| !taken_names.contains(name));
        let client = HookClient::new(settings);
        let client = client.map_err(|reason| format!("the hook {redacted_url}: {reason}"))?;
        Ok(Self {
            settings: settings.clone(),
            name: name.expect("the sequence of names is infinite"),
            client,
            queue: Mutex::new(HookEventQueue::new(settings.ordered)),
            batching: Mutex::new(AdaptiveBatching::new(settings.timeout, Instant::now())),
            queue_changed_notify: Notify::new(),
            ledger: Mutex::new(Ledger::new(
                settings.url.expose(),
                &settings.namespace,
                random::bytes(),
            )),
            rows_changed_notify: Notify::new(),
            row_write_waiters: Mutex::default(),
            row_write_turn: tokio::sync::Mutex::default(),
            cluster_relay: OnceLock::new(),
            last_event_seq: AtomicU64::new(now_ms() * 1000),
            metrics: HookMetrics::default(),
        })
    }

    pub(super) fn settings(&self) -> &config::Hook {
        &self.settings
    }

    /// Returns the display name: the URL without secrets.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the full URL, which prefixes the hook's keys in the store.
    pub(super) fn url(&self) -> &str {
        self.settings.url.expose()
    }

    /// Returns the number of events waiting to be sent.
    pub(crate) fn queued_count(&self) -> usize {
        self.queue().queued_count()
    }

    /// Queues a client's event. `on_response` is called with the result.
    pub(crate) fn enqueue_event(
        &self,
        context: &mut SocketContext<'_>,
        request: HookRequest,
        on_response: impl FnOnce(HookResult) -> Vec<Effect> + Send + 'static,
    ) -> Result<(), QueueFull> {
        let mut payload = self.build_payload(&context.socket, request);
        if self.settings.include_sender {
            payload.sender = to_raw_value(&SenderDetails::new(context)).ok();
        }
        self.enqueue_socket_event(
            context,
            QueuedEvent::new(payload, Box::new(on_response)),
            false,
        )
    }

    pub(super) fn handles_event(&self, namespace: &str, event: HookEvent<'_>) -> bool {
        self.settings.namespace == namespace && self.settings.matches_event(event)
    }

    /// Builds a `connect` event, which asks whether a new or recovering client may connect.
    pub(super) fn build_connect_event(
        &self,
        socket: &SocketView<'_>,
        on_response: impl FnOnce(HookResult) -> Vec<Effect> + Send + 'static,
    ) -> QueuedEvent {
        let details = ConnectDetails::new(socket, &self.settings);
        let request = HookRequest {
            event_name: HookEvent::Connect.into(),
            args: to_raw_value(&details).into_iter().collect(),
            rooms: Vec::new(),
            expects_ack: false,
        };
        QueuedEvent::for_lifecycle(self.build_payload(socket, request), Box::new(on_response))
    }

    /// Queues a `connect` event. It bypasses the queue's limits, since there is one per client.
    pub(super) fn enqueue_connect(&self, context: &mut SocketContext<'_>, event: QueuedEvent) {
        if self.enqueue_socket_event(context, event, true).is_err() {
            context.push_effect(Effect::CloseForRetry);
        }
    }

    /// Changes the ledger, and has its changed rows written.
    pub(super) fn update_ledger<T>(&self, change: impl FnOnce(&mut Ledger) -> T) -> T {
        let mut ledger = self.ledger.lock();
        let result = change(&mut ledger);
        if !ledger.rows.changes.is_empty() {
            self.rows_changed_notify.notify_one();
        }
        result
    }

    /// Returns a receiver that closes once the ledger's changes so far are in the store.
    pub(super) fn watch_row_writes(&self) -> oneshot::Receiver<()> {
        let (written_tx, written_rx) = oneshot::channel();
        self.row_write_waiters.lock().push(written_tx);
        self.rows_changed_notify.notify_one();
        written_rx
    }

    /// Returns whether there are queued or in-flight events with this ordering key.
    pub(super) fn has_pending_events(&self, key: &str) -> bool {
        self.queue().has_events_for_key(key)
    }

    fn enqueue_socket_event(
        &self,
        context: &mut SocketContext<'_>,
        queued: QueuedEvent,
        force: bool,
    ) -> Result<(), QueueFull> {
        let socket_effect_sender_rx = Some(request_effect_sender(context));
        self.push_to_queue(
            QueuedEvent {
                socket_effect_sender_rx,
                ..queued
            },
            force,
        )
    }

    pub(super) fn push_to_queue(&self, queued: QueuedEvent, force: bool) -> Result<(), QueueFull> {
        let lane = queued.ordering_key.clone();
        self.queue().push(&lane, queued, force)?;
        self.queue_changed_notify.notify_one();
        Ok(())
    }

    pub(super) fn build_payload(
        &self,
        socket: &SocketView<'_>,
        request: HookRequest,
    ) -> HookPayload {
        let seq = self.next_event_seq();
        HookPayload {
            id: format!("{}:{seq}", socket.id),
            seq,
            event: request.event_name,
            socket_id: socket.id.clone(),
            user: socket.user.cloned(),
            namespace: socket.namespace.clone(),
            args: request.args,
            rooms: request.rooms,
            expects_ack: request.expects_ack,
            ..HookPayload::default()
        }
    }

    /// Allocates the next event sequence number. It follows the cluster's time in microseconds, so
    /// that nodes can tell which of a socket's connections is the latest.
    pub(super) fn next_event_seq(&self) -> u64 {
        if let Some(relay) = self.cluster_relay.get() {
            self.last_event_seq
                .fetch_max(relay.peers.clock.now_ns() / 1000, Relaxed);
        }
        self.last_event_seq.fetch_add(1, Relaxed) + 1
    }

    pub(super) fn queue(&self) -> MutexGuard<'_, HookEventQueue<QueuedEvent>> {
        self.queue.lock()
    }

    pub(super) fn batching(&self) -> MutexGuard<'_, AdaptiveBatching> {
        self.batching.lock()
    }
}

/// Asks the socket's shard for the handle through which a result's effects are applied.
pub(super) fn request_effect_sender(
    context: &mut SocketContext<'_>,
) -> oneshot::Receiver<EffectSender> {
    let (sender_tx, sender_rx) = oneshot::channel();
    context.push_effect(Effect::ProvideEffectSender(Box::new(|sender| {
        drop(sender_tx.send(sender))
    })));
    sender_rx
}

/// Returns the approximate size of an event in a request.
fn payload_bytes(payload: &HookPayload) -> usize {
    /// Estimated size of the fields whose length a client does not choose.
    const FIXED_FIELD_BYTES: usize = 256;
    let args = payload
        .args
        .iter()
        .chain(&payload.sender)
        .map(|arg| arg.get().len());
    let rooms = payload
        .rooms
        .iter()
        .chain(&payload.room)
        .map(|room| room.len());
    FIXED_FIELD_BYTES + payload.event.len() + args.chain(rooms).sum::<usize>()
}

/// Returns the key under which a user's connects and disconnects are kept in order in the queue. It
/// cannot collide with a socket id.
pub(super) fn user_ordering_key(socket: &SocketEntry) -> Arc<str> {
    match &socket.user {
        Some(user) => format!("{}\n{user}", socket.namespace).into(),
        None => socket.id.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_name_and_rooms_are_counted() {
        let payload = HookPayload {
            event: "e".repeat(1000),
            rooms: vec!["r".repeat(1000).into()],
            ..HookPayload::default()
        };
        let event = QueuedEvent::new(payload, Box::new(|_| Vec::new()));
        assert!((2000..event._charge.bytes()).contains(&queue::QueueItem::size_bytes(&event)));
    }
}
