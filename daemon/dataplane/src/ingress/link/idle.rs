//! A link's idle timeout. It runs only while the node waits for the server's next message.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// Holds the start of the current read. Unlike a timeout on each read, it sets no timer per message.
#[derive(Clone, Default)]
pub(super) struct IdleTimer(Arc<Mutex<Option<Instant>>>);

impl IdleTimer {
    /// Counts the time that `read` takes as idle.
    pub(super) async fn run_during<T>(&self, read: impl Future<Output = T>) -> T {
        *self.0.lock() = Some(Instant::now());
        let message = read.await;
        *self.0.lock() = None;
        message
    }

    /// Completes when one read has taken `timeout`.
    pub(super) async fn expired(&self, timeout: Duration) {
        loop {
            let now = Instant::now();
            let deadline = self.0.lock().unwrap_or(now) + timeout;
            if deadline <= now {
                return;
            }
            sleep_until(deadline).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn time_between_reads_does_not_count() {
        let (timer, started_at) = (IdleTimer::default(), Instant::now());
        let seconds = Duration::from_secs;
        let link = async {
            timer.run_during(sleep(seconds(9))).await;
            sleep(seconds(25)).await;
            timer.run_during(sleep(seconds(100))).await;
        };
        tokio::select! {
            () = link => {}
            () = timer.expired(seconds(10)) => {}
        }
        assert_eq!(started_at.elapsed(), seconds(9 + 25 + 10));
    }
}
