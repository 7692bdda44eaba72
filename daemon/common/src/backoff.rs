//! Backing off from a service that is overloaded.

use std::time::Duration;

use tokio::{
    sync::{Mutex, watch},
    time::{Instant, sleep_until},
};

/// Intervals between the probes of a [`RequestQueue`].
const PROBE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));

/// Delays that double, up to a maximum.
#[derive(Clone, Debug)]
pub struct Backoff {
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
        Self { next: initial, max }
    }

    /// Returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.next;
        self.next = delay.saturating_mul(2).min(self.max);
        delay
    }
}

impl RequestQueue {
    /// Creates a queue that starts at full concurrency.
    pub fn new(max_concurrency: usize) -> Self {
        Self {
            head: Mutex::default(),
            state: watch::Sender::new(QueueState {
                in_flight: 0,
                concurrency: max_concurrency,
                paused_until: Instant::now(),
                backoff: PROBE_BACKOFF,
            }),
            max_concurrency,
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
            state.backoff = PROBE_BACKOFF;
        });
    }

    /// Records an overload. No request is admitted for `retry_after`.
    pub fn record_overload(self, retry_after: Option<Duration>) {
        self.queue.state.send_modify(|state| {
            let mut until = Instant::now() + retry_after.unwrap_or_default();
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

    fn free_permit_count(queue: &RequestQueue) -> usize {
        Vec::from_iter(std::iter::from_fn(|| queue.acquire().now_or_never())).len()
    }

    #[tokio::test(start_paused = true)]
    async fn overloaded_service_is_probed_until_it_recovers() {
        let queue = RequestQueue::new(4);
        let mut waits_ms = Vec::new();
        for _ in 0..10 {
            let start = Instant::now();
            queue.acquire().await.record_overload(None);
            waits_ms.push(start.elapsed().as_millis());
        }
        assert_eq!(waits_ms, [0, 0, 0, 100, 200, 400, 800, 1600, 2000, 2000]);
        for expected in [2, 3, 4, 4] {
            queue.acquire().await.record_success();
            assert_eq!(free_permit_count(&queue), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn retry_after_outlasts_the_success_of_an_earlier_request() {
        let (queue, start) = (RequestQueue::new(4), Instant::now());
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
