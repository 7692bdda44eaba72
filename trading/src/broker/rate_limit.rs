//! Client-side rate limiter for broker requests.

use std::{
    collections::BTreeMap,
    num::NonZeroU32,
    sync::{Arc, Weak},
    time::Duration,
};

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

/// Budgets by what the broker counts requests against. Each is kept while it is in use or paused.
static BUDGETS: Mutex<BTreeMap<Vec<String>, Arc<Budget>>> = Mutex::new(BTreeMap::new());

pub(crate) struct RequestRateLimiter {
    max_requests: NonZeroU32,
    limiter: Arc<DefaultDirectRateLimiter>,
    budget: Mutex<Arc<Budget>>,
}

/// State of all accounts whose requests the broker counts together.
#[derive(Default)]
struct Budget {
    /// Rate and limiter of each account. All requests go through the slowest.
    limiters: Mutex<BTreeMap<String, (NonZeroU32, Weak<DefaultDirectRateLimiter>)>>,
    /// End of the pause imposed by the broker, if any.
    paused_until: Mutex<Option<Instant>>,
}

impl Budget {
    fn slowest_limiter(&self) -> Option<Arc<DefaultDirectRateLimiter>> {
        let mut limiters = self.limiters.lock();
        limiters.retain(|_, (_, limiter)| limiter.strong_count() > 0);
        limiters.values().min_by_key(|(rate, _)| *rate)?.1.upgrade()
    }

    fn remaining_pause(&self) -> Option<Duration> {
        let remaining = (*self.paused_until.lock())?.saturating_duration_since(Instant::now());
        (!remaining.is_zero()).then_some(remaining)
    }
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
            max_requests,
            limiter: Arc::new(limiter),
            budget: Mutex::default(),
        }
    }

    /// Shares the rate and the pauses with all limiters of this `scope`, including an earlier one of
    /// the same account.
    pub(crate) fn share(&self, scope: &[&str], account: &str) {
        let mut budgets = BUDGETS.lock();
        budgets.retain(|_, it| Arc::strong_count(it) > 1 || it.remaining_pause().is_some());
        let budget = budgets
            .entry(scope.iter().map(|&it| it.to_owned()).collect())
            .or_default();
        let own = (self.max_requests, Arc::downgrade(&self.limiter));
        budget.limiters.lock().insert(account.to_owned(), own);
        self.budget.lock().clone_from(budget);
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
            let slowest = self.budget.lock().slowest_limiter();
            slowest
                .as_ref()
                .unwrap_or(&self.limiter)
                .until_ready()
                .await;
            // Another request may have been rate-limited meanwhile.
            if self.remaining_pause().is_none() {
                return;
            }
        }
    }

    /// Returns the remaining pause imposed by the broker, if any.
    pub(crate) fn remaining_pause(&self) -> Option<Duration> {
        self.budget.lock().remaining_pause()
    }

    /// Blocks requests for the given time, after a rate-limit response.
    pub(crate) fn pause_requests(&self, pause: Duration) {
        *self.budget.lock().paused_until.lock() = Some(Instant::now() + pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn join(scope: &str, account: &str, per_second: u32) -> RequestRateLimiter {
        let limiter =
            RequestRateLimiter::new(per_second.try_into().unwrap(), Duration::from_secs(1));
        limiter.share(&[scope], account);
        limiter
    }

    #[tokio::test]
    async fn accounts_of_one_login_share_the_lowest_rate() {
        let started_at = Instant::now();
        let accounts = [join("rate", "ann", 1_000), join("rate", "ira", 21)];
        for account in accounts.iter().cycle().take(6) {
            account.wait_for_permit().await;
        }
        assert!(started_at.elapsed() >= Duration::from_millis(250));
    }

    #[test]
    fn pause_outlives_its_account() {
        join("paused", "ann", 10).pause_requests(Duration::from_secs(900));
        assert!(join("other", "ann", 10).remaining_pause().is_none());
        assert!(join("paused", "ira", 10).remaining_pause().is_some());
    }
}
