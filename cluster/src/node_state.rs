//! PURE: what each node tells of itself by gossip.

use std::sync::Arc;

use crate::{
    extension::Texts,
    proto::{Lifecycle, Mark},
};

/// What gossip tells of this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Own {
    pub(crate) lifecycle: Lifecycle,
    /// It is about to stop: nobody need wait for its silence.
    pub(crate) left: bool,
    pub(crate) mark: Option<Mark>,
    /// Connections of clients.
    pub(crate) load: usize,
    /// What it says for its extension, if it has one.
    pub(crate) texts: Option<Arc<Texts>>,
}
