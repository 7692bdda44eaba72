//! PURE: market hours, in each broker's format. The market is always open unless the control API
//! closes it until a given time.

use serde_json::{Value, json};
use tidings_trading_common::{
    hours::{from_new_york_time, to_new_york_time},
    timestamp,
};
use time::{Date, Duration, OffsetDateTime, Time};

/// Number of days in an IBKR trading schedule.
const IBKR_SCHEDULE_DAYS: i64 = 14;

/// The time until which the market is closed, if any.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MarketHours(pub(super) Option<OffsetDateTime>);

impl MarketHours {
    /// Returns when the market reopens, or `None` if it is open.
    pub(super) fn reopens_at(self, now: OffsetDateTime) -> Option<OffsetDateTime> {
        self.0.filter(|opens| *opens > now)
    }

    /// Returns the opening and closing time of a New York date, or `None` if the market is closed
    /// all day.
    fn open_and_close_times(self, date: Date, now: OffsetDateTime) -> Option<(Time, Time)> {
        let last = Time::from_hms(23, 59, 0).unwrap_or(Time::MIDNIGHT);
        let Some(opens) = self.reopens_at(now).map(to_new_york_time) else {
            return Some((Time::MIDNIGHT, last));
        };
        match date.cmp(&opens.date()) {
            std::cmp::Ordering::Less => None,
            std::cmp::Ordering::Equal => Some((opens.time(), last)),
            std::cmp::Ordering::Greater => Some((Time::MIDNIGHT, last)),
        }
    }

    /// Renders the response of Alpaca's clock endpoint.
    pub(super) fn render_alpaca_clock(self, now: OffsetDateTime) -> Value {
        let midnight = now.replace_time(Time::MIDNIGHT) + Duration::days(1);
        let opens = self.reopens_at(now);
        json!({
            "timestamp": timestamp::format_rfc3339(now),
            "is_open": opens.is_none(),
            "next_open": timestamp::format_rfc3339(opens.unwrap_or(midnight)),
            "next_close": timestamp::format_rfc3339(opens.map_or(midnight, |opens| opens + Duration::hours(6))),
        })
    }

    /// Renders Schwab's market hours for a day.
    pub(super) fn render_schwab_hours(self, day: Option<&str>, now: OffsetDateTime) -> Value {
        // A missing or invalid date means today.
        let noon = day.and_then(|day| timestamp::parse_rfc3339(&format!("{day}T12:00:00Z")));
        let date = noon.unwrap_or_else(|| to_new_york_time(now)).date();
        let session = self.open_and_close_times(date, now).map(|(opens, closes)| {
            let text =
                |time| timestamp::format_rfc3339(to_new_york_time(from_new_york_time(date, time)));
            json!({"regularMarket": [{"start": text(opens), "end": text(closes)}]})
        });
        json!({"equity": {"EQ": {
            "date": date.to_string(),
            "marketType": "EQUITY",
            "product": "EQ",
            "productName": "equity",
            "isOpen": session.is_some(),
            "sessionHours": session,
        }}})
    }

    /// Renders Interactive Brokers' trading schedule.
    pub(super) fn render_ibkr_schedule(self, now: OffsetDateTime) -> Value {
        let today = to_new_york_time(now).date();
        let days = (0..IBKR_SCHEDULE_DAYS).map(|day| {
            let date = today + Duration::days(day);
            let (opens, closes) = match self.open_and_close_times(date, now) {
                Some(session) => session,
                None => (Time::MIDNIGHT, Time::MIDNIGHT),
            };
            let text = |time: Time| format!("{:02}{:02}", time.hour(), time.minute());
            let hours = json!([{"openingTime": text(opens), "closingTime": text(closes), "prop": "LIQUID"}]);
            json!({
                "clearingCycleEndTime": "0000",
                "tradingScheduleDate": date.to_string().replace('-', ""),
                "sessions": hours,
                "tradingtimes": hours,
            })
        });
        json!([{
            "id": "p102082",
            "tradeVenueId": "v13133",
            "exchange": "NASDAQ",
            "timezone": "America/New_York",
            "schedules": days.collect::<Vec<_>>(),
        }])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn market_is_open_unless_explicitly_closed() {
        let at = |text| timestamp::parse_rfc3339(text).unwrap();
        let (now, opens) = (at("2026-12-25T18:00:00Z"), at("2026-12-28T14:30:00Z"));
        let (open, closed) = (MarketHours::default(), MarketHours(Some(opens)));
        assert_eq!(open.render_alpaca_clock(now)["is_open"], true);
        assert_eq!(
            closed.render_alpaca_clock(now)["next_open"],
            "2026-12-28T14:30:00Z"
        );
        assert_eq!(closed.render_alpaca_clock(opens)["is_open"], true);
        let day = |date: u8| closed.render_schwab_hours(Some(&format!("2026-12-{date}")), now);
        let today = closed.render_schwab_hours(None, now);
        assert_eq!(today["equity"]["EQ"]["date"], "2026-12-25");
        assert_eq!(day(27)["equity"]["EQ"]["isOpen"], false);
        let session = &day(28)["equity"]["EQ"]["sessionHours"]["regularMarket"][0];
        assert_eq!(session["start"], "2026-12-28T09:30:00-05:00");
        let day = &closed.render_ibkr_schedule(now)[0]["schedules"][3];
        assert_eq!(day["tradingScheduleDate"], "20261228");
        assert_eq!(day["sessions"][0]["openingTime"], "0930");
    }
}
