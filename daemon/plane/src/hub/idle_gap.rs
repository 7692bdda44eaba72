//! PURE: whether an emit comes alone. Those that follow one another closely are for the shards, which join them and
//! work side by side.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

/// So long no emit has come before one that is alone.
const LULL: Duration = Duration::from_millis(1);

/// When the last emit went to the shards.
pub(super) struct Lull {
    start: Instant,
    /// Microseconds since the start.
    last: AtomicU64,
}

impl Lull {
    pub(super) fn new(start: Instant) -> Self {
        let last = AtomicU64::new(0);
        Self { start, last }
    }

    /// Takes in an emit; says whether there was a lull before it.
    pub(super) fn ends(&self, now: Instant) -> bool {
        let now = now.saturating_duration_since(self.start).as_micros() as u64;
        now.saturating_sub(self.last.swap(now, Relaxed)) >= LULL.as_micros() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_a_flood_only_the_first_is_alone() {
        let start = Instant::now();
        let lull = Lull::new(start);
        let times = [5000, 5900, 6800, 7700, 8700, 8600];
        let alone = times.map(|at| lull.ends(start + Duration::from_micros(at)));
        assert_eq!(alone, [true, false, false, false, true, false]);
    }
}
