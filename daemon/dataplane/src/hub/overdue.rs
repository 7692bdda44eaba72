//! Timeouts for waits that preserve ordering, so that a failed node or disk stalls callers once.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use tidings_common::{clock::now_ms, log_throttle::LogThrottle};
use tokio::time::timeout;

/// An operation takes milliseconds, unless a node has failed or a disk hangs.
const WAIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Replaces `WAIT_TIMEOUT` while an operation that already caused a timeout is still in flight.
const OVERDUE_WAIT_TIMEOUT: Duration = Duration::from_millis(10);

static TIMEOUT_LOG: LogThrottle = LogThrottle::new();

/// Counts timed-out waits whose operations are still in flight.
#[derive(Debug, Default)]
pub(crate) struct OverdueCounter(Arc<AtomicUsize>);

impl OverdueCounter {
    /// Waits for `operation`, or returns `None` and leaves it running. It must end within seconds.
    pub(crate) async fn wait<T>(
        &self,
        operation: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let limit = match self.0.load(Relaxed) {
            0 => WAIT_TIMEOUT,
            _ => OVERDUE_WAIT_TIMEOUT,
        };
        let mut operation = Box::pin(operation);
        let result = timeout(limit, &mut operation).await.ok();
        if result.is_none() {
            if let Some(summary) = TIMEOUT_LOG.record_occurrence(now_ms(), String::new) {
                tracing::warn!(
                    count = summary.occurrence_count,
                    "timed out waiting for a node or disk; events, joins and leaves may take effect out of order"
                );
            }
            let count = self.0.clone();
            count.fetch_add(1, Relaxed);
            tokio::spawn(async move {
                operation.await;
                count.fetch_sub(1, Relaxed);
            });
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn timeout_is_short_while_an_operation_is_overdue() {
        let (overdue, slow) = (OverdueCounter::default(), WAIT_TIMEOUT * 3);
        for expected in [WAIT_TIMEOUT, OVERDUE_WAIT_TIMEOUT] {
            let started_at = Instant::now();
            assert_eq!(overdue.wait(sleep(slow)).await, None);
            assert_eq!(started_at.elapsed(), expected);
        }
        sleep(slow).await;
        assert_eq!(overdue.wait(sleep(WAIT_TIMEOUT / 2)).await, Some(()));
    }
}
