//! PURE: detects an idle gap before an emit.
//!
//! An emit that follows a gap may be delivered on the caller's thread. Bursts go through the
//! shards' mailboxes, where they are batched and handled in parallel.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

/// Minimum time since the previous emit that counts as an idle gap.
const MIN_IDLE_GAP: Duration = Duration::from_millis(1);

/// Tracks the time of the last emit.
pub(super) struct IdleGap {
    start: Instant,
    /// Microseconds since `start`.
    last_emit_us: AtomicU64,
}

impl IdleGap {
    pub(super) fn new(start: Instant) -> Self {
        let last_emit_us = AtomicU64::new(0);
        Self {
            start,
            last_emit_us,
        }
    }

    /// Records an emit and returns whether an idle gap preceded it.
    pub(super) fn record_emit(&self, now: Instant) -> bool {
        let now = now.saturating_duration_since(self.start).as_micros() as u64;
        now.saturating_sub(self.last_emit_us.swap(now, Relaxed)) >= MIN_IDLE_GAP.as_micros() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burst_is_not_idle_after_first_emit() {
        let start = Instant::now();
        let gap = IdleGap::new(start);
        let times = [5000, 5900, 6800, 7700, 8700, 8600];
        let after_gap = times.map(|at| gap.record_emit(start + Duration::from_micros(at)));
        assert_eq!(after_gap, [true, false, false, false, true, false]);
    }
}
