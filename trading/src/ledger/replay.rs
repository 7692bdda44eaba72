//! PURE: the trades in the records of the journal.

use std::{collections::HashMap, num::NonZeroU32};

use super::{Ledger, Trade};
use crate::{
    book::{Book, Record},
    order::{Event, NewsKind, Traded},
};

/// Replays an account's records in two passes: [`Self::count`] for each, then [`Self::apply`] for
/// each. So an order is in memory only from its first record to its last.
#[derive(Debug, Default)]
pub(crate) struct Replay {
    /// Records that are still to come, by the id of an order or of an exit's entry.
    remaining: HashMap<String, u32>,
    /// Each such order with its exits, and their trades.
    open: HashMap<String, (Book, Vec<Trade>)>,
    ledger: Ledger,
}

impl Replay {
    pub(crate) fn count(&mut self, record: &Record) {
        if let Some(entry) = entry_id(record) {
            *self.remaining.entry(entry.to_owned()).or_default() += 1;
        }
    }

    /// Ignores records that were written after the count.
    pub(crate) fn apply(&mut self, record: Record) {
        let Some(entry) = entry_id(&record).map(str::to_owned) else {
            return;
        };
        let Some(remaining) = self.remaining.get_mut(&entry) else {
            return;
        };
        *remaining -= 1;
        let open = self.open.remove(&entry);
        let (mut book, mut trades) = open.unwrap_or_else(|| (Book::new(NonZeroU32::MIN), vec![]));
        book.apply(&record);
        take_trades(&mut book, &record, &mut trades);
        if *remaining > 0 {
            self.open.insert(entry, (book, trades));
            return;
        }
        self.remaining.remove(&entry);
        self.ledger.trades.extend(trades);
        self.ledger.orders.extend(book.into_broker_ids());
    }

    pub(crate) fn finish(self) -> Ledger {
        self.ledger
    }
}

/// None for a record that says nothing about trades.
fn entry_id(record: &Record) -> Option<&str> {
    let suffixes = [".profit", ".loss"];
    let entry = suffixes.iter().find_map(|it| record.order.strip_suffix(it));
    (!matches!(record.event, Event::Told(_))).then(|| entry.unwrap_or(&record.order))
}

fn take_trades(book: &mut Book, record: &Record, trades: &mut Vec<Trade>) {
    while let Some(news) = book.news().cloned() {
        if let Some(order) = book.order(&news.order) {
            let trade = |traded: Traded| Trade {
                at: traded.filled_at.unwrap_or(news.at),
                local_bounds: Some((order.sent.max(order.created).min(news.at), news.at)),
                id: news.id.clone(),
                order: news.order.clone(),
                symbol: order.wish.symbol.clone(),
                side: order.wish.side,
                quantity: traded.quantity,
                cost: traded.cost,
                filled: traded.filled,
                only_closes: order.only_closes(),
                ..Trade::default()
            };
            match news.what {
                NewsKind::Filled(traded) => trades.push(trade(traded)),
                NewsKind::Corrected(traded) => correct(trades, trade(traded)),
                NewsKind::Failed(_) | NewsKind::Unprotected(_) => {}
            }
        }
        book.apply(&Record {
            event: Event::Told(news.id),
            ..record.clone()
        });
    }
}

/// Applies a broker's correction to the order's last trade, and drops that trade if nothing is left.
fn correct(trades: &mut Vec<Trade>, by: Trade) {
    let last = trades.iter_mut().rfind(|trade| trade.order == by.order);
    match last {
        Some(last) => {
            last.quantity += by.quantity;
            last.cost += by.cost;
            last.filled = by.filled;
        }
        None => trades.push(by),
    }
    trades.retain(|trade| !trade.quantity.is_zero());
}

#[cfg(test)]
mod tests {
    use rust_decimal::Decimal;

    use super::{super::tests::trade, *};
    use crate::order_types::Side;

    #[test]
    fn the_journal_has_each_trade_with_its_corrections() {
        let records = include_bytes!("../journal/released-1");
        let lines = records.split(|byte| *byte == b'\n').skip(1);
        let lines = lines.filter_map(|line| line.split_at_checked(9));
        let records =
            lines.flat_map(|(_, json)| serde_json::from_slice::<Vec<Record>>(json).unwrap());
        let mut replay = Replay::default();
        records.clone().for_each(|record| replay.count(&record));
        records.for_each(|record| replay.apply(record));
        assert!(replay.open.is_empty() && replay.remaining.is_empty());
        let trades = replay.finish().trades;
        for (order, shares) in [("market", 3), ("lost", 1), ("dear", 0)] {
            let its = trades.iter().filter(|trade| trade.order == order);
            let sum: Decimal = its.map(|trade| trade.quantity).sum();
            assert_eq!(sum, shares.into(), "{order}");
        }

        let mut all = vec![trade(1, Side::Buy, 10, 100)];
        let back = Trade {
            quantity: (-4).into(),
            cost: (-400).into(),
            ..all[0].clone()
        };
        correct(&mut all, back);
        assert_eq!((all[0].quantity, all[0].cost), (6.into(), 600.into()));
    }
}
