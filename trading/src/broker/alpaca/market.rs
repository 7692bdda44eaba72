//! Prices and market hours from Alpaca. Prices come from its Market Data API, on a separate host.

use hyper::Method;
use rust_decimal::Decimal;
use serde_json::Value;

use super::{AlpacaBroker, parse_decimal_or_zero};
use crate::{broker::BrokerError, hours::MarketHours, timestamp};

/// Host suffix that distinguishes the real Alpaca from the simulated exchange.
const ALPACA_HOST_SUFFIX: &str = ".alpaca.markets";
/// URL of Alpaca's market data API. The simulated exchange serves market data at its main URL.
const MARKET_DATA_URL: &str = "https://data.alpaca.markets";

impl AlpacaBroker {
    /// Fetches a stock's last trade price, falling back to the midpoint of its quote.
    pub(super) async fn fetch_last_price(
        &self,
        symbol: &str,
    ) -> Result<Option<Decimal>, BrokerError> {
        let url = match self.base_url.ends_with(ALPACA_HOST_SUFFIX) {
            true => MARKET_DATA_URL,
            false => &self.base_url,
        };
        let path = format!("/v2/stocks/{symbol}/trades/latest");
        let trade = self
            .send_request_to_host(url, Method::GET, &path, None)
            .await;
        if let Some(price) = trade.ok().and_then(|found| parse_trade_price(&found)) {
            return Ok(Some(price));
        }
        self.rate_limiter.wait_for_permit().await;
        let path = format!("/v2/stocks/{symbol}/quotes/latest");
        let quote = self
            .send_request_to_host(url, Method::GET, &path, None)
            .await?;
        Ok(parse_mid_price(&quote))
    }

    pub(super) async fn fetch_market_hours(&self) -> Result<Option<MarketHours>, BrokerError> {
        let clock = self.send_request(Method::GET, "/v2/clock", None).await?;
        Ok(parse_market_clock(&clock))
    }
}

/// Parses the market clock, which accounts for holidays and half days.
fn parse_market_clock(clock: &Value) -> Option<MarketHours> {
    let timestamp = |name: &str| clock[name].as_str().and_then(timestamp::parse_rfc3339);
    match clock["is_open"].as_bool()? {
        true => Some(MarketHours::OpenUntil(timestamp("next_close"))),
        false => timestamp("next_open").map(MarketHours::ClosedUntil),
    }
}

fn parse_trade_price(found: &Value) -> Option<Decimal> {
    Some(parse_decimal_or_zero(&found["trade"]["p"])).filter(|price| *price > Decimal::ZERO)
}

/// Parses the midpoint of a quote. Outside market hours, one side may be 0.
fn parse_mid_price(found: &Value) -> Option<Decimal> {
    let quote = &found["quote"];
    let (bid, ask) = (
        parse_decimal_or_zero(&quote["bp"]),
        parse_decimal_or_zero(&quote["ap"]),
    );
    let is_two_sided = bid > Decimal::ZERO && ask >= bid;
    is_two_sided.then(|| (bid + ask) / Decimal::TWO)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parses_market_clock() {
        let clock = |is_open: bool| {
            parse_market_clock(&json!({
                "timestamp": "2026-12-24T13:30:00.1-05:00", "is_open": is_open,
                "next_open": "2026-12-28T09:30:00-05:00", "next_close": "2026-12-28T16:00:00-05:00",
            }))
        };
        let at = |text| timestamp::parse_rfc3339(text).unwrap();
        let (opens, closes) = (at("2026-12-28T14:30:00Z"), at("2026-12-28T21:00:00Z"));
        assert_eq!(clock(false), Some(MarketHours::ClosedUntil(opens)));
        assert_eq!(clock(true), Some(MarketHours::OpenUntil(Some(closes))));
        assert_eq!(
            parse_market_clock(&json!({"is_open": true})),
            Some(MarketHours::OpenUntil(None))
        );
    }

    #[test]
    fn one_sided_quote_has_no_price() {
        let quote = |bid: f64, ask: f64| parse_mid_price(&json!({"quote": {"bp": bid, "ap": ask}}));
        assert_eq!(quote(10.0, 10.5), Some(Decimal::new(1025, 2)));
        assert_eq!([quote(0.0, 10.5), quote(10.0, 0.0)], [None, None]);
        assert_eq!(parse_mid_price(&Value::Null), None);
        let trade = json!({"trade": {"p": 150.25}});
        assert_eq!(parse_trade_price(&trade), Some(Decimal::new(15_025, 2)));
    }
}
