//! Whoever looks by the admin UI, on any node.

use std::sync::Arc;

use serde_json::value::RawValue;

use super::{Relay, rpc::Question};
use crate::{
    handler::BoxFuture,
    hub::Local,
    shard::target::{Act, Target},
};

/// Shows this node's sockets to them.
pub trait Shows: Send + Sync {
    /// Somebody looks: the sockets of this node. What happens to them from here on is told.
    fn begin(self: Arc<Self>) -> BoxFuture<Vec<Box<RawValue>>>;

    /// Those who look here are shown anew what there is.
    fn look_again(self: Arc<Self>) -> BoxFuture<()>;
}

impl Relay {
    /// The node has an admin UI. To be called before clients come.
    pub fn show<S: Shows + 'static>(&self, shows: &Arc<S>) {
        let shows: Arc<dyn Shows> = shows.clone();
        let _ = self.shows.set(Arc::downgrade(&shows));
    }

    fn shows(&self) -> Option<Arc<dyn Shows>> {
        self.shows.get()?.upgrade()
    }

    /// Somebody looks: the sockets of all nodes, which tell what happens to them from here on.
    pub async fn watch(&self) -> Vec<Box<RawValue>> {
        let Some(shows) = self.shows() else {
            return Vec::new();
        };
        let (mut sockets, (theirs, _)) = self.both(shows.begin(), &Question::Watch).await;
        sockets.extend(theirs.into_iter().flatten());
        sockets
    }

    /// What this node shows to a peer where somebody looks; nothing if it has no admin UI.
    pub(super) async fn watch_here(&self) -> Option<Vec<Box<RawValue>>> {
        Some(self.shows()?.begin().await)
    }

    /// All who look, on any node, are shown anew what there is.
    pub async fn look_again(&self) {
        let here = self.look_again_here();
        self.both(here, &Question::LookAgain).await;
    }

    /// Those who look here are shown anew what there is.
    pub(super) async fn look_again_here(&self) {
        if let Some(shows) = self.shows() {
            shows.look_again().await;
        }
    }

    /// A peer is gone, and its sockets with it: nobody tells of them.
    pub(super) fn sockets_gone(&self) {
        if let Some(shows) = self.shows() {
            tokio::spawn(shows.look_again());
        }
    }

    /// Does something with sockets for an operator who awaits no answer.
    pub async fn act_everywhere(&self, target: Target, act: Act) {
        if let Some(local) = self.local() {
            let done = self.act(&local, target, act).await;
            if !done.silent.is_empty() {
                tracing::warn!(silent = ?done.silent, "not done on all nodes");
            }
        }
    }

    /// Whether a room has members, here or at a peer.
    pub fn is_wanted(&self, local: &Local, namespace: &str, room: &str) -> bool {
        let number = local.board.namespaces.find(namespace);
        let here = number.is_some_and(|number| local.board.registry.shards(number, room) != 0);
        here || self.peers.is_wanted(namespace, room)
    }
}
