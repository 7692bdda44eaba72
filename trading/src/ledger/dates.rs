//! PURE: dates our own trades by the broker's fills. Polling shows only an order's total, which
//! after an outage may span several days.

use std::collections::HashMap;

use rust_decimal::Decimal;

use super::{Ledger, Trade, new_york_date};
use crate::fill::Fill;

/// Fills of our own orders, by order id.
#[derive(Debug, Default)]
pub(crate) struct TraderFillsByOrder(HashMap<String, Vec<TraderOrderFill>>);

#[derive(Clone, Copy, Debug)]
struct TraderOrderFill {
    executed_at: u64,
    quantity: Decimal,
    price: Decimal,
}

impl TraderFillsByOrder {
    /// Adds a fill, unless it belongs to an external order.
    pub(crate) fn add_fill_unless_external(&mut self, ledger: &Ledger, fill: &Fill) {
        if let Some(order) = ledger.order_ids_by_broker_id.get(&fill.broker_order_id) {
            self.0
                .entry(order.clone())
                .or_default()
                .push(TraderOrderFill {
                    executed_at: fill.executed_at,
                    quantity: fill.quantity,
                    price: fill.price,
                });
        }
    }

    /// Gives each trade the time of its last fill, and splits trades whose fills span several days.
    pub(crate) fn assign_trade_dates(mut self, trades: &mut Vec<Trade>) {
        let mut filled: HashMap<&str, Decimal> = HashMap::new();
        for trade in trades.iter() {
            *filled.entry(&trade.order_id).or_default() += trade.quantity;
        }
        // Fills can be assigned to trades only if all of an order's fills are known.
        self.0.retain(|order, parts| {
            parts.sort_by_key(|part| part.executed_at);
            let sum: Decimal = parts.iter().map(|part| part.quantity).sum();
            filled.get(&**order) == Some(&sum)
        });
        let mut earlier = Vec::new();
        for trade in trades.iter_mut() {
            if let Some(parts) = self.0.get(&trade.order_id) {
                earlier.extend(split_off_earlier_day_trades(trade, parts));
            }
        }
        trades.extend(earlier);
    }
}

/// Reduces the trade to its last day, and returns one trade for each earlier day.
fn split_off_earlier_day_trades(trade: &mut Trade, parts: &[TraderOrderFill]) -> Vec<Trade> {
    let (begin, end) = (
        trade.cumulative_quantity - trade.quantity,
        trade.cumulative_quantity,
    );
    let (mut days, mut total) = (Vec::<Trade>::new(), Decimal::ZERO);
    for part in parts {
        let quantity = (total + part.quantity).min(end) - total.max(begin);
        total += part.quantity;
        if quantity <= Decimal::ZERO {
            continue;
        }
        let same_day =
            days.pop_if(|last| new_york_date(last.traded_at) == new_york_date(part.executed_at));
        let (before, cost) = same_day.map_or_else(Default::default, |it| (it.quantity, it.cost));
        let cumulative_quantity = total.min(end);
        days.push(Trade {
            traded_at: part.executed_at,
            id: format!("{}:{}", trade.order_id, cumulative_quantity.normalize()),
            quantity: before + quantity,
            cost: quantity.saturating_mul(part.price).saturating_add(cost),
            cumulative_quantity,
            ..trade.clone()
        });
    }
    if let Some(last) = days.pop() {
        trade.traded_at = last.traded_at;
    }
    for earlier in &days {
        trade.quantity -= earlier.quantity;
        trade.cost = trade.cost.saturating_sub(earlier.cost);
    }
    days
}

#[cfg(test)]
mod tests {
    use tidings_trading_common::order_types::Side;

    use super::{super::tests::build_trade, *};

    #[test]
    fn trade_spanning_new_year_is_split_by_fill_dates() {
        const DAY_MS: u64 = 24 * 3_600_000;
        // 2026-12-31, 13:00 in New York.
        const NEW_YEARS_EVE_MS: u64 = 1_798_740_000_000;
        let dated = |fills: &[(u64, i64, i64)]| {
            let mut polled = build_trade(NEW_YEARS_EVE_MS + 5 * DAY_MS, Side::Sell, 10, 150);
            polled.order_id = "own".into();
            let mut ledger = Ledger {
                trades: vec![polled],
                order_ids_by_broker_id: [("17".to_owned(), "own".to_owned())].into(),
                ..Ledger::default()
            };
            let mut own = TraderFillsByOrder::default();
            for (executed_at, quantity, price) in fills.iter().copied() {
                let fill = Fill {
                    broker_order_id: "17".into(),
                    executed_at,
                    quantity: quantity.into(),
                    price: price.into(),
                    ..Fill::default()
                };
                own.add_fill_unless_external(&ledger, &fill);
            }
            own.assign_trade_dates(&mut ledger.trades);
            let row = |it: &Trade| {
                format!(
                    "{} {} {}",
                    new_york_date(it.traded_at),
                    it.quantity,
                    it.cost
                )
            };
            ledger.trades.iter().map(row).collect::<Vec<_>>()
        };
        let fills = [
            (NEW_YEARS_EVE_MS, 1, 140),
            (NEW_YEARS_EVE_MS + 1, 4, 140),
            (NEW_YEARS_EVE_MS + 4 * DAY_MS, 5, 160),
        ];
        assert_eq!(dated(&fills), ["2027-01-04 5 800", "2026-12-31 5 700"]);
        assert_eq!(dated(&fills[..2]), ["2027-01-05 10 1500"]);
    }
}
