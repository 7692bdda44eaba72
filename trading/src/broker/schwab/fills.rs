//! Fills from Schwab's transactions of type `TRADE`.

use serde_json::Value;

use super::{SchwabBroker, format_query_time, parse};
use crate::{
    broker::{BrokerError, parse_decimal, parse_id},
    fill::{Fill, FillPage},
    order_types::Side,
};

/// Initial time span of a request. Schwab allows up to a year.
const MAX_QUERY_SPAN_MS: u64 = 30 * 24 * 3_600_000;
const MIN_QUERY_SPAN_MS: u64 = 1_000;
/// Maximum rows in a response. There is no way to request the rest.
const MAX_ROWS_PER_RESPONSE: usize = 3_000;
/// Age of the oldest transactions available. According to schwab-py's documentation, earlier
/// requests may be rejected.
const MAX_TRANSACTION_AGE_MS: u64 = 59 * 24 * 3_600_000;

impl SchwabBroker {
    /// Fetches the trades of the longest span starting at `from_ms` that fits in one response. Also
    /// returns the end of the span, unless it reaches the present. Both times are by the broker's
    /// clock.
    pub(super) async fn fetch_trade_rows(
        &self,
        from_ms: u64,
    ) -> Result<(Vec<Value>, Option<u64>), BrokerError> {
        self.client.rate_limiter.wait_for_permit().await;
        let account = self.resolve_account_path().await?;
        let end_ms = self.client.broker_clock.now_ms() + 1_000;
        let mut span_ms = end_ms.saturating_sub(from_ms).min(MAX_QUERY_SPAN_MS);
        loop {
            let to_ms = from_ms + span_ms;
            let span = format!(
                "startDate={}&endDate={}",
                format_query_time(from_ms),
                format_query_time(to_ms)
            );
            let path = format!("{account}/transactions?{span}&types=TRADE");
            let rows = match self.client.get_json(&path).await {
                Ok(Value::Array(rows)) => rows,
                Ok(_) => {
                    return Err(BrokerError::OutcomeUnknown(
                        "invalid broker response: expected a list of trades".into(),
                    ));
                }
                Err(BrokerError::Rejected(_))
                    if from_ms + MAX_TRANSACTION_AGE_MS < end_ms - 3_600_000 =>
                {
                    return Ok((Vec::new(), Some(end_ms - MAX_TRANSACTION_AGE_MS)));
                }
                Err(error) => return Err(error),
            };
            if rows.len() < MAX_ROWS_PER_RESPONSE || span_ms < 2 * MIN_QUERY_SPAN_MS {
                return Ok((rows, (to_ms < end_ms).then_some(to_ms)));
            }
            span_ms /= 2;
            self.client.rate_limiter.wait_for_permit().await;
        }
    }

    pub(super) async fn fetch_fill_transactions_page(
        &self,
        since_ms: u64,
        page: Option<&str>,
    ) -> Result<FillPage, BrokerError> {
        let from_ms = page.and_then(|token| token.parse().ok());
        let (rows, next) = self.fetch_trade_rows(from_ms.unwrap_or(since_ms)).await?;
        Ok(FillPage {
            fills: rows.iter().filter_map(parse_fill).collect(),
            next_page_token: next.map(|ms| ms.to_string()),
        })
    }
}

/// Parses a fill. Rows without an order id are transfers and yield `None`.
fn parse_fill(row: &Value) -> Option<Fill> {
    let mut items = row["transferItems"].as_array()?.iter();
    let is_traded = |item: &&Value| {
        !item["feeType"].is_string() && item["instrument"]["assetType"] != "CURRENCY"
    };
    let item = items
        .find(is_traded)
        .filter(|_| row["status"] != "INVALID")?;
    let amount = parse_decimal(&item["amount"])?;
    Some(Fill {
        id: parse_id(&row["activityId"])?,
        broker_order_id: parse_id(&row["orderId"])?,
        client_id: None,
        executed_at: parse::parse_timestamp_ms(&row["time"])?,
        symbol: parse::from_schwab_symbol(item["instrument"]["symbol"].as_str()?),
        instrument: parse::parse_instrument(&item["instrument"]),
        side: match amount.is_sign_negative() {
            true => Side::Sell,
            false => Side::Buy,
        },
        quantity: amount.abs(),
        price: parse_decimal(&item["price"])?,
    })
}

#[cfg(test)]
mod tests {
    use rust_decimal::Decimal;
    use serde_json::json;

    use super::*;
    use crate::instrument::AssetClass;

    /// The fields are those of `Transaction` in Schwab's OpenAPI document. That fees come first and
    /// that a sale has a negative amount is from recordings (schwab_rb,
    /// `transactions_response_body.json`).
    #[test]
    fn fill_parsing_skips_fee_items_of_transaction() {
        let mut row = json!({
            "activityId": 100_209_943_191_u64, "time": "2025-07-25T16:02:06+0000", "type": "TRADE", "status": "VALID",
            "orderId": 1_003_807_445_992_u64,
            "transferItems": [
                {"instrument": {"assetType": "CURRENCY"}, "amount": 0.65, "cost": -0.65, "feeType": "COMMISSION"},
                {"instrument": {"assetType": "OPTION", "symbol": "HIMS  250801P00046000", "optionPremiumMultiplier": 100},
                 "amount": -1, "cost": 81, "price": 0.81},
            ],
        });
        let read = parse_fill(&row).unwrap();
        assert_eq!(
            (read.executed_at, read.side),
            (1_753_459_326_000, Side::Sell)
        );
        assert_eq!((read.quantity, read.price), (1.into(), Decimal::new(81, 2)));
        assert_eq!(read.instrument.asset_class, AssetClass::Option);
        assert_eq!(read.instrument.contract_multiplier, Some(100.into()));
        row["orderId"].take();
        assert_eq!(parse_fill(&row), None);
    }
}
