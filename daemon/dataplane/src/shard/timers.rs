//! PURE: a shard's timer queue. One ordered set serves all connections, so idle ones need no
//! runtime timer each.

use std::{collections::BTreeSet, time::Instant};

/// Identifies a timer and its purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TimerKey {
    /// The next deadline of the connection with this key.
    Connection(u64),
    /// The end of the read pause of the connection with this key.
    ResumeReading(u64),
    /// The end of a conflated room's interval, by its key in `Conflator`.
    Room(u64),
}

/// Timers ordered by deadline.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    set: BTreeSet<(Instant, TimerKey)>,
}

impl Timers {
    /// Moves a timer from deadline `from` to `to`. `None` means unarmed.
    pub(crate) fn rearm(&mut self, due: TimerKey, from: Option<Instant>, to: Option<Instant>) {
        if from == to {
            return;
        }
        if let Some(at) = from {
            self.set.remove(&(at, due));
        }
        if let Some(at) = to {
            self.set.insert((at, due));
        }
    }

    /// Returns the earliest deadline.
    pub(crate) fn next(&self) -> Option<Instant> {
        self.set.first().map(|(at, _)| *at)
    }

    /// Removes and returns one timer that has expired at `now`.
    pub(crate) fn pop(&mut self, now: Instant) -> Option<TimerKey> {
        let (at, due) = *self.set.first()?;
        if at > now {
            return None;
        }
        self.set.pop_first();
        Some(due)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn pops_in_order_and_only_what_is_due() {
        let start = Instant::now();
        let at = |ms| Some(start + Duration::from_millis(ms));
        let mut timers = Timers::default();
        timers.rearm(TimerKey::Connection(1), None, at(20));
        timers.rearm(TimerKey::Connection(2), None, at(10));
        timers.rearm(TimerKey::Room(1), None, at(30));
        timers.rearm(TimerKey::Connection(1), at(20), at(5));
        timers.rearm(TimerKey::Room(1), at(30), None);
        assert_eq!(timers.next(), at(5));
        let now = start + Duration::from_millis(7);
        assert_eq!(timers.pop(now), Some(TimerKey::Connection(1)));
        assert_eq!(timers.pop(now), None);
        assert_eq!(timers.next(), at(10));
    }
}
