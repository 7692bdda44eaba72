//! Paginated access to Alpaca's account activities, including fills
//! (docs.alpaca.markets/docs/account-activities).

use rust_decimal::Decimal;
use serde::Deserialize;
use serde_json::Value;
use tidings_trading_common::{
    instrument::{AssetClass, Instrument, SHARES_PER_US_OPTION_CONTRACT, parse_option_right},
    order_types::Side,
    timestamp,
};
use time::OffsetDateTime;

use super::{AlpacaBroker, parse::date_time};
use crate::{
    broker::{
        BrokerError, RowKind,
        response::{ParseError, Rows, decimal, id, lenient, required},
    },
    fill::{Fill, FillPage},
    order::{FillTotals, OrderReport},
};

/// Maximum number of activities in a response.
const PAGE_SIZE: usize = 100;

/// A fill, a fee or a transfer.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ActivityRow {
    #[serde(deserialize_with = "id")]
    pub(super) id: Option<String>,
    #[serde(deserialize_with = "lenient")]
    pub(super) activity_type: Option<String>,
    #[serde(deserialize_with = "lenient")]
    pub(super) activity_sub_type: Option<String>,
    #[serde(deserialize_with = "lenient")]
    pub(super) status: String,
    #[serde(deserialize_with = "lenient")]
    pub(super) description: String,
    #[serde(deserialize_with = "lenient")]
    date: Option<String>,
    #[serde(deserialize_with = "lenient")]
    created_at: Option<String>,
    #[serde(deserialize_with = "date_time")]
    transaction_time: Option<OffsetDateTime>,
    #[serde(deserialize_with = "id")]
    order_id: Option<String>,
    #[serde(deserialize_with = "lenient")]
    pub(super) symbol: Option<String>,
    #[serde(deserialize_with = "lenient")]
    side: String,
    #[serde(deserialize_with = "decimal")]
    pub(super) qty: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    cum_qty: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    pub(super) price: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    pub(super) net_amount: Option<Decimal>,
}

impl ActivityRow {
    /// Returns noon UTC of the day for which a fee or transfer is booked.
    pub(super) fn booking_day(&self) -> Result<OffsetDateTime, ParseError> {
        // Either a date or a timestamp at midnight.
        let date = self.date.as_ref().or(self.created_at.as_ref());
        let noon = date.and_then(|date| timestamp::parse_rfc3339(&format!("{date:.10}T12:00:00Z")));
        required(noon, "date")
    }
}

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
        let rows = self
            .fetch_list(&format!("/v2/account/activities?{query}"))
            .await?;
        let last = rows
            .iter()
            .rev()
            .find_map(|row| ActivityRow::deserialize(row).ok()?.id);
        let next = last.filter(|last| rows.len() >= PAGE_SIZE && Some(&**last) != page);
        Ok((rows, next))
    }

    pub(super) async fn fetch_fill_activities_page(
        &self,
        since_ms: u64,
        page: Option<&str>,
    ) -> Result<FillPage, BrokerError> {
        let (rows, next_page_token) = self.fetch_activities("FILL", since_ms, page).await?;
        let fills = Rows::parse(RowKind::Transaction, "/id", &rows, |row| {
            parse_fill(row).map(Some)
        });
        Ok(FillPage {
            unreadable: fills.unreadable_fills(),
            fills: fills.report_to(&self.unreadable_rows),
            next_page_token,
        })
    }

    /// Sums an order's executions since the last report. The rounded average price is too coarse to
    /// price a partial fill.
    pub(super) async fn fetch_fills_since_report(
        &self,
        report: &OrderReport,
        last_report: &OrderReport,
    ) -> Option<FillTotals> {
        let is_later = !last_report.filled_quantity.is_zero()
            && report.filled_quantity > last_report.filled_quantity;
        if !is_later || report.replace_chain.is_some() {
            return None;
        }
        let path = "/v2/account/activities/FILL?direction=desc&page_size=100";
        let rows = self.fetch_list(path).await.ok()?;
        sum_fills_after_first_shares(&rows, &report.id, last_report.filled_quantity).ok()
    }
}

/// Sums an order's executions beyond the first `filled` shares.
fn sum_fills_after_first_shares(
    rows: &[Value],
    id: &str,
    filled: Decimal,
) -> Result<FillTotals, BrokerError> {
    let fills = Rows::parse(RowKind::Transaction, "/id", rows, |row: ActivityRow| {
        if required(row.order_id, "order_id")? != id || required(row.cum_qty, "cum_qty")? <= filled
        {
            return Ok(None);
        }
        let quantity = required(row.qty, "qty")?;
        let cost = quantity * required(row.price, "price")?;
        Ok(Some(FillTotals { quantity, cost }))
    });
    Ok(fills
        .require_all()?
        .into_iter()
        .fold(FillTotals::default(), |sum, fill| sum + fill))
}

fn parse_fill(row: ActivityRow) -> Result<Fill, ParseError> {
    let symbol = required(row.symbol, "symbol")?;
    Ok(Fill {
        id: required(row.id, "id")?,
        broker_order_id: required(row.order_id, "order_id")?,
        client_id: None,
        executed_at: timestamp::to_unix_ms(required(row.transaction_time, "transaction_time")?),
        instrument: instrument_from_symbol(&symbol),
        symbol,
        side: required(Side::parse_any_broker_format(&row.side), "side")?,
        quantity: required(row.qty, "qty")?.abs(),
        price: required(row.price, "price")?,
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
        let read = parse_fill(ActivityRow::deserialize(&row).unwrap()).unwrap();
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
            let read = parse_fill(ActivityRow::deserialize(&row).unwrap()).unwrap();
            assert_eq!(
                (read.side, read.instrument.asset_class),
                (Side::Sell, class)
            );
        }
    }

    /// The numbers are from a recording (alpacahq/Alpaca-API#170).
    #[test]
    fn partial_fill_cost_is_sum_of_executions() {
        let trade = |order, quantity, cum| json!({"activity_type": "FILL", "order_id": order, "price": "31.6", "qty": quantity, "cum_qty": cum});
        let trades = [
            trade("a", "30", "1000"),
            trade("b", "7", "1000"),
            trade("a", "51", "970"),
            trade("a", "100", "869"),
        ];
        let part = sum_fills_after_first_shares(&trades, "a", 869.into()).unwrap();
        assert_eq!(part.quantity, 81.into());
        assert_eq!(part.cost, "2559.6".parse().unwrap());
    }
}
