//! PURE: adaptive batch size and request timeouts for a hook.
//!
//! An application may process the events of a request sequentially, and may have fewer workers than
//! there are requests. Batches are therefore sized so that responses arrive quickly. The timeout
//! grows with the batch size and with recent latency, so an application that is slow only because
//! of load does not time out.

use std::time::{Duration, Instant};

/// Batch size before any latency has been measured.
const INITIAL_BATCH_SIZE: usize = 4;

/// Maximum number of events in a request.
const MAX_BATCH_SIZE: usize = 100;

/// Divisor of the hook's timeout that gives the target latency of a batch. Keeps batches small
/// enough that few events wait for each other.
const TIMEOUT_TO_TARGET_LATENCY_RATIO: u32 = 6;

/// Maximum timeout of a large batch, as a multiple of the configured timeout.
const MAX_BATCH_TIMEOUT_MULTIPLIER: u32 = 3;

/// Time without a full batch after which the batch size is reset, since the next burst may consist
/// of slower events.
const BATCH_SIZE_RESET_AFTER: Duration = Duration::from_secs(5);

/// Adapts the batch size and timeouts to a hook's measured latency.
#[derive(Debug)]
pub(super) struct AdaptiveBatching {
    /// Configured timeout for a single event.
    single_event_timeout: Duration,
    /// Maximum number of events in the next request.
    batch_size: usize,
    /// Time at which the batch size last changed. Only requests sent after it can change it again.
    batch_size_changed_at: Instant,
    /// Time at which a batch was last full.
    last_full_batch_at: Instant,
    /// Decaying maximum of recent response times.
    recent_peak_latency: Duration,
    /// Time of the latest response.
    last_response_at: Instant,
    /// Whether a request has timed out or failed to connect since the latest response.
    is_hook_unresponsive: bool,
}

/// Send time and size of an in-flight request.
#[derive(Clone, Copy, Debug)]
pub(super) struct InFlightRequest {
    pub(super) sent_at: Instant,
    pub(super) event_count: usize,
}

impl AdaptiveBatching {
    pub(super) fn new(single_event_timeout: Duration, now: Instant) -> Self {
        Self {
            single_event_timeout,
            batch_size: INITIAL_BATCH_SIZE,
            batch_size_changed_at: now,
            last_full_batch_at: now,
            recent_peak_latency: Duration::ZERO,
            last_response_at: now,
            is_hook_unresponsive: false,
        }
    }

    /// Returns the maximum number of events for the next request.
    pub(super) fn batch_size(&mut self, now: Instant) -> usize {
        if now.saturating_duration_since(self.last_full_batch_at) > BATCH_SIZE_RESET_AFTER {
            self.batch_size = self.batch_size.min(INITIAL_BATCH_SIZE);
            self.last_full_batch_at = now;
        }
        self.batch_size
    }

    /// Records a response. Shrinks the batch size if it was slow, and doubles it if a full batch
    /// was fast.
    pub(super) fn on_response(&mut self, request: InFlightRequest, now: Instant) {
        let latency = now.saturating_duration_since(request.sent_at);
        self.recent_peak_latency = latency.max(self.recent_peak_latency * 7 / 8);
        (self.last_response_at, self.is_hook_unresponsive) = (now, false);
        let is_full = request.event_count >= self.batch_size;
        if is_full {
            self.last_full_batch_at = now;
        }
        if request.sent_at < self.batch_size_changed_at {
            return;
        }
        let target = self.single_event_timeout / TIMEOUT_TO_TARGET_LATENCY_RATIO;
        if latency > target * 2 {
            let ratio = target.as_secs_f64() / latency.as_secs_f64();
            self.set_batch_size((request.event_count as f64 * ratio) as usize, now);
        } else if is_full && latency < target {
            self.set_batch_size(self.batch_size * 2, now);
        }
    }

    /// Records a timeout, and halves the batch size.
    pub(super) fn on_timeout(&mut self, request: InFlightRequest, now: Instant) {
        self.is_hook_unresponsive = true;
        if request.sent_at >= self.batch_size_changed_at {
            self.set_batch_size(request.event_count / 2, now);
        }
    }

    /// Returns the timeout for a request with `events` events.
    pub(super) fn request_timeout(&self, events: usize) -> Duration {
        let more = u32::try_from(events.saturating_sub(1)).unwrap_or(u32::MAX);
        let longer = (self.single_event_timeout / 4).saturating_mul(more);
        self.single_event_timeout
            + longer.min(self.single_event_timeout * (MAX_BATCH_TIMEOUT_MULTIPLIER - 1))
            + self.recent_peak_latency
    }

    /// Records that the application is unreachable, or refuses requests for now.
    pub(super) fn on_transport_error(&mut self) {
        self.is_hook_unresponsive = true;
    }

    /// Returns whether an event has been queued for too long. It may wait for `timeouts` times the
    /// timeout while the application is responsive, and for one timeout otherwise.
    pub(super) fn has_exceeded_max_queue_time(
        &self,
        queued_at: Instant,
        timeouts: u32,
        now: Instant,
    ) -> bool {
        let within = |from: Instant, times: u32, more: Duration| {
            now.saturating_duration_since(from) < self.single_event_timeout * times + more
        };
        let is_responsive = !self.is_hook_unresponsive
            || within(self.last_response_at, 1, self.recent_peak_latency);
        !within(
            queued_at,
            if is_responsive { timeouts } else { 1 },
            Duration::ZERO,
        )
    }

    fn set_batch_size(&mut self, batch_size: usize, now: Instant) {
        self.batch_size = batch_size.clamp(1, MAX_BATCH_SIZE);
        self.batch_size_changed_at = now;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BinaryHeap;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(3);

    /// Simulates a burst of `events` against an application with `workers` workers that needs
    /// `each` ms per event and `request` ms per request. Returns the number of requests, the number
    /// that timed out, and the total time.
    fn simulate_event_burst(
        events: usize,
        each: u64,
        request: u64,
        workers: usize,
    ) -> (usize, usize, Duration) {
        const MAX_CONCURRENT_REQUESTS: usize = 32;
        let start = Instant::now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let mut batching = AdaptiveBatching::new(TIMEOUT, start);
        let mut free: Vec<u64> = vec![0; workers];
        // Min-heap by completion time.
        let mut in_flight = BinaryHeap::new();
        let (mut left, mut now, mut requests, mut timed_out) = (events, 0, 0, 0);
        while left > 0 || !in_flight.is_empty() {
            while left > 0 && in_flight.len() < MAX_CONCURRENT_REQUESTS {
                let count = batching.batch_size(at(now)).min(left);
                let worker = free.iter_mut().min().unwrap();
                *worker = now.max(*worker) + request + each * count as u64;
                in_flight.push((std::cmp::Reverse(*worker), now, count));
                left -= count;
                requests += 1;
            }
            let (std::cmp::Reverse(done), sent, event_count) = in_flight.pop().unwrap();
            now = done;
            let request = InFlightRequest {
                sent_at: at(sent),
                event_count,
            };
            if at(now) > at(sent) + batching.request_timeout(event_count) {
                timed_out += 1;
                batching.on_timeout(request, at(now));
            } else {
                batching.on_response(request, at(now));
            }
        }
        (requests, timed_out, Duration::from_millis(now))
    }

    #[test]
    fn adaptive_batch_size_avoids_request_timeouts() {
        for (events, each, request, workers) in [
            (800, 40, 0, 20),
            (800, 40, 5, 1),
            (3000, 100, 10, 5),
            (200, 1000, 0, 20),
            (5000, 0, 50, 4),
            (10_000, 1, 1, 1),
        ] {
            let (requests, timed_out, elapsed) =
                simulate_event_burst(events, each, request, workers);
            let least = (events as u64 * each).div_ceil(workers as u64);
            let about = format!("{events} events, {each} ms: {requests} requests, {elapsed:?}");
            assert_eq!(timed_out, 0, "{about}");
            let max_ms = least + least / 4 + 3000;
            assert!(elapsed < Duration::from_millis(max_ms), "{about}");
        }
        let (requests, ..) = simulate_event_burst(5000, 0, 50, 4);
        assert!(
            requests < 300,
            "events are batched when the cost is per request: {requests}"
        );
    }

    #[test]
    fn timeout_grows_with_batch_size() {
        let now = Instant::now();
        let mut batching = AdaptiveBatching::new(TIMEOUT, now);
        assert_eq!(batching.request_timeout(1), TIMEOUT);
        assert!(batching.request_timeout(4) > TIMEOUT);
        assert_eq!(batching.request_timeout(100), TIMEOUT * 3);
        let later = |ms| now + Duration::from_millis(ms);
        assert!(
            !batching.has_exceeded_max_queue_time(now, 20, later(4000)),
            "no failure yet"
        );
        let request = InFlightRequest {
            sent_at: now,
            event_count: 1,
        };
        batching.on_timeout(request, later(3000));
        assert!(!batching.has_exceeded_max_queue_time(now, 20, later(2999)));
        assert!(
            batching.has_exceeded_max_queue_time(now, 20, later(3000)),
            "the hook is unresponsive"
        );
        batching.on_response(request, later(2000));
        assert!(!batching.has_exceeded_max_queue_time(now, 20, later(4000)));
        assert!(batching.has_exceeded_max_queue_time(now, 1, later(4000)));
        batching.on_transport_error();
        assert!(
            !batching.has_exceeded_max_queue_time(now, 20, later(4000)),
            "the hook responded recently"
        );
        assert!(
            batching.has_exceeded_max_queue_time(now, 20, later(8000)),
            "the hook has stopped responding"
        );
    }

    #[test]
    fn batch_size_resets_after_idle_period() {
        let mut now = Instant::now();
        let mut batching = AdaptiveBatching::new(TIMEOUT, now);
        for _ in 0..9 {
            let event_count = batching.batch_size(now);
            let sent_at = now;
            now += Duration::from_millis(10);
            batching.on_response(
                InFlightRequest {
                    sent_at,
                    event_count,
                },
                now,
            );
        }
        assert_eq!(batching.batch_size(now), MAX_BATCH_SIZE);
        assert_eq!(
            batching.batch_size(now + BATCH_SIZE_RESET_AFTER * 2),
            INITIAL_BATCH_SIZE
        );
    }
}
