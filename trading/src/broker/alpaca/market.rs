//! Prices and hours. Prices come from Alpaca's market data, which has an address of its own.

use hyper::Method;
use rust_decimal::Decimal;
use serde_json::Value;

use super::{Alpaca, decimal};
use crate::{broker::Failure, hours::Hours, timestamp};

/// Where the data is for accounts at the broker; an exchange has it where the rest is.
const DATA: (&str, &str) = (".alpaca.markets", "https://data.alpaca.markets");

impl Alpaca {
    /// The last trade of a share, or else what lies between its sellers and buyers.
    pub(super) async fn last_price(&self, symbol: &str) -> Result<Option<Decimal>, Failure> {
        let url = match self.url.ends_with(DATA.0) {
            true => DATA.1,
            false => &self.url,
        };
        let path = format!("/v2/stocks/{symbol}/trades/latest");
        let trade = self.ask_at(url, Method::GET, &path, None).await;
        if let Some(price) = trade.ok().and_then(|found| traded(&found)) {
            return Ok(Some(price));
        }
        self.limit.ready().await;
        let path = format!("/v2/stocks/{symbol}/quotes/latest");
        let quote = self.ask_at(url, Method::GET, &path, None).await?;
        Ok(quoted(&quote))
    }

    pub(super) async fn market_hours(&self) -> Result<Option<Hours>, Failure> {
        let clock = self.ask(Method::GET, "/v2/clock", None).await?;
        Ok(clocked(&clock))
    }
}

/// Holidays and half days are in it.
fn clocked(clock: &Value) -> Option<Hours> {
    let moment = |name: &str| clock[name].as_str().and_then(timestamp::read);
    match clock["is_open"].as_bool()? {
        true => Some(Hours::Open(moment("next_close"))),
        false => moment("next_open").map(Hours::Closed),
    }
}

fn traded(found: &Value) -> Option<Decimal> {
    Some(decimal(&found["trade"]["p"])).filter(|price| *price > Decimal::ZERO)
}

/// Off hours, one side may be 0.
fn quoted(found: &Value) -> Option<Decimal> {
    let quote = &found["quote"];
    let (bid, ask) = (decimal(&quote["bp"]), decimal(&quote["ap"]));
    let is_whole = bid > Decimal::ZERO && ask >= bid;
    is_whole.then(|| (bid + ask) / Decimal::TWO)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_clock_says_when_it_opens() {
        let clock = |is_open: bool| {
            clocked(&json!({
                "timestamp": "2026-12-24T13:30:00.1-05:00", "is_open": is_open,
                "next_open": "2026-12-28T09:30:00-05:00", "next_close": "2026-12-28T16:00:00-05:00",
            }))
        };
        let at = |text| timestamp::read(text).unwrap();
        let (opens, closes) = (at("2026-12-28T14:30:00Z"), at("2026-12-28T21:00:00Z"));
        assert_eq!(clock(false), Some(Hours::Closed(opens)));
        assert_eq!(clock(true), Some(Hours::Open(Some(closes))));
        assert_eq!(clocked(&json!({"is_open": true})), Some(Hours::Open(None)));
    }

    #[test]
    fn a_quote_with_one_side_is_no_price() {
        let quote = |bid: f64, ask: f64| quoted(&json!({"quote": {"bp": bid, "ap": ask}}));
        assert_eq!(quote(10.0, 10.5), Some(Decimal::new(1025, 2)));
        assert_eq!([quote(0.0, 10.5), quote(10.0, 0.0)], [None, None]);
        assert_eq!(quoted(&Value::Null), None);
        let trade = json!({"trade": {"p": 150.25}});
        assert_eq!(traded(&trade), Some(Decimal::new(15_025, 2)));
    }
}
