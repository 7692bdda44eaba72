//! Client-side rate limiter for broker requests.

use std::{num::NonZeroU32, sync::Mutex, time::Duration};

use governor::{DefaultDirectRateLimiter, Quota, RateLimiter};
use tokio::time::{Instant, sleep};

use crate::locks::lock;

/// One in this many requests may be sent as a burst. The rest are spread evenly, so that none of
/// the broker's windows is exceeded.
const BURST_DIVISOR: u32 = 20;

pub(super) struct RequestLimiter {
    limiter: DefaultDirectRateLimiter,
    /// End of the pause imposed by the broker, if any.
    paused_until: Mutex<Option<Instant>>,
}

impl RequestLimiter {
    /// Creates a limiter that allows `max_requests` in any sliding `window`.
    pub(super) fn new(max_requests: NonZeroU32, window: Duration) -> Self {
        let burst = NonZeroU32::new(max_requests.get() / BURST_DIVISOR).unwrap_or(NonZeroU32::MIN);
        let spread = (max_requests.get() - burst.get()).max(1);
        let quota = Quota::with_period(window / spread).expect("the period is not zero");
        let limiter = RateLimiter::direct(quota.allow_burst(burst));
        // Start with the burst used up, since a previous process may have just used it.
        let _ = limiter.check_n(burst);
        Self {
            limiter,
            paused_until: Mutex::default(),
        }
    }

    /// Waits until a request may be sent.
    pub(super) async fn ready(&self) {
        loop {
            if let Some(remaining) = self.paused_for() {
                sleep(remaining).await;
            }
            self.limiter.until_ready().await;
            // Another request may have been rate-limited meanwhile.
            if self.paused_for().is_none() {
                return;
            }
        }
    }

    /// Returns the remaining pause imposed by the broker, if any.
    pub(super) fn paused_for(&self) -> Option<Duration> {
        let remaining = (*lock(&self.paused_until))?.saturating_duration_since(Instant::now());
        (!remaining.is_zero()).then_some(remaining)
    }

    /// Blocks requests for the given time, after a rate-limit response.
    pub(super) fn pause(&self, pause: Duration) {
        *lock(&self.paused_until) = Some(Instant::now() + pause);
    }
}
