//! PURE: how much an application is asked at once, and how long it may take for that.
//!
//! It may deal with the events of a request one after the other, and have fewer workers than there are
//! requests. So a request has as many events as are answered soon, and its time grows with them and with
//! what others take just now: what is slow only because many ask is waited for.

use std::time::{Duration, Instant};

/// Events in a request before it is known how long they take.
const FIRST: usize = 4;

/// The most.
const TOGETHER: usize = 100;

/// The part of the timeout in which a request is to be answered, so that few events wait for one another.
const SOON: u32 = 6;

/// Timeouts that a request of many events has at most.
const TIMEOUTS: u32 = 3;

/// Without a full request for so long, what was learned from them does not count: the next many may come
/// with other events.
const FORGOTTEN: Duration = Duration::from_secs(5);

/// What is known of an application.
#[derive(Debug)]
pub(super) struct Pace {
    /// How long it may take for one event.
    timeout: Duration,
    /// Events in the next request.
    most: usize,
    /// When that was learned: only requests after it teach more.
    since: Instant,
    /// When a request was full.
    full: Instant,
    /// What answers took lately.
    took: Duration,
    /// When the last one came.
    answered: Instant,
    /// Whether a request has had no answer since.
    is_silent: bool,
}

/// A request that is under way.
#[derive(Clone, Copy, Debug)]
pub(super) struct InFlight {
    pub(super) at: Instant,
    pub(super) events: usize,
}

impl Pace {
    pub(super) fn new(timeout: Duration, now: Instant) -> Self {
        Self {
            timeout,
            most: FIRST,
            since: now,
            full: now,
            took: Duration::ZERO,
            answered: now,
            is_silent: false,
        }
    }

    /// How many events the next request may have.
    pub(super) fn most(&mut self, now: Instant) -> usize {
        if now.saturating_duration_since(self.full) > FORGOTTEN {
            self.most = self.most.min(FIRST);
            self.full = now;
        }
        self.most
    }

    /// A request was answered.
    pub(super) fn answered(&mut self, asked: InFlight, now: Instant) {
        let took = now.saturating_duration_since(asked.at);
        self.took = took.max(self.took * 7 / 8);
        (self.answered, self.is_silent) = (now, false);
        let is_full = asked.events >= self.most;
        if is_full {
            self.full = now;
        }
        if asked.at < self.since {
            return;
        }
        let soon = self.timeout / SOON;
        if took > soon * 2 {
            let part = soon.as_secs_f64() / took.as_secs_f64();
            self.change((asked.events as f64 * part) as usize, now);
        } else if is_full && took < soon {
            self.change(self.most * 2, now);
        }
    }

    /// A request was not answered in time.
    pub(super) fn late(&mut self, asked: InFlight, now: Instant) {
        self.is_silent = true;
        if asked.at >= self.since {
            self.change(asked.events / 2, now);
        }
    }

    /// How long a request may take.
    pub(super) fn patience(&self, events: usize) -> Duration {
        let more = u32::try_from(events.saturating_sub(1)).unwrap_or(u32::MAX);
        let longer = (self.timeout / 4).saturating_mul(more);
        self.timeout + longer.min(self.timeout * (TIMEOUTS - 1)) + self.took
    }

    /// The application cannot be reached.
    pub(super) fn away(&mut self) {
        self.is_silent = true;
    }

    /// Whether an event has waited for too long to be sent. Unless the application is silent it may wait for
    /// so many timeouts.
    pub(super) fn is_late(&self, since: Instant, timeouts: u32, now: Instant) -> bool {
        let within = |from: Instant, times: u32, more: Duration| {
            now.saturating_duration_since(from) < self.timeout * times + more
        };
        let gets_on = !self.is_silent || within(self.answered, 1, self.took);
        !within(since, if gets_on { timeouts } else { 1 }, Duration::ZERO)
    }

    fn change(&mut self, most: usize, now: Instant) {
        self.most = most.clamp(1, TOGETHER);
        self.since = now;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BinaryHeap;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(3);

    /// An application that needs so many ms for each event of a request, and some for the request, with so
    /// many workers; many events come at once. Returns how many requests there were, how many of them
    /// were late, and how long all took.
    fn serve(events: usize, each: u64, request: u64, workers: usize) -> (usize, usize, Duration) {
        const REQUESTS: usize = 32;
        let start = Instant::now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let mut pace = Pace::new(TIMEOUT, start);
        let mut free: Vec<u64> = vec![0; workers];
        // When a request is answered, the first to be the greatest.
        let mut under_way = BinaryHeap::new();
        let (mut left, mut now, mut asked, mut late) = (events, 0, 0, 0);
        while left > 0 || !under_way.is_empty() {
            while left > 0 && under_way.len() < REQUESTS {
                let count = pace.most(at(now)).min(left);
                let worker = free.iter_mut().min().unwrap();
                *worker = now.max(*worker) + request + each * count as u64;
                under_way.push((std::cmp::Reverse(*worker), now, count));
                left -= count;
                asked += 1;
            }
            let (std::cmp::Reverse(done), sent, events) = under_way.pop().unwrap();
            now = done;
            let request = InFlight {
                at: at(sent),
                events,
            };
            if at(now) > at(sent) + pace.patience(events) {
                late += 1;
                pace.late(request, at(now));
            } else {
                pace.answered(request, at(now));
            }
        }
        (asked, late, Duration::from_millis(now))
    }

    #[test]
    fn applications_of_any_kind_are_asked_as_they_can_answer() {
        for (events, each, request, workers) in [
            (800, 40, 0, 20),
            (800, 40, 5, 1),
            (3000, 100, 10, 5),
            (200, 1000, 0, 20),
            (5000, 0, 50, 4),
            (10_000, 1, 1, 1),
        ] {
            let (asked, late, took) = serve(events, each, request, workers);
            let least = (events as u64 * each).div_ceil(workers as u64);
            let about = format!("{events} events, {each} ms: {asked} asked, {took:?}");
            assert_eq!(late, 0, "{about}");
            let most = least + least / 4 + 3000;
            assert!(took < Duration::from_millis(most), "{about}");
        }
        let (asked, ..) = serve(5000, 0, 50, 4);
        assert!(
            asked < 300,
            "what costs by the request comes together: {asked}"
        );
    }

    #[test]
    fn one_event_has_the_timeout_and_more_have_more() {
        let now = Instant::now();
        let mut pace = Pace::new(TIMEOUT, now);
        assert_eq!(pace.patience(1), TIMEOUT);
        assert!(pace.patience(4) > TIMEOUT);
        assert_eq!(pace.patience(100), TIMEOUT * 3);
        let later = |ms| now + Duration::from_millis(ms);
        assert!(!pace.is_late(now, 20, later(4000)), "nothing is known yet");
        let asked = InFlight { at: now, events: 1 };
        pace.late(asked, later(3000));
        assert!(!pace.is_late(now, 20, later(2999)));
        assert!(pace.is_late(now, 20, later(3000)), "nothing is answered");
        pace.answered(asked, later(2000));
        assert!(!pace.is_late(now, 20, later(4000)));
        assert!(pace.is_late(now, 1, later(4000)));
        pace.away();
        assert!(!pace.is_late(now, 20, later(4000)), "others are answered");
        assert!(pace.is_late(now, 20, later(8000)), "no more is answered");
    }

    #[test]
    fn what_was_learned_of_other_events_is_forgotten() {
        let mut now = Instant::now();
        let mut pace = Pace::new(TIMEOUT, now);
        for _ in 0..9 {
            let events = pace.most(now);
            let at = now;
            now += Duration::from_millis(10);
            pace.answered(InFlight { at, events }, now);
        }
        assert_eq!(pace.most(now), TOGETHER);
        assert_eq!(pace.most(now + FORGOTTEN * 2), FIRST);
    }
}
