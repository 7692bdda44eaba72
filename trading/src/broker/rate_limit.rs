//! Rate limit for requests to a broker.

use std::{num::NonZeroU32, sync::Mutex, time::Duration};

use governor::{DefaultDirectRateLimiter, Quota, RateLimiter};
use tokio::time::{Instant, sleep};

use crate::locks::lock;

/// One in so many requests may come at once, the others are spread evenly: so none of a broker's minutes has too many.
const BURST_DIVISOR: u32 = 20;

pub(super) struct RequestLimiter {
    limiter: DefaultDirectRateLimiter,
    /// Until when the broker takes nothing more.
    paused_until: Mutex<Option<Instant>>,
}

impl RequestLimiter {
    /// For so many requests within a time, whenever that begins.
    pub(super) fn new(max_requests: NonZeroU32, window: Duration) -> Self {
        let burst = NonZeroU32::new(max_requests.get() / BURST_DIVISOR).unwrap_or(NonZeroU32::MIN);
        let spread = (max_requests.get() - burst.get()).max(1);
        let quota = Quota::with_period(window / spread).expect("it is above 0");
        let limiter = RateLimiter::direct(quota.allow_burst(burst));
        // What may come at once may have come a moment before the start.
        let _ = limiter.check_n(burst);
        Self {
            limiter,
            paused_until: Mutex::default(),
        }
    }

    /// Ready once the broker takes a request.
    pub(super) async fn ready(&self) {
        loop {
            if let Some(remaining) = self.paused_for() {
                sleep(remaining).await;
            }
            self.limiter.until_ready().await;
            // Somebody else may have been refused meanwhile.
            if self.paused_for().is_none() {
                return;
            }
        }
    }

    /// How long the broker will take nothing, if that is so.
    pub(super) fn paused_for(&self) -> Option<Duration> {
        let remaining = (*lock(&self.paused_until))?.saturating_duration_since(Instant::now());
        (!remaining.is_zero()).then_some(remaining)
    }

    /// The broker takes nothing more for so long.
    pub(super) fn pause(&self, pause: Duration) {
        *lock(&self.paused_until) = Some(Instant::now() + pause);
    }
}
