//! Backing off from a service that is overloaded.

use std::{pin::pin, time::Duration};

use tokio::{
    sync::{Mutex, watch},
    time::{Instant, sleep_until, timeout_at},
};

/// Longest `Retry-After` that is honoured.
pub const MAX_RETRY_AFTER: Duration = Duration::from_secs(300);

/// First interval between the probes of a [`RequestQueue`].
const INITIAL_PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// Delays that double, up to a maximum.
#[derive(Clone, Debug)]
pub struct Backoff {
    initial: Duration,
    next: Duration,
    max: Duration,
}

/// Admits requests to one service in order, and at its pace.
///
/// Each sign of overload halves the number of concurrent requests, and each success adds one. Once
/// single requests fail too, they are spaced out as probes.
pub struct RequestQueue {
    /// Held by the first in the queue. The lock is fair.
    head: Mutex<()>,
    state: watch::Sender<QueueState>,
    max_concurrency: usize,
}

struct QueueState {
    in_flight: usize,
    concurrency: usize,
    paused_until: Instant,
    last_success_at: Instant,
    backoff: Backoff,
}

/// The right to send one request. Dropping it without an outcome leaves the pace as it is.
pub struct RequestPermit<'a> {
    queue: &'a RequestQueue,
    granted_at: Instant,
}

impl Backoff {
    /// Creates a backoff whose first delay is `initial`.
    pub const fn new(initial: Duration, max: Duration) -> Self {
        Self {
            initial,
            next: initial,
            max,
        }
    }

    /// Returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.next.min(self.max);
        self.next = delay.saturating_mul(2);
        delay
    }

    /// Returns the delay that follows `count` earlier ones, for callers that count failures themselves.
    pub fn nth_delay(&self, count: u32) -> Duration {
        self.initial
            .saturating_mul(2_u32.saturating_pow(count))
            .min(self.max)
    }

    /// Starts again with the first delay.
    pub fn reset(&mut self) {
        self.next = self.initial;
    }
}

impl RequestQueue {
    /// Creates a queue that starts at full concurrency.
    pub fn new(max_concurrency: usize, max_probe_interval: Duration) -> Self {
        Self {
            head: Mutex::default(),
            state: watch::Sender::new(QueueState {
                in_flight: 0,
                concurrency: max_concurrency,
                paused_until: Instant::now(),
                last_success_at: Instant::now(),
                backoff: Backoff::new(INITIAL_PROBE_INTERVAL, max_probe_interval),
            }),
            max_concurrency,
        }
    }

    /// Returns the number of permits that are held.
    pub fn in_flight(&self) -> usize {
        self.state.borrow().in_flight
    }

    /// Like [`Self::acquire`], but gives up after `stall_timeout` without any successful request, or
    /// after `max_wait`.
    pub async fn acquire_unless_stalled(
        &self,
        stall_timeout: Duration,
        max_wait: Duration,
    ) -> Option<RequestPermit<'_>> {
        let (mut acquiring, started_at) = (pin!(self.acquire()), Instant::now());
        let deadline = || {
            let progress_at = self.state.borrow().last_success_at.max(started_at);
            (progress_at + stall_timeout).min(started_at + max_wait)
        };
        loop {
            match timeout_at(deadline(), &mut acquiring).await {
                Ok(permit) => return Some(permit),
                Err(_) if deadline() <= Instant::now() => return None,
                Err(_) => {}
            }
        }
    }

    /// Waits until a request may be sent. Cancel-safe.
    pub async fn acquire(&self) -> RequestPermit<'_> {
        let _head = self.head.lock().await;
        let mut state = self.state.subscribe();
        loop {
            let _ = state.wait_for(|it| it.in_flight < it.concurrency).await;
            let (paused_until, granted_at) = (state.borrow().paused_until, Instant::now());
            if paused_until <= granted_at {
                self.state.send_modify(|it| it.in_flight += 1);
                return RequestPermit {
                    queue: self,
                    granted_at,
                };
            }
            sleep_until(paused_until).await;
        }
    }
}

impl RequestPermit<'_> {
    /// Records that the service has handled the request.
    pub fn record_success(self) {
        self.queue.state.send_modify(|state| {
            state.concurrency = state
                .concurrency
                .saturating_add(1)
                .min(self.queue.max_concurrency);
            state.backoff.reset();
            state.last_success_at = Instant::now();
        });
    }

    /// Records the timeout of a request that may be slow by itself. That counts as an overload only
    /// if no other request has succeeded meanwhile. A quarter of the concurrency remains, so that a
    /// few slow requests cannot block the fast ones.
    pub fn record_slow_request(self) {
        self.queue.state.send_modify(|state| {
            let floor = self.queue.max_concurrency.div_ceil(4);
            if state.last_success_at <= self.granted_at {
                state.concurrency = (state.concurrency / 2).max(floor);
            }
        });
    }

    /// Records an overload. No request is admitted for `retry_after`.
    pub fn record_overload(self, retry_after: Option<Duration>) {
        self.queue.state.send_modify(|state| {
            let mut until = Instant::now() + retry_after.unwrap_or_default().min(MAX_RETRY_AFTER);
            if state.concurrency == 1 && state.in_flight == 1 {
                until = until.max(self.granted_at + state.backoff.next_delay());
            }
            state.paused_until = state.paused_until.max(until);
            state.concurrency = state.concurrency.div_ceil(2);
        });
    }
}

impl Drop for RequestPermit<'_> {
    fn drop(&mut self) {
        self.queue.state.send_modify(|it| it.in_flight -= 1);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn free_permit_count(queue: &RequestQueue) -> usize {
        Vec::from_iter(std::iter::from_fn(|| queue.acquire().now_or_never())).len()
    }

    #[test]
    fn counted_delays_equal_successive_ones() {
        let mut backoff = Backoff::new(SECOND, 900 * SECOND);
        assert_eq!(backoff.nth_delay(3), 8 * SECOND);
        for count in 0..70 {
            assert_eq!(backoff.nth_delay(count), backoff.next_delay());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn overloaded_service_is_probed_until_it_recovers() {
        let queue = RequestQueue::new(4, 2 * SECOND);
        let mut waits_ms = Vec::new();
        for _ in 0..11 {
            let start = Instant::now();
            queue.acquire().await.record_overload(None);
            waits_ms.push(start.elapsed().as_millis());
        }
        assert_eq!(
            waits_ms,
            [0, 0, 0, 50, 100, 200, 400, 800, 1600, 2000, 2000]
        );
        for expected in [2, 3, 4, 4] {
            queue.acquire().await.record_success();
            assert_eq!(free_permit_count(&queue), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn requests_wait_while_the_service_makes_progress() {
        let queue = RequestQueue::new(1, SECOND);
        let admitted_count = async |latency| {
            let requests = (0..20).map(async |_| {
                let permit = queue.acquire_unless_stalled(3 * SECOND, 9 * SECOND).await?;
                tokio::time::sleep(latency).await;
                permit.record_success();
                Some(())
            });
            futures_util::future::join_all(requests)
                .await
                .iter()
                .flatten()
                .count()
        };
        assert_eq!(admitted_count(2 * SECOND).await, 5);
        assert_eq!(admitted_count(4 * SECOND).await, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_request_among_fast_ones_is_no_overload() {
        let queue = RequestQueue::new(8, SECOND);
        let slow = queue.acquire().await;
        tokio::time::sleep(SECOND).await;
        queue.acquire().await.record_success();
        slow.record_slow_request();
        assert_eq!(free_permit_count(&queue), 8);
        for expected in [4, 2, 2] {
            queue.acquire().await.record_slow_request();
            assert_eq!(free_permit_count(&queue), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn retry_after_outlasts_the_success_of_an_earlier_request() {
        let (queue, start) = (RequestQueue::new(4, 2 * SECOND), Instant::now());
        let earlier = queue.acquire().await;
        queue
            .acquire()
            .await
            .record_overload(Some(Duration::from_secs(7)));
        earlier.record_success();
        queue.acquire().await;
        assert_eq!(start.elapsed(), Duration::from_secs(7));
    }
}
