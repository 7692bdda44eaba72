//! Counts a socket's numbered requests against the rate limit, by the batch.

use std::{sync::Arc, time::Duration};

use tidings_dataplane::{handler::ReplayPermit, limits::RetryAfter};
use tokio::sync::Semaphore;

/// Number of requests that count as one event.
const MAX_BATCH_SIZE: u32 = 100;

/// Total size of the requests that count as one event.
const MAX_BATCH_BYTES: usize = 256 << 10;

/// The size that the work for one value of a request counts as.
const BYTES_PER_VALUE: usize = 128;

/// Number of requests that may arrive during a pause, such as those that were already under way.
const MAX_LATE_REQUESTS: u32 = 200;

/// Number of replayed events that count as one unit of their budget.
const REPLAYED_EVENTS_PER_UNIT: usize = 500;

/// Number of replays that a socket reads at once. They are counted only afterwards.
const MAX_CONCURRENT_REPLAYS: usize = 4;

/// A socket's current batch, and its pauses.
#[derive(Default)]
pub(super) struct Batch {
    number: Option<u32>,
    /// Number and size of the further requests that the batch has paid for.
    credit: u32,
    credit_bytes: usize,
    /// The outcome of asking the application for claims, if one of the batch's requests has.
    pub(super) was_login_confirmed: Option<bool>,
    paused_until_ms: u64,
    /// Number of requests that arrived during the pause.
    late_count: u32,
    /// Replayed events that have not been counted yet.
    replayed_count: usize,
    replay_permits: Option<Arc<Semaphore>>,
}

impl Batch {
    /// Admits a request of `bytes`, and calls `count` unless its batch has paid for it. Returns `None`
    /// if the client ignores a pause.
    pub(super) fn admit(
        &mut self,
        number: Option<u32>,
        bytes: usize,
        now_ms: u64,
        count: impl FnOnce() -> Result<(), RetryAfter>,
    ) -> Option<Result<(), RetryAfter>> {
        if now_ms < self.paused_until_ms {
            self.late_count = self.late_count.saturating_add(1);
            let remaining = RetryAfter(Duration::from_millis(self.paused_until_ms - now_ms));
            return (self.late_count <= MAX_LATE_REQUESTS).then_some(Err(remaining));
        }
        let is_paid = number.is_some()
            && number == self.number
            && self.credit > 0
            && bytes <= self.credit_bytes;
        if !is_paid && let Err(wait) = count() {
            (self.paused_until_ms, self.late_count) = (now_ms + wait.seconds() * 1000, 0);
            return Some(Err(wait));
        }
        if number.is_some() {
            if !is_paid {
                (self.number, self.credit, self.credit_bytes) =
                    (number, MAX_BATCH_SIZE, MAX_BATCH_BYTES);
                self.was_login_confirmed = None;
            }
            self.credit -= 1;
            self.credit_bytes = self.credit_bytes.saturating_sub(bytes);
        }
        Some(Ok(()))
    }

    /// Charges the batch for the values of its last request, which claims can make far exceed its size.
    pub(super) fn count_values(&mut self, count: usize) {
        self.credit_bytes = self.credit_bytes.saturating_sub(count * BYTES_PER_VALUE);
    }

    /// Returns the units of the budget that a replay counts as. With `adds_up`, the rest carries over.
    pub(super) fn count_replay(&mut self, event_count: usize, adds_up: bool) -> usize {
        let total = event_count + self.replayed_count;
        if adds_up {
            self.replayed_count = total % REPLAYED_EVENTS_PER_UNIT;
        }
        total / REPLAYED_EVENTS_PER_UNIT
    }

    /// Returns the wait for a request's turn to read earlier events. `check_budget` runs at that turn.
    pub(super) fn replay_permit(
        &mut self,
        check_budget: impl FnOnce() -> Result<(), RetryAfter> + Send + 'static,
    ) -> ReplayPermit {
        let new_permits = || Arc::new(Semaphore::new(MAX_CONCURRENT_REPLAYS));
        let permits = self.replay_permits.get_or_insert_with(new_permits).clone();
        Box::pin(async move {
            let permit = permits.acquire_owned().await;
            check_budget().map_err(|wait| wait.0)?;
            Ok(permit.expect("the semaphore is never closed"))
        })
    }
}
