//! Timer ticks that are aligned across all polling tasks.
//!
//! Waking a thread once for many tasks costs little more than waking it for one.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

/// Interval between aligned ticks.
pub const ALIGNED_TICK_INTERVAL: Duration = Duration::from_millis(500);

/// Time of the first tick. The clock of a test with virtual time starts here too.
static FIRST_TICK_AT: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);

/// Returns the first aligned tick after `time`, at most [`ALIGNED_TICK_INTERVAL`] later.
pub fn next_tick_after(time: Instant) -> Instant {
    let origin = Instant::from_std(*FIRST_TICK_AT);
    let ticks =
        time.saturating_duration_since(origin).as_millis() / ALIGNED_TICK_INTERVAL.as_millis() + 1;
    origin + ALIGNED_TICK_INTERVAL * ticks as u32
}

/// Returns an interval that fires on aligned ticks and skips missed ones. `period` must be a
/// multiple of [`ALIGNED_TICK_INTERVAL`].
pub fn aligned_interval(period: Duration) -> Interval {
    let mut ticks = interval_at(next_tick_after(Instant::now()), period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_within_one_interval_share_the_next_tick() {
        let tick = next_tick_after(Instant::now());
        let ms = Duration::from_millis;
        for early in [1, 100, 499] {
            assert_eq!(next_tick_after(tick - ms(early)), tick);
        }
        for late in [0, 1, 499] {
            assert_eq!(
                next_tick_after(tick + ms(late)),
                tick + ALIGNED_TICK_INTERVAL
            );
        }
    }
}
