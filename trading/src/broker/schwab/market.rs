//! Prices and market hours from Schwab.

use rust_decimal::Decimal;
use serde_json::Value;
use time::{Duration, OffsetDateTime};

use super::{SchwabBroker, tickets::to_schwab_symbol};
use crate::{
    broker::{BrokerError, parse_decimal_or_zero},
    hours::{MarketHours, TradingSession},
    timestamp,
};

/// Number of days to search for the next session. The market is never closed for longer.
const MAX_MARKET_CLOSED_DAYS: i64 = 8;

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
        let found = self
            .client
            .get_json(&format!("/marketdata/v1/quotes?{query}"))
            .await?;
        Ok(parse_quote_price(&found[&*symbol]))
    }

    /// Fetches the market hours. Schwab returns one day per request.
    pub(super) async fn fetch_market_hours(&self) -> Result<Option<MarketHours>, BrokerError> {
        let now = OffsetDateTime::now_utc();
        for day in 0..MAX_MARKET_CLOSED_DAYS {
            let date = (now + Duration::days(day)).date();
            let path = format!("/marketdata/v1/markets?markets=equity&date={date}");
            let found = self.client.get_json(&path).await?;
            if let Some(hours) = MarketHours::from_sessions(parse_trading_sessions(&found), now) {
                return Ok(Some(hours));
            }
            self.client.rate_limiter.wait_for_permit().await;
        }
        Ok(None)
    }
}

/// Parses one day's regular sessions, which are the same for all equity products.
fn parse_trading_sessions(found: &Value) -> Vec<TradingSession> {
    let products = found["equity"].as_object().into_iter().flatten();
    let open = products.filter(|(_, product)| product["isOpen"] == true);
    let regular = open.filter_map(|(_, it)| it["sessionHours"]["regularMarket"].as_array());
    let timestamp = |value: &Value| value.as_str().and_then(timestamp::parse_rfc3339);
    let session = |it: &Value| timestamp(&it["start"]).zip(timestamp(&it["end"]));
    regular.flatten().filter_map(session).collect()
}

fn parse_quote_price(found: &Value) -> Option<Decimal> {
    let quote = &found["quote"];
    let prices = [&quote["lastPrice"], &quote["mark"]].map(parse_decimal_or_zero);
    prices.into_iter().find(|price| *price > Decimal::ZERO)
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
        assert_eq!(parse_trading_sessions(&day(true)), [session]);
        assert_eq!(parse_trading_sessions(&day(false)), []);
        // The response for a holiday has no product entry.
        let holiday = json!({"equity": {"equity": {"isOpen": false}}});
        assert_eq!(parse_trading_sessions(&holiday), []);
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
