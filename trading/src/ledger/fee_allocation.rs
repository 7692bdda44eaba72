//! PURE: allocates the broker's fees to trades.

use std::collections::HashMap;

use rust_decimal::Decimal;

use super::{Ledger, Trade};
use crate::fees::{ChargeKind, RecordedAccountFees, TradeFee};

/// Maximum time by which an execution may appear later than the trade that contains it, due to
/// clock skew.
const MAX_CLOCK_SKEW_MS: u64 = 3_600_000;
/// Time after a trade by which its day's fees have been booked. Alpaca books them in the evening or
/// the next day.
const MAX_DAILY_FEE_BOOKING_DELAY_MS: u64 = 2 * 24 * 3_600_000;

/// Quantity and fee of one execution.
struct ExecutionFee<'a> {
    executed_at: u64,
    charge_id: &'a str,
    quantity: Decimal,
    fee: Option<Decimal>,
}

/// Assigns a fee to each trade.
///
/// Brokers report fees per execution, and a trade may span several executions or part of one. Both
/// are laid out along the order's cumulative quantity, and an execution's fee is prorated over the
/// trades that overlap it.
pub(crate) fn assign_fees_to_trades(ledger: &mut Ledger, known: &RecordedAccountFees) {
    if let Some(polled_at) = known.daily_fees_polled_at {
        for trade in &mut ledger.trades {
            trade.fee = match trade.traded_at + MAX_DAILY_FEE_BOOKING_DELAY_MS <= polled_at {
                true => TradeFee::IncludedInDailyCharge,
                false => TradeFee::Unknown,
            };
        }
        return;
    }
    // Keyed by whether the order is external, and its id in the ledger.
    let mut parts: HashMap<(bool, &str), Vec<ExecutionFee<'_>>> = HashMap::new();
    for charge in &known.charges {
        let ChargeKind::PerExecution {
            broker_order_id,
            client_id,
            quantity,
        } = &charge.kind
        else {
            continue;
        };
        let part = || ExecutionFee {
            executed_at: charge.charged_at,
            charge_id: &charge.id,
            quantity: *quantity,
            fee: charge.fee,
        };
        let broker_id = broker_order_id.as_deref();
        let known = broker_id.and_then(|order| ledger.order_ids_by_broker_id.get(order));
        // A replacement's client id is the order id, a slash and a number.
        let name = client_id.as_deref().and_then(|name| name.split('/').next());
        if let Some(order_id) = known.map(String::as_str).or(name) {
            parts.entry((false, order_id)).or_default().push(part());
        }
        // External orders may have client ids too, so also index by broker id.
        if let Some(broker_id) = broker_id.filter(|_| known.is_none()) {
            parts.entry((true, broker_id)).or_default().push(part());
        }
    }
    for order_parts in parts.values_mut() {
        order_parts.sort_by_key(|part| (part.executed_at, part.charge_id));
    }
    for trade in &mut ledger.trades {
        let fee = parts.get(&(trade.is_from_external_order, &*trade.order_id));
        let fee = fee.and_then(|order_parts| self::compute_trade_fee(trade, order_parts));
        trade.fee = fee.map_or(TradeFee::Unknown, TradeFee::Reported);
    }
}

/// Returns a trade's fee, or `None` unless it is known for all its shares.
fn compute_trade_fee(trade: &Trade, parts: &[ExecutionFee<'_>]) -> Option<Decimal> {
    let (begin, end) = (
        trade.cumulative_quantity - trade.quantity,
        trade.cumulative_quantity,
    );
    let (mut from, mut covered, mut sum) = (Decimal::ZERO, Decimal::ZERO, Decimal::ZERO);
    for part in parts {
        let to = from + part.quantity;
        let common = to.min(end) - from.max(begin);
        if common > Decimal::ZERO {
            // An execution later than the trade means that an earlier one was never reported.
            let fee = part
                .fee
                .filter(|_| part.executed_at <= trade.traded_at + MAX_CLOCK_SKEW_MS)?;
            covered += common;
            sum += match common == part.quantity {
                true => fee,
                false => fee * common / part.quantity,
            };
        }
        from = to;
    }
    (covered == trade.quantity).then(|| sum.round_dp(6).normalize())
}

#[cfg(test)]
mod tests {
    use tidings_trading_common::order_types::Side;

    use super::*;
    use crate::{fees::BrokerCharge, ledger};

    fn build_trade(at: u64, order: &str, quantity: i64, filled: i64) -> Trade {
        Trade {
            order_id: order.into(),
            cumulative_quantity: filled.into(),
            ..ledger::tests::build_trade(at, Side::Buy, quantity, 100)
        }
    }

    fn build_execution_charge(
        charged_at: u64,
        order: &str,
        quantity: i64,
        cents: Option<i64>,
    ) -> BrokerCharge {
        BrokerCharge {
            id: format!("{order} {charged_at}"),
            charged_at,
            fee: cents.map(|cents| Decimal::new(cents, 2)),
            kind: ChargeKind::PerExecution {
                broker_order_id: Some(order.into()),
                client_id: None,
                quantity: quantity.into(),
            },
        }
    }

    fn compute_trade_fees_in_cents(
        trades: Vec<Trade>,
        charges: Vec<BrokerCharge>,
    ) -> Vec<Option<Decimal>> {
        let orders = [("17", "one"), ("18", "one")];
        let orders =
            orders.map(|(broker_id, order_id)| (broker_id.to_owned(), order_id.to_owned()));
        let mut ledger = Ledger {
            trades,
            order_ids_by_broker_id: orders.into(),
            ..Ledger::default()
        };
        let daily_fees_polled_at = None;
        assign_fees_to_trades(
            &mut ledger,
            &RecordedAccountFees {
                charges,
                daily_fees_polled_at,
            },
        );
        let fees = ledger
            .trades
            .iter()
            .map(|trade| trade.fee.amount_charged_to_trade());
        fees.map(|fee| fee.map(|fee| fee * Decimal::ONE_HUNDRED))
            .collect()
    }

    fn known_fees_in_cents<const N: usize>(cents: [i64; N]) -> [Option<Decimal>; N] {
        cents.map(|cents| Some(cents.into()))
    }

    #[test]
    fn execution_fees_are_allocated_to_trades() {
        // The second trade spans two executions, one of them after the order was replaced.
        let trades = || vec![build_trade(10, "one", 3, 3), build_trade(30, "one", 5, 8)];
        let mut parts = vec![
            build_execution_charge(29, "18", 4, Some(20)),
            build_execution_charge(9, "17", 3, Some(100)),
            build_execution_charge(20, "17", 1, Some(0)),
        ];
        assert_eq!(
            compute_trade_fees_in_cents(trades(), parts.clone()),
            known_fees_in_cents([100, 20])
        );
        // One execution covers both trades, so its fee is prorated.
        let whole = vec![build_execution_charge(9, "17", 8, Some(80))];
        assert_eq!(
            compute_trade_fees_in_cents(trades(), whole),
            known_fees_in_cents([30, 50])
        );
        // The fee of one share is not reported yet.
        parts[2].fee = None;
        assert_eq!(
            compute_trade_fees_in_cents(trades(), parts.clone()),
            [known_fees_in_cents([100])[0], None]
        );
        parts.remove(2);
        assert_eq!(
            compute_trade_fees_in_cents(trades(), parts),
            [known_fees_in_cents([100])[0], None]
        );
    }

    #[test]
    fn missing_execution_fee_is_not_taken_from_later_trade() {
        let week = 7 * 24 * 3_600_000;
        let trades = vec![build_trade(10, "one", 3, 3), build_trade(week, "one", 3, 6)];
        let parts = vec![build_execution_charge(week, "17", 3, Some(100))];
        assert_eq!(compute_trade_fees_in_cents(trades, parts), [None, None]);
    }

    #[test]
    fn fees_match_orders_by_broker_id_or_client_id() {
        let mut named = build_execution_charge(1, "99", 2, Some(7));
        let ChargeKind::PerExecution { client_id, .. } = &mut named.kind else {
            unreachable!("expected an execution fee");
        };
        *client_id = Some("two/3".into());
        // External orders are matched by broker id. Order 99 had filled one share before it was
        // first seen.
        let mut trades = vec![
            build_trade(5, "two", 2, 2),
            build_trade(5, "99", 1, 2),
            build_trade(5, "98", 1, 1),
        ];
        trades[1].is_from_external_order = true;
        trades[2].is_from_external_order = true;
        let fees = compute_trade_fees_in_cents(trades, vec![named]);
        assert_eq!(fees[0], known_fees_in_cents([7])[0]);
        assert_eq!(fees[1], Some(Decimal::new(35, 1)));
        assert_eq!(fees[2], None);
    }

    #[test]
    fn daily_fees_are_complete_after_two_days() {
        let fees = |polled_at| {
            let trades = vec![build_trade(5, "one", 1, 1)];
            let order_ids_by_broker_id = HashMap::new();
            let mut ledger = Ledger {
                trades,
                order_ids_by_broker_id,
                ..Ledger::default()
            };
            let known = RecordedAccountFees {
                daily_fees_polled_at: Some(polled_at),
                ..RecordedAccountFees::default()
            };
            assign_fees_to_trades(&mut ledger, &known);
            ledger.trades[0].fee
        };
        assert_eq!(
            [
                fees(MAX_DAILY_FEE_BOOKING_DELAY_MS),
                fees(5 + MAX_DAILY_FEE_BOOKING_DELAY_MS)
            ],
            [TradeFee::Unknown, TradeFee::IncludedInDailyCharge]
        );
    }
}
