//! Prices and hours, from Schwab's market data.

use rust_decimal::Decimal;
use serde_json::Value;
use time::{Duration, OffsetDateTime};

use super::{Schwab, tickets::theirs};
use crate::{
    broker::{Failure, decimal},
    hours::{Hours, Session},
    timestamp,
};

/// The market is not closed for longer.
const DAYS: i64 = 8;

impl Schwab {
    /// What a share was last traded for.
    pub(super) async fn last_price(&self, symbol: &str) -> Result<Option<Decimal>, Failure> {
        let symbol = theirs(symbol);
        let query = form_urlencoded::Serializer::new(String::new())
            .append_pair("symbols", &symbol)
            .append_pair("fields", "quote")
            .finish();
        let found = self
            .link
            .json(&format!("/marketdata/v1/quotes?{query}"))
            .await?;
        Ok(quoted(&found[&*symbol]))
    }

    /// The broker tells the hours of one day at a time.
    pub(super) async fn market_hours(&self) -> Result<Option<Hours>, Failure> {
        let now = OffsetDateTime::now_utc();
        for day in 0..DAYS {
            let date = (now + Duration::days(day)).date();
            let path = format!("/marketdata/v1/markets?markets=equity&date={date}");
            let found = self.link.json(&path).await?;
            if let Some(hours) = Hours::of(sessions(&found), now) {
                return Ok(Some(hours));
            }
            self.link.limit.ready().await;
        }
        Ok(None)
    }
}

/// The sessions of a day; the products of a market have the same.
fn sessions(found: &Value) -> Vec<Session> {
    let products = found["equity"].as_object().into_iter().flatten();
    let open = products.filter(|(_, product)| product["isOpen"] == true);
    let regular = open.filter_map(|(_, it)| it["sessionHours"]["regularMarket"].as_array());
    let moment = |value: &Value| value.as_str().and_then(timestamp::read);
    let session = |it: &Value| moment(&it["start"]).zip(moment(&it["end"]));
    regular.flatten().filter_map(session).collect()
}

fn quoted(found: &Value) -> Option<Decimal> {
    let quote = &found["quote"];
    let prices = [&quote["lastPrice"], &quote["mark"]].map(decimal);
    prices.into_iter().find(|price| *price > Decimal::ZERO)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_regular_session_of_an_open_day_counts() {
        let day = |is_open: bool| {
            json!({"equity": {"EQ": {
                "date": "2026-12-24", "marketType": "EQUITY", "product": "EQ", "isOpen": is_open,
                "sessionHours": {
                    "preMarket": [{"start": "2026-12-24T07:00:00-05:00", "end": "2026-12-24T09:30:00-05:00"}],
                    "regularMarket": [{"start": "2026-12-24T09:30:00-05:00", "end": "2026-12-24T13:00:00-05:00"}],
                },
            }}})
        };
        let at = |text| timestamp::read(text).unwrap();
        let session = (at("2026-12-24T14:30:00Z"), at("2026-12-24T18:00:00Z"));
        assert_eq!(sessions(&day(true)), [session]);
        assert_eq!(sessions(&day(false)), []);
        // A holiday names no product.
        let holiday = json!({"equity": {"equity": {"isOpen": false}}});
        assert_eq!(sessions(&holiday), []);
    }

    #[test]
    fn a_share_that_was_not_traded_has_the_price_between_its_quotes() {
        let quote =
            |last: f64, mark: f64| quoted(&json!({"quote": {"lastPrice": last, "mark": mark}}));
        assert_eq!(quote(150.25, 151.0), Some(Decimal::new(15_025, 2)));
        assert_eq!(quote(0.0, 151.0), Some(Decimal::new(151, 0)));
        assert_eq!(quoted(&Value::Null), None);
    }
}
