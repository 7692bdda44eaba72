//! PURE: the state that each node publishes about itself through gossip.

use std::sync::Arc;

use crate::{
    extension::GossipEntries,
    proto::{NodeLifecycle, RoomInterestSummary},
};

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
    pub(crate) settings_summary: Option<Arc<str>>,
    /// Entries published on behalf of the extension, if there is one.
    pub(crate) extension_entries: Option<Arc<GossipEntries>>,
}
