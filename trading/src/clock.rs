//! Estimates the skew between a broker's clock and ours from the `Date` header of its responses.
//! Virtual machines and suspended hosts can be seconds or more behind, and broker timestamps are
//! compared with local ones.

use std::sync::Mutex;

use hyper::{HeaderMap, header::DATE};
use time::{OffsetDateTime, format_description::well_known::Rfc2822};

use crate::{locks::lock, timestamp::now_ms};

/// Resolution of the `Date` header.
const SECOND_MS: i64 = 1_000;

/// Estimate of one broker's clock.
#[derive(Debug, Default)]
pub(crate) struct BrokerClock(Mutex<Option<SkewBounds>>);

/// Lower and upper bound on how far the broker's clock is ahead of ours, in ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SkewBounds(i64, i64);

impl BrokerClock {
    /// Updates the estimate from a response that has just arrived. `sent_at` is the request's send
    /// time in Unix ms.
    pub(crate) fn observe(&self, headers: &HeaderMap, sent_at: u64) {
        if let Some(date) = date_header_ms(headers) {
            let observed = SkewBounds::from_date(date, sent_at as i64, now_ms() as i64);
            let mut known = lock(&self.0);
            *known = Some(known.map_or(observed, |known| known.intersect(observed)));
        }
    }

    /// Converts a local Unix time in ms to the broker's clock.
    pub(crate) fn to_broker_time(&self, local_ms: u64) -> u64 {
        let known = lock(&self.0);
        local_ms.saturating_add_signed(known.map_or(0, SkewBounds::estimate))
    }

    /// Returns whether the two clocks are known to differ.
    pub(crate) fn is_skewed(&self) -> bool {
        self.to_broker_time(1 << 40) != 1 << 40
    }

    /// Returns the current Unix time in ms by the broker's clock.
    pub(crate) fn now(&self) -> u64 {
        self.to_broker_time(now_ms())
    }
}

impl SkewBounds {
    /// Derives bounds from a `Date` that was generated between two local times.
    fn from_date(date: i64, sent_at: i64, received_at: i64) -> Self {
        Self(date - received_at, date + SECOND_MS - sent_at)
    }

    /// Intersects two sets of bounds. If they are disjoint, a clock was reset and the new bounds
    /// win.
    fn intersect(self, new: Self) -> Self {
        match Self(self.0.max(new.0), self.1.min(new.1)) {
            both if both.0 <= both.1 => both,
            _ => new,
        }
    }

    /// Returns 0 if the bounds allow it, otherwise their midpoint.
    fn estimate(self) -> i64 {
        match (self.0..=self.1).contains(&0) {
            true => 0,
            false => self.0.midpoint(self.1),
        }
    }
}

/// Returns a response's `Date` header in Unix ms.
pub(crate) fn date_header_ms(headers: &HeaderMap) -> Option<i64> {
    parse_http_date(headers.get(DATE)?.to_str().ok()?)
}

/// Parses a date such as `Mon, 21 Dec 2026 10:28:39 GMT` into Unix ms.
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
