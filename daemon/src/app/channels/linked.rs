//! Namespaces whose clients belong to linked backends: those that the configuration names so, and those of
//! which it says nothing.
//!
//! Where it names none at all, the main one is the gateway's until a backend comes. That one did is
//! remembered, also by the next run: who comes back before it must not be turned away for good.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use tidings_storage::{Store, StoreError};

use super::Channels;
use crate::{
    config::{Channel, Config, Namespace},
    handler::{Admission, BoxFuture},
    ids::anonymous_user,
};

/// Where the store says that there was a backend.
const WAS_LINKED_META_KEY: &str = "met_backend";

/// Which namespaces are linked.
#[derive(Clone, Default)]
pub struct LinkedNamespaces {
    /// All that the configuration names.
    configured: Arc<[Namespace]>,
    /// Whether all others are.
    links_unconfigured: Arc<AtomicBool>,
    /// What is given up for a backend, if anything is.
    yieldable: Option<Arc<YieldableDefaults>>,
    /// Whether the backend alone lets clients in.
    server_authenticates: bool,
}

/// What a gateway has of which its operator has said nothing.
struct YieldableDefaults {
    channels: BTreeMap<String, Channel>,
    store: Store,
}

impl LinkedNamespaces {
    /// Those of a configuration, given what the store remembers.
    pub async fn load(config: &Config, store: &Store) -> Result<Self, StoreError> {
        let is_any = config.namespaces.iter().any(|namespace| namespace.linked);
        let yieldable = config.yields_to_linked_server();
        let was_linked = yieldable && store.meta(WAS_LINKED_META_KEY).await?.is_some();
        let configured = match yieldable {
            true => Vec::new(),
            false => config.namespaces.clone(),
        };
        let defaults = || YieldableDefaults {
            channels: config.channels.clone(),
            store: store.clone(),
        };
        Ok(Self {
            configured: configured.into(),
            links_unconfigured: Arc::new(AtomicBool::new(is_any || was_linked)),
            yieldable: yieldable.then(|| Arc::new(defaults())),
            server_authenticates: config.linked_server_authenticates(),
        })
    }

    /// Whether there are any.
    pub(super) fn any_linked(&self) -> bool {
        self.links_unconfigured.load(Relaxed)
    }

    /// Whether a namespace is one of them.
    pub(super) fn contains(&self, name: &str) -> bool {
        let mut configured = self.configured.iter().filter(|namespace| namespace.linked);
        configured.any(|namespace| namespace.matches(name)) || self.is_implicitly_linked(name)
    }

    /// Whether it is one though the configuration does not name it.
    pub(super) fn is_implicitly_linked(&self, name: &str) -> bool {
        self.any_linked()
            && !self
                .configured
                .iter()
                .any(|namespace| namespace.matches(name))
    }

    /// A backend has come. True if it gets by that what was the gateway's own, with these channels.
    pub(super) fn yield_to_server(&self, channels: &BTreeMap<String, Channel>) -> BoxFuture<bool> {
        let defaults = self.yieldable.clone();
        // Others may have been named since the start.
        let defaults = defaults.filter(|defaults| defaults.channels == *channels);
        let defaults = defaults.filter(|_| !self.links_unconfigured.swap(true, Relaxed));
        Box::pin(async move {
            let Some(defaults) = defaults else {
                return false;
            };
            if let Err(error) = defaults.store.put_meta(WAS_LINKED_META_KEY, vec![1]).await {
                tracing::warn!(%error, "the next run will not know that a backend was linked");
            }
            true
        })
    }

    /// As whom a client is let in if its backend alone decides.
    pub(super) fn admission(&self, namespace: &str) -> Option<Admission> {
        (self.server_authenticates && self.contains(namespace)).then(|| Admission {
            user: Some(anonymous_user()),
            ..Admission::default()
        })
    }
}

impl Channels {
    /// Whether an event is one of a channel in that namespace.
    pub(super) fn is_channel_event(&self, namespace: &str, event: &str) -> bool {
        let Some(("subscribe" | "unsubscribe", channel_name)) = event.split_once(':') else {
            return false;
        };
        let channels = self.channels.load();
        let channel = channels.get(channel_name);
        channel.is_some_and(|channel| self.is_offered_in(channel, namespace))
    }
}
