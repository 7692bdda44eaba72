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
pub(crate) use client::Trouble;
use connections::Person;
use hook::Waiting;
pub(crate) use hook::{Answered, Hook, Question};
pub(crate) use queue::Full;
pub(crate) use response::{HookAnswer, Refused};

/// What a client's coming and its end are called.
const CONNECT: &str = "connect";
const DISCONNECT: &str = "disconnect";

/// The question to peers which of some sockets they have.
const HERE: &str = "hooks:here";

/// The question to peers which of some users they have.
const PRESENT: &str = "hooks:present";

/// Snapshots that are waited for at once: each keeps a job of the control plane, which logins need too.
const SNAPSHOTS: usize = 256;

/// All hooks of a node; a cheap handle.
#[derive(Clone)]
pub struct Hooks {
    all: Arc<[Arc<Hook>]>,
    snapshots: Arc<Semaphore>,
}

impl Default for Hooks {
    fn default() -> Self {
        Self {
            all: Arc::new([]),
            snapshots: Arc::new(Semaphore::new(SNAPSHOTS)),
        }
    }
}

impl Hooks {
    /// Those of a configuration.
    pub fn new(settings: &[config::Hook]) -> Result<Self, String> {
        let mut all: Vec<Arc<Hook>> = Vec::new();
        for hook in settings {
            let names: Vec<_> = all.iter().map(|hook| hook.name().to_owned()).collect();
            all.push(Arc::new(Hook::new(hook, &names)?));
        }
        Ok(Self {
            all: all.into(),
            ..Self::default()
        })
    }

    /// All of them, in the order of the configuration.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Hook>> {
        self.all.iter()
    }

    /// The first that answers an event.
    pub(crate) fn that_wants(&self, namespace: &str, event: &str) -> Option<&Arc<Hook>> {
        self.all.iter().find(|hook| hook.wants(namespace, event))
    }

    /// Whether any hook decides over the clients of a namespace.
    pub(crate) fn decide(&self, namespace: &str) -> bool {
        self.that_wants(namespace, CONNECT).is_some()
    }

    /// A client of such a namespace is on its way in, or back. It is let in once all have allowed it;
    /// `refuse` makes the refusal.
    pub(crate) fn arrives(
        &self,
        context: &mut SocketContext<'_>,
        refuse: impl Fn(Refused) -> Effect + Clone + Send + 'static,
    ) {
        let namespace = context.socket.namespace.clone();
        let deciding = self.all.iter().filter(|it| it.wants(&namespace, CONNECT));
        let deciding: Vec<_> = deciding.collect();
        let left = Arc::new(AtomicUsize::new(deciding.len()));
        for hook in deciding {
            let (left, refuse) = (left.clone(), refuse.clone());
            hook.arrives(context, move |answer| match answer {
                Ok(HookAnswer {
                    refuse: Some(refused),
                    ..
                }) => vec![refuse(refused)],
                Ok(_) if left.fetch_sub(1, Relaxed) == 1 => vec![Effect::Admit],
                Ok(_) => Vec::new(),
                Err(_) => vec![Effect::PutOff],
            });
        }
    }

    /// A client has come in.
    pub(crate) fn came(&self, socket: &SocketView<'_>) {
        for hook in self.all.iter() {
            // Others have heard of it as it arrived.
            if hook.wants(socket.namespace, DISCONNECT) && !hook.wants(socket.namespace, CONNECT) {
                hook.came(socket);
            }
        }
    }

    /// A client has gone.
    pub(crate) fn went(&self, socket: &SocketView<'_>, reason: Reason) {
        for hook in self.all.iter() {
            if hook.wants(socket.namespace, DISCONNECT) {
                hook.went(socket, reason);
            }
        }
    }

    /// Answers a peer that wants to know which sockets are here.
    pub(crate) fn answer_peer(&self, event: &str, args: &[Box<RawValue>]) -> Option<Box<RawValue>> {
        let asked = args.first()?.get();
        let all = self.all.iter();
        let answer = match event {
            HERE => {
                let stays: Vec<(String, u64)> = serde_json::from_str(asked).ok()?;
                let here = all.flat_map(|hook| hook.stays.later(&stays));
                serde_json::value::to_raw_value(&here.collect::<Vec<_>>())
            }
            PRESENT => {
                let people: Vec<Person> = serde_json::from_str(asked).ok()?;
                let here = all.flat_map(|hook| hook.stays.present(&people));
                serde_json::value::to_raw_value(&here.collect::<HashSet<_>>())
            }
            _ => return None,
        };
        answer.ok()
    }

    /// What a subscriber gets first, asked for once it is polled.
    pub(crate) fn snapshot(
        &self,
        hook: &Arc<Hook>,
        socket: &SocketView<'_>,
        question: Question,
    ) -> impl Future<Output = Answered> + Send + use<> {
        let said = hook.said(socket, question);
        let (hook, places) = (hook.clone(), self.snapshots.clone());
        async move {
            let _place = places.try_acquire().map_err(|_| Trouble::Busy)?;
            let (reply, answer) = oneshot::channel();
            let reply = |answer| {
                let _ = reply.send(answer);
                Vec::new()
            };
            let waiting = Waiting::new(said, Box::new(reply));
            hook.push(waiting, false).map_err(|Full| Trouble::Busy)?;
            answer.await.unwrap_or(Err(Trouble::Late))
        }
    }

    /// Ready once all that clients have sent is dealt with.
    pub(crate) async fn idle(&self) {
        const LOOK: Duration = Duration::from_millis(10);
        while self.all.iter().any(|hook| !hook.queue().is_idle()) {
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Does all their work, for as long as the node lives.
    pub(crate) async fn run(&self, store: Store, parts: worker::Parts) {
        worker::run(&self.all, &store, parts).await;
    }
}
