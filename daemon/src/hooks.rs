//! Webhooks: application URLs that are notified of clients and respond to their events. See
//! `docs/hooks.md`.
//!
//! | module | purpose |
//! |---|---|
//! | `wire` | PURE: request bodies and their signature |
//! | `response` | PURE: lenient parsing of responses |
//! | `queue` | PURE: bounded queue of events, ordered per socket |
//! | `batching` | PURE: adaptive batch size and request timeouts |
//! | `outage` | PURE: throttled logging of repeated failures |
//! | `hook` | one URL and its queue |
//! | `metrics` | counters and failure logs |
//! | `client` | HTTP client, with retries and backoff |
//! | `actions` | runs the actions that a response requests |
//! | `connections` | tracks connected clients, so that disconnects survive a crash |
//! | `disconnects` | persists those connections and reports their disconnects |
//! | `handover` | hands a draining node's disconnects to a peer |
//! | `worker` | sends queued events and handles the responses |

mod actions;
mod batching;
mod client;
mod connections;
mod disconnects;
mod handover;
mod hook;
mod metrics;
mod outage;
mod queue;
mod response;
mod wire;
mod worker;

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

pub(crate) use client::HookError;
use connections::NamespacedUserId;
use hook::QueuedEvent;
pub(crate) use hook::{Hook, HookRequest, HookResult};
pub(crate) use queue::QueueFull;
pub(crate) use response::{HookRejection, HookResponse};
use serde_json::value::RawValue;
use tidings_config as config;
use tidings_config::HookEvent;
use tidings_dataplane::handler::{Effect, SocketContext, SocketView};
use tidings_protocol::reason::Reason;
use tidings_storage::Store;
use tokio::sync::{Semaphore, oneshot};

/// Name of the query that asks other nodes which of the given sockets have reconnected to them.
const RECONNECTED_SOCKETS_QUERY_NAME: &str = "hooks:here";

/// Name of the query that asks other nodes which of the given users are connected to them.
const CONNECTED_USERS_QUERY_NAME: &str = "hooks:present";

/// Maximum number of pending requests to hooks for a subscriber's initial data. Each occupies a
/// control plane job, which logins also need.
const MAX_PENDING_SNAPSHOT_REQUESTS: usize = 256;

/// All hooks of a node. Cheap to clone.
#[derive(Clone)]
pub struct Hooks {
    hooks: Arc<[Arc<Hook>]>,
    settings: Arc<[config::Hook]>,
    snapshot_request_permits: Arc<Semaphore>,
}

impl Default for Hooks {
    fn default() -> Self {
        Self {
            hooks: Arc::new([]),
            settings: Arc::new([]),
            snapshot_request_permits: Arc::new(Semaphore::new(MAX_PENDING_SNAPSHOT_REQUESTS)),
        }
    }
}

impl Hooks {
    /// Creates the configured hooks.
    pub fn new(settings: &[config::Hook]) -> Result<Self, String> {
        let mut hooks: Vec<Arc<Hook>> = Vec::new();
        for hook in settings {
            let names: Vec<_> = hooks.iter().map(|hook| hook.name().to_owned()).collect();
            hooks.push(Arc::new(Hook::new(hook, &names)?));
        }
        Ok(Self {
            hooks: hooks.into(),
            settings: settings.into(),
            ..Self::default()
        })
    }

    pub(crate) fn settings(&self) -> &[config::Hook] {
        &self.settings
    }

    /// Iterates over the hooks in configuration order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Hook>> {
        self.hooks.iter()
    }

    /// Returns the first hook that handles `event` in `namespace`.
    pub(crate) fn find_hook_for_event(
        &self,
        namespace: &str,
        event: HookEvent<'_>,
    ) -> Option<&Arc<Hook>> {
        self.hooks
            .iter()
            .find(|hook| hook.handles_event(namespace, event))
    }

    /// Returns whether any hook decides on the admission of clients to `namespace`.
    pub(crate) fn has_connect_hook(&self, namespace: &str) -> bool {
        self.find_hook_for_event(namespace, HookEvent::Connect)
            .is_some()
    }

    /// Returns whether any hook's connect events include the client's `auth` object.
    pub(crate) fn includes_auth(&self) -> bool {
        self.hooks.iter().any(|hook| hook.settings().include_auth)
    }

    /// Returns the names of the headers that any hook's connect events include.
    pub(crate) fn included_header_names(&self) -> impl Iterator<Item = String> {
        let names = self
            .hooks
            .iter()
            .flat_map(|hook| &hook.settings().include_headers);
        names.map(ToString::to_string)
    }

    /// Asks all connect hooks of the namespace whether a new or recovering client may connect. The
    /// client is admitted once all have allowed it. `reject` builds the effect for a rejection.
    pub(crate) fn request_connect_approval(
        &self,
        context: &mut SocketContext<'_>,
        reject: impl Fn(HookRejection) -> Effect + Clone + Send + 'static,
    ) {
        let namespace = context.socket.namespace.clone();
        let deciding = self
            .hooks
            .iter()
            .filter(|it| it.handles_event(&namespace, HookEvent::Connect));
        let deciding: Vec<_> = deciding.collect();
        let remaining = Arc::new(AtomicUsize::new(deciding.len()));
        for hook in deciding {
            let (remaining, reject) = (remaining.clone(), reject.clone());
            hook.request_connect_approval(context, move |response| match response {
                Ok(HookResponse {
                    rejection: Some(rejection),
                    ..
                }) => vec![reject(rejection)],
                Ok(_) if remaining.fetch_sub(1, Relaxed) == 1 => vec![Effect::AdmitClient],
                Ok(_) => Vec::new(),
                Err(_) => vec![Effect::CloseForRetry],
            });
        }
    }

    /// Called when a client has connected.
    pub(crate) fn on_connect(&self, socket: &SocketView<'_>) {
        for hook in self.hooks.iter() {
            // Hooks that handle `connect` already track the client since its admission.
            if hook.handles_event(socket.namespace, HookEvent::Disconnect)
                && !hook.handles_event(socket.namespace, HookEvent::Connect)
            {
                hook.on_connect(socket);
            }
        }
    }

    /// Called when a client has disconnected.
    pub(crate) fn on_disconnect(&self, socket: &SocketView<'_>, reason: Reason) {
        for hook in self.hooks.iter() {
            if hook.handles_event(socket.namespace, HookEvent::Disconnect) {
                hook.on_disconnect(socket, reason);
            }
        }
    }

    /// Responds to a query from a peer's hooks. Returns `None` for other events.
    pub(crate) fn handle_peer_query(
        &self,
        event: &str,
        args: &[Box<RawValue>],
    ) -> Option<Box<RawValue>> {
        let query = args.first()?.get();
        let hooks = self.hooks.iter();
        let response = match event {
            RECONNECTED_SOCKETS_QUERY_NAME => {
                let sockets: Vec<(String, u64)> = serde_json::from_str(query).ok()?;
                let found = hooks
                    .flat_map(|hook| hook.connection_tracker.filter_reconnected_sockets(&sockets));
                serde_json::value::to_raw_value(&found.collect::<Vec<_>>())
            }
            CONNECTED_USERS_QUERY_NAME => {
                let users: Vec<NamespacedUserId> = serde_json::from_str(query).ok()?;
                let found =
                    hooks.flat_map(|hook| hook.connection_tracker.filter_connected_users(&users));
                serde_json::value::to_raw_value(&found.collect::<HashSet<_>>())
            }
            handover::ADOPT_DISCONNECTS_QUERY_NAME => {
                let request = serde_json::from_str(query).ok()?;
                serde_json::value::to_raw_value(&self.adopt_disconnects(request))
            }
            _ => return None,
        };
        response.ok()
    }

    /// Asks `hook` for the initial data (snapshot) of a new subscriber. The request is queued when
    /// the future is first polled.
    pub(crate) fn request_snapshot(
        &self,
        hook: &Arc<Hook>,
        context: &mut SocketContext<'_>,
        request: HookRequest,
    ) -> impl Future<Output = HookResult> + Send + use<> {
        let payload = hook.build_payload(&context.socket, request);
        let socket_effect_sender_rx = Some(hook::request_effect_sender(context));
        let (hook, permits) = (hook.clone(), self.snapshot_request_permits.clone());
        async move {
            let _permit = permits.try_acquire().map_err(|_| HookError::QueueFull)?;
            let (reply, response) = oneshot::channel();
            let reply = |response| {
                let _ = reply.send(response);
                Vec::new()
            };
            let mut event = QueuedEvent::new(payload, Box::new(reply));
            event.socket_effect_sender_rx = socket_effect_sender_rx;
            hook.push_to_queue(event, false)
                .map_err(|QueueFull| HookError::QueueFull)?;
            response.await.unwrap_or(Err(HookError::Timeout))
        }
    }

    /// Waits until all queued and in-flight events have been handled.
    pub(crate) async fn wait_idle(&self) {
        const POLL_INTERVAL: Duration = Duration::from_millis(10);
        while self.hooks.iter().any(|hook| !hook.queue().is_idle()) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Runs the workers of all hooks for the lifetime of the node.
    pub(crate) async fn run_workers(&self, store: Store, deps: worker::WorkerDeps) {
        worker::run(&self.hooks, &store, deps).await;
    }
}
