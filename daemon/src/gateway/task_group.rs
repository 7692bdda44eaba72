//! Starts the node's long-running tasks, and stops them together.

use std::sync::Arc;

use tidings_dataplane::handler::BoxFuture;
use tidings_util::vital;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::node::Node;

/// Tasks that the node needs until it drains. If one ends earlier, or panics, the process exits.
pub(super) struct TaskGroup {
    node: Arc<Node>,
    pub(super) tracker: TaskTracker,
    pub(super) stop: CancellationToken,
}

impl TaskGroup {
    pub(super) fn new(node: Arc<Node>) -> Self {
        Self {
            node,
            tracker: TaskTracker::new(),
            stop: CancellationToken::new(),
        }
    }

    /// Spawns a task that is cancelled when the group stops.
    pub(super) fn spawn(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let work: BoxFuture<()> = Box::pin(work);
        let work = self.stop.clone().run_until_cancelled_owned(work);
        self.spawn_boxed(name, Box::pin(async { work.await.unwrap_or_default() }));
    }

    /// Spawns a task that finishes its work in flight, and returns, once its token is cancelled.
    pub(super) fn spawn_graceful<F: Future<Output = ()> + Send + 'static>(
        &self,
        name: &'static str,
        work: impl FnOnce(CancellationToken) -> F,
    ) {
        self.spawn_boxed(name, Box::pin(work(self.stop.clone())));
    }

    /// Takes a boxed future, so that tokio's spawn code is instantiated only once.
    fn spawn_boxed(&self, name: &'static str, work: BoxFuture<()>) {
        let node = self.node.clone();
        self.tracker
            .spawn(vital::supervise(name, move || node.is_draining(), work));
    }
}
