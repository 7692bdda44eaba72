//! Makes a client retry that this node would refuse for good, while its server may be linked to a
//! peer. The retry can reach that peer, or find the server linked here.

use tidings_common::rejection_log::{self, Cause};
use tidings_protocol::reason::Reason;

use crate::shard::{keys::ConnectionKey, metrics::ConnectOutcome, state::ShardState};

impl ShardState {
    /// Returns whether a server that is linked to a peer would take this node over too.
    pub(super) fn is_server_linked_elsewhere(&self) -> bool {
        let plane = &self.data_plane;
        plane.client_handler.can_cede_namespaces()
            && plane.peers.server_directory.read().has_served_peer()
    }

    /// Returns whether such a server would decide on a login that this node has rejected.
    pub(super) fn is_login_decided_elsewhere(&self, namespace: &str) -> bool {
        let handler = &self.data_plane.client_handler;
        handler.would_cede_authentication()
            && !handler.is_namespace_internal(namespace)
            && self.is_server_linked_elsewhere()
    }

    pub(super) fn defer_to_linked_server(&mut self, key: ConnectionKey, namespace: &str) {
        if let Some(connection) = self.connections.get_mut(key) {
            let ip = connection.handshake().ip;
            rejection_log::log_rejection(Cause::LinkedElsewhere, || ip.to_string());
        }
        self.metrics
            .record_connect_outcome(ConnectOutcome::Deferred);
        self.defer_connect(key, namespace, Reason::Unavailable);
    }
}
