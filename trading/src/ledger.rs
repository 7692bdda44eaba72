//! PURE: the ledger: all trades of an account, and their profits.
//!
//! | module | what it is |
//! |---|---|
//! | `replay` | the trades in the journal |
//! | `dates` | their times, by the broker's fills |
//! | `basis` | positions that the trades do not explain |
//! | `profit` | realized profits |
//! | `show` | the statement in JSON and CSV |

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
mod profit;
mod replay;

pub(crate) use cost_basis::{Holdings, POSITION_LAG_MS};
pub(crate) use dates::OwnFills;
pub(crate) use profit::compute_entries;
pub(crate) use replay::JournalReplay;

/// Shares that were traded at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Trade {
    /// In ms since 1970: the broker's time, or else when the trade was first seen.
    pub(crate) at: u64,
    /// Of an own trade, by this machine's clock: when its order was sent, and when it was first seen.
    pub(crate) local_bounds: Option<(u64, u64)>,
    pub(crate) id: String,
    pub(crate) order: String,
    pub(crate) symbol: String,
    pub(crate) instrument: Instrument,
    pub(crate) side: Side,
    pub(crate) quantity: Decimal,
    /// Quantity times price, without a multiplier.
    pub(crate) cost: Decimal,
    /// Of the order, in all, with these.
    pub(crate) filled: Decimal,
    /// Whether it was made in the broker's own app, or by the broker.
    pub(crate) is_external: bool,
    /// Whether its order could not open a position.
    pub(crate) only_closes: bool,
    pub(crate) fee: Fee,
}

/// The trades of an account.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    pub(crate) trades: Vec<Trade>,
    /// Our orders, by the broker's names for them.
    pub(crate) order_ids_by_broker_id: HashMap<String, String>,
}

/// A trade with its realized profit.
#[derive(Clone, Debug)]
pub(crate) struct LedgerEntry {
    pub(crate) trade: Trade,
    /// None if it closes nothing, or for the reason in `no_profit`.
    pub(crate) realized_pnl: Option<Decimal>,
    /// The same less the fees of what was opened and closed; none, if one of them is not known.
    pub(crate) net_pnl: Option<Decimal>,
    pub(crate) unknown_pnl_reason: Option<UnknownPnlReason>,
}

/// Why the profit of a trade is not known.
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

/// An account's trades, oldest first, and what it was charged.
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

    /// The trade's time, corrected as far as this machine's clock is known to differ from the broker's.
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
    /// Keeps one year. Its profits stay as they are, though the purchases may be from earlier years.
    pub(crate) fn retain_year(&mut self, year: i32) {
        self.entries
            .retain(|entry| trading_day(entry.trade.at).year() == year);
        self.charges
            .retain(|charge| trading_day(charge.at).year() == year);
    }
}

/// The day of a trade or of a charge at the exchange: by it years are told apart.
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
