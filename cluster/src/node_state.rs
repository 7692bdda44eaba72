//! PURE: what each node tells of itself by gossip.

use std::sync::Arc;

use crate::{
    extension::GossipEntries,
    proto::{InterestSummary, Lifecycle},
};

/// What gossip tells of this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LocalState {
    pub(crate) lifecycle: Lifecycle,
    /// It is about to stop: nobody need wait for its silence.
    pub(crate) has_left: bool,
    pub(crate) interest: Option<InterestSummary>,
    /// Connections of clients.
    pub(crate) load: usize,
    /// What it says for its extension, if it has one.
    pub(crate) entries: Option<Arc<GossipEntries>>,
}
