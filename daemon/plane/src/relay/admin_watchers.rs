//! Whoever looks by the admin UI, on any node.

use std::sync::Arc;

use serde_json::value::RawValue;

use super::{Relay, rpc::PeerRequest};
use crate::{
    handler::BoxFuture,
    hub::LocalNode,
    shard::target::{SocketAction, Target},
};

/// Shows this node's sockets to them.
pub trait AdminView: Send + Sync {
    /// Somebody looks: the sockets of this node. What happens to them from here on is told.
    fn start_watching(self: Arc<Self>) -> BoxFuture<Vec<Box<RawValue>>>;

    /// Those who look here are shown anew what there is.
    fn refresh(self: Arc<Self>) -> BoxFuture<()>;
}

impl Relay {
    /// The node has an admin UI. To be called before clients come.
    pub fn set_admin_view<S: AdminView + 'static>(&self, admin_view: &Arc<S>) {
        let admin_view: Arc<dyn AdminView> = admin_view.clone();
        let _ = self.admin_view.set(Arc::downgrade(&admin_view));
    }

    fn admin_view(&self) -> Option<Arc<dyn AdminView>> {
        self.admin_view.get()?.upgrade()
    }

    /// Somebody looks: the sockets of all nodes, which tell what happens to them from here on.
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

    /// What this node shows to a peer where somebody looks; nothing if it has no admin UI.
    pub(super) async fn watch_local(&self) -> Option<Vec<Box<RawValue>>> {
        Some(self.admin_view()?.start_watching().await)
    }

    /// All who look, on any node, are shown anew what there is.
    pub async fn refresh_admin_views(&self) {
        let here = self.refresh_local_admin_view();
        self.query_cluster(here, &PeerRequest::RefreshAdminView)
            .await;
    }

    /// Those who look here are shown anew what there is.
    pub(super) async fn refresh_local_admin_view(&self) {
        if let Some(admin_view) = self.admin_view() {
            admin_view.refresh().await;
        }
    }

    /// A peer is gone, and its sockets with it: nobody tells of them.
    pub(super) fn refresh_after_peer_loss(&self) {
        if let Some(admin_view) = self.admin_view() {
            tokio::spawn(admin_view.refresh());
        }
    }

    /// Does something with sockets for an operator who awaits no answer.
    pub async fn apply_action_and_log(&self, target: Target, action: SocketAction) {
        if let Some(local) = self.local() {
            let done = self.socket_action(&local, target, action).await;
            if !done.unresponsive.is_empty() {
                tracing::warn!(silent = ?done.unresponsive, "not done on all nodes");
            }
        }
    }

    /// Whether a room has members, here or at a peer.
    pub fn has_members(&self, local: &LocalNode, namespace: &str, room: &str) -> bool {
        let number = local.room_index.namespaces.find(namespace);
        let here = number.is_some_and(|number| local.room_index.registry.shards(number, room) != 0);
        here || self.peers.has_remote_members(namespace, room)
    }
}
