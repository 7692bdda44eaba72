//! PURE: detects an idle gap before an emit.
//!
//! An emit that follows a gap may be delivered on the caller's thread. Bursts go through the
//! shards' mailboxes, where they are batched and handled in parallel.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

/// Minimum time since the previous emit that counts as an idle gap.
const MIN_PAUSE_BETWEEN_EMITS: Duration = Duration::from_millis(1);

/// Tracks the time of the last emit.
pub(super) struct EmitPauseDetector {
    created_at: Instant,
    /// Time of the last emit, in microseconds since `created_at`.
    last_emit_at_us: AtomicU64,
}

impl EmitPauseDetector {
    pub(super) fn new(created_at: Instant) -> Self {
        let last_emit_at_us = AtomicU64::new(0);
        Self {
            created_at,
            last_emit_at_us,
        }
    }

    /// Records an emit and returns whether an idle gap preceded it.
    pub(super) fn record_emit(&self, now: Instant) -> bool {
        let now = now.saturating_duration_since(self.created_at).as_micros() as u64;
        now.saturating_sub(self.last_emit_at_us.swap(now, Relaxed))
            >= MIN_PAUSE_BETWEEN_EMITS.as_micros() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_pause_is_detected_within_a_burst_of_emits() {
        let start = Instant::now();
        let gap = EmitPauseDetector::new(start);
        let times = [5000, 5900, 6800, 7700, 8700, 8600];
        let after_gap = times.map(|at| gap.record_emit(start + Duration::from_micros(at)));
        assert_eq!(after_gap, [true, false, false, false, true, false]);
    }
}
