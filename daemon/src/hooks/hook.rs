//! One URL of an application, and what waits for it.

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

/// How many timeouts a client may wait for its turn to be let in, while others are answered.
const LIFECYCLE_QUEUE_TIMEOUTS: u32 = 20;

/// The same for what it asks when it is in: it may have given up.
const EVENT_QUEUE_TIMEOUTS: u32 = 3;

/// One URL, and what waits for it.
pub(crate) struct Hook {
    settings: config::Hook,
    /// What it is called where people see it: its URL without secrets, and unlike all others.
    name: String,
    pub(super) client: HookClient,
    queue: Mutex<Queue<QueuedEvent>>,
    /// How much it is asked at once.
    batching: Mutex<AdaptiveBatching>,
    /// Notified when something may be sent.
    pub(super) changed: Notify,
    pub(super) connections: ConnectionTracker,
    /// The way to other nodes, once it is there.
    pub(super) relay: OnceLock<Arc<Relay>>,
    /// The number of the last event.
    last_seq: AtomicU64,
    pub(crate) metrics: HookMetrics,
}

/// What a client waits to be answered with, or why there is nothing.
pub(crate) type HookResult = Result<HookResponse, HookError>;

/// What becomes of an answer.
pub(super) type ResponseHandler = Box<dyn FnOnce(HookResult) -> Vec<Effect> + Send>;

/// An event on its way.
pub(super) struct QueuedEvent {
    pub(super) payload: HookPayload,
    /// What it is in order with: its socket, or its user where it is about who is there.
    pub(super) lane: Arc<str>,
    pub(super) queued_at: Instant,
    /// How many timeouts it may wait to be sent, while others are answered.
    pub(super) max_wait_timeouts: u32,
    /// Whether it has waited too long for that.
    pub(super) is_expired: bool,
    /// What must be written before it may be said.
    pub(super) persisted: Option<oneshot::Receiver<()>>,
    /// The way back to its client, if there is one.
    pub(super) sender_rx: Option<oneshot::Receiver<EffectSender>>,
    pub(super) on_response: ResponseHandler,
}

/// What is asked.
pub(crate) struct HookRequest {
    /// The event's name.
    pub(crate) event: String,
    /// Its arguments.
    pub(crate) args: Vec<Box<RawValue>>,
    /// The rooms that it is about, if it is about some.
    pub(crate) rooms: Vec<Arc<str>>,
    /// Whether the client waits for an answer.
    pub(crate) ack: bool,
}

impl queue::QueueItem for QueuedEvent {
    fn bytes(&self) -> usize {
        /// What an event takes besides.
        const OVERHEAD_BYTES: usize = 256;
        let args = self.payload.args.iter().map(|arg| arg.get().len());
        OVERHEAD_BYTES + args.sum::<usize>()
    }
}

impl QueuedEvent {
    /// One that nobody waits for but who replies.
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
    /// One of a configuration; `others` are the names that are taken.
    pub(super) fn new(settings: &config::Hook, taken_names: &[String]) -> Result<Self, String> {
        let redacted_url = settings.url.to_string();
        let numbered = (2..).map(|number| format!("{redacted_url} ({number})"));
        let mut names = std::iter::once(redacted_url.clone()).chain(numbered);
        let name = names.find(|name| !taken_names.contains(name));
        let client = HookClient::new(settings);
        let client = client.map_err(|reason| format!("the hook {redacted_url}: {reason}"))?;
        Ok(Self {
            settings: settings.clone(),
            name: name.expect("numbers do not end"),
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

    /// What it is called: where it is, without what is secret of that.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Where it is. What the store has begins with it.
    pub(super) fn url(&self) -> &str {
        self.settings.url.expose()
    }

    /// How many events wait to be sent.
    pub(crate) fn queued_count(&self) -> usize {
        self.queue().queued_count()
    }

    /// Asks about a client. `reply` says what becomes of the answer.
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

    /// Asks whether a client may come in, or back.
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
        // There are no more of these than clients.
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

    /// A client has come in, over which this hook does not decide.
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

    /// A client has gone, perhaps for a moment.
    pub(super) fn on_disconnect(&self, socket: &SocketView<'_>, reason: Reason) {
        self.connections.on_disconnect(socket, reason);
    }

    /// The application has said whether a client may come in, or nothing.
    fn on_admission_result(&self, socket: &Arc<str>, seq: u64, result: &HookResult) {
        let is_unknown_to_app = match result {
            Ok(result) => result.rejection.is_some(),
            Err(error) => error.is_undelivered(),
        };
        match result {
            _ if is_unknown_to_app => self.connections.forget(self.url(), socket, seq),
            Ok(_) => self.connections.on_admitted(socket, seq),
            // It may have taken the client for one that is in, and hears of the end.
            Err(_) => {}
        }
    }

    /// Tells of an end that has begun to be told. Its id is the same each time. Who calls this has the lock
    /// of the stays, so that what is told next of the user comes after it.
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
        // It is full only when the node ends: the next run tells of it.
        let _ = self.push(queued, true);
    }

    /// Whether events of a socket's own wait or are under way.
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

    /// The number of the next event.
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

/// The lane of what is told of a user's being there; no socket is called so.
fn user_lane(identity: &SocketIdentity, socket: &Arc<str>) -> Arc<str> {
    match &identity.user {
        Some(user) => format!("{}\n{user}", identity.namespace).into(),
        None => socket.clone(),
    }
}
