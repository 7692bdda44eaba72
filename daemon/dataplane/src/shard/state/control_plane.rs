//! Submits jobs to the control plane, so that they do not block the shard.

use tokio::sync::oneshot;

use super::{ShardState, cell::ShardStateCell};
use crate::{
    protocol::reason::Reason,
    shard::{jobs::Job, keys::ConnectionKey},
};

impl ShardState {
    /// Submits a job, or leaves it in the backlog if the queue is full. Returns `false` if the
    /// backlog is full too. A job for a `connection` is dropped if that closes first.
    pub(super) fn submit_control_plane_job(
        &mut self,
        work: Job,
        connection: Option<ConnectionKey>,
    ) -> bool {
        if !self.job_backlog.push(work, connection) {
            return false;
        }
        self.drain_job_backlog();
        if !self.job_backlog.is_empty() {
            self.loop_status.wake();
        }
        true
    }

    /// Returns whether there is work that did not fit the control plane's queue.
    pub(in crate::shard) fn is_waiting_for_job_queue(&self) -> bool {
        !self.job_backlog.is_empty() || self.recovery_tracker.has_pending_record_releases()
    }

    /// Moves jobs from the backlog to the control plane's queue until that is full.
    pub(in crate::shard) fn drain_job_backlog(&mut self) {
        self.job_backlog
            .drain_into(&self.data_plane.control_plane_job_tx, &self.connections);
    }
}

impl ShardStateCell {
    /// Runs `work` on the control plane for a waiting client. If that fails, closes the connection
    /// so that the client retries.
    pub(super) fn run_on_control_plane<T: Send + 'static>(
        &self,
        connection: ConnectionKey,
        work: impl Future<Output = T> + Send + 'static,
    ) -> impl Future<Output = Option<T>> {
        let (result, result_rx) = oneshot::channel();
        // Boxed outside the returned future, which must stay small because thousands of clients may
        // connect at once.
        let work = Box::pin(async move { drop(result.send(work.await)) });
        let is_queued = self
            .borrow_mut()
            .submit_control_plane_job(work, Some(connection));
        let state = self.clone();
        async move {
            let result = match is_queued {
                true => result_rx.await.ok(),
                false => None,
            };
            if result.is_none() {
                state
                    .borrow_mut()
                    .close_connection(connection, Reason::Unavailable);
            }
            result
        }
    }
}
