//! A clock that orders what happens on different nodes, whatever their system clocks say.
//!
//! The clock starts at the system time and runs monotonically. Whenever a peer's clock is ahead, it
//! jumps forward and runs on from there, so linked nodes agree to within their network latency.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Instant, UNIX_EPOCH},
};

/// This node's copy of the cluster's time, in nanoseconds.
#[derive(Debug)]
pub struct ClusterClock {
    started_at: Instant,
    /// The cluster's time at `started_at`.
    offset_ns: AtomicU64,
    last_reading_ns: AtomicU64,
}

impl Default for ClusterClock {
    fn default() -> Self {
        Self::starting_at(UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as u64)
    }
}

impl ClusterClock {
    fn starting_at(time_ns: u64) -> Self {
        Self {
            started_at: Instant::now(),
            offset_ns: AtomicU64::new(time_ns),
            last_reading_ns: AtomicU64::new(0),
        }
    }

    /// Returns a time that is later than any that was returned or observed before.
    pub fn now_ns(&self) -> u64 {
        let now_ns = self
            .offset_ns
            .load(Relaxed)
            .saturating_add(self.uptime_ns());
        self.last_reading_ns.fetch_max(now_ns, Relaxed);
        self.last_reading_ns.fetch_add(1, Relaxed).saturating_add(1)
    }

    /// Advances the clock to a time that a peer has read.
    pub(crate) fn observe(&self, time_ns: u64) {
        self.offset_ns
            .fetch_max(time_ns.saturating_sub(self.uptime_ns()), Relaxed);
    }

    fn uptime_ns(&self) -> u64 {
        self.started_at.elapsed().as_nanos() as u64
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn clock_runs_on_from_the_latest_observed_time() {
        const HOUR_NS: u64 = 3_600_000_000_000;
        let mut clock = ClusterClock::starting_at(0);
        clock.observe(HOUR_NS);
        clock.observe(1);
        let first = clock.now_ns();
        assert!(HOUR_NS < first && first < clock.now_ns());
        clock.started_at -= Duration::from_secs(1);
        assert!(clock.now_ns() > HOUR_NS + 1_000_000_000);
    }
}
