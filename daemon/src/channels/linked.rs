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

use tidings_config::{Channel, Config, Namespace};
use tidings_dataplane::{
    handler::{AdmittedClient, BoxFuture},
    ids::generate_anonymous_user,
};
use tidings_storage::{Store, StoreError};

use super::ChannelHandler;

/// Store metadata key that records that a server has been linked.
const SERVER_WAS_LINKED_METADATA_KEY: &str = "met_backend";

/// The set of namespaces that linked servers handle.
#[derive(Clone, Default)]
pub struct LinkedNamespaces {
    /// All configured namespaces, linked or not.
    configured_namespaces: Arc<[Namespace]>,
    /// Whether namespaces missing from the configuration are linked.
    are_unknown_namespaces_linked: Arc<AtomicBool>,
    /// Built-in channels to withdraw when a Socket.IO server links. `None` if the configuration
    /// does not allow such a takeover.
    replaceable_builtin_channels: Option<Arc<ReplaceableBuiltinChannels>>,
    /// Whether the linked server alone authenticates clients.
    pub(super) is_auth_delegated_to_server: bool,
}

/// The built-in channels of an unconfigured gateway, which a linked server replaces, and the store
/// that records the takeover.
struct ReplaceableBuiltinChannels {
    channels: BTreeMap<String, Channel>,
    store: Store,
}

impl LinkedNamespaces {
    /// Builds the set from the configuration and from the store's record of an earlier link.
    pub async fn load(config: &Config, store: &Store) -> Result<Self, StoreError> {
        let is_any = config.namespaces.iter().any(|namespace| namespace.linked);
        let yieldable = config.linked_server_can_take_over();
        let was_linked = yieldable
            && store
                .get_metadata(SERVER_WAS_LINKED_METADATA_KEY)
                .await?
                .is_some();
        if was_linked {
            tracing::info!(
                "linked servers handle all namespaces, because one has linked before; to serve the \
                 built-in channels instead, list / in [[namespaces]]"
            );
        }
        let configured = match yieldable {
            true => Vec::new(),
            false => config.namespaces.clone(),
        };
        let defaults = || ReplaceableBuiltinChannels {
            channels: config.channels.clone(),
            store: store.clone(),
        };
        Ok(Self {
            configured_namespaces: configured.into(),
            are_unknown_namespaces_linked: Arc::new(AtomicBool::new(is_any || was_linked)),
            replaceable_builtin_channels: yieldable.then(|| Arc::new(defaults())),
            is_auth_delegated_to_server: config.is_auth_left_to_linked_server(),
        })
    }

    /// Returns whether any namespace is linked.
    pub(super) fn has_linked_namespace(&self) -> bool {
        self.are_unknown_namespaces_linked.load(Relaxed)
    }

    /// Returns whether namespace `name` is linked.
    pub(super) fn contains(&self, name: &str) -> bool {
        let mut configured = self
            .configured_namespaces
            .iter()
            .filter(|namespace| namespace.linked);
        configured.any(|namespace| namespace.matches(name)) || self.is_implicitly_linked(name)
    }

    /// Returns whether namespace `name` is linked without being configured.
    pub(super) fn is_implicitly_linked(&self, name: &str) -> bool {
        self.has_linked_namespace()
            && !self
                .configured_namespaces
                .iter()
                .any(|namespace| namespace.matches(name))
    }

    /// Returns whether no server has taken over yet, and one still can. A reload may have
    /// configured other channels since startup.
    pub(super) fn can_hand_over(&self, channels: &BTreeMap<String, Channel>) -> bool {
        let defaults = self.replaceable_builtin_channels.as_ref();
        !self.has_linked_namespace() && defaults.is_some_and(|it| it.channels == *channels)
    }

    /// Hands the main namespace over to a Socket.IO server that has just linked, if `channels` are
    /// still the built-in ones. Resolves to `true` if this call caused the takeover.
    pub(super) fn hand_over_to_linked_server(
        &self,
        channels: &BTreeMap<String, Channel>,
    ) -> BoxFuture<bool> {
        let defaults = self.replaceable_builtin_channels.clone();
        let defaults = defaults.filter(|_| self.can_hand_over(channels));
        let defaults = defaults.filter(|_| !self.are_unknown_namespaces_linked.swap(true, Relaxed));
        Box::pin(async move {
            let Some(defaults) = defaults else {
                return false;
            };
            if let Err(error) = defaults
                .store
                .put_metadata(SERVER_WAS_LINKED_METADATA_KEY, vec![1])
                .await
            {
                tracing::warn!(%error, "failed to record that a server was linked; after a restart, clients that \
                     connect before it may be rejected");
            }
            true
        })
    }

    /// Returns whether the linked server alone authenticates the clients of `namespace`.
    pub(super) fn is_authenticated_by_server(&self, namespace: &str) -> bool {
        self.is_auth_delegated_to_server && self.contains(namespace)
    }

    /// Returns an anonymous admission if the linked server authenticates the clients of
    /// `namespace`.
    pub(super) fn anonymous_admission(&self, namespace: &str) -> Option<AdmittedClient> {
        self.is_authenticated_by_server(namespace)
            .then(|| AdmittedClient {
                user: Some(generate_anonymous_user()),
                ..AdmittedClient::default()
            })
    }
}

impl ChannelHandler {
    /// Returns whether `event` subscribes to or unsubscribes from a channel in `namespace`.
    pub(super) fn is_channel_event(&self, namespace: &str, event: &str) -> bool {
        let Some(("subscribe" | "unsubscribe", channel_name)) = event.split_once(':') else {
            return false;
        };
        let channels = self.channels.load();
        let channel = channels.get(channel_name);
        channel.is_some_and(|channel| self.is_channel_in_namespace(channel, namespace))
    }
}
