//! One node without its peers: what relay and operators ask is asked of it.

use std::{ops::Deref, sync::Arc};

use super::Hub;
use crate::shard::context::Plane;

/// A node's data plane and its switchboard.
///
/// It is its data plane with one part more, and derefs to that, as a whole node does to this: so
/// whoever has a node can hand it to every part below.
pub struct Local {
    /// What its shards share.
    pub plane: Arc<Plane>,
    /// The way to them.
    pub hub: Arc<Hub>,
}

impl Deref for Local {
    type Target = Plane;

    fn deref(&self) -> &Plane {
        &self.plane
    }
}
