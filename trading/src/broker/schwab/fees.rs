//! Schwab's fees, which are items of the account's trade transactions.

use rust_decimal::Decimal;
use serde_json::Value;

use super::{SchwabBroker, parse};
use crate::{
    broker::{BrokerError, parse_decimal_or_zero},
    fees::{BrokerCharge, ChargeKind},
};

impl SchwabBroker {
    /// Fetches the trade fees since the given time, as far back as Schwab reports them.
    pub(super) async fn fetch_charges(&self, since: u64) -> Result<Vec<BrokerCharge>, BrokerError> {
        let (mut all, mut next) = (vec![], Some(self.client.broker_clock.to_broker_time(since)));
        while let Some(from_ms) = next {
            let rows;
            (rows, next) = self.fetch_trade_rows(from_ms).await?;
            all.extend(rows.iter().filter_map(parse_charge));
        }
        Ok(all)
    }
}

fn parse_charge(transaction: &Value) -> Option<BrokerCharge> {
    let name = |name: &str| match &transaction[name] {
        Value::Number(number) => Some(number.to_string()),
        other => other.as_str().map(str::to_owned),
    };
    let items = transaction["transferItems"].as_array()?.iter();
    let (fees, shares): (Vec<_>, Vec<_>) = items.partition(|item| item["feeType"].is_string());
    let shares = shares
        .iter()
        .filter(|item| item["instrument"]["assetType"] != "CURRENCY");
    let is_final = match transaction["status"].as_str() {
        Some("INVALID") => return None,
        status => status != Some("PENDING"),
    };
    Some(BrokerCharge {
        id: name("activityId")?,
        charged_at: parse::parse_timestamp_ms(&transaction["time"])?,
        fee: is_final.then(|| fees.into_iter().map(fee_amount).sum()),
        kind: ChargeKind::PerExecution {
            broker_order_id: Some(name("orderId")?),
            client_id: None,
            quantity: shares
                .map(|item| parse_decimal_or_zero(&item["amount"]).abs())
                .sum(),
        },
    })
}

/// Returns the amount of a fee item. Its `cost` field is the signed change to the account.
fn fee_amount(item: &Value) -> Decimal {
    let fee_amount = parse_decimal_or_zero(&item["cost"]);
    match fee_amount.is_zero() {
        true => parse_decimal_or_zero(&item["amount"]).abs(),
        false => -fee_amount,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Recorded in May 2024, with account numbers and unused fields removed.
    #[test]
    fn transaction_fees_are_summed() {
        let fee = |kind: &str, amount: f64| {
            json!({"instrument": {"assetType": "CURRENCY", "symbol": "CURRENCY_USD"},
                   "amount": amount, "cost": -amount, "feeType": kind})
        };
        let mut sale = json!({
            "activityId": 80_963_406_939_u64, "time": "2024-05-03T18:57:19+0000", "type": "TRADE", "status": "VALID",
            "orderId": 1_000_450_380_337_u64, "netAmount": 649.33,
            "transferItems": [
                fee("COMMISSION", 0.65), fee("SEC_FEE", 0.01), fee("OPT_REG_FEE", 0.01), fee("TAF_FEE", 0.0),
                {"instrument": {"assetType": "OPTION"}, "amount": -1, "cost": 650, "price": 6.5},
            ],
        });
        let read = parse_charge(&sale).unwrap();
        assert_eq!(read.fee, Some("0.67".parse().unwrap()));
        assert_eq!(
            (&*read.id, read.charged_at),
            ("80963406939", 1_714_762_639_000)
        );
        let reason = ChargeKind::PerExecution {
            broker_order_id: Some("1000450380337".into()),
            client_id: None,
            quantity: Decimal::ONE,
        };
        assert_eq!(read.kind, reason);
        sale["status"] = json!("PENDING");
        assert_eq!(parse_charge(&sale).unwrap().fee, None);
        sale["status"] = json!("INVALID");
        assert_eq!(parse_charge(&sale), None);
    }
}
