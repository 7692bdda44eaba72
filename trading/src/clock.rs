//! Difference between a broker's clock and ours, by the `Date` of its answers: virtual machines and
//! those that have slept are late, by seconds or more, and the broker's times are compared with
//! ours.

use std::sync::Mutex;

use hyper::{HeaderMap, header::DATE};
use time::{OffsetDateTime, format_description::well_known::Rfc2822};

use crate::{locks::lock, timestamp::now_ms};

/// It has whole seconds, in ms.
const SECOND_MS: i64 = 1_000;

/// What the answers of one broker have shown of its clock.
#[derive(Debug, Default)]
pub(crate) struct BrokerClock(Mutex<Option<SkewBounds>>);

/// The broker's clock is at least and at most so far ahead of ours, in ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SkewBounds(i64, i64);

impl BrokerClock {
    /// Takes in an answer that was just read; its request left then, in ms since 1970.
    pub(crate) fn observe(&self, headers: &HeaderMap, sent_at: u64) {
        if let Some(date) = date_header_ms(headers) {
            let observed = SkewBounds::from_date(date, sent_at as i64, now_ms() as i64);
            let mut known = lock(&self.0);
            *known = Some(known.map_or(observed, |known| known.intersect(observed)));
        }
    }

    /// A time of ours in ms since 1970, as the broker's clock has it.
    pub(crate) fn to_broker_time(&self, local_ms: u64) -> u64 {
        let known = lock(&self.0);
        local_ms.saturating_add_signed(known.map_or(0, SkewBounds::estimate))
    }

    /// Whether ours is known to be wrong.
    pub(crate) fn is_skewed(&self) -> bool {
        self.to_broker_time(1 << 40) != 1 << 40
    }

    /// Now, as the broker's clock has it, in ms since 1970.
    pub(crate) fn now(&self) -> u64 {
        self.to_broker_time(now_ms())
    }
}

impl SkewBounds {
    /// What a date shows that was written between two times of ours.
    fn from_date(date: i64, sent_at: i64, received_at: i64) -> Self {
        Self(date - received_at, date + SECOND_MS - sent_at)
    }

    /// What both show. If they contradict each other, a clock was set: the new one counts.
    fn intersect(self, new: Self) -> Self {
        match Self(self.0.max(new.0), self.1.min(new.1)) {
            both if both.0 <= both.1 => both,
            _ => new,
        }
    }

    /// Nothing, if our clock may be right.
    fn estimate(self) -> i64 {
        match (self.0..=self.1).contains(&0) {
            true => 0,
            false => self.0.midpoint(self.1),
        }
    }
}

/// When an answer was written, by the clock of whoever wrote it, in ms since 1970.
pub(crate) fn date_header_ms(headers: &HeaderMap) -> Option<i64> {
    parse_http_date(headers.get(DATE)?.to_str().ok()?)
}

/// `Mon, 21 Dec 2026 10:28:39 GMT`, in ms since 1970.
fn parse_http_date(date: &str) -> Option<i64> {
    let at = OffsetDateTime::parse(date, &Rfc2822).ok()?;
    at.unix_timestamp().checked_mul(SECOND_MS)
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderValue;

    use super::*;

    #[test]
    fn skew_is_zero_when_within_bounds() {
        assert_eq!(
            parse_http_date("Mon, 21 Dec 2026 10:28:39 GMT"),
            Some(1_797_848_919_000)
        );
        assert_eq!(parse_http_date("yesterday"), None);
        // Written at 5.9 s, read at 6.1 s.
        assert_eq!(SkewBounds::from_date(5_000, 5_800, 6_100).estimate(), 0);
        let slow = SkewBounds::from_date(36_000, 5_800, 6_100);
        assert!((29_900..=31_200).contains(&slow.estimate()), "{slow:?}");
    }

    #[test]
    fn bounds_narrow_until_clock_is_reset() {
        let first = SkewBounds::from_date(10_000, 0, 100);
        let both = first.intersect(SkewBounds::from_date(11_000, 200, 300));
        assert_eq!(both, SkewBounds(10_700, 11_000));
        let set = SkewBounds::from_date(1_000, 1_000, 1_100);
        assert_eq!(both.intersect(set), set);
    }

    #[test]
    fn broker_time_includes_skew() {
        let clock = BrokerClock::default();
        assert_eq!(clock.to_broker_time(7), 7);
        let mut headers = HeaderMap::new();
        headers.insert(
            DATE,
            HeaderValue::from_static("Mon, 21 Dec 2286 10:28:39 GMT"),
        );
        clock.observe(&headers, now_ms());
        assert!(clock.now() > 9_000_000_000_000);
    }
}
