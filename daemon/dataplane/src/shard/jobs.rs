//! Jobs that a shard runs on the control plane, and the backlog of those that do not fit its queue.

mod limiter;

use std::{collections::VecDeque, sync::Arc, time::Duration};

use tokio::sync::{Notify, mpsc};

pub(crate) use self::limiter::JobLimiter;
pub use self::limiter::JobLimits;
use crate::{
    handler::BoxFuture,
    shard::{connections::ConnectionTable, keys::ConnectionKey},
};

/// Maximum number of jobs that run concurrently.
pub const MAX_CONCURRENT_JOBS: usize = 1024;

/// Capacity of the control plane's job queue. When it is full, jobs wait in their shard's backlog.
pub const JOB_QUEUE_CAPACITY: usize = 4096;

/// Maximum number of jobs in one shard's backlog.
const MAX_BACKLOG_JOBS: usize = 64 << 10;

/// Work that a shard runs on the control plane.
pub type Job = BoxFuture<()>;

/// A job that waits for space in the control plane's queue.
struct QueuedJob {
    future: Job,
    /// The connection that the job is for, if any. The job is dropped if that connection closes
    /// first.
    owning_connection: Option<ConnectionKey>,
}

/// Jobs that wait for space in the control plane's queue, oldest first. A backlog is needed because
/// a reconnect storm can arrive in one turn.
pub(super) struct JobBacklog {
    jobs: VecDeque<QueuedJob>,
    /// The control plane's queue.
    queue: mpsc::Sender<Job>,
    /// Wakes the shard's loop, which retries the jobs that wait.
    loop_waker: Arc<Notify>,
}

impl JobBacklog {
    pub(super) fn new(queue: mpsc::Sender<Job>, loop_waker: Arc<Notify>) -> Self {
        Self {
            jobs: VecDeque::new(),
            queue,
            loop_waker,
        }
    }

    /// Submits a job, or leaves it in the backlog if the queue is full. Returns `false` if the
    /// backlog is full too. A job for a connection is dropped if that closes first.
    pub(super) fn submit(
        &mut self,
        future: Job,
        owning_connection: Option<ConnectionKey>,
        connections: &ConnectionTable,
    ) -> bool {
        if self.jobs.len() >= MAX_BACKLOG_JOBS {
            tidings_common::warn_throttled!(
                "the control plane is overloaded; a client's request was dropped"
            );
            return false;
        }
        self.jobs.push_back(QueuedJob {
            future,
            owning_connection,
        });
        self.drain(connections);
        if !self.is_empty() {
            self.loop_waker.notify_one();
        }
        true
    }

    /// Submits a job after `delay`. Sleeping inside the job would hold a control plane permit.
    pub(super) fn submit_after(&self, delay: Duration, job: Job) {
        let queue = self.queue.clone();
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            // The queue closes only when the node stops.
            let _ = queue.send(job).await;
        });
    }

    /// Moves jobs to the queue until that is full. Drops those whose connection has closed.
    pub(super) fn drain(&mut self, connections: &ConnectionTable) {
        while let Some(next) = self.jobs.pop_front() {
            if next
                .owning_connection
                .is_some_and(|key| !connections.contains(key))
            {
                continue;
            }
            match self.queue.try_reserve() {
                Ok(permit) => permit.send(next.future),
                Err(_) => return self.jobs.push_front(next),
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }
}
