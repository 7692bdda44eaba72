//! PURE: allocates the broker's fees to trades.

use std::collections::HashMap;

use rust_decimal::Decimal;

use super::{Ledger, Trade};
use crate::fees::{ChargeKind, Fee, KnownFees};

/// Maximum time by which an execution may appear later than the trade that contains it, due to
/// clock skew.
const MAX_CLOCK_SKEW_MS: u64 = 3_600_000;
/// Time after a trade by which its day's fees have been booked. Alpaca books them in the evening or
/// the next day.
const DAILY_FEE_DELAY_MS: u64 = 2 * 24 * 3_600_000;

/// Quantity and fee of one execution.
struct ExecutionFee<'a> {
    at: u64,
    id: &'a str,
    quantity: Decimal,
    fee: Option<Decimal>,
}

/// Assigns a fee to each trade.
///
/// Brokers report fees per execution, and a trade may span several executions or part of one. Both
/// are laid out along the order's cumulative quantity, and an execution's fee is prorated over the
/// trades that overlap it.
pub(crate) fn assign_fees(ledger: &mut Ledger, known: &KnownFees) {
    if let Some(polled_at) = known.daily_fees_polled_at {
        for trade in &mut ledger.trades {
            trade.fee = match trade.at + DAILY_FEE_DELAY_MS <= polled_at {
                true => Fee::InDailyCharge,
                false => Fee::Unknown,
            };
        }
        return;
    }
    // Keyed by whether the order is external, and its id in the ledger.
    let mut parts: HashMap<(bool, &str), Vec<ExecutionFee<'_>>> = HashMap::new();
    for charge in &known.charges {
        let ChargeKind::Execution {
            order,
            client_id,
            quantity,
        } = &charge.reason
        else {
            continue;
        };
        let part = || ExecutionFee {
            at: charge.at,
            id: &charge.id,
            quantity: *quantity,
            fee: charge.fee,
        };
        let broker_id = order.as_deref();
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
        order_parts.sort_by_key(|part| (part.at, part.id));
    }
    for trade in &mut ledger.trades {
        let fee = parts.get(&(trade.is_external, &*trade.order));
        let fee = fee.and_then(|order_parts| self::fee(trade, order_parts));
        trade.fee = fee.map_or(Fee::Unknown, Fee::Reported);
    }
}

/// Returns a trade's fee, or `None` unless it is known for all its shares.
fn fee(trade: &Trade, parts: &[ExecutionFee<'_>]) -> Option<Decimal> {
    let (begin, end) = (trade.filled - trade.quantity, trade.filled);
    let (mut from, mut covered, mut sum) = (Decimal::ZERO, Decimal::ZERO, Decimal::ZERO);
    for part in parts {
        let to = from + part.quantity;
        let common = to.min(end) - from.max(begin);
        if common > Decimal::ZERO {
            // An execution later than the trade means that an earlier one was never reported.
            let fee = part
                .fee
                .filter(|_| part.at <= trade.at + MAX_CLOCK_SKEW_MS)?;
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
    use super::*;
    use crate::{fees::Charge, ledger, order_types::Side};

    fn trade(at: u64, order: &str, quantity: i64, filled: i64) -> Trade {
        Trade {
            order: order.into(),
            filled: filled.into(),
            ..ledger::tests::trade(at, Side::Buy, quantity, 100)
        }
    }

    fn part(at: u64, order: &str, quantity: i64, cents: Option<i64>) -> Charge {
        Charge {
            id: format!("{order} {at}"),
            at,
            fee: cents.map(|cents| Decimal::new(cents, 2)),
            reason: ChargeKind::Execution {
                order: Some(order.into()),
                client_id: None,
                quantity: quantity.into(),
            },
        }
    }

    fn cents(trades: Vec<Trade>, charges: Vec<Charge>) -> Vec<Option<Decimal>> {
        let orders = [("17", "one"), ("18", "one")];
        let orders =
            orders.map(|(broker_id, order_id)| (broker_id.to_owned(), order_id.to_owned()));
        let mut ledger = Ledger {
            trades,
            order_ids_by_broker_id: orders.into(),
        };
        let daily_fees_polled_at = None;
        assign_fees(
            &mut ledger,
            &KnownFees {
                charges,
                daily_fees_polled_at,
            },
        );
        let fees = ledger.trades.iter().map(|trade| trade.fee.trade_amount());
        fees.map(|fee| fee.map(|fee| fee * Decimal::ONE_HUNDRED))
            .collect()
    }

    fn known<const N: usize>(cents: [i64; N]) -> [Option<Decimal>; N] {
        cents.map(|cents| Some(cents.into()))
    }

    #[test]
    fn execution_fees_are_allocated_to_trades() {
        // The second trade spans two executions, one of them after the order was replaced.
        let trades = || vec![trade(10, "one", 3, 3), trade(30, "one", 5, 8)];
        let mut parts = vec![
            part(29, "18", 4, Some(20)),
            part(9, "17", 3, Some(100)),
            part(20, "17", 1, Some(0)),
        ];
        assert_eq!(cents(trades(), parts.clone()), known([100, 20]));
        // One execution covers both trades, so its fee is prorated.
        let whole = vec![part(9, "17", 8, Some(80))];
        assert_eq!(cents(trades(), whole), known([30, 50]));
        // The fee of one share is not reported yet.
        parts[2].fee = None;
        assert_eq!(cents(trades(), parts.clone()), [known([100])[0], None]);
        parts.remove(2);
        assert_eq!(cents(trades(), parts), [known([100])[0], None]);
    }

    #[test]
    fn missing_execution_fee_is_not_taken_from_later_trade() {
        let week = 7 * 24 * 3_600_000;
        let trades = vec![trade(10, "one", 3, 3), trade(week, "one", 3, 6)];
        let parts = vec![part(week, "17", 3, Some(100))];
        assert_eq!(cents(trades, parts), [None, None]);
    }

    #[test]
    fn fees_match_orders_by_broker_id_or_client_id() {
        let mut named = part(1, "99", 2, Some(7));
        let ChargeKind::Execution { client_id, .. } = &mut named.reason else {
            unreachable!("expected an execution fee");
        };
        *client_id = Some("two/3".into());
        // External orders are matched by broker id. Order 99 had filled one share before it was
        // first seen.
        let mut trades = vec![
            trade(5, "two", 2, 2),
            trade(5, "99", 1, 2),
            trade(5, "98", 1, 1),
        ];
        trades[1].is_external = true;
        trades[2].is_external = true;
        let fees = cents(trades, vec![named]);
        assert_eq!(fees[0], known([7])[0]);
        assert_eq!(fees[1], Some(Decimal::new(35, 1)));
        assert_eq!(fees[2], None);
    }

    #[test]
    fn daily_fees_are_complete_after_two_days() {
        let fees = |polled_at| {
            let trades = vec![trade(5, "one", 1, 1)];
            let order_ids_by_broker_id = HashMap::new();
            let mut ledger = Ledger {
                trades,
                order_ids_by_broker_id,
            };
            let known = KnownFees {
                daily_fees_polled_at: Some(polled_at),
                ..KnownFees::default()
            };
            assign_fees(&mut ledger, &known);
            ledger.trades[0].fee
        };
        assert_eq!(
            [fees(DAILY_FEE_DELAY_MS), fees(5 + DAILY_FEE_DELAY_MS)],
            [Fee::Unknown, Fee::InDailyCharge]
        );
    }
}
