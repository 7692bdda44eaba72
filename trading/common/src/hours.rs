//! PURE: market hours and New York time.

use time::{Date, Duration, Month, OffsetDateTime, Time, UtcOffset, Weekday};

/// Whether the market is open, and when that changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarketHours {
    /// Open until this time, if known.
    OpenUntil(Option<OffsetDateTime>),
    /// Closed until this time.
    ClosedUntil(OffsetDateTime),
}

/// Opening and closing time of a trading session.
pub type TradingSession = (OffsetDateTime, OffsetDateTime);

impl MarketHours {
    /// Derives the market's state from its sessions. Returns `None` if all have ended.
    pub fn from_sessions(mut sessions: Vec<TradingSession>, now: OffsetDateTime) -> Option<Self> {
        sessions.retain(|(_, closes)| *closes > now);
        let (opens, closes) = sessions.into_iter().min()?;
        Some(match opens <= now {
            true => Self::OpenUntil(Some(closes)),
            false => Self::ClosedUntil(opens),
        })
    }

    /// Returns the time of the next open or close, if known.
    pub fn next_open_or_close(self) -> Option<OffsetDateTime> {
        match self {
            Self::OpenUntil(closes) => closes,
            Self::ClosedUntil(opens) => Some(opens),
        }
    }

    /// Returns a message about the next open, if the market is closed.
    pub fn market_closed_message(self, now: OffsetDateTime) -> Option<String> {
        let Self::ClosedUntil(opens) = self else {
            return None;
        };
        if opens <= now {
            return None;
        }
        let (opens, now) = (to_new_york_time(opens), to_new_york_time(now));
        let (hour, minute) = (opens.hour(), opens.minute());
        let day = match (opens.date() - now.date()).whole_days() {
            0 => String::new(),
            1..7 => format!(" on {}", opens.weekday()),
            _ => format!(" on {}", opens.date()),
        };
        Some(format!(
            "waits for the open at {hour}:{minute:02} New York{day}"
        ))
    }
}

/// Converts a time to New York's UTC offset.
pub fn to_new_york_time(at: OffsetDateTime) -> OffsetDateTime {
    let hours = if is_daylight_saving(at) { -4 } else { -5 };
    let offset = UtcOffset::from_hms(hours, 0, 0);
    at.to_offset(offset.unwrap_or(UtcOffset::UTC))
}

/// Converts a New York date and time to UTC.
pub fn from_new_york_time(date: Date, time: Time) -> OffsetDateTime {
    let winter = date.with_time(time).assume_utc() + Duration::hours(5);
    match is_daylight_saving(winter) {
        true => winter - Duration::hours(1),
        false => winter,
    }
}

/// Returns whether US daylight saving time applies: from 2:00 on the second Sunday in March to 2:00
/// on the first Sunday in November (Energy Policy Act of 2005).
fn is_daylight_saving(at: OffsetDateTime) -> bool {
    let change = |month, sunday: i64, hour| {
        let first = Date::from_calendar_date(at.year(), month, 1).ok()?;
        let days = i64::from(Weekday::Sunday.number_days_from_monday())
            - i64::from(first.weekday().number_days_from_monday());
        let date = first + Duration::days(days + 7 * (sunday - 1));
        Some(date.with_hms(hour, 0, 0).ok()?.assume_utc())
    };
    let (begins, ends) = (change(Month::March, 2, 7), change(Month::November, 1, 6));
    begins.is_some_and(|begins| begins <= at) && ends.is_some_and(|ends| at < ends)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timestamp;

    fn parse_datetime(text: &str) -> OffsetDateTime {
        timestamp::parse_rfc3339(text).unwrap()
    }

    #[test]
    fn daylight_saving_starts_in_march_and_ends_in_november() {
        for (utc, local) in [
            ("2026-03-08T06:59:00Z", 1),
            ("2026-03-08T07:00:00Z", 3),
            ("2026-11-01T05:59:00Z", 1),
            ("2026-11-01T06:00:00Z", 1),
            ("2026-12-21T14:30:00Z", 9),
            ("2026-07-01T13:30:00Z", 9),
        ] {
            assert_eq!(to_new_york_time(parse_datetime(utc)).hour(), local, "{utc}");
        }
        let open = Time::from_hms(9, 30, 0).unwrap();
        for (date, utc) in [
            ("2026-03-06T00:00:00Z", "2026-03-06T14:30:00Z"),
            ("2026-03-09T00:00:00Z", "2026-03-09T13:30:00Z"),
        ] {
            assert_eq!(
                from_new_york_time(parse_datetime(date).date(), open),
                parse_datetime(utc)
            );
        }
    }

    #[test]
    fn market_closed_message_includes_next_opening_time() {
        let opens = MarketHours::ClosedUntil(parse_datetime("2026-12-28T09:30:00-05:00"));
        let wait_reason = |now| {
            opens
                .market_closed_message(parse_datetime(now))
                .unwrap_or_default()
        };
        let text = "waits for the open at 9:30 New York";
        assert_eq!(wait_reason("2026-12-28T13:00:00Z"), text);
        // Thursday, after a half day.
        assert_eq!(
            wait_reason("2026-12-24T18:30:00Z"),
            format!("{text} on Monday")
        );
        assert_eq!(
            wait_reason("2026-12-20T18:30:00Z"),
            format!("{text} on 2026-12-28")
        );
        assert_eq!(wait_reason("2026-12-28T14:30:00Z"), "");
        assert_eq!(
            MarketHours::OpenUntil(None)
                .market_closed_message(parse_datetime("2026-12-24T18:30:00Z")),
            None
        );
    }

    #[test]
    fn open_or_closed_state_is_derived_from_next_session() {
        let day = |day| {
            let time = |hour| parse_datetime(&format!("2026-12-{day}T{hour}:30:00Z"));
            (time(14), time(20))
        };
        let all = || vec![day(23), day(21), day(22)];
        let now = parse_datetime("2026-12-22T15:00:00Z");
        assert_eq!(
            MarketHours::from_sessions(all(), now),
            Some(MarketHours::OpenUntil(Some(day(22).1)))
        );
        let now = parse_datetime("2026-12-22T20:30:00Z");
        assert_eq!(
            MarketHours::from_sessions(all(), now),
            Some(MarketHours::ClosedUntil(day(23).0))
        );
        assert_eq!(
            MarketHours::from_sessions(all(), parse_datetime("2026-12-24T00:00:00Z")),
            None
        );
    }
}
