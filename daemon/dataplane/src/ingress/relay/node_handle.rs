//! A reference to the local node for the parts that are built before it.

use std::sync::{Arc, OnceLock, Weak};

use crate::hub::LocalNode;

/// A weak reference to the local node that can be shared before the node exists. Cheap to clone.
///
/// The node is built from the application's handler and the cluster's history, and both the
/// application and the cluster call back into the node. The handle breaks that cycle.
#[derive(Clone, Default)]
pub struct LocalNodeHandle(Arc<OnceLock<Weak<LocalNode>>>);

impl LocalNodeHandle {
    /// Points all clones at the node, whose shards must be running.
    pub fn attach(&self, local: &Arc<LocalNode>) {
        let _ = self.0.set(Arc::downgrade(local));
    }

    /// Returns the node, or `None` before [`Self::attach`] and after shutdown.
    pub fn upgrade(&self) -> Option<Arc<LocalNode>> {
        self.0.get()?.upgrade()
    }
}
