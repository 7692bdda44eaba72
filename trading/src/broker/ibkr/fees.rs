//! PURE: Interactive Brokers' commissions. Each trade gets its commission after a delay, and the
//! trade stream omits it.

use super::trades::{TradeList, base_execution_id};
use crate::fees::{BrokerCharge, ChargeKind};

/// Age until which a commission of 0 may mean "not known yet", unless another execution of the
/// order has one (the first pays the order's minimum).
const MAX_COMMISSION_REPORT_DELAY_MS: u64 = 24 * 3_600_000;

/// Extracts the commissions from an account's trades. A row without an id, time or size has none;
/// `TradeList::parse` has reported it.
pub(super) fn extract_charges(trades: &TradeList, now: u64) -> Vec<BrokerCharge> {
    let paid = trades
        .rows
        .iter()
        .filter(|row| row.commission.is_some_and(|fee| !fee.is_zero()));
    let paid: Vec<&String> = paid.filter_map(|row| row.order_id.as_ref()).collect();
    let charges = trades.rows.iter().filter_map(|row| {
        let charged_at = row.executed_at?;
        let is_final = charged_at + MAX_COMMISSION_REPORT_DELAY_MS < now
            || row.order_id.as_ref().is_some_and(|id| paid.contains(&id));
        Some(BrokerCharge {
            id: base_execution_id(row.execution_id.as_ref()?).to_owned(),
            charged_at,
            fee: row.commission.filter(|fee| !fee.is_zero() || is_final),
            kind: ChargeKind::PerExecution {
                broker_order_id: row.order_id.clone(),
                client_id: row.order_ref.clone(),
                quantity: row.size?.abs(),
            },
        })
    });
    charges.collect()
}

#[cfg(test)]
mod tests {
    use rust_decimal::Decimal;
    use serde_json::{Value, json};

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
            extract_charges(
                &TradeList::parse(&rows, "U1234567", &Default::default()).unwrap(),
                now,
            )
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
        assert!(TradeList::parse(&json!({}), "U1234567", &Default::default()).is_err());
    }
}
