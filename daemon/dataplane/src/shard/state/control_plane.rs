//! Submits jobs to the control plane, so that they do not block the shard.

use tidings_protocol::reason::Reason;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::cell::ShardStateCell;
use crate::shard::{
    jobs::{JobLimiter, JobLimits},
    keys::ConnectionKey,
};

impl ShardStateCell {
    /// Waits until a limiter admits a client's jobs, or closes the connection so that it retries.
    pub(super) async fn acquire_job_permit(
        &self,
        connection: ConnectionKey,
        limiter: fn(&JobLimits) -> &JobLimiter,
    ) -> Option<OwnedSemaphorePermit> {
        let plane = self.borrow().data_plane.clone();
        let permit = limiter(&plane.job_limits).acquire().await;
        if permit.is_none() {
            self.borrow_mut()
                .close_connection(connection, Reason::Unavailable);
        }
        permit
    }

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
        let is_queued = {
            let state = &mut *self.borrow_mut();
            state
                .job_backlog
                .submit(work, Some(connection), &state.connections)
        };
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
