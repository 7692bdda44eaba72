//! A single hook: its URL, its event queue, and the clients that it tracks.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};

use serde_json::{
    json,
    value::{RawValue, to_raw_value},
};
use tokio::sync::{Notify, oneshot};

use super::{
    CONNECT_EVENT, DISCONNECT_EVENT,
    batching::AdaptiveBatching,
    client::{HookClient, HookError},
    connections::{ConnectionTracker, Disconnect, Phase, SocketIdentity, TrackedConnection},
    metrics::HookMetrics,
    queue::{self, Queue, QueueFull},
    response::HookResponse,
    wire::HookPayload,
};
use crate::{
    clock::now_ms,
    config,
    handler::{Effect, EffectSender, SocketContext, SocketView},
    protocol::reason::Reason,
    relay::Relay,
};

/// Maximum queueing time of a connect or disconnect event while the hook is responsive, in
/// multiples of the hook's timeout.
const LIFECYCLE_QUEUE_TIMEOUTS: u32 = 20;

/// Maximum queueing time of other events, in multiples of the hook's timeout. Shorter, since the
/// client may have given up.
const EVENT_QUEUE_TIMEOUTS: u32 = 3;

/// A configured hook URL and its queue of events.
pub(crate) struct Hook {
    settings: config::Hook,
    /// Unique display name for logs and metrics: the URL without secrets.
    name: String,
    pub(super) client: HookClient,
    queue: Mutex<Queue<QueuedEvent>>,
    /// Controls the batch size and request timeouts.
    batching: Mutex<AdaptiveBatching>,
    /// Notified when the queue may have events ready to send.
    pub(super) changed: Notify,
    pub(super) connections: ConnectionTracker,
    /// Relay to other nodes, set when the worker starts.
    pub(super) relay: OnceLock<Arc<Relay>>,
    /// Sequence number of the latest event.
    last_seq: AtomicU64,
    pub(crate) metrics: HookMetrics,
}

/// The response to one event, or the reason why there is none.
pub(crate) type HookResult = Result<HookResponse, HookError>;

/// Callback that turns a hook's result into effects on the client's socket.
pub(super) type ResponseHandler = Box<dyn FnOnce(HookResult) -> Vec<Effect> + Send>;

/// An event that is queued for, or in flight to, a hook.
pub(super) struct QueuedEvent {
    pub(super) payload: HookPayload,
    /// Ordering key: the socket, or the user for connects and disconnects.
    pub(super) lane: Arc<str>,
    pub(super) queued_at: Instant,
    /// Maximum queueing time while the hook is responsive, in multiples of the hook's timeout.
    pub(super) max_wait_timeouts: u32,
    /// Whether the event has waited too long and will fail without being sent.
    pub(super) is_expired: bool,
    /// Resolves when the connection record is persisted, which must happen before the event is
    /// sent.
    pub(super) persisted: Option<oneshot::Receiver<()>>,
    /// Yields the handle for applying effects to the client's socket, if there is one.
    pub(super) sender_rx: Option<oneshot::Receiver<EffectSender>>,
    pub(super) on_response: ResponseHandler,
}

/// A client event to send to a hook.
pub(crate) struct HookRequest {
    /// Event name.
    pub(crate) event: String,
    /// Event arguments, as raw JSON.
    pub(crate) args: Vec<Box<RawValue>>,
    /// Rooms that the event concerns, if any.
    pub(crate) rooms: Vec<Arc<str>>,
    /// Whether the client expects an acknowledgement.
    pub(crate) ack: bool,
}

impl queue::QueueItem for QueuedEvent {
    fn bytes(&self) -> usize {
        /// Estimated memory of an event, excluding its arguments.
        const OVERHEAD_BYTES: usize = 256;
        let args = self.payload.args.iter().map(|arg| arg.get().len());
        OVERHEAD_BYTES + args.sum::<usize>()
    }
}

impl QueuedEvent {
    /// Creates an event in its socket's lane, with the default wait limit and no handle to the
    /// socket.
    pub(super) fn new(payload: HookPayload, on_response: ResponseHandler) -> Self {
        Self {
            lane: payload.socket.clone(),
            payload,
            queued_at: Instant::now(),
            max_wait_timeouts: EVENT_QUEUE_TIMEOUTS,
            is_expired: false,
            persisted: None,
            sender_rx: None,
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
            queue: Mutex::new(Queue::new(settings.ordered)),
            batching: Mutex::new(AdaptiveBatching::new(settings.timeout, Instant::now())),
            changed: Notify::new(),
            connections: ConnectionTracker::default(),
            relay: OnceLock::new(),
            last_seq: AtomicU64::new(now_ms() * 1000),
            metrics: HookMetrics::default(),
        })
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
        let payload = self.build_payload(&context.socket, request);
        self.enqueue_for_socket(
            context,
            QueuedEvent::new(payload, Box::new(on_response)),
            false,
        )
    }

    pub(super) fn handles(&self, namespace: &str, event: &str) -> bool {
        self.settings.namespace == namespace && self.settings.matches_event(event)
    }

    /// Queues a `connect` event that asks whether a new or recovering client may connect.
    pub(super) fn request_admission(
        self: &Arc<Self>,
        context: &mut SocketContext<'_>,
        on_response: impl FnOnce(HookResult) -> Vec<Effect> + Send + 'static,
    ) {
        let socket = &context.socket;
        let is_recovered = socket.recovered;
        let details = json!({
            "recovered": is_recovered,
            "transport": socket.transport.name(),
            "ip": socket.handshake.ip,
        });
        let request = HookRequest {
            event: CONNECT_EVENT.to_owned(),
            args: to_raw_value(&details).into_iter().collect(),
            rooms: Vec::new(),
            ack: false,
        };
        let payload = self.build_payload(socket, request);
        let (id, seq) = (payload.socket.clone(), payload.seq);
        let queued = |on_response: ResponseHandler| QueuedEvent {
            max_wait_timeouts: LIFECYCLE_QUEUE_TIMEOUTS,
            ..QueuedEvent::new(payload, on_response)
        };
        // These events bypass the queue limits, since their number is bounded by the number of
        // clients.
        let sent = if self.handles(socket.namespace, DISCONNECT_EVENT) {
            let hook = self.clone();
            let mut queued = queued(Box::new(move |result| {
                hook.on_admission_result(&id, seq, &result);
                on_response(result)
            }));
            let identity = socket_identity(socket, seq);
            let mut connections = self.connections.state();
            if !is_recovered {
                let relay = self.relay.get();
                let is_alone = relay.is_some_and(|relay| relay.cluster().is_none());
                for (disconnect, has_others) in
                    connections.take_disconnects_before_connect(&identity, is_alone)
                {
                    self.report_disconnect(&disconnect, has_others);
                }
            }
            if connections.is_reporting(&identity) {
                queued.lane = user_lane(&identity, socket.id);
            }
            let connection = TrackedConnection {
                identity,
                connection: Some(socket.connection.clone()),
                is_known_to_app: is_recovered,
                phase: Phase::Admitting,
            };
            queued.persisted = Some(connections.on_connect(self.url(), socket.id, connection));
            let sent = self.enqueue_for_socket(context, queued, true);
            drop(connections);
            self.connections.needs_write.notify_one();
            sent
        } else {
            self.enqueue_for_socket(context, queued(Box::new(on_response)), true)
        };
        if sent.is_err() {
            context.push_effect(Effect::Defer);
        }
    }

    /// Starts tracking a client whose admission this hook did not decide.
    pub(super) fn on_connect(&self, socket: &SocketView<'_>) {
        let connection = TrackedConnection {
            identity: socket_identity(socket, self.next_seq()),
            connection: Some(socket.connection.clone()),
            is_known_to_app: socket.recovered,
            phase: Phase::Connected,
        };
        drop(
            self.connections
                .state()
                .on_connect(self.url(), socket.id, connection),
        );
        self.connections.needs_write.notify_one();
    }

    /// Records that a client has disconnected. It may still reconnect before this is reported.
    pub(super) fn on_disconnect(&self, socket: &SocketView<'_>, reason: Reason) {
        self.connections.on_disconnect(socket, reason);
    }

    /// Updates the tracked connection with the result of its `connect` event.
    fn on_admission_result(&self, socket: &Arc<str>, seq: u64, result: &HookResult) {
        let is_unknown_to_app = match result {
            Ok(result) => result.rejection.is_some(),
            Err(error) => error.is_undelivered(),
        };
        match result {
            _ if is_unknown_to_app => self.connections.forget(self.url(), socket, seq),
            Ok(_) => self.connections.on_admitted(socket, seq),
            // The application may consider the client connected, so keep it and report its
            // disconnect.
            Err(_) => {}
        }
    }

    /// Queues a `disconnect` event. Its id is the same on every retry.
    ///
    /// The caller must hold the connection tracker's lock, so that later events of the user are
    /// queued after this one.
    pub(super) fn report_disconnect(self: &Arc<Self>, disconnect: &Disconnect, has_others: bool) {
        let payload = HookPayload {
            id: format!("{}:{}:end", disconnect.socket, disconnect.identity.seq),
            seq: self.next_seq(),
            event: DISCONNECT_EVENT.to_owned(),
            socket: disconnect.socket.clone(),
            user: disconnect.identity.user.clone(),
            namespace: disconnect.identity.namespace.clone(),
            args: to_raw_value(disconnect.reason).into_iter().collect(),
            rooms: Vec::new(),
            ack: false,
            others: Some(has_others),
        };
        let lane = user_lane(&disconnect.identity, &disconnect.socket);
        let (hook, disconnect) = (self.clone(), disconnect.clone());
        let on_response: ResponseHandler = Box::new(move |result| {
            match result {
                Ok(_) => hook.connections.confirm_report(hook.url(), &disconnect),
                Err(_) => hook.connections.on_report_failed(&disconnect),
            }
            Vec::new()
        });
        let queued = QueuedEvent {
            lane,
            max_wait_timeouts: LIFECYCLE_QUEUE_TIMEOUTS,
            ..QueuedEvent::new(payload, on_response)
        };
        // A forced push fails only at shutdown, and then the next run reports the disconnect.
        let _ = self.push(queued, true);
    }

    /// Returns whether the socket has queued or in-flight events.
    pub(super) fn has_pending_events(&self, socket: &str) -> bool {
        self.queue().has_lane(socket)
    }

    fn enqueue_for_socket(
        &self,
        context: &mut SocketContext<'_>,
        queued: QueuedEvent,
        force: bool,
    ) -> Result<(), QueueFull> {
        let (sender_tx, sender_rx) = oneshot::channel();
        let sender_rx = Some(sender_rx);
        self.push(
            QueuedEvent {
                sender_rx,
                ..queued
            },
            force,
        )?;
        context.push_effect(Effect::WithSender(Box::new(|sender_rx| {
            drop(sender_tx.send(sender_rx))
        })));
        Ok(())
    }

    pub(super) fn push(&self, queued: QueuedEvent, force: bool) -> Result<(), QueueFull> {
        let lane = queued.lane.clone();
        self.queue().push(&lane, queued, force)?;
        self.changed.notify_one();
        Ok(())
    }

    pub(super) fn build_payload(
        &self,
        socket: &SocketView<'_>,
        request: HookRequest,
    ) -> HookPayload {
        let seq = self.next_seq();
        HookPayload {
            id: format!("{}:{seq}", socket.id),
            seq,
            event: request.event,
            socket: socket.id.clone(),
            user: socket.user.cloned(),
            namespace: socket.namespace.clone(),
            args: request.args,
            rooms: request.rooms,
            ack: request.ack,
            others: None,
        }
    }

    /// Allocates the next event sequence number.
    fn next_seq(&self) -> u64 {
        self.last_seq.fetch_add(1, Relaxed) + 1
    }

    pub(super) fn queue(&self) -> MutexGuard<'_, Queue<QueuedEvent>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn batching(&self) -> MutexGuard<'_, AdaptiveBatching> {
        self.batching.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn socket_identity(socket: &SocketView<'_>, seq: u64) -> SocketIdentity {
    SocketIdentity {
        user: socket.user.cloned(),
        namespace: socket.namespace.clone(),
        seq,
    }
}

/// Returns the lane for a user's connects and disconnects. It cannot collide with a socket id.
fn user_lane(identity: &SocketIdentity, socket: &Arc<str>) -> Arc<str> {
    match &identity.user {
        Some(user) => format!("{}\n{user}", identity.namespace).into(),
        None => socket.clone(),
    }
}
