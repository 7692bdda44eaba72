//! PURE: the state that each node publishes about itself through gossip.

use std::sync::Arc;

use crate::{
    extension::GossipEntries,
    proto::{InterestSummary, Lifecycle},
};

/// This node's state, as published through gossip.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LocalState {
    pub(crate) lifecycle: Lifecycle,
    /// Set when the node is about to stop, so that peers need not wait for the failure detector.
    pub(crate) has_left: bool,
    pub(crate) interest: Option<InterestSummary>,
    /// Number of client connections.
    pub(crate) load: usize,
    /// Entries published on behalf of the extension, if there is one.
    pub(crate) entries: Option<Arc<GossipEntries>>,
}
