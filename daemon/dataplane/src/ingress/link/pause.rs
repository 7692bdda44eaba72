//! Notices that the node was suspended for long. Its server has resent the unread emits to another node by
//! then, and their ids may have expired.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::ingress::sender::MAX_PAUSE;

const TICK_INTERVAL: Duration = Duration::from_secs(5);

/// Holds the last time at which the node was seen running.
#[derive(Clone)]
pub(super) struct PauseDetector(Arc<Mutex<Instant>>);

impl PauseDetector {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(Instant::now())))
    }

    /// Holds from the end of a pause, even if `wait_for_pause` has not run yet.
    pub(super) fn was_paused(&self) -> bool {
        self.0.lock().elapsed() > MAX_PAUSE
    }

    /// Must run for as long as the link does.
    pub(super) async fn wait_for_pause(&self) {
        while !self.was_paused() {
            *self.0.lock() = Instant::now();
            sleep(TICK_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_time_without_ticks_is_a_pause() {
        let detector = PauseDetector::new();
        assert!(
            timeout(10 * MAX_PAUSE, detector.wait_for_pause())
                .await
                .is_err()
        );
        advance(MAX_PAUSE + TICK_INTERVAL).await;
        detector.wait_for_pause().await;
        assert!(detector.was_paused());
    }
}
