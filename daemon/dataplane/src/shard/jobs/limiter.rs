//! Keeps the clients that read the history from taking all of the control plane's capacity.
//!
//! They wait here, outside the job queue, so that logins and logouts pass them.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{MAX_BACKLOG_JOBS, MAX_CONCURRENT_JOBS};

/// The shares of the concurrent jobs. A quarter always remains for other work.
#[derive(Debug)]
pub struct JobLimits {
    pub(crate) recoveries: JobLimiter,
    pub(crate) catch_ups: JobLimiter,
}

/// Admits a limited number of clients at a time, in the order of their arrival.
#[derive(Debug)]
pub(crate) struct JobLimiter {
    running: Arc<Semaphore>,
    waiting: Semaphore,
}

impl Default for JobLimits {
    fn default() -> Self {
        Self {
            recoveries: JobLimiter::new(MAX_CONCURRENT_JOBS / 2, MAX_BACKLOG_JOBS),
            catch_ups: JobLimiter::new(MAX_CONCURRENT_JOBS / 4, MAX_BACKLOG_JOBS),
        }
    }
}

impl JobLimiter {
    fn new(max_running: usize, max_waiting: usize) -> Self {
        Self {
            running: Arc::new(Semaphore::new(max_running)),
            waiting: Semaphore::new(max_waiting),
        }
    }

    /// Waits for a permit to run one job at a time. Returns `None` if too many clients are waiting.
    pub(crate) async fn acquire(&self) -> Option<OwnedSemaphorePermit> {
        let _waiting = self.waiting.try_acquire().ok()?;
        self.running.clone().acquire_owned().await.ok()
    }
}

#[cfg(test)]
mod tests {
    use std::{iter::from_fn, pin::pin};

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn readers_leave_capacity_for_each_other_and_for_other_jobs() {
        let limits = JobLimits::default();
        let exhaust =
            |it: &JobLimiter| from_fn(|| it.acquire().now_or_never()?).collect::<Vec<_>>();
        let (recoveries, catch_ups) = (exhaust(&limits.recoveries), exhaust(&limits.catch_ups));
        assert!(!recoveries.is_empty() && !catch_ups.is_empty());
        assert!(recoveries.len() + catch_ups.len() <= MAX_CONCURRENT_JOBS * 3 / 4);
    }

    #[test]
    fn client_is_refused_when_too_many_wait() {
        let limiter = JobLimiter::new(1, 1);
        let running = limiter.acquire().now_or_never();
        let mut waiting = pin!(limiter.acquire());
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(matches!(limiter.acquire().now_or_never(), Some(None)));
        drop(running);
        assert!(matches!(waiting.now_or_never(), Some(Some(_))));
    }
}
