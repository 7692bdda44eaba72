//! Difference between a broker's clock and ours, by the `Date` of its answers: virtual machines and
//! those that have slept are late, by seconds or more, and the broker's times are compared with
//! ours.

use std::sync::Mutex;

use hyper::{HeaderMap, header::DATE};
use time::{OffsetDateTime, format_description::well_known::Rfc2822};

use crate::{locks::lock, timestamp::now_ms};

/// It has whole seconds, in ms.
const SECOND: i64 = 1_000;

/// What the answers of one broker have shown of its clock.
#[derive(Debug, Default)]
pub(crate) struct Clock(Mutex<Option<Ahead>>);

/// The broker's clock is at least and at most so far ahead of ours, in ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Ahead(i64, i64);

impl Clock {
    /// Takes in an answer that was just read; its request left then, in ms since 1970.
    pub(crate) fn hear(&self, headers: &HeaderMap, left: u64) {
        if let Some(date) = date(headers) {
            let shown = Ahead::shown(date, left as i64, now_ms() as i64);
            let mut known = lock(&self.0);
            *known = Some(known.map_or(shown, |known| known.and(shown)));
        }
    }

    /// A time of ours in ms since 1970, as the broker's clock has it.
    pub(crate) fn theirs(&self, ours: u64) -> u64 {
        let known = lock(&self.0);
        ours.saturating_add_signed(known.map_or(0, Ahead::likely))
    }

    /// Whether ours is known to be wrong.
    pub(crate) fn differs(&self) -> bool {
        self.theirs(1 << 40) != 1 << 40
    }

    /// Now, as the broker's clock has it, in ms since 1970.
    pub(crate) fn now(&self) -> u64 {
        self.theirs(now_ms())
    }
}

impl Ahead {
    /// What a date shows that was written between two times of ours.
    fn shown(date: i64, left: i64, read: i64) -> Self {
        Self(date - read, date + SECOND - left)
    }

    /// What both show. If they contradict each other, a clock was set: the new one counts.
    fn and(self, new: Self) -> Self {
        match Self(self.0.max(new.0), self.1.min(new.1)) {
            both if both.0 <= both.1 => both,
            _ => new,
        }
    }

    /// Nothing, if our clock may be right.
    fn likely(self) -> i64 {
        match (self.0..=self.1).contains(&0) {
            true => 0,
            false => self.0.midpoint(self.1),
        }
    }
}

/// When an answer was written, by the clock of whoever wrote it, in ms since 1970.
pub(crate) fn date(headers: &HeaderMap) -> Option<i64> {
    moment(headers.get(DATE)?.to_str().ok()?)
}

/// `Mon, 21 Dec 2026 10:28:39 GMT`, in ms since 1970.
fn moment(date: &str) -> Option<i64> {
    let at = OffsetDateTime::parse(date, &Rfc2822).ok()?;
    at.unix_timestamp().checked_mul(SECOND)
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderValue;

    use super::*;

    #[test]
    fn a_date_is_read_and_a_clock_that_may_be_right_is_believed() {
        assert_eq!(
            moment("Mon, 21 Dec 2026 10:28:39 GMT"),
            Some(1_797_848_919_000)
        );
        assert_eq!(moment("yesterday"), None);
        // Written at 5.9 s, read at 6.1 s.
        assert_eq!(Ahead::shown(5_000, 5_800, 6_100).likely(), 0);
        let slow = Ahead::shown(36_000, 5_800, 6_100);
        assert!((29_900..=31_200).contains(&slow.likely()), "{slow:?}");
    }

    #[test]
    fn answers_together_show_more_until_a_clock_is_set() {
        let first = Ahead::shown(10_000, 0, 100);
        let both = first.and(Ahead::shown(11_000, 200, 300));
        assert_eq!(both, Ahead(10_700, 11_000));
        let set = Ahead::shown(1_000, 1_000, 1_100);
        assert_eq!(both.and(set), set);
    }

    #[test]
    fn a_broker_that_is_ahead_has_later_times() {
        let clock = Clock::default();
        assert_eq!(clock.theirs(7), 7);
        let mut headers = HeaderMap::new();
        headers.insert(
            DATE,
            HeaderValue::from_static("Mon, 21 Dec 2286 10:28:39 GMT"),
        );
        clock.hear(&headers, now_ms());
        assert!(clock.now() > 9_000_000_000_000);
    }
}
