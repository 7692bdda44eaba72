//! `LocalNode`: this node without its peers, as the relay and the API query it.

use std::{ops::Deref, sync::Arc};

use super::Hub;
use crate::shard::context::DataPlane;

/// A node's data plane together with its hub.
///
/// Derefs to the data plane, just as the whole node derefs to this type, so a node can be passed to
/// any lower layer.
pub struct LocalNode {
    /// State shared by the shards.
    pub data_plane: Arc<DataPlane>,
    /// Routes emits and queries to the shards.
    pub hub: Arc<Hub>,
}

impl Deref for LocalNode {
    type Target = DataPlane;

    fn deref(&self) -> &DataPlane {
        &self.data_plane
    }
}

impl LocalNode {
    /// Fails as an emit does, unless clients can be in `namespace`.
    pub fn require_namespace(&self, namespace: &str) -> Result<(), super::EmitError> {
        match namespace.starts_with('/') && self.client_handler.namespace_rules(namespace).is_some()
        {
            true => Ok(()),
            false => Err(super::EmitError::UnknownNamespace(namespace.to_owned())),
        }
    }
}
