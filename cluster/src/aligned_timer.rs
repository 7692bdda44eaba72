//! The moments at which tasks wake that only look whether there is something to do. They are the same for all: a
//! thread that wakes once for many tasks costs little more than for one.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

/// How far these moments are apart.
pub const ALIGNED_TICK: Duration = Duration::from_millis(500);

/// The first of them. The clock of a test that makes its own time begins there, too.
static ORIGIN: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);

/// The first such moment after `time`, at most a [`BEAT`] later.
pub fn next_tick_after(time: Instant) -> Instant {
    let origin = Instant::from_std(*ORIGIN);
    let ticks = time.saturating_duration_since(origin).as_millis() / ALIGNED_TICK.as_millis() + 1;
    origin + ALIGNED_TICK * ticks as u32
}

/// Ticks at these moments, once in a period of whole beats. Those that are missed are left out.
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
            assert_eq!(next_tick_after(tick + ms(late)), tick + ALIGNED_TICK);
        }
    }
}
