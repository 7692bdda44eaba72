//! Paginated access to Alpaca's account activities, including fills
//! (docs.alpaca.markets/docs/account-activities).

use hyper::Method;
use rust_decimal::Decimal;
use serde_json::Value;

use super::AlpacaBroker;
use crate::{
    broker::{BrokerError, parse_decimal},
    fill::{Fill, FillPage},
    instrument::{AssetClass, Instrument, SHARES_PER_US_OPTION_CONTRACT, parse_option_right},
    order_types::Side,
    timestamp,
};

/// Maximum number of activities in a response.
const PAGE_SIZE: usize = 100;

impl AlpacaBroker {
    /// Fetches activities of the given types created after `since_ms`, oldest first. Returns them
    /// with the next page's token.
    pub(super) async fn fetch_activities(
        &self,
        types: &str,
        since_ms: u64,
        page: Option<&str>,
    ) -> Result<(Vec<Value>, Option<String>), BrokerError> {
        // The documentation uses whole seconds and does not say whether the bound is exclusive.
        let after = timestamp::format_rfc3339(timestamp::from_unix_ms(
            since_ms.saturating_sub(1) / 1_000 * 1_000,
        ));
        let query = form_urlencoded::Serializer::new(String::new())
            .append_pair("activity_types", types)
            .append_pair("after", &after)
            .append_pair("direction", "asc")
            .append_pair("page_size", &PAGE_SIZE.to_string())
            .extend_pairs(page.map(|token| ("page_token", token)))
            .finish();
        self.rate_limiter.wait_for_permit().await;
        let path = format!("/v2/account/activities?{query}");
        let Value::Array(rows) = self.send_request(Method::GET, &path, None).await? else {
            return Err(BrokerError::OutcomeUnknown(
                "invalid broker response: expected a list of activities".into(),
            ));
        };
        let last = rows.last().and_then(|row| row["id"].as_str());
        let next = last.filter(|last| rows.len() >= PAGE_SIZE && Some(*last) != page);
        let next = next.map(str::to_owned);
        Ok((rows, next))
    }

    pub(super) async fn fetch_fill_activities_page(
        &self,
        since_ms: u64,
        page: Option<&str>,
    ) -> Result<FillPage, BrokerError> {
        let (rows, next_page_token) = self.fetch_activities("FILL", since_ms, page).await?;
        let fills = rows.iter().filter_map(parse_fill).collect();
        Ok(FillPage {
            fills,
            next_page_token,
        })
    }
}

fn parse_fill(row: &Value) -> Option<Fill> {
    let text = |name: &str| row[name].as_str();
    let symbol = text("symbol")?;
    Some(Fill {
        id: text("id")?.to_owned(),
        broker_order_id: text("order_id")?.to_owned(),
        client_id: None,
        executed_at: timestamp::to_unix_ms(timestamp::parse_rfc3339(text("transaction_time")?)?),
        symbol: symbol.to_owned(),
        instrument: instrument_from_symbol(symbol),
        side: Side::parse_any_broker_format(text("side")?)?,
        quantity: parse_decimal(&row["qty"])?.abs(),
        price: parse_decimal(&row["price"])?,
    })
}

/// Infers the instrument, since fills have no asset class: crypto pairs contain a slash, and
/// options have an OCC symbol.
fn instrument_from_symbol(symbol: &str) -> Instrument {
    match (symbol.split_once('/'), parse_option_right(symbol)) {
        (Some((_, currency)), _) => Instrument {
            asset_class: AssetClass::Crypto,
            currency: Some(currency.to_owned()),
            ..Instrument::default()
        },
        (None, Some(_)) => Instrument {
            asset_class: AssetClass::Option,
            contract_multiplier: Some(Decimal::from(SHARES_PER_US_OPTION_CONTRACT)),
            ..Instrument::default()
        },
        (None, None) => Instrument::default(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The row is the example of `TradingActivities` in Alpaca's OpenAPI document of the Trading
    /// API.
    #[test]
    fn parses_fill_time_and_instrument() {
        let mut row = json!({
            "activity_type": "FILL", "id": "20220202135509981::2d7be4ff", "type": "fill",
            "transaction_time": "2022-02-02T18:55:09.981482Z", "price": "174.78", "qty": "2", "side": "buy",
            "symbol": "AAPL", "leaves_qty": "0", "cum_qty": "2", "order_id": "b5abe576", "order_status": "filled",
        });
        let read = parse_fill(&row).unwrap();
        assert_eq!(
            (read.executed_at, read.side),
            (1_643_828_109_981, Side::Buy)
        );
        assert_eq!(read.quantity * read.price, Decimal::new(34_956, 2));
        assert!(read.instrument.is_tradable());
        row["side"] = json!("sell_short");
        for (symbol, class) in [
            ("BRK.B", AssetClass::Stock),
            ("BTC/USD", AssetClass::Crypto),
            ("QS240301C00006500", AssetClass::Option),
        ] {
            row["symbol"] = json!(symbol);
            let read = parse_fill(&row).unwrap();
            assert_eq!(
                (read.side, read.instrument.asset_class),
                (Side::Sell, class)
            );
        }
    }
}
