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
//! | `routes` | PURE: which hook follows a room or a socket |
//! | `ledger` | PURE: what is present, and what a hook has been told of it |
//! | `election` | PURE: which node reports |
//! | `reports` | reports rooms, users and disconnects |
//! | `worker` | sends queued events and handles the responses |

mod actions;
mod batching;
mod client;
mod election;
mod hook;
mod ledger;
mod metrics;
mod outage;
mod queue;
mod reports;
mod response;
mod routes;
mod wire;
mod worker;

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

pub(crate) use client::HookError;
use hook::QueuedEvent;
pub(crate) use hook::{Hook, HookRequest, HookResult};
pub(crate) use queue::QueueFull;
pub(crate) use reports::ListRoomsError;
use reports::Reports;
pub(crate) use response::{HookRejection, HookResponse};
use routes::Routes;
use tidings_config as config;
use tidings_config::HookEvent;
use tidings_dataplane::handler::{Effect, SocketContext};
use tidings_storage::Store;
use tokio::sync::{Semaphore, oneshot};

/// Maximum number of pending requests to hooks for a subscriber's initial data. Each occupies a
/// control plane job, which logins also need.
const MAX_PENDING_SNAPSHOT_REQUESTS: usize = 256;

/// All hooks of a node. Cheap to clone.
#[derive(Clone)]
pub struct Hooks {
    hooks: Arc<[Arc<Hook>]>,
    settings: Arc<[config::Hook]>,
    snapshot_request_permits: Arc<Semaphore>,
    reports: Arc<Reports>,
}

impl Default for Hooks {
    fn default() -> Self {
        Self {
            hooks: Arc::new([]),
            settings: Arc::new([]),
            snapshot_request_permits: Arc::new(Semaphore::new(MAX_PENDING_SNAPSHOT_REQUESTS)),
            reports: Arc::default(),
        }
    }
}

impl Hooks {
    /// Creates the configured hooks.
    pub fn new(config: &config::Config) -> Result<Self, String> {
        let settings = &config.hooks[..];
        let mut hooks: Vec<Arc<Hook>> = Vec::new();
        for hook in settings {
            let names: Vec<_> = hooks.iter().map(|hook| hook.name().to_owned()).collect();
            hooks.push(Arc::new(Hook::new(hook, &names)?));
        }
        Ok(Self {
            hooks: hooks.into(),
            settings: settings.into(),
            reports: Arc::new(Reports::new(Routes::new(config))),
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

    /// Returns the names of the events with which hooks can refuse a subscription to `channel`.
    pub(crate) fn guarding_events(&self, namespace: &str, channel: &str) -> Vec<String> {
        HookEvent::guards_of(channel)
            .into_iter()
            .filter(|event| self.find_hook_for_event(namespace, *event).is_some())
            .map(String::from)
            .collect()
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
            let event = hook.build_connect_event(&context.socket, move |response| match response {
                Ok(HookResponse {
                    rejection: Some(rejection),
                    ..
                }) => vec![reject(rejection)],
                Ok(_) if remaining.fetch_sub(1, Relaxed) == 1 => vec![Effect::AdmitClient],
                Ok(_) => Vec::new(),
                Err(_) => vec![Effect::CloseForRetry],
            });
            self.enqueue_connect(hook, context, event);
        }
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
        worker::run(self, &store, deps).await;
    }
}
