//! PURE: a shard's timer queue. One ordered set serves all connections, so idle ones need no
//! runtime timer each.

use std::{collections::BTreeSet, time::Instant};

/// Identifies a timer and its purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TimerKey {
    /// The next deadline of the connection with this key.
    ConnectionDeadline(u64),
    /// The end of the read pause of the connection with this key.
    ResumeReading(u64),
    /// The end of a conflated room's interval, by its key in `Conflator`.
    ConflationIntervalEnd(u64),
}

/// Timers ordered by deadline.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    by_deadline: BTreeSet<(Instant, TimerKey)>,
}

impl Timers {
    /// Moves a timer from deadline `from` to `to`. `None` means unarmed.
    pub(crate) fn rearm(&mut self, due: TimerKey, from: Option<Instant>, to: Option<Instant>) {
        if from == to {
            return;
        }
        if let Some(at) = from {
            self.by_deadline.remove(&(at, due));
        }
        if let Some(at) = to {
            self.by_deadline.insert((at, due));
        }
    }

    /// Returns the earliest deadline.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.by_deadline.first().map(|(at, _)| *at)
    }

    /// Removes and returns one timer that has expired at `now`.
    pub(crate) fn pop_expired(&mut self, now: Instant) -> Option<TimerKey> {
        let (at, due) = *self.by_deadline.first()?;
        if at > now {
            return None;
        }
        self.by_deadline.pop_first();
        Some(due)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn pops_only_expired_timers_in_deadline_order() {
        let start = Instant::now();
        let at = |ms| Some(start + Duration::from_millis(ms));
        let mut timers = Timers::default();
        timers.rearm(TimerKey::ConnectionDeadline(1), None, at(20));
        timers.rearm(TimerKey::ConnectionDeadline(2), None, at(10));
        timers.rearm(TimerKey::ConflationIntervalEnd(1), None, at(30));
        timers.rearm(TimerKey::ConnectionDeadline(1), at(20), at(5));
        timers.rearm(TimerKey::ConflationIntervalEnd(1), at(30), None);
        assert_eq!(timers.next_deadline(), at(5));
        let now = start + Duration::from_millis(7);
        assert_eq!(
            timers.pop_expired(now),
            Some(TimerKey::ConnectionDeadline(1))
        );
        assert_eq!(timers.pop_expired(now), None);
        assert_eq!(timers.next_deadline(), at(10));
    }
}
