//! PURE: dates our own trades by the broker's fills. Polling shows only an order's total, which
//! after an outage may span several days.

use std::collections::HashMap;

use rust_decimal::Decimal;

use super::{Ledger, Trade, trading_day};
use crate::fill::Fill;

/// Fills of our own orders, by order id.
#[derive(Debug, Default)]
pub(crate) struct OwnFills(HashMap<String, Vec<OwnFill>>);

#[derive(Clone, Copy, Debug)]
struct OwnFill {
    at: u64,
    quantity: Decimal,
    price: Decimal,
}

impl OwnFills {
    /// Adds a fill, unless it belongs to an external order.
    pub(crate) fn add(&mut self, ledger: &Ledger, fill: &Fill) {
        if let Some(order) = ledger.order_ids_by_broker_id.get(&fill.order) {
            self.0.entry(order.clone()).or_default().push(OwnFill {
                at: fill.at,
                quantity: fill.quantity,
                price: fill.price,
            });
        }
    }

    /// Gives each trade the time of its last fill, and splits trades whose fills span several days.
    pub(crate) fn assign_dates(mut self, trades: &mut Vec<Trade>) {
        let mut filled: HashMap<&str, Decimal> = HashMap::new();
        for trade in trades.iter() {
            *filled.entry(&trade.order).or_default() += trade.quantity;
        }
        // Fills can be assigned to trades only if all of an order's fills are known.
        self.0.retain(|order, parts| {
            parts.sort_by_key(|part| part.at);
            let sum: Decimal = parts.iter().map(|part| part.quantity).sum();
            filled.get(&**order) == Some(&sum)
        });
        let mut earlier = Vec::new();
        for trade in trades.iter_mut() {
            if let Some(parts) = self.0.get(&trade.order) {
                earlier.extend(split_off_earlier_days(trade, parts));
            }
        }
        trades.extend(earlier);
    }
}

/// Reduces the trade to its last day, and returns one trade for each earlier day.
fn split_off_earlier_days(trade: &mut Trade, parts: &[OwnFill]) -> Vec<Trade> {
    let (begin, end) = (trade.filled - trade.quantity, trade.filled);
    let (mut days, mut total) = (Vec::<Trade>::new(), Decimal::ZERO);
    for part in parts {
        let quantity = (total + part.quantity).min(end) - total.max(begin);
        total += part.quantity;
        if quantity <= Decimal::ZERO {
            continue;
        }
        let same_day = days.pop_if(|last| trading_day(last.at) == trading_day(part.at));
        let (before, cost) = same_day.map_or_else(Default::default, |it| (it.quantity, it.cost));
        let filled = total.min(end);
        days.push(Trade {
            at: part.at,
            id: format!("{}:{}", trade.order, filled.normalize()),
            quantity: before + quantity,
            cost: quantity.saturating_mul(part.price).saturating_add(cost),
            filled,
            ..trade.clone()
        });
    }
    if let Some(last) = days.pop() {
        trade.at = last.at;
    }
    for earlier in &days {
        trade.quantity -= earlier.quantity;
        trade.cost = trade.cost.saturating_sub(earlier.cost);
    }
    days
}

#[cfg(test)]
mod tests {
    use super::{super::tests::trade, *};
    use crate::order_types::Side;

    #[test]
    fn trade_spanning_new_year_is_split_by_fill_dates() {
        const DAY_MS: u64 = 24 * 3_600_000;
        // 2026-12-31, 13:00 in New York.
        const EVE_MS: u64 = 1_798_740_000_000;
        let dated = |fills: &[(u64, i64, i64)]| {
            let mut polled = trade(EVE_MS + 5 * DAY_MS, Side::Sell, 10, 150);
            polled.order = "own".into();
            let mut ledger = Ledger {
                trades: vec![polled],
                order_ids_by_broker_id: [("17".to_owned(), "own".to_owned())].into(),
            };
            let mut own = OwnFills::default();
            for (at, quantity, price) in fills.iter().copied() {
                let fill = Fill {
                    order: "17".into(),
                    at,
                    quantity: quantity.into(),
                    price: price.into(),
                    ..Fill::default()
                };
                own.add(&ledger, &fill);
            }
            own.assign_dates(&mut ledger.trades);
            let row = |it: &Trade| format!("{} {} {}", trading_day(it.at), it.quantity, it.cost);
            ledger.trades.iter().map(row).collect::<Vec<_>>()
        };
        let fills = [
            (EVE_MS, 1, 140),
            (EVE_MS + 1, 4, 140),
            (EVE_MS + 4 * DAY_MS, 5, 160),
        ];
        assert_eq!(dated(&fills), ["2027-01-04 5 800", "2026-12-31 5 700"]);
        assert_eq!(dated(&fills[..2]), ["2027-01-05 10 1500"]);
    }
}
