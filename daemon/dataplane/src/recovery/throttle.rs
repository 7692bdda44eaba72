//! Lets only a few replays read at a time after memory has run short.
//!
//! Concurrent replays grow in step. Without this limit, a storm of them would fill the budget before
//! any is complete, and would do so again at every retry.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, timeout_at},
};

/// Number of replays at a time. Each may need an eighth of the budget.
const THROTTLED_REPLAY_COUNT: usize = 4;

/// Duration of the limit after a shortage, and so the longest wait of a replay.
const THROTTLE_PERIOD: Duration = Duration::from_secs(5);

pub(super) struct ReplayThrottle {
    permits: Semaphore,
    ends_at: Mutex<Option<Instant>>,
}

impl ReplayThrottle {
    pub(super) fn new() -> Self {
        Self {
            permits: Semaphore::new(THROTTLED_REPLAY_COUNT),
            ends_at: Mutex::new(None),
        }
    }

    pub(super) fn on_memory_short(&self) {
        *self.ends_at.lock() = Some(Instant::now() + THROTTLE_PERIOD);
    }

    /// Waits until a replay may start. Returns no permit if the limit has ended.
    pub(super) async fn admit(&self) -> Option<SemaphorePermit<'_>> {
        let ends_at = self.ends_at.lock().filter(|it| *it > Instant::now())?;
        timeout_at(ends_at, self.permits.acquire()).await.ok()?.ok()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;

    /// Returns the second in which each of `count` replays of two seconds starts.
    async fn start_times(throttle: &ReplayThrottle, count: usize) -> Vec<u64> {
        let began = Instant::now();
        let replay = async |_| {
            let _permit = throttle.admit().await;
            let waited = began.elapsed();
            sleep(Duration::from_secs(2)).await;
            waited.as_secs()
        };
        join_all((0..count).map(replay)).await
    }

    #[tokio::test(start_paused = true)]
    async fn replays_take_turns_for_five_seconds_after_a_shortage() {
        let throttle = ReplayThrottle::new();
        assert_eq!(start_times(&throttle, 20).await, [0; 20]);
        throttle.on_memory_short();
        let turns = [[0; 4], [2; 4], [4; 4], [5; 4], [5; 4]];
        assert_eq!(start_times(&throttle, 20).await, turns.concat());
        assert_eq!(start_times(&throttle, 20).await, [0; 20]);
    }
}
