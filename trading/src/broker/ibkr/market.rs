//! Prices and market hours from Interactive Brokers.

use std::time::Duration;

use rust_decimal::Decimal;
use serde::Deserialize;
use serde_json::Value;
use tidings_trading_common::hours::{
    MarketHours, TradingSession, from_new_york_time, to_new_york_time,
};
use time::{Date, OffsetDateTime, Time};
use tokio::time::sleep;

use super::{
    IbkrBroker,
    fields::{expect_list, integer, one_or_many, parse_fields, text},
};
use crate::broker::{
    BrokerError, parse_decimal,
    response::{id, lenient},
};

/// Number of days to search for the next session. The market is never closed for longer.
const MAX_MARKET_CLOSED_DAYS: i64 = 8;
const EXCHANGE_TIME_ZONE: &str = "America/New_York";

const LAST_PRICE_FIELD_ID: &str = "31";
/// Maximum number of snapshot requests for one price. The first request for a contract only starts
/// collecting data.
const MAX_PRICE_SNAPSHOT_ATTEMPTS: u32 = 4;
/// Delay between snapshot requests.
const PRICE_SNAPSHOT_RETRY_DELAY: Duration = Duration::from_millis(500);

#[derive(Default, Deserialize)]
#[serde(default)]
struct Quote {
    #[serde(rename = "31", deserialize_with = "id")]
    last_price: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Venue {
    #[serde(deserialize_with = "text")]
    timezone: Option<String>,
    #[serde(deserialize_with = "lenient")]
    schedules: Vec<Value>,
}

/// One day's hours. Each kind of hours has been observed as an array and as a single object.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Schedule {
    #[serde(rename = "tradingScheduleDate", deserialize_with = "integer")]
    date: Option<u64>,
    sessions: Value,
    #[serde(alias = "tradingTimes")]
    tradingtimes: Value,
}

/// Local times, written as HHMM.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Hours {
    #[serde(rename = "openingTime", deserialize_with = "integer")]
    opens: Option<u64>,
    #[serde(rename = "closingTime", deserialize_with = "integer")]
    closes: Option<u64>,
}

impl IbkrBroker {
    /// Fetches a stock's last trade price.
    pub(super) async fn fetch_last_price(
        &self,
        symbol: &str,
    ) -> Result<Option<Decimal>, BrokerError> {
        // Market data requires that the session has listed its accounts.
        self.account_number_and_paper_flag().await?;
        let contract = self.resolve_contract_id(symbol).await?;
        let path =
            format!("/iserver/marketdata/snapshot?conids={contract}&fields={LAST_PRICE_FIELD_ID}");
        for _ in 0..MAX_PRICE_SNAPSHOT_ATTEMPTS {
            let found = self.client.get(&path).await?;
            if let Some(price) = expect_list(&found, "the list of quotes")?
                .first()
                .and_then(parse_last_price)
            {
                return Ok(Some(price));
            }
            sleep(PRICE_SNAPSHOT_RETRY_DELAY).await;
        }
        Ok(None)
    }

    /// Fetches the trading schedule of AAPL on NASDAQ, which stands in for all US stocks.
    pub(super) async fn fetch_market_hours(&self) -> Result<Option<MarketHours>, BrokerError> {
        let path = "/trsrv/secdef/schedule?assetClass=STK&symbol=AAPL&exchange=NASDAQ&exchangeFilter=NASDAQ";
        let found = self.client.get(path).await?;
        expect_list(&found, "the trading schedule")?;
        let now = OffsetDateTime::now_utc();
        Ok(MarketHours::from_sessions(
            parse_trading_sessions(&found, to_new_york_time(now).date()),
            now,
        ))
    }
}

/// Parses the sessions starting at `from`. A date in January 2000 is the default for its weekday;
/// any other date is an exception, such as a holiday or half day.
pub(super) fn parse_trading_sessions(found: &Value, from: Date) -> Vec<TradingSession> {
    let mut venues = one_or_many(found).iter().map(parse_fields::<Venue>);
    let own = venues.find(|it| {
        it.timezone
            .as_ref()
            .is_none_or(|zone| zone == EXCHANGE_TIME_ZONE)
    });
    let all: Vec<Schedule> = own
        .unwrap_or_default()
        .schedules
        .iter()
        .map(parse_fields)
        .collect();
    let named = |date: u32| all.iter().find(|it| it.date == Some(date.into()));
    let days = (0..MAX_MARKET_CLOSED_DAYS).map(|day| from + time::Duration::days(day));
    let trading_sessions = days.filter_map(|date| {
        let (year, month, day) = date.to_calendar_date();
        let exact_date =
            year.unsigned_abs() * 10_000 + u32::from(u8::from(month)) * 100 + u32::from(day);
        // 2000-01-01 was a Saturday.
        let weekday_date =
            20_000_101 + u32::from((date.weekday().number_days_from_monday() + 2) % 7);
        let schedule = named(exact_date).or_else(|| named(weekday_date))?;
        let hours = [&schedule.sessions, &schedule.tradingtimes].map(one_or_many);
        let hours: Hours = parse_fields(hours.into_iter().flatten().find(|it| it.is_object())?);
        let time = |clock: u64| {
            let part = |number: u64| u8::try_from(number).ok();
            Time::from_hms(part(clock / 100)?, part(clock % 100)?, 0).ok()
        };
        let (opens, closes) = (time(hours.opens?)?, time(hours.closes?)?);
        (opens < closes).then(|| {
            (
                from_new_york_time(date, opens),
                from_new_york_time(date, closes),
            )
        })
    });
    trading_sessions.collect()
}

/// Parses the last price. A letter prefix marks yesterday's close or a trading halt.
pub(super) fn parse_last_price(found: &Value) -> Option<Decimal> {
    let text = parse_fields::<Quote>(found).last_price?;
    let text = text.trim_start_matches(|c: char| c.is_ascii_alphabetic());
    parse_decimal(&Value::String(text.replace(',', ""))).filter(|price| *price > Decimal::ZERO)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn dated_schedule_overrides_weekday_schedule() {
        let day = |date: u32, opens: &str, closes: &str| {
            json!({"tradingScheduleDate": date.to_string(), "clearingCycleEndTime": "0000",
                   "sessions": [{"openingTime": opens, "closingTime": closes, "prop": "LIQUID"}],
                   "tradingtimes": [{"openingTime": "0400", "closingTime": "2000", "cancelDayOrders": "Y"}]})
        };
        // Weekday defaults, then a half day on Thursday and a holiday on Friday.
        let mut all: Vec<Value> = (20_000_103..=20_000_107)
            .map(|date| day(date, "0930", "1600"))
            .collect();
        all.push(day(20_261_224, "0930", "1300"));
        all.push(day(20_261_225, "0000", "0000"));
        let found = json!([{"id": "p102082", "tradeVenueId": "v13133", "timezone": EXCHANGE_TIME_ZONE, "schedules": all}]);
        let from = Date::from_calendar_date(2026, time::Month::December, 23).unwrap();
        let closes: Vec<String> = parse_trading_sessions(&found, from)
            .iter()
            .map(|it| it.1.to_string())
            .collect();
        let closes: Vec<&str> = closes.iter().map(|it| &it[5..16]).collect();
        let expected = [
            "12-23 21:00",
            "12-24 18:00",
            "12-28 21:00",
            "12-29 21:00",
            "12-30 21:00",
        ];
        assert_eq!(closes, expected);
        assert_eq!(parse_trading_sessions(&Value::Null, from), []);
    }

    #[test]
    fn last_price_parsing_handles_letter_prefix_and_missing_field() {
        let price = |text: &str| parse_last_price(&json!({"conid": 265_598, "31": text}));
        assert_eq!(price("C1,150.25"), Some(Decimal::new(115_025, 2)));
        assert_eq!(price("150.25"), Some(Decimal::new(15_025, 2)));
        assert_eq!(parse_last_price(&json!({"conid": 265_598})), None);
    }
}
