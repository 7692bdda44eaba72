//! Client-side rate limiter for broker requests.

use std::{num::NonZeroU32, time::Duration};

use governor::{DefaultDirectRateLimiter, Quota, RateLimiter};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

/// Ratio of a window's request quota to the burst size. The remaining requests are spread evenly,
/// so that none of the broker's windows is exceeded.
const QUOTA_TO_BURST_RATIO: u32 = 20;

/// The source of a request's permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Permit {
    /// The request waits for one.
    Wait,
    /// The caller has awaited `Broker::wait_for_rate_limit` for this request, so that an order does
    /// not wait after the decision to send it.
    Prepaid,
}

pub(crate) struct RequestRateLimiter {
    limiter: DefaultDirectRateLimiter,
    /// End of the pause imposed by the broker, if any.
    paused_until: Mutex<Option<Instant>>,
}

impl RequestRateLimiter {
    /// Creates a limiter that allows `max_requests` in any sliding `window`.
    pub(super) fn new(max_requests: NonZeroU32, window: Duration) -> Self {
        let burst =
            NonZeroU32::new(max_requests.get() / QUOTA_TO_BURST_RATIO).unwrap_or(NonZeroU32::MIN);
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

    /// Waits for a permit, unless the caller has one.
    pub(super) async fn admit(&self, permit: Permit) {
        if permit == Permit::Wait {
            self.wait_for_permit().await;
        }
    }

    /// Waits until a request may be sent.
    pub(crate) async fn wait_for_permit(&self) {
        loop {
            if let Some(remaining) = self.remaining_pause() {
                sleep(remaining).await;
            }
            self.limiter.until_ready().await;
            // Another request may have been rate-limited meanwhile.
            if self.remaining_pause().is_none() {
                return;
            }
        }
    }

    /// Returns the remaining pause imposed by the broker, if any.
    pub(crate) fn remaining_pause(&self) -> Option<Duration> {
        let remaining = (*self.paused_until.lock())?.saturating_duration_since(Instant::now());
        (!remaining.is_zero()).then_some(remaining)
    }

    /// Blocks requests for the given time, after a rate-limit response.
    pub(crate) fn pause_requests(&self, pause: Duration) {
        *self.paused_until.lock() = Some(Instant::now() + pause);
    }
}
