//! Hooks: URLs of an application that are told of clients, and answer their events. `docs/hooks.md`
//! describes them.
//!
//! | module | what it is |
//! |---|---|
//! | `wire` | PURE: what is said, as JSON; the signature |
//! | `answer` | PURE: what is answered, as languages write it |
//! | `queue` | PURE: what waits, in which order, and how much of it |
//! | `pace` | PURE: how much is asked at once, and how long that may take |
//! | `outage` | PURE: what the log says of what fails again and again |
//! | `hook` | one URL, and what waits for it |
//! | `figures` | how it does, for operators |
//! | `caller` | sends requests, and repeats them |
//! | `effects` | does what answers ask for |
//! | `stays` | who is connected, for ends that survive a crash |
//! | `ends` | tells of them |
//! | `work` | sends what waits, and deals with the answers |

mod actions;
mod batching;
mod client;
mod connections;
mod disconnects;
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

use serde_json::value::RawValue;
use tidings_storage::Store;
use tokio::sync::{Semaphore, oneshot};

use crate::{
    config,
    handler::{Effect, SocketContext, SocketView},
    protocol::reason::Reason,
};
pub(crate) use client::HookError;
use connections::UserKey;
use hook::QueuedEvent;
pub(crate) use hook::{Hook, HookRequest, HookResult};
pub(crate) use queue::QueueFull;
pub(crate) use response::{HookRejection, HookResponse};

/// What a client's coming and its end are called.
const CONNECT_EVENT: &str = "connect";
const DISCONNECT_EVENT: &str = "disconnect";

/// The question to peers which of some sockets they have.
const SOCKETS_QUERY: &str = "hooks:here";

/// The question to peers which of some users they have.
const USERS_QUERY: &str = "hooks:present";

/// Snapshots that are waited for at once: each keeps a job of the control plane, which logins need too.
const MAX_PENDING_SNAPSHOTS: usize = 256;

/// All hooks of a node; a cheap handle.
#[derive(Clone)]
pub struct Hooks {
    hooks: Arc<[Arc<Hook>]>,
    snapshot_permits: Arc<Semaphore>,
}

impl Default for Hooks {
    fn default() -> Self {
        Self {
            hooks: Arc::new([]),
            snapshot_permits: Arc::new(Semaphore::new(MAX_PENDING_SNAPSHOTS)),
        }
    }
}

impl Hooks {
    /// Those of a configuration.
    pub fn new(settings: &[config::Hook]) -> Result<Self, String> {
        let mut hooks: Vec<Arc<Hook>> = Vec::new();
        for hook in settings {
            let names: Vec<_> = hooks.iter().map(|hook| hook.name().to_owned()).collect();
            hooks.push(Arc::new(Hook::new(hook, &names)?));
        }
        Ok(Self {
            hooks: hooks.into(),
            ..Self::default()
        })
    }

    /// All of them, in the order of the configuration.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Hook>> {
        self.hooks.iter()
    }

    /// The first that answers an event.
    pub(crate) fn find_handler(&self, namespace: &str, event: &str) -> Option<&Arc<Hook>> {
        self.hooks
            .iter()
            .find(|hook| hook.handles(namespace, event))
    }

    /// Whether any hook decides over the clients of a namespace.
    pub(crate) fn has_connect_hook(&self, namespace: &str) -> bool {
        self.find_handler(namespace, CONNECT_EVENT).is_some()
    }

    /// A client of such a namespace is on its way in, or back. It is let in once all have allowed it;
    /// `refuse` makes the refusal.
    pub(crate) fn request_admission(
        &self,
        context: &mut SocketContext<'_>,
        reject: impl Fn(HookRejection) -> Effect + Clone + Send + 'static,
    ) {
        let namespace = context.socket.namespace.clone();
        let deciding = self
            .hooks
            .iter()
            .filter(|it| it.handles(&namespace, CONNECT_EVENT));
        let deciding: Vec<_> = deciding.collect();
        let remaining = Arc::new(AtomicUsize::new(deciding.len()));
        for hook in deciding {
            let (remaining, reject) = (remaining.clone(), reject.clone());
            hook.request_admission(context, move |response| match response {
                Ok(HookResponse {
                    rejection: Some(rejection),
                    ..
                }) => vec![reject(rejection)],
                Ok(_) if remaining.fetch_sub(1, Relaxed) == 1 => vec![Effect::Admit],
                Ok(_) => Vec::new(),
                Err(_) => vec![Effect::Defer],
            });
        }
    }

    /// A client has come in.
    pub(crate) fn on_connect(&self, socket: &SocketView<'_>) {
        for hook in self.hooks.iter() {
            // Others have heard of it as it arrived.
            if hook.handles(socket.namespace, DISCONNECT_EVENT)
                && !hook.handles(socket.namespace, CONNECT_EVENT)
            {
                hook.on_connect(socket);
            }
        }
    }

    /// A client has gone.
    pub(crate) fn on_disconnect(&self, socket: &SocketView<'_>, reason: Reason) {
        for hook in self.hooks.iter() {
            if hook.handles(socket.namespace, DISCONNECT_EVENT) {
                hook.on_disconnect(socket, reason);
            }
        }
    }

    /// Answers a peer that wants to know which sockets are here.
    pub(crate) fn handle_peer_query(
        &self,
        event: &str,
        args: &[Box<RawValue>],
    ) -> Option<Box<RawValue>> {
        let query = args.first()?.get();
        let hooks = self.hooks.iter();
        let response = match event {
            SOCKETS_QUERY => {
                let sockets: Vec<(String, u64)> = serde_json::from_str(query).ok()?;
                let found = hooks.flat_map(|hook| hook.connections.superseded(&sockets));
                serde_json::value::to_raw_value(&found.collect::<Vec<_>>())
            }
            USERS_QUERY => {
                let users: Vec<UserKey> = serde_json::from_str(query).ok()?;
                let found = hooks.flat_map(|hook| hook.connections.connected_users(&users));
                serde_json::value::to_raw_value(&found.collect::<HashSet<_>>())
            }
            _ => return None,
        };
        response.ok()
    }

    /// What a subscriber gets first, asked for once it is polled.
    pub(crate) fn snapshot(
        &self,
        hook: &Arc<Hook>,
        socket: &SocketView<'_>,
        request: HookRequest,
    ) -> impl Future<Output = HookResult> + Send + use<> {
        let payload = hook.build_payload(socket, request);
        let (hook, permits) = (hook.clone(), self.snapshot_permits.clone());
        async move {
            let _permit = permits.try_acquire().map_err(|_| HookError::QueueFull)?;
            let (reply, response) = oneshot::channel();
            let reply = |response| {
                let _ = reply.send(response);
                Vec::new()
            };
            let event = QueuedEvent::new(payload, Box::new(reply));
            hook.push(event, false)
                .map_err(|QueueFull| HookError::QueueFull)?;
            response.await.unwrap_or(Err(HookError::Timeout))
        }
    }

    /// Ready once all that clients have sent is dealt with.
    pub(crate) async fn wait_idle(&self) {
        const POLL_INTERVAL: Duration = Duration::from_millis(10);
        while self.hooks.iter().any(|hook| !hook.queue().is_idle()) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Does all their work, for as long as the node lives.
    pub(crate) async fn run(&self, store: Store, deps: worker::WorkerDeps) {
        worker::run(&self.hooks, &store, deps).await;
    }
}
