//! PURE: realized profit and loss, matching lots first in, first out (FIFO).

use std::collections::{BTreeMap, HashMap, VecDeque};

use rust_decimal::Decimal;
use tidings_trading_common::order_types::Side;

use super::{
    LedgerEntry, Trade, UnknownPnlReason,
    cost_basis::{HoldingsSnapshot, PositionDiscrepancy, find_position_discrepancies},
};

/// Tax lot: shares bought or sold short in one trade.
struct TaxLot {
    /// Number of shares, negative for a short position.
    shares: Decimal,
    /// Price per share, or the reason why it is unknown.
    price: Result<Decimal, UnknownPnlReason>,
    /// Fee per share, if known.
    fee_per_share: Option<Decimal>,
}

/// Returns the trades, oldest first, with their realized profits. `holdings` must be sorted oldest
/// first.
pub(crate) fn compute_ledger_entries(
    mut trades: Vec<Trade>,
    holdings: &[HoldingsSnapshot],
) -> Vec<LedgerEntry> {
    trades.sort_by_key(|trade| trade.traded_at);
    let mut ledger_entries: Vec<LedgerEntry> = trades.into_iter().map(LedgerEntry::from).collect();
    let mut by_symbol: BTreeMap<String, Vec<&mut LedgerEntry>> = BTreeMap::new();
    for entry in &mut ledger_entries {
        match entry.trade.instrument.is_tradable() {
            true => (by_symbol.entry(entry.trade.symbol.clone()).or_default()).push(entry),
            // Option exercises and exchange rates are not tracked.
            false => entry.unknown_pnl_reason = Some(UnknownPnlReason::UnsupportedInstrument),
        }
    }
    for ledger_entries in by_symbol.values_mut() {
        let trades: Vec<&Trade> = ledger_entries.iter().map(|entry| &entry.trade).collect();
        let discrepancies = find_position_discrepancies(&trades, holdings);
        match_lots_fifo(ledger_entries, &discrepancies);
    }
    ledger_entries
}

/// Computes the realized profits of one symbol's trades.
fn match_lots_fifo(entries: &mut [&mut LedgerEntry], discrepancies: &[PositionDiscrepancy]) {
    let mut lots = VecDeque::new();
    let mut pending = discrepancies.iter().peekable();
    let mut oversold_orders = HashMap::new();
    for (index, entry) in entries.iter_mut().enumerate() {
        while let Some(discrepancy) = pending.next_if(|it| it.next_trade_index <= index) {
            let unknown = (!discrepancy.held_quantity.is_zero()).then_some(TaxLot {
                shares: discrepancy.held_quantity,
                price: Err(discrepancy.reason),
                fee_per_share: None,
            });
            lots = unknown.into_iter().collect();
        }
        let left = close_oldest_lots(entry, &mut lots);
        let trade = &entry.trade;
        let ahead = pending
            .peek()
            .filter(|it| it.first_unverified_trade_index <= index);
        if trade.is_close_only && !left.is_zero() {
            // The trade closed shares that no known trade opened.
            let reason = ahead.map_or(UnknownPnlReason::PositionChangedWithoutTrade, |it| {
                it.reason
            });
            oversold_orders.insert(trade.order_id.clone(), reason);
        } else if !left.is_zero() {
            lots.push_back(TaxLot {
                shares: left,
                price: Ok(trade.price()),
                fee_per_share: fee_per_share(trade),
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
        if let Some(reason) = oversold_orders.get(&entry.trade.order_id) {
            entry.mark_pnl_unknown(*reason);
        }
    }
}

/// Closes the oldest opposite lots and sets the trade's profit. Returns the signed quantity that
/// closed nothing.
fn close_oldest_lots(entry: &mut LedgerEntry, lots: &mut VecDeque<TaxLot>) -> Decimal {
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
        fees = fees.and_then(|sum| {
            sum.checked_add(count.checked_mul(fee?.checked_add(lot.fee_per_share?)?)?)
        });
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
    trade
        .fee
        .amount_charged_to_trade()?
        .checked_div(trade.quantity)
}

#[cfg(test)]
mod tests;
