//! A single hook: its URL, its event queue, and the clients that it tracks.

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
};
use tidings_config as config;
use tidings_config::HookEvent;
use tidings_dataplane::{
    handler::{Effect, EffectSender, SocketContext, SocketView},
    ingress::relay::ClusterRelay,
};
use tidings_protocol::reason::Reason;
use tokio::sync::{Notify, oneshot};

use super::{
    batching::AdaptiveBatching,
    client::{HookClient, HookError},
    connections::{
        ConnectionPhase, ConnectionTracker, PendingDisconnect, SocketIdentity, TrackedConnection,
    },
    metrics::HookMetrics,
    queue::{self, HookEventQueue, QueueFull},
    response::HookResponse,
    wire::{ConnectDetails, HookPayload, SenderDetails},
};

/// Maximum queueing time of a connect or disconnect event while the hook is responsive, in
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
    pub(super) connection_tracker: ConnectionTracker,
    /// Relay to other nodes, set when the worker starts.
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
    /// Key of the queue lane within which events stay in order: the socket id, or the user for
    /// connects and disconnects.
    pub(super) ordering_key: Arc<str>,
    pub(super) queued_at: Instant,
    /// Maximum queueing time while the hook is responsive, in multiples of the hook's timeout.
    pub(super) queue_timeout_multiplier: u32,
    /// Whether the event has waited too long and will fail without being sent.
    pub(super) is_expired: bool,
    /// Resolves when the connection record is persisted, which must happen before the event is
    /// sent.
    pub(super) connection_persisted_rx: Option<oneshot::Receiver<()>>,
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
            connection_persisted_rx: None,
            socket_effect_sender_rx: None,
            on_response,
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
            connection_tracker: ConnectionTracker::default(),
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

    /// Queues a `connect` event that asks whether a new or recovering client may connect.
    pub(super) fn request_connect_approval(
        self: &Arc<Self>,
        context: &mut SocketContext<'_>,
        on_response: impl FnOnce(HookResult) -> Vec<Effect> + Send + 'static,
    ) {
        let socket = &context.socket;
        let is_recovered = socket.was_recovered;
        let details = ConnectDetails::new(socket, &self.settings);
        let request = HookRequest {
            event_name: HookEvent::Connect.into(),
            args: to_raw_value(&details).into_iter().collect(),
            rooms: Vec::new(),
            expects_ack: false,
        };
        let payload = self.build_payload(socket, request);
        let (id, seq) = (payload.socket_id.clone(), payload.seq);
        let queued = |on_response: ResponseHandler| QueuedEvent {
            queue_timeout_multiplier: LIFECYCLE_QUEUE_TIMEOUT_MULTIPLIER,
            ..QueuedEvent::new(payload, on_response)
        };
        // These events bypass the queue limits, since their number is bounded by the number of
        // clients.
        let sent = if self.handles_event(socket.namespace, HookEvent::Disconnect) {
            let hook = self.clone();
            let mut queued = queued(Box::new(move |result| {
                hook.on_connect_approval_result(&id, seq, &result);
                on_response(result)
            }));
            let identity = socket_identity(socket, seq);
            let mut connections = self.connection_tracker.state();
            if !is_recovered {
                let relay = self.cluster_relay.get();
                let is_alone = relay.is_some_and(|relay| relay.cluster().is_none());
                for (disconnect, has_others) in
                    connections.take_pending_user_disconnects(&identity, is_alone)
                {
                    self.report_disconnect(&disconnect, has_others);
                }
            }
            if connections.is_reporting_user_disconnect(&identity) {
                queued.ordering_key = user_ordering_key(&identity, socket.id);
            }
            let connection = TrackedConnection {
                identity,
                engine_connection_id: Some(socket.connection_id.clone()),
                is_known_to_app: is_recovered,
                phase: ConnectionPhase::AwaitingAdmission,
            };
            queued.connection_persisted_rx =
                Some(connections.on_connect(self.url(), socket.id, connection));
            let sent = self.enqueue_socket_event(context, queued, true);
            drop(connections);
            self.connection_tracker.pending_writes_notify.notify_one();
            sent
        } else {
            self.enqueue_socket_event(context, queued(Box::new(on_response)), true)
        };
        if sent.is_err() {
            context.push_effect(Effect::CloseForRetry);
        }
    }

    /// Starts tracking a connected client, for a hook that handles `disconnect` but not `connect`.
    pub(super) fn on_connect(&self, socket: &SocketView<'_>) {
        let connection = TrackedConnection {
            identity: socket_identity(socket, self.next_event_seq()),
            engine_connection_id: Some(socket.connection_id.clone()),
            is_known_to_app: socket.was_recovered,
            phase: ConnectionPhase::Connected,
        };
        drop(
            self.connection_tracker
                .state()
                .on_connect(self.url(), socket.id, connection),
        );
        self.connection_tracker.pending_writes_notify.notify_one();
    }

    /// Records that a client has disconnected. It may still reconnect before this is reported.
    pub(super) fn on_disconnect(&self, socket: &SocketView<'_>, reason: Reason) {
        self.connection_tracker
            .on_disconnect(self.url(), socket, reason);
    }

    /// Updates the tracked connection with the result of its `connect` event.
    fn on_connect_approval_result(&self, socket: &Arc<str>, seq: u64, result: &HookResult) {
        let is_unknown_to_app = match result {
            Ok(result) => result.rejection.is_some(),
            Err(error) => error.is_undelivered(),
        };
        match result {
            _ if is_unknown_to_app => {
                self.connection_tracker
                    .untrack_unadmitted_socket(self.url(), socket, seq)
            }
            Ok(_) => self.connection_tracker.on_admitted(socket, seq),
            // The application may consider the client connected, so keep it and report its
            // disconnect.
            Err(_) => {}
        }
    }

    /// Queues a `disconnect` event. Its id is the same on every retry.
    ///
    /// The caller must hold the connection tracker's lock, so that later events of the user are
    /// queued after this one.
    pub(super) fn report_disconnect(
        self: &Arc<Self>,
        disconnect: &PendingDisconnect,
        has_others: bool,
    ) {
        let payload = HookPayload {
            id: format!(
                "{}:{}:end",
                disconnect.socket_id, disconnect.identity.connect_event_seq
            ),
            seq: self.next_event_seq(),
            event: HookEvent::Disconnect.into(),
            socket_id: disconnect.socket_id.clone(),
            user: disconnect.identity.user.clone(),
            namespace: disconnect.identity.namespace.clone(),
            args: to_raw_value(disconnect.reason).into_iter().collect(),
            rooms: Vec::new(),
            expects_ack: false,
            has_other_connections: Some(has_others),
            sender: None,
        };
        let ordering_key = user_ordering_key(&disconnect.identity, &disconnect.socket_id);
        let (hook, disconnect) = (self.clone(), disconnect.clone());
        let on_response: ResponseHandler = Box::new(move |result| {
            match result {
                Ok(_) => hook
                    .connection_tracker
                    .confirm_disconnect_reported(hook.url(), &disconnect),
                Err(_) => hook
                    .connection_tracker
                    .on_disconnect_report_failed(&disconnect),
            }
            Vec::new()
        });
        let queued = QueuedEvent {
            ordering_key,
            queue_timeout_multiplier: LIFECYCLE_QUEUE_TIMEOUT_MULTIPLIER,
            ..QueuedEvent::new(payload, on_response)
        };
        // A forced push fails only at shutdown, and then the next run reports the disconnect.
        let _ = self.push_to_queue(queued, true);
    }

    /// Returns whether the socket has queued or in-flight events.
    pub(super) fn has_pending_events(&self, socket: &str) -> bool {
        self.queue().has_events_for_key(socket)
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
            has_other_connections: None,
            sender: None,
        }
    }

    /// Allocates the next event sequence number. It follows the cluster's time in microseconds, so
    /// that nodes can tell which of a socket's connections is the latest.
    fn next_event_seq(&self) -> u64 {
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
    let rooms = payload.rooms.iter().map(|room| room.len());
    FIXED_FIELD_BYTES + payload.event.len() + args.chain(rooms).sum::<usize>()
}

fn socket_identity(socket: &SocketView<'_>, connect_event_seq: u64) -> SocketIdentity {
    SocketIdentity {
        user: socket.user.cloned(),
        namespace: socket.namespace.clone(),
        connect_event_seq,
    }
}

/// Returns the key under which a user's connects and disconnects are kept in order in the queue. It
/// cannot collide with a socket id.
fn user_ordering_key(identity: &SocketIdentity, socket: &Arc<str>) -> Arc<str> {
    match &identity.user {
        Some(user) => format!("{}\n{user}", identity.namespace).into(),
        None => socket.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_name_and_rooms_are_counted() {
        let payload = HookPayload {
            id: "s:1".into(),
            seq: 1,
            event: "e".repeat(1000),
            socket_id: "s".into(),
            user: None,
            namespace: "/".into(),
            args: Vec::new(),
            rooms: vec!["r".repeat(1000).into()],
            expects_ack: false,
            has_other_connections: None,
            sender: None,
        };
        let event = QueuedEvent::new(payload, Box::new(|_| Vec::new()));
        assert!((2000..event._charge.bytes()).contains(&queue::QueueItem::size_bytes(&event)));
    }
}
