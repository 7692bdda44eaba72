//! PURE: Interactive Brokers' commissions. Each trade gets its commission after a delay, and the
//! trade stream omits it.

use serde_json::Value;

use crate::{
    broker::{BrokerError, parse_decimal, parse_decimal_or_zero, parse_id},
    fees::{BrokerCharge, ChargeKind},
};

/// Age until which a commission of 0 may mean "not known yet", unless another execution of the
/// order has one (the first pays the order's minimum).
const MAX_COMMISSION_REPORT_DELAY_MS: u64 = 24 * 3_600_000;

/// Extracts the commissions from an account's trades.
pub(super) fn parse_charges(
    trades: &Value,
    account: &str,
    now: u64,
) -> Result<Vec<BrokerCharge>, BrokerError> {
    let rows = trades.as_array().ok_or_else(|| {
        let reason = "invalid broker response: expected a list of trades";
        BrokerError::OutcomeUnknown(reason.into())
    })?;
    // A login may have several accounts.
    let own = rows
        .iter()
        .filter(|row| row["account"].as_str().is_none_or(|of| of == account));
    let mut named: Vec<(&str, &Value)> = own
        .filter_map(|row| Some((row["execution_id"].as_str()?, row)))
        .collect();
    // Sort so that the latest correction wins.
    named.sort_by_key(|(id, _)| *id);
    let paid = named
        .iter()
        .filter(|(_, row)| !parse_decimal_or_zero(&row["commission"]).is_zero());
    let paid: Vec<&Value> = paid.map(|(_, row)| &row["order_id"]).collect();
    let charges = named.iter().map(|(id, row)| {
        let charged_at = row["trade_time_r"].as_u64().unwrap_or_default();
        let order = &row["order_id"];
        let is_final = charged_at + MAX_COMMISSION_REPORT_DELAY_MS < now
            || !order.is_null() && paid.contains(&order);
        let fee = parse_decimal(&row["commission"]);
        BrokerCharge {
            id: base_execution_id(id).to_owned(),
            charged_at,
            fee: fee.filter(|fee| !fee.is_zero() || is_final),
            kind: ChargeKind::PerExecution {
                broker_order_id: parse_id(order),
                client_id: row["order_ref"].as_str().map(str::to_owned),
                quantity: parse_decimal_or_zero(&row["size"]),
            },
        }
    });
    Ok(charges.collect())
}

/// Returns an execution id without its correction suffix. A correction changes "only the digits
/// after the final period" (TWS API, `Execution.ExecId`).
pub(super) fn base_execution_id(id: &str) -> &str {
    match id.rsplit_once('.') {
        Some((base_execution_id, _)) if base_execution_id.matches('.').count() == 2 => {
            base_execution_id
        }
        _ => id,
    }
}

#[cfg(test)]
mod tests {
    use rust_decimal::Decimal;
    use serde_json::json;

    use super::*;

    /// The first trade is the example in the Web API's OpenAPI 2.28.
    #[test]
    fn commission_is_unknown_until_reported() {
        let trade = json!({
            "execution_id": "0000e0d5.6576fd38.01.01", "side": "S", "trade_time_r": 1_702_317_649_000_u64, "size": 5.0,
            "price": "192.26", "order_ref": "Order123", "commission": "1.01", "net_amount": 961.3, "account": "U1234567",
            "order_id": 17_437_897_932_u64,
        });
        let read = |rows: Value, days: u64| {
            let now = 1_702_317_649_000 + days * MAX_COMMISSION_REPORT_DELAY_MS;
            parse_charges(&rows, "U1234567", now).unwrap()
        };
        let known = read(json!([trade]), 0).remove(0);
        assert_eq!(known.id, "0000e0d5.6576fd38.01");
        let reason = ChargeKind::PerExecution {
            broker_order_id: Some("17437897932".into()),
            client_id: Some("Order123".into()),
            quantity: 5.into(),
        };
        assert_eq!(known.kind, reason);
        let with = |commission: Value| {
            let mut trade = trade.clone();
            trade["commission"] = commission;
            trade
        };
        let fee = |commission: Value, days| {
            let fee = read(json!([with(commission)]), days).remove(0).fee;
            fee.map(|fee| fee.to_string())
        };
        // Recorded trades have a JSON number.
        for value in [json!("1.01"), json!(1.01)] {
            assert_eq!(fee(value, 0).as_deref(), Some("1.01"));
        }
        // Ways in which the TWS API writes an unknown value.
        for unknown in [
            json!(null),
            json!(""),
            json!(f64::MAX),
            json!("0"),
            json!(0.0),
        ] {
            assert_eq!(fee(unknown.clone(), 0), None, "{unknown}");
        }
        assert_eq!(fee(json!("0.0"), 2).as_deref(), Some("0"));
        let mut second = with(json!("0.00"));
        second["execution_id"] = json!("0000e0d5.6576fd39.01.01");
        let parts = read(json!([second, trade]), 0);
        assert_eq!(parts[1].fee, Some(Decimal::ZERO));

        let mut corrected = with(json!("0.90"));
        corrected["execution_id"] = json!("0000e0d5.6576fd38.01.02");
        let both = read(json!([corrected, trade]), 0);
        assert_eq!(both[0].id, both[1].id);
        assert_eq!(both[1].fee, Some("0.9".parse().unwrap()));
        let mut others = trade;
        others["account"] = json!("U7654321");
        assert!(read(json!([others]), 0).is_empty());
        assert!(parse_charges(&json!({}), "U1234567", 0).is_err());
    }
}
