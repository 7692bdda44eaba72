//! PURE: a token bucket rate limiter.

use std::time::{Duration, Instant};

/// A token bucket that refills at `per_second` up to `burst`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TokenBucket {
    refill_per_second: u32,
    /// Capacity of the bucket.
    burst_capacity: u32,
    tokens: u32,
    /// Time up to which refills have been credited.
    refilled_at: Instant,
}

impl TokenBucket {
    /// Creates a full bucket.
    pub(crate) fn new(refill_per_second: u32, burst_capacity: u32, now: Instant) -> Self {
        Self {
            refill_per_second,
            burst_capacity,
            tokens: burst_capacity,
            refilled_at: now,
        }
    }

    /// Takes one token. If the bucket is now empty, returns when the next token is available.
    pub(crate) fn take_one(&mut self, now: Instant) -> Option<Instant> {
        self.take_up_to(1, now);
        let next = Duration::from_micros(1_000_000_u64.div_ceil(u64::from(self.refill_per_second)));
        (self.tokens == 0).then(|| self.refilled_at + next)
    }

    /// Takes up to `requested` tokens and returns the number taken.
    pub(crate) fn take_up_to(&mut self, requested: usize, now: Instant) -> usize {
        let since = now.saturating_duration_since(self.refilled_at);
        let more = since.as_micros() * u128::from(self.refill_per_second) / 1_000_000;
        if more > 0 {
            let more = u32::try_from(more).unwrap_or(u32::MAX);
            let tokens = self.tokens.saturating_add(more);
            self.tokens = tokens.min(self.burst_capacity);
            // Carry fractional tokens over to the next call.
            let refill_time =
                Duration::from_secs_f64(f64::from(more) / f64::from(self.refill_per_second));
            self.refilled_at = if tokens > self.burst_capacity {
                now
            } else {
                self.refilled_at + refill_time
            };
        }
        let taken = requested.min(self.tokens as usize);
        self.tokens -= taken as u32;
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_a_burst_then_refills_at_the_rate() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut bucket = TokenBucket::new(100, 150, start);
        assert_eq!(bucket.take_up_to(1000, at(0)), 150);
        assert_eq!(bucket.take_up_to(1, at(9)), 0);
        assert_eq!(bucket.take_up_to(5, at(10)), 1);
        // Each 1 ms step alone is too short to earn a token.
        let little: usize = (11..=110).map(|ms| bucket.take_up_to(1, at(ms))).sum();
        assert_eq!(little, 10);
        assert_eq!(bucket.take_up_to(1000, at(100_000)), 150);
    }

    #[test]
    fn take_one_returns_time_of_next_token() {
        let start = Instant::now();
        let mut bucket = TokenBucket::new(3, 2, start);
        assert_eq!(bucket.take_one(start), None);
        let mut now = start;
        for _ in 0..30 {
            now = bucket.take_one(now).expect("the bucket is empty");
        }
        let took = now - start;
        assert!((10_000..10_010).contains(&took.as_millis()), "{took:?}");
    }
}
