//! Prices and market hours from Alpaca. Prices come from its Market Data API, on a separate host.

use hyper::Method;
use rust_decimal::Decimal;
use serde::Deserialize;
use tidings_trading_common::hours::MarketHours;
use time::OffsetDateTime;

use super::{AlpacaBroker, parse::date_time};
use crate::broker::{
    BrokerError,
    rate_limit::Permit,
    response::{parse_body, price},
};

/// Host suffix that distinguishes the real Alpaca from the simulated exchange.
const ALPACA_HOST_SUFFIX: &str = ".alpaca.markets";
/// URL of Alpaca's market data API. The simulated exchange serves market data at its main URL.
const MARKET_DATA_URL: &str = "https://data.alpaca.markets";

/// The market clock, which accounts for holidays and half days.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Clock {
    is_open: Option<bool>,
    #[serde(deserialize_with = "date_time")]
    next_open: Option<OffsetDateTime>,
    #[serde(deserialize_with = "date_time")]
    next_close: Option<OffsetDateTime>,
}

/// A stock's latest trade or quote.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Latest {
    trade: Option<Prices>,
    quote: Option<Prices>,
}

/// A trade's price, or a quote's bid and ask.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Prices {
    #[serde(deserialize_with = "price")]
    p: Option<Decimal>,
    #[serde(deserialize_with = "price")]
    bp: Option<Decimal>,
    #[serde(deserialize_with = "price")]
    ap: Option<Decimal>,
}

impl AlpacaBroker {
    /// Fetches a stock's last trade price, falling back to the midpoint of its quote.
    pub(super) async fn fetch_last_price(
        &self,
        symbol: &str,
    ) -> Result<Option<Decimal>, BrokerError> {
        let trade = self.fetch_latest(symbol, "trades").await;
        if let Some(price) = trade.ok().and_then(parse_trade_price) {
            return Ok(Some(price));
        }
        Ok(parse_mid_price(self.fetch_latest(symbol, "quotes").await?))
    }

    async fn fetch_latest(&self, symbol: &str, kind: &str) -> Result<Latest, BrokerError> {
        let url = match self.base_url.ends_with(ALPACA_HOST_SUFFIX) {
            true => MARKET_DATA_URL,
            false => &self.base_url,
        };
        let path = format!("/v2/stocks/{symbol}/{kind}/latest");
        let body = self
            .send_request_to_host(url, Permit::Wait, Method::GET, &path, None)
            .await?;
        Ok(body
            .as_deref()
            .map(parse_body)
            .transpose()?
            .unwrap_or_default())
    }

    pub(super) async fn fetch_market_hours(&self) -> Result<Option<MarketHours>, BrokerError> {
        Ok(parse_market_clock(parse_body(
            &self.fetch("/v2/clock").await?,
        )?))
    }
}

fn parse_market_clock(clock: Clock) -> Option<MarketHours> {
    match clock.is_open? {
        true => Some(MarketHours::OpenUntil(clock.next_close)),
        false => clock.next_open.map(MarketHours::ClosedUntil),
    }
}

fn parse_trade_price(latest: Latest) -> Option<Decimal> {
    latest.trade?.p.filter(|price| *price > Decimal::ZERO)
}

/// Parses the midpoint of a quote. Outside market hours, one side may be 0.
fn parse_mid_price(latest: Latest) -> Option<Decimal> {
    let quote = latest.quote?;
    let (bid, ask) = (quote.bp?, quote.ap?);
    let is_two_sided = bid > Decimal::ZERO && ask >= bid;
    is_two_sided.then(|| (bid + ask) / Decimal::TWO)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};
    use tidings_trading_common::timestamp;

    use super::*;

    #[test]
    fn parses_market_clock() {
        let clock = |is_open: bool| {
            parse_market_clock(from_value(json!({
                "timestamp": "2026-12-24T13:30:00.1-05:00", "is_open": is_open,
                "next_open": "2026-12-28T09:30:00-05:00", "next_close": "2026-12-28T16:00:00-05:00",
            })).unwrap())
        };
        let at = |text| timestamp::parse_rfc3339(text).unwrap();
        let (opens, closes) = (at("2026-12-28T14:30:00Z"), at("2026-12-28T21:00:00Z"));
        assert_eq!(clock(false), Some(MarketHours::ClosedUntil(opens)));
        assert_eq!(clock(true), Some(MarketHours::OpenUntil(Some(closes))));
        assert_eq!(
            parse_market_clock(from_value(json!({"is_open": true})).unwrap()),
            Some(MarketHours::OpenUntil(None))
        );
    }

    #[test]
    fn one_sided_quote_has_no_price() {
        let quote = |bid: f64, ask: f64| {
            parse_mid_price(from_value(json!({"quote": {"bp": bid, "ap": ask}})).unwrap())
        };
        assert_eq!(quote(10.0, 10.5), Some(Decimal::new(1025, 2)));
        assert_eq!([quote(0.0, 10.5), quote(10.0, 0.0)], [None, None]);
        assert_eq!(parse_mid_price(Latest::default()), None);
        let trade = json!({"trade": {"p": 150.25}});
        assert_eq!(
            parse_trade_price(from_value(trade).unwrap()),
            Some(Decimal::new(15_025, 2))
        );
    }
}
