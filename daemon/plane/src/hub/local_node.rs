//! One node without its peers: what relay and operators ask is asked of it.

use std::{ops::Deref, sync::Arc};

use super::Hub;
use crate::shard::context::DataPlane;

/// A node's data plane and its switchboard.
///
/// It is its data plane with one part more, and derefs to that, as a whole node does to this: so
/// whoever has a node can hand it to every part below.
pub struct LocalNode {
    /// What its shards share.
    pub plane: Arc<DataPlane>,
    /// The way to them.
    pub hub: Arc<Hub>,
}

impl Deref for LocalNode {
    type Target = DataPlane;

    fn deref(&self) -> &DataPlane {
        &self.plane
    }
}
