//! Prices and market hours from Schwab.

use std::collections::HashMap;

use rust_decimal::Decimal;
use serde::Deserialize;
use serde_json::Value;
use tidings_trading_common::{
    hours::{MarketHours, TradingSession, to_new_york_time},
    timestamp,
};
use time::{Duration, OffsetDateTime};

use super::{SchwabBroker, tickets::to_schwab_symbol};
use crate::broker::{
    BrokerError,
    rate_limit::Permit,
    response::{ParseError, decimal, lenient, required},
};

/// Number of days to search for the next session. The market is never closed for longer.
const MAX_MARKET_CLOSED_DAYS: i64 = 8;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct QuotedInstrument {
    #[serde(deserialize_with = "lenient")]
    quote: Quote,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Quote {
    #[serde(deserialize_with = "decimal")]
    last_price: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    mark: Option<Decimal>,
}

/// The hours of one day, by product.
#[derive(Deserialize)]
struct Markets {
    equity: HashMap<String, Product>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Product {
    #[serde(deserialize_with = "lenient")]
    is_open: Option<bool>,
    #[serde(deserialize_with = "lenient")]
    session_hours: SessionHours,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct SessionHours {
    regular_market: Option<Vec<Session>>,
}

#[derive(Deserialize)]
struct Session {
    start: String,
    end: String,
}

impl SchwabBroker {
    /// Fetches a stock's last trade price.
    pub(super) async fn fetch_last_price(
        &self,
        symbol: &str,
    ) -> Result<Option<Decimal>, BrokerError> {
        let symbol = to_schwab_symbol(symbol);
        let query = form_urlencoded::Serializer::new(String::new())
            .append_pair("symbols", &symbol)
            .append_pair("fields", "quote")
            .finish();
        let path = format!("/marketdata/v1/quotes?{query}");
        let quotes: HashMap<String, Value> = self.client.fetch(&path, Permit::Wait).await?;
        Ok(quotes.get(&symbol).and_then(parse_quote_price))
    }

    /// Fetches the market hours. Schwab returns one day per request.
    pub(super) async fn fetch_market_hours(&self) -> Result<Option<MarketHours>, BrokerError> {
        let now = OffsetDateTime::now_utc();
        for day in 0..MAX_MARKET_CLOSED_DAYS {
            let date = to_new_york_time(now).date() + Duration::days(day);
            let path = format!("/marketdata/v1/markets?markets=equity&date={date}");
            let found = self.client.fetch(&path, Permit::Wait).await?;
            if let Some(hours) = MarketHours::from_sessions(parse_trading_sessions(&found)?, now) {
                return Ok(Some(hours));
            }
        }
        Ok(None)
    }
}

/// Parses one day's regular sessions, which are the same for all equity products.
fn parse_trading_sessions(found: &Value) -> Result<Vec<TradingSession>, ParseError> {
    let mut sessions = Vec::new();
    for product in Markets::deserialize(found)?.equity.into_values() {
        if !required(product.is_open, "isOpen")? {
            continue;
        }
        for session in required(product.session_hours.regular_market, "regularMarket")? {
            sessions.push((
                required(timestamp::parse_rfc3339(&session.start), "start")?,
                required(timestamp::parse_rfc3339(&session.end), "end")?,
            ));
        }
    }
    Ok(sessions)
}

fn parse_quote_price(found: &Value) -> Option<Decimal> {
    let quote = QuotedInstrument::deserialize(found).ok()?.quote;
    [quote.last_price, quote.mark]
        .into_iter()
        .flatten()
        .find(|price| *price > Decimal::ZERO)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn market_hours_include_only_regular_sessions_of_open_days() {
        let day = |is_open: bool| {
            json!({"equity": {"EQ": {
                "date": "2026-12-24", "marketType": "EQUITY", "product": "EQ", "isOpen": is_open,
                "sessionHours": {
                    "preMarket": [{"start": "2026-12-24T07:00:00-05:00", "end": "2026-12-24T09:30:00-05:00"}],
                    "regularMarket": [{"start": "2026-12-24T09:30:00-05:00", "end": "2026-12-24T13:00:00-05:00"}],
                },
            }}})
        };
        let at = |text| timestamp::parse_rfc3339(text).unwrap();
        let session = (at("2026-12-24T14:30:00Z"), at("2026-12-24T18:00:00Z"));
        assert_eq!(parse_trading_sessions(&day(true)).unwrap(), [session]);
        assert_eq!(parse_trading_sessions(&day(false)).unwrap(), []);
        assert!(parse_trading_sessions(&json!({"equity": {"EQ": {"isOpen": true}}})).is_err());
        // The response for a holiday has no product entry.
        let holiday = json!({"equity": {"equity": {"isOpen": false}}});
        assert_eq!(parse_trading_sessions(&holiday).unwrap(), []);
    }

    #[test]
    fn price_falls_back_to_mark_without_last_trade() {
        let quote = |last: f64, mark: f64| {
            parse_quote_price(&json!({"quote": {"lastPrice": last, "mark": mark}}))
        };
        assert_eq!(quote(150.25, 151.0), Some(Decimal::new(15_025, 2)));
        assert_eq!(quote(0.0, 151.0), Some(Decimal::new(151, 0)));
        assert_eq!(parse_quote_price(&Value::Null), None);
    }
}
