//! PURE: the ledger of an account's trades and their realized profits.
//!
//! | module | purpose |
//! |---|---|
//! | `replay` | extracts trades from the journal |
//! | `dates` | dates them by the broker's fills |
//! | `fee_allocation` | allocates the broker's fees to them |
//! | `cost_basis` | finds positions that the trades do not explain |
//! | `profit` | computes realized profit and loss |
//! | `export` | writes the statement as JSON or CSV |

use std::collections::HashMap;

use rust_decimal::Decimal;
use time::Date;

use crate::{
    fees::{Charge, Fee},
    hours::to_new_york,
    instrument::Instrument,
    order_types::Side,
    timestamp,
};

mod cost_basis;
mod dates;
mod export;
mod fee_allocation;
mod profit;
mod replay;

pub(crate) use cost_basis::{Holdings, POSITION_LAG_MS};
pub(crate) use dates::OwnFills;
pub(crate) use fee_allocation::assign_fees;
pub(crate) use profit::compute_entries;
pub(crate) use replay::JournalReplay;

/// One trade in the ledger: a quantity of an order filled at one time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Trade {
    /// Unix time in ms: the broker's if known, otherwise when the trade was first seen.
    pub(crate) at: u64,
    /// For our own trades, the local times at which the order was sent and the trade was first
    /// seen.
    pub(crate) local_bounds: Option<(u64, u64)>,
    pub(crate) id: String,
    pub(crate) order: String,
    pub(crate) symbol: String,
    pub(crate) instrument: Instrument,
    pub(crate) side: Side,
    pub(crate) quantity: Decimal,
    /// Quantity times price, without a multiplier.
    pub(crate) cost: Decimal,
    /// The order's cumulative quantity after this trade.
    pub(crate) filled: Decimal,
    /// Whether the trade was made in the broker's app or by the broker itself.
    pub(crate) is_external: bool,
    /// Whether the order was close-only.
    pub(crate) only_closes: bool,
    pub(crate) fee: Fee,
}

/// All trades of an account.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    pub(crate) trades: Vec<Trade>,
    pub(crate) order_ids_by_broker_id: HashMap<String, String>,
}

/// A trade with its realized profit.
#[derive(Clone, Debug)]
pub(crate) struct LedgerEntry {
    pub(crate) trade: Trade,
    /// `None` if the trade closes nothing, or for the reason in `unknown_pnl_reason`.
    pub(crate) realized_pnl: Option<Decimal>,
    /// Realized profit less opening and closing fees. `None` if any fee is unknown.
    pub(crate) net_pnl: Option<Decimal>,
    pub(crate) unknown_pnl_reason: Option<UnknownPnlReason>,
}

/// Reason why a trade's realized profit cannot be computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UnknownPnlReason {
    #[error("cost basis unknown: the shares were held before the first known trade")]
    HeldBefore,
    #[error("cost basis unknown: the position changed without a trade (a split or a transfer)")]
    PositionChanged,
    #[error("not known yet: the broker's position does not match the latest trades")]
    Unconfirmed,
    #[error("profits are computed only for US stocks")]
    Instrument,
}

/// An account's trades, oldest first, and its fees.
#[derive(Debug)]
pub(crate) struct Statement {
    pub(crate) account: String,
    pub(crate) entries: Vec<LedgerEntry>,
    pub(crate) charges: Vec<Charge>,
}

impl Trade {
    fn price(&self) -> Decimal {
        self.cost.checked_div(self.quantity).unwrap_or_default()
    }

    fn signed_quantity(&self) -> Decimal {
        match self.side {
            Side::Buy => self.quantity,
            Side::Sell => -self.quantity,
        }
    }

    /// Returns the trade's time on the local clock, by clamping it to `local_bounds`.
    fn local_time(&self) -> u64 {
        let (sent, report) = self.local_bounds.unwrap_or((0, u64::MAX));
        self.at.max(sent).min(report)
    }
}

impl From<Trade> for LedgerEntry {
    fn from(trade: Trade) -> Self {
        Self {
            trade,
            realized_pnl: None,
            net_pnl: None,
            unknown_pnl_reason: None,
        }
    }
}

impl LedgerEntry {
    fn mark_pnl_unknown(&mut self, reason: UnknownPnlReason) {
        (self.realized_pnl, self.net_pnl) = (None, None);
        self.unknown_pnl_reason.get_or_insert(reason);
    }
}

impl Statement {
    /// Keeps only one year's entries and charges. Profits are unchanged, even if based on earlier
    /// years' purchases.
    pub(crate) fn retain_year(&mut self, year: i32) {
        self.entries
            .retain(|entry| trading_day(entry.trade.at).year() == year);
        self.charges
            .retain(|charge| trading_day(charge.at).year() == year);
    }
}

/// Returns the date in New York, which determines the year of a trade or charge.
pub(crate) fn trading_day(at: u64) -> Date {
    to_new_york(timestamp::from_ms(at)).date()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn trade(at: u64, side: Side, quantity: i64, price: i64) -> Trade {
        Trade {
            at,
            id: format!("{at}:{quantity}"),
            order: at.to_string(),
            symbol: "AAPL".into(),
            side,
            quantity: quantity.into(),
            cost: (quantity * price).into(),
            filled: quantity.into(),
            ..Trade::default()
        }
    }
}
