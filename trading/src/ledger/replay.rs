//! PURE: extracts trades by replaying journal records.

use std::{collections::HashMap, num::NonZeroU32};

use super::{Ledger, Trade};
use crate::{
    book::{JournalRecord, OrderBook},
    order::{Execution, NotificationKind, OrderEvent},
};

/// Two-pass replay of an account's journal records: call `count_record` for each, then
/// `apply_record` for each. An order is thus in memory only between its first and last record.
#[derive(Debug, Default)]
pub(crate) struct JournalReplay {
    /// Number of records not yet applied, by entry order id.
    remaining_record_counts: HashMap<String, u32>,
    /// Book and trades of each entry order, with its exits, that is being replayed.
    replay_state_by_order_id: HashMap<String, (OrderBook, Vec<Trade>)>,
    ledger: Ledger,
}

impl JournalReplay {
    pub(crate) fn count_record(&mut self, record: &JournalRecord) {
        if let Some(entry) = entry_order_id(record) {
            *self
                .remaining_record_counts
                .entry(entry.to_owned())
                .or_default() += 1;
        }
    }

    /// Applies a record in the second pass. Records written after the first pass are ignored.
    pub(crate) fn apply_record(&mut self, record: JournalRecord) {
        let Some(entry) = entry_order_id(&record).map(str::to_owned) else {
            return;
        };
        let Some(remaining) = self.remaining_record_counts.get_mut(&entry) else {
            return;
        };
        *remaining -= 1;
        let open = self.replay_state_by_order_id.remove(&entry);
        let (mut book, mut trades) =
            open.unwrap_or_else(|| (OrderBook::new(NonZeroU32::MIN), vec![]));
        if let OrderEvent::ReportedByBroker(report) = &record.event {
            let late = report
                .exit_legs
                .iter()
                .chain([report])
                .filter(|it| it.externally_announced.is_some());
            self.ledger
                .recognized_late
                .extend(late.map(|it| it.id.clone()));
        }
        book.apply_journal_record(&record);
        convert_notifications_to_trades(&mut book, &record, &mut trades);
        if *remaining > 0 {
            self.replay_state_by_order_id.insert(entry, (book, trades));
            return;
        }
        self.remaining_record_counts.remove(&entry);
        self.ledger.trades.extend(trades);
        self.ledger
            .order_ids_by_broker_id
            .extend(book.into_broker_id_map());
    }

    pub(crate) fn into_ledger(self) -> Ledger {
        self.ledger
    }
}

/// Returns the id of a record's entry order, or `None` for a record irrelevant to trades.
fn entry_order_id(record: &JournalRecord) -> Option<&str> {
    let suffixes = [".profit", ".loss"];
    let entry = suffixes
        .iter()
        .find_map(|it| record.order_id.strip_suffix(it));
    (!matches!(record.event, OrderEvent::NotificationDelivered(_)))
        .then(|| entry.unwrap_or(&record.order_id))
}

fn convert_notifications_to_trades(
    book: &mut OrderBook,
    record: &JournalRecord,
    trades: &mut Vec<Trade>,
) {
    while let Some(notification) = book.next_notification().cloned() {
        if let Some(order) = book.find_order(&notification.order_id) {
            let trade = |execution: Execution| Trade {
                traded_at: execution.filled_at.unwrap_or(notification.created_at),
                sent_and_first_seen_at: Some((
                    order
                        .sent_at
                        .max(order.created_at)
                        .min(notification.created_at),
                    notification.created_at,
                )),
                id: notification.id.clone(),
                order_id: notification.order_id.clone(),
                symbol: order.request.symbol.clone(),
                side: order.request.side,
                quantity: execution.quantity,
                cost: execution.cost,
                cumulative_quantity: execution.cumulative_quantity,
                is_close_only: order.is_close_only(),
                ..Trade::default()
            };
            match notification.kind {
                NotificationKind::Filled(execution) => trades.push(trade(execution)),
                NotificationKind::FillsCorrected(execution) => {
                    apply_fill_correction(trades, trade(execution))
                }
                NotificationKind::Failed(_)
                | NotificationKind::Notice { .. }
                | NotificationKind::PositionUnprotected(_) => {}
            }
        }
        book.apply_journal_record(&JournalRecord {
            event: OrderEvent::NotificationDelivered(notification.id),
            ..record.clone()
        });
    }
}

/// Applies a broker's correction to the order's last trade, and drops the trade if no quantity is
/// left.
fn apply_fill_correction(trades: &mut Vec<Trade>, correction: Trade) {
    let last = trades
        .iter_mut()
        .rfind(|trade| trade.order_id == correction.order_id);
    match last {
        Some(last) => {
            last.quantity += correction.quantity;
            last.cost += correction.cost;
            last.cumulative_quantity = correction.cumulative_quantity;
        }
        None => trades.push(correction),
    }
    trades.retain(|trade| !trade.quantity.is_zero());
}

#[cfg(test)]
mod tests {
    use rust_decimal::Decimal;
    use tidings_trading_common::order_types::Side;

    use super::{super::tests::build_trade, *};

    #[test]
    fn replay_yields_trades_with_corrections() {
        let records = include_bytes!("../journal/released-1");
        let lines = records.split(|byte| *byte == b'\n').skip(1);
        let lines = lines.filter_map(|line| line.split_at_checked(9));
        let records =
            lines.flat_map(|(_, json)| serde_json::from_slice::<Vec<JournalRecord>>(json).unwrap());
        let mut replay = JournalReplay::default();
        records
            .clone()
            .for_each(|record| replay.count_record(&record));
        records.for_each(|record| replay.apply_record(record));
        assert!(
            replay.replay_state_by_order_id.is_empty() && replay.remaining_record_counts.is_empty()
        );
        let trades = replay.into_ledger().trades;
        for (order, shares) in [("market", 3), ("lost", 1), ("dear", 0)] {
            let order_trades = trades.iter().filter(|trade| trade.order_id == order);
            let sum: Decimal = order_trades.map(|trade| trade.quantity).sum();
            assert_eq!(sum, shares.into(), "{order}");
        }

        let mut all = vec![build_trade(1, Side::Buy, 10, 100)];
        let reversal = Trade {
            quantity: (-4).into(),
            cost: (-400).into(),
            ..all[0].clone()
        };
        apply_fill_correction(&mut all, reversal);
        assert_eq!((all[0].quantity, all[0].cost), (6.into(), 600.into()));
    }
}
