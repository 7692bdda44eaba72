//! The moments at which tasks wake that only look whether there is something to do. They are the same for all: a
//! thread that wakes once for many tasks costs little more than for one.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

/// How far these moments are apart.
pub const BEAT: Duration = Duration::from_millis(500);

/// The first of them. The clock of a test that makes its own time begins there, too.
static FIRST: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);

/// The first such moment after `time`, at most a [`BEAT`] later.
pub fn after(time: Instant) -> Instant {
    let first = Instant::from_std(*FIRST);
    let beats = time.saturating_duration_since(first).as_millis() / BEAT.as_millis() + 1;
    first + BEAT * beats as u32
}

/// Ticks at these moments, once in a period of whole beats. Those that are missed are left out.
pub fn every(period: Duration) -> Interval {
    let mut ticks = interval_at(after(Instant::now()), period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_asks_between_two_beats_is_told_the_same() {
        let beat = after(Instant::now());
        let ms = Duration::from_millis;
        for early in [1, 100, 499] {
            assert_eq!(after(beat - ms(early)), beat);
        }
        for late in [0, 1, 499] {
            assert_eq!(after(beat + ms(late)), beat + BEAT);
        }
    }
}
