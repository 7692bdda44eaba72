//! PURE: the state that each node publishes about itself through gossip.

use std::sync::Arc;

use crate::{
    extension::GossipEntries,
    proto::{NodeLifecycle, RoomInterestSummary},
};

/// The application's summary of the settings that should be the same on all nodes. Each part must
/// be small enough for a gossip message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingsSummary {
    /// The main part.
    pub base: Arc<str>,
    /// A second part with its own gossip key, which may arrive later.
    pub supplement: Option<Arc<str>>,
}

/// This node's state, as published through gossip.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LocalGossipState {
    pub(crate) lifecycle: NodeLifecycle,
    /// Whether the node is about to stop. It is announced so that peers need not wait for the
    /// failure detector.
    pub(crate) is_shutting_down: bool,
    pub(crate) room_interest_summary: Option<RoomInterestSummary>,
    /// Number of client connections.
    pub(crate) client_count: usize,
    /// The application's summary of its settings.
    pub(crate) settings_summary: Option<SettingsSummary>,
    /// Entries published on behalf of the extension, if there is one.
    pub(crate) extension_entries: Option<Arc<GossipEntries>>,
}
