//! The parts of the relay that an application is built from.

use std::sync::Arc;

use tidings_storage::{OpenReport, Store};

use super::{ClusterQueries, LocalNodeHandle, Replicator, SessionLookup};
use crate::peers::Peers;

/// An application's access to the cluster. Also works on a standalone node. Cheap to clone.
#[derive(Clone)]
pub struct ClusterServices {
    /// Outbound side of the cluster.
    pub peers: Arc<Peers>,
    /// The local node, while it runs.
    pub local_node: LocalNodeHandle,
    /// Sends changes of the shared state to peers.
    pub replicator: Arc<Replicator>,
    /// Finds sessions on any node.
    pub session_lookup: Arc<SessionLookup>,
    /// Queries the sockets of all nodes.
    pub queries: ClusterQueries,
}

impl ClusterServices {
    /// Creates the services for a cluster that is meant to have `cluster_size` nodes.
    pub fn new(store: &Store, report: &OpenReport, cluster_size: usize) -> Self {
        let (peers, local_node) = (Arc::new(Peers::default()), LocalNodeHandle::default());
        let replicator = Arc::new(Replicator::new(
            store.clone(),
            peers.clone(),
            cluster_size,
            report.is_newly_created,
        ));
        let session_lookup = Arc::new(SessionLookup::new(
            store.clone(),
            peers.clone(),
            local_node.clone(),
            replicator.clone(),
        ));
        Self {
            queries: ClusterQueries::new(peers.clone(), local_node.clone()),
            peers,
            local_node,
            replicator,
            session_lookup,
        }
    }
}
