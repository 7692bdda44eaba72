//! Determines which namespaces are handled by linked servers: those configured as `linked` and,
//! once any is linked, all unconfigured ones.
//!
//! If no namespaces are configured, the gateway serves the main namespace until a server links.
//! That fact is persisted, so that after a restart, clients that reconnect before the server does
//! are not rejected permanently.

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

/// Store metadata key that records that a server has been linked.
const WAS_LINKED_META_KEY: &str = "met_backend";

/// The set of namespaces that linked servers handle.
#[derive(Clone, Default)]
pub struct LinkedNamespaces {
    /// All configured namespaces, linked or not.
    configured: Arc<[Namespace]>,
    /// Whether namespaces missing from the configuration are linked.
    links_unconfigured: Arc<AtomicBool>,
    /// Defaults to give up when a server links, if the configuration allows that.
    yieldable: Option<Arc<YieldableDefaults>>,
    /// Whether the linked server alone authenticates clients.
    server_authenticates: bool,
}

/// The built-in channels of an unconfigured gateway, and the store that records giving them up.
struct YieldableDefaults {
    channels: BTreeMap<String, Channel>,
    store: Store,
}

impl LinkedNamespaces {
    /// Builds the set from the configuration and from the store's record of an earlier link.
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

    /// Returns whether any namespace is linked.
    pub(super) fn any_linked(&self) -> bool {
        self.links_unconfigured.load(Relaxed)
    }

    /// Returns whether namespace `name` is linked.
    pub(super) fn contains(&self, name: &str) -> bool {
        let mut configured = self.configured.iter().filter(|namespace| namespace.linked);
        configured.any(|namespace| namespace.matches(name)) || self.is_implicitly_linked(name)
    }

    /// Returns whether namespace `name` is linked without being configured.
    pub(super) fn is_implicitly_linked(&self, name: &str) -> bool {
        self.any_linked()
            && !self
                .configured
                .iter()
                .any(|namespace| namespace.matches(name))
    }

    /// Called when a server links. Resolves to `true` if it takes over the main namespace from the
    /// built-in `channels`.
    pub(super) fn yield_to_server(&self, channels: &BTreeMap<String, Channel>) -> BoxFuture<bool> {
        let defaults = self.yieldable.clone();
        // A reload may have configured other channels since startup.
        let defaults = defaults.filter(|defaults| defaults.channels == *channels);
        let defaults = defaults.filter(|_| !self.links_unconfigured.swap(true, Relaxed));
        Box::pin(async move {
            let Some(defaults) = defaults else {
                return false;
            };
            if let Err(error) = defaults.store.put_meta(WAS_LINKED_META_KEY, vec![1]).await {
                tracing::warn!(%error, "failed to record that a server was linked; after a restart, clients that \
                     connect before it may be rejected");
            }
            true
        })
    }

    /// Returns an anonymous admission if the linked server authenticates the clients of
    /// `namespace`.
    pub(super) fn admission(&self, namespace: &str) -> Option<Admission> {
        (self.server_authenticates && self.contains(namespace)).then(|| Admission {
            user: Some(anonymous_user()),
            ..Admission::default()
        })
    }
}

impl Channels {
    /// Returns whether `event` subscribes to or unsubscribes from a channel in `namespace`.
    pub(super) fn is_channel_event(&self, namespace: &str, event: &str) -> bool {
        let Some(("subscribe" | "unsubscribe", channel_name)) = event.split_once(':') else {
            return false;
        };
        let channels = self.channels.load();
        let channel = channels.get(channel_name);
        channel.is_some_and(|channel| self.is_offered_in(channel, namespace))
    }
}
