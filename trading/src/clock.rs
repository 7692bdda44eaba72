//! Estimates the skew between a broker's clock and ours from the `Date` header of its responses.
//! Virtual machines and suspended hosts can be seconds or more behind, and broker timestamps are
//! compared with local ones.

use hyper::{HeaderMap, header::DATE};
use parking_lot::Mutex;
use tidings_trading_common::timestamp::now_ms;
use time::{OffsetDateTime, format_description::well_known::Rfc2822};

/// Resolution of the `Date` header.
const MS_PER_SECOND: i64 = 1_000;

/// Estimate of one broker's clock.
#[derive(Debug, Default)]
pub(crate) struct BrokerClock(Mutex<Option<ClockSkewBounds>>);

/// Lower and upper bound on how far the broker's clock is ahead of ours, in ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ClockSkewBounds(i64, i64);

impl BrokerClock {
    /// Updates the estimate from a response that has just arrived. `sent_at` is the request's send
    /// time in Unix ms.
    pub(crate) fn update_from_date_header(&self, headers: &HeaderMap, sent_at: u64) {
        if let Some(date) = parse_date_header_ms(headers) {
            let observed = ClockSkewBounds::from_date_header(date, sent_at as i64, now_ms() as i64);
            let mut known = self.0.lock();
            *known = Some(known.map_or(observed, |known| known.intersect(observed)));
        }
    }

    /// Converts a local Unix time in ms to the broker's clock.
    pub(crate) fn to_broker_time(&self, local_ms: u64) -> u64 {
        let known = self.0.lock();
        local_ms.saturating_add_signed(known.map_or(0, ClockSkewBounds::estimated_skew_ms))
    }

    /// Returns whether the two clocks are known to differ.
    pub(crate) fn is_skewed(&self) -> bool {
        self.to_broker_time(1 << 40) != 1 << 40
    }

    /// Returns the current Unix time in ms by the broker's clock.
    pub(crate) fn now_ms(&self) -> u64 {
        self.to_broker_time(now_ms())
    }
}

impl ClockSkewBounds {
    /// Derives bounds from a `Date` that was generated between two local times.
    fn from_date_header(date: i64, sent_at: i64, received_at: i64) -> Self {
        Self(date - received_at, date + MS_PER_SECOND - sent_at)
    }

    /// Intersects two sets of bounds. If they are disjoint, a clock was reset and the new bounds
    /// win.
    fn intersect(self, new: Self) -> Self {
        match Self(self.0.max(new.0), self.1.min(new.1)) {
            both if both.0 <= both.1 => both,
            _ => new,
        }
    }

    /// Returns the estimated skew in ms: 0 if that lies within the bounds, otherwise their
    /// midpoint.
    fn estimated_skew_ms(self) -> i64 {
        match (self.0..=self.1).contains(&0) {
            true => 0,
            false => self.0.midpoint(self.1),
        }
    }
}

/// Returns a response's `Date` header in Unix ms.
pub(crate) fn parse_date_header_ms(headers: &HeaderMap) -> Option<i64> {
    parse_http_date(headers.get(DATE)?.to_str().ok()?)
}

/// Parses a date such as `Mon, 21 Dec 2026 10:28:39 GMT` into Unix ms.
fn parse_http_date(date: &str) -> Option<i64> {
    let at = OffsetDateTime::parse(date, &Rfc2822).ok()?;
    at.unix_timestamp().checked_mul(MS_PER_SECOND)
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
        assert_eq!(
            ClockSkewBounds::from_date_header(5_000, 5_800, 6_100).estimated_skew_ms(),
            0
        );
        let slow = ClockSkewBounds::from_date_header(36_000, 5_800, 6_100);
        assert!(
            (29_900..=31_200).contains(&slow.estimated_skew_ms()),
            "{slow:?}"
        );
    }

    #[test]
    fn skew_bounds_narrow_with_each_response_until_clock_is_reset() {
        let first = ClockSkewBounds::from_date_header(10_000, 0, 100);
        let both = first.intersect(ClockSkewBounds::from_date_header(11_000, 200, 300));
        assert_eq!(both, ClockSkewBounds(10_700, 11_000));
        let set = ClockSkewBounds::from_date_header(1_000, 1_000, 1_100);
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
        clock.update_from_date_header(&headers, now_ms());
        assert!(clock.now_ms() > 9_000_000_000_000);
    }
}
