//! Connects the Admin UI on any node to the sockets of all nodes.

use std::sync::Arc;

use serde_json::value::RawValue;

use super::{Relay, rpc::PeerRequest};
use crate::{
    handler::BoxFuture,
    hub::LocalNode,
    shard::target::{SocketAction, Target},
};

/// The Admin UI's view of this node's sockets.
pub trait AdminView: Send + Sync {
    /// Returns this node's sockets and starts reporting changes to them.
    fn start_watching(self: Arc<Self>) -> BoxFuture<Vec<Box<RawValue>>>;

    /// Resends the full state to the admins connected to this node.
    fn refresh(self: Arc<Self>) -> BoxFuture<()>;
}

impl Relay {
    /// Registers the Admin UI. Call before accepting clients.
    pub fn set_admin_view<S: AdminView + 'static>(&self, admin_view: &Arc<S>) {
        let admin_view: Arc<dyn AdminView> = admin_view.clone();
        let _ = self.admin_view.set(Arc::downgrade(&admin_view));
    }

    fn admin_view(&self) -> Option<Arc<dyn AdminView>> {
        self.admin_view.get()?.upgrade()
    }

    /// Returns the sockets of all nodes, and makes each node start reporting changes.
    pub async fn watch_cluster(&self) -> Vec<Box<RawValue>> {
        let Some(admin_view) = self.admin_view() else {
            return Vec::new();
        };
        let (mut sockets, (theirs, _)) = self
            .query_cluster(admin_view.start_watching(), &PeerRequest::Watch)
            .await;
        sockets.extend(theirs.into_iter().flatten());
        sockets
    }

    /// Serves a peer's `Watch` request. Returns `None` if this node has no Admin UI.
    pub(super) async fn watch_local(&self) -> Option<Vec<Box<RawValue>>> {
        Some(self.admin_view()?.start_watching().await)
    }

    /// Resends the full state to the admins on all nodes.
    pub async fn refresh_admin_views(&self) {
        let here = self.refresh_local_admin_view();
        self.query_cluster(here, &PeerRequest::RefreshAdminView)
            .await;
    }

    /// Resends the full state to the admins connected to this node.
    pub(super) async fn refresh_local_admin_view(&self) {
        if let Some(admin_view) = self.admin_view() {
            admin_view.refresh().await;
        }
    }

    /// Refreshes the Admin UI after a peer went down, because nothing reports that peer's sockets
    /// as disconnected.
    pub(super) fn refresh_after_peer_loss(&self) {
        if let Some(admin_view) = self.admin_view() {
            tokio::spawn(admin_view.refresh());
        }
    }

    /// Applies an action on all nodes for a caller that needs no result. Logs unresponsive peers.
    pub async fn apply_action_and_log(&self, target: Target, action: SocketAction) {
        if let Some(local) = self.local() {
            let done = self.socket_action(&local, target, action).await;
            if !done.unresponsive.is_empty() {
                tracing::warn!(silent = ?done.unresponsive, "some nodes did not confirm a socket action");
            }
        }
    }

    /// Returns whether a room has members on this node or on a peer.
    pub fn has_members(&self, local: &LocalNode, namespace: &str, room: &str) -> bool {
        let number = local.room_index.namespaces.find(namespace);
        let here = number.is_some_and(|number| local.room_index.registry.shards(number, room) != 0);
        here || self.peers.has_remote_members(namespace, room)
    }
}
