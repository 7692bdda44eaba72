//! Connects the Admin UI on any node to the sockets of all nodes.

use std::sync::Arc;

use serde_json::value::RawValue;

use super::{ClusterQueries, ClusterRelay, rpc::PeerRequest};
use crate::{handler::BoxFuture, hub::LocalNode};

/// The Admin UI's view of this node's sockets.
pub trait AdminUiView: Send + Sync {
    /// Returns this node's sockets and starts reporting changes to them.
    fn start_watching_sockets(self: Arc<Self>) -> BoxFuture<Vec<Box<RawValue>>>;

    /// Resends the full state to the admins connected to this node.
    fn resend_full_state(self: Arc<Self>) -> BoxFuture<()>;
}

impl ClusterQueries {
    /// Returns the sockets of all nodes, and makes each node start reporting changes.
    pub async fn watch_cluster_sockets(
        &self,
        admin_view: Arc<dyn AdminUiView>,
    ) -> Vec<Box<RawValue>> {
        let (mut sockets, (theirs, _)) = self
            .query_cluster(
                admin_view.start_watching_sockets(),
                &PeerRequest::WatchSockets,
            )
            .await;
        sockets.extend(theirs.into_iter().flatten());
        sockets
    }

    /// Resends the full state to the admins on all nodes.
    pub async fn refresh_admin_views(&self, admin_view: Arc<dyn AdminUiView>) {
        let here = admin_view.resend_full_state();
        self.query_cluster(here, &PeerRequest::RefreshAdminView)
            .await;
    }

    /// Returns whether a room has members on this node or on a peer.
    pub fn room_has_members(&self, local: &LocalNode, namespace: &str, room: &str) -> bool {
        let number = local.room_index.namespaces.id_of(namespace);
        let here = number
            .is_some_and(|number| local.room_index.shards_by_room.shard_mask(number, room) != 0);
        here || self.peers.room_has_remote_members(namespace, room)
    }
}

impl ClusterRelay {
    fn admin_view(&self) -> Option<Arc<dyn AdminUiView>> {
        self.admin_view.as_ref()?.upgrade()
    }

    /// Serves a peer's `Watch` request. Returns `None` if this node has no Admin UI.
    pub(super) async fn watch_local_sockets(&self) -> Option<Vec<Box<RawValue>>> {
        Some(self.admin_view()?.start_watching_sockets().await)
    }

    /// Resends the full state to the admins connected to this node.
    pub(super) async fn refresh_local_admin_view(&self) {
        if let Some(admin_view) = self.admin_view() {
            admin_view.resend_full_state().await;
        }
    }

    /// Refreshes the Admin UI after a peer went down, because nothing reports that peer's sockets
    /// as disconnected.
    pub(super) fn refresh_admin_view_after_peer_loss(&self) {
        if let Some(admin_view) = self.admin_view() {
            tokio::spawn(admin_view.resend_full_state());
        }
    }
}
