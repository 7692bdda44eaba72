//! Rate limit for requests to a broker.

use std::{num::NonZeroU32, sync::Mutex, time::Duration};

use governor::{DefaultDirectRateLimiter, Quota, RateLimiter};
use tokio::time::{Instant, sleep};

use crate::locks::lock;

/// One in so many requests may come at once, the others are spread evenly: so none of a broker's minutes has too many.
const AT_ONCE: u32 = 20;

pub(super) struct Limit {
    limit: DefaultDirectRateLimiter,
    /// Until when the broker takes nothing more.
    busy: Mutex<Option<Instant>>,
}

impl Limit {
    /// For so many requests within a time, whenever that begins.
    pub(super) fn new(most: NonZeroU32, within: Duration) -> Self {
        let burst = NonZeroU32::new(most.get() / AT_ONCE).unwrap_or(NonZeroU32::MIN);
        let spread = (most.get() - burst.get()).max(1);
        let quota = Quota::with_period(within / spread).expect("it is above 0");
        let limit = RateLimiter::direct(quota.allow_burst(burst));
        // What may come at once may have come a moment before the start.
        let _ = limit.check_n(burst);
        Self {
            limit,
            busy: Mutex::default(),
        }
    }

    /// Ready once the broker takes a request.
    pub(super) async fn ready(&self) {
        loop {
            if let Some(left) = self.shut_out() {
                sleep(left).await;
            }
            self.limit.until_ready().await;
            // Somebody else may have been refused meanwhile.
            if self.shut_out().is_none() {
                return;
            }
        }
    }

    /// How long the broker will take nothing, if that is so.
    pub(super) fn shut_out(&self) -> Option<Duration> {
        let left = (*lock(&self.busy))?.saturating_duration_since(Instant::now());
        (!left.is_zero()).then_some(left)
    }

    /// The broker takes nothing more for so long.
    pub(super) fn pause(&self, pause: Duration) {
        *lock(&self.busy) = Some(Instant::now() + pause);
    }
}
