//! PURE: realized profit and loss, matching lots first in, first out (FIFO).

use std::collections::{BTreeMap, HashMap, VecDeque};

use rust_decimal::Decimal;

use super::{
    LedgerEntry, Trade, UnknownPnlReason,
    cost_basis::{Discrepancy, Holdings, find_discrepancies},
};
use crate::order_types::Side;

/// Tax lot: shares bought or sold short in one trade.
struct Lot {
    /// Negative for a short position.
    shares: Decimal,
    /// Price per share, or the reason why it is unknown.
    price: Result<Decimal, UnknownPnlReason>,
    /// Fee per share, if known.
    fee: Option<Decimal>,
}

/// Returns the trades, oldest first, with their realized profits. `holdings` must be sorted oldest
/// first.
pub(crate) fn compute_entries(mut trades: Vec<Trade>, holdings: &[Holdings]) -> Vec<LedgerEntry> {
    trades.sort_by_key(|trade| trade.at);
    let mut ledger_entries: Vec<LedgerEntry> = trades.into_iter().map(LedgerEntry::from).collect();
    let mut by_symbol: BTreeMap<String, Vec<&mut LedgerEntry>> = BTreeMap::new();
    for entry in &mut ledger_entries {
        match entry.trade.instrument.is_tradable() {
            true => (by_symbol.entry(entry.trade.symbol.clone()).or_default()).push(entry),
            // Option exercises and exchange rates are not tracked.
            false => entry.unknown_pnl_reason = Some(UnknownPnlReason::Instrument),
        }
    }
    for ledger_entries in by_symbol.values_mut() {
        let trades: Vec<&Trade> = ledger_entries.iter().map(|entry| &entry.trade).collect();
        let discrepancies = find_discrepancies(&trades, holdings);
        match_lots(ledger_entries, &discrepancies);
    }
    ledger_entries
}

/// Computes the realized profits of one symbol's trades.
fn match_lots(entries: &mut [&mut LedgerEntry], discrepancies: &[Discrepancy]) {
    let mut lots = VecDeque::new();
    let mut pending = discrepancies.iter().peekable();
    let mut oversold_orders = HashMap::new();
    for (index, entry) in entries.iter_mut().enumerate() {
        while let Some(discrepancy) = pending.next_if(|it| it.next <= index) {
            let unknown = (!discrepancy.held.is_zero()).then_some(Lot {
                shares: discrepancy.held,
                price: Err(discrepancy.reason),
                fee: None,
            });
            lots = unknown.into_iter().collect();
        }
        let left = close_lots(entry, &mut lots);
        let trade = &entry.trade;
        let ahead = pending.peek().filter(|it| it.verified <= index);
        if trade.only_closes && !left.is_zero() {
            // The trade closed shares that no known trade opened.
            let reason = ahead.map_or(UnknownPnlReason::PositionChanged, |it| it.reason);
            oversold_orders.insert(trade.order.clone(), reason);
        } else if !left.is_zero() {
            lots.push_back(Lot {
                shares: left,
                price: Ok(trade.price()),
                fee: fee_per_share(trade),
            });
        }
        // It is unknown whether the position changed before or after this trade.
        if let Some(discrepancy) = ahead
            && (entry.realized_pnl.is_some() || trade.side == Side::Sell)
        {
            entry.mark_pnl_unknown(discrepancy.reason);
        }
    }
    for entry in entries {
        if let Some(reason) = oversold_orders.get(&entry.trade.order) {
            entry.mark_pnl_unknown(*reason);
        }
    }
}

/// Closes the oldest opposite lots and sets the trade's profit. Returns the signed quantity that
/// closed nothing.
fn close_lots(entry: &mut LedgerEntry, lots: &mut VecDeque<Lot>) -> Decimal {
    let (price, fee) = (entry.trade.price(), fee_per_share(&entry.trade));
    let mut left = entry.trade.signed_quantity();
    let (mut profit, mut fees) = (Ok(Decimal::ZERO), Some(Decimal::ZERO));
    while let Some(lot) = lots.front_mut()
        && !left.is_zero()
        && lot.shares.is_sign_negative() != left.is_sign_negative()
    {
        let count = lot.shares.abs().min(left.abs());
        let closed = match lot.shares.is_sign_negative() {
            true => -count,
            false => count,
        };
        profit = profit.and_then(|sum: Decimal| {
            let gain = closed.saturating_mul(price.saturating_sub(lot.price?));
            Ok(sum.saturating_add(gain))
        });
        fees =
            fees.and_then(|sum| sum.checked_add(count.checked_mul(fee?.checked_add(lot.fee?)?)?));
        lot.shares -= closed;
        left += closed;
        if lot.shares.is_zero() {
            lots.pop_front();
        }
    }
    let rounded = |sum: Decimal| sum.round_dp(6).normalize();
    match profit {
        _ if left == entry.trade.signed_quantity() => {}
        Ok(profit) => {
            entry.realized_pnl = Some(rounded(profit));
            entry.net_pnl = fees.map(|fees| rounded(profit.saturating_sub(fees)));
        }
        Err(reason) => entry.mark_pnl_unknown(reason),
    }
    left
}

fn fee_per_share(trade: &Trade) -> Option<Decimal> {
    trade.fee.trade_amount()?.checked_div(trade.quantity)
}

#[cfg(test)]
mod tests;
