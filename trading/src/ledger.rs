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

use std::collections::{HashMap, HashSet};

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use tidings_trading_common::{
    hours::to_new_york_time, instrument::Instrument, order_types::Side, timestamp,
};
use time::Date;

use crate::{
    fees::{BrokerCharge, TradeFee},
    fill::UnreadableFill,
};

mod cost_basis;
mod dates;
mod export;
mod fee_allocation;
mod profit;
mod replay;

pub(crate) use cost_basis::{HoldingsSnapshot, MAX_POSITION_LAG_MS};
pub(crate) use dates::TraderFillsByOrder;
pub(crate) use fee_allocation::assign_fees_to_trades;
pub(crate) use profit::compute_ledger_entries;
pub(crate) use replay::JournalReplay;

/// One trade in the ledger: a quantity of an order filled at one time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Trade {
    /// Unix time in ms: the broker's if known, otherwise when the trade was first seen.
    pub(crate) traded_at: u64,
    /// For our own trades, the local times at which the order was sent and the trade was first
    /// seen.
    pub(crate) sent_and_first_seen_at: Option<(u64, u64)>,
    pub(crate) id: String,
    pub(crate) order_id: String,
    pub(crate) symbol: String,
    pub(crate) instrument: Instrument,
    pub(crate) side: Side,
    pub(crate) quantity: Decimal,
    /// Quantity times price, without a multiplier.
    pub(crate) cost: Decimal,
    /// The order's cumulative quantity after this trade.
    pub(crate) cumulative_quantity: Decimal,
    /// Whether the trade was made in the broker's app or by the broker itself.
    pub(crate) is_from_external_order: bool,
    /// The order's id, if the trade counts as external only because a restore has lost the order.
    pub(crate) lost_order_id: Option<String>,
    /// Whether the order was close-only.
    pub(crate) is_close_only: bool,
    pub(crate) fee: TradeFee,
}

/// All trades of an account.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    pub(crate) trades: Vec<Trade>,
    pub(crate) order_ids_by_broker_id: HashMap<String, String>,
    /// Broker ids of own orders that had external trades before they were recognized.
    recognized_late: HashSet<String>,
}

/// A trade with its realized profit.
#[derive(Clone, Debug)]
pub(crate) struct LedgerEntry {
    pub(crate) trade: Trade,
    /// Realized profit or loss. `None` if the trade closes nothing, or for the reason in
    /// `unknown_pnl_reason`.
    pub(crate) realized_pnl: Option<Decimal>,
    /// Realized profit less opening and closing fees. `None` if any fee is unknown.
    pub(crate) net_pnl: Option<Decimal>,
    pub(crate) unknown_pnl_reason: Option<UnknownPnlReason>,
}

/// Reason why a trade's realized profit cannot be computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UnknownPnlReason {
    #[error("cost basis unknown: the shares were held before the first known trade")]
    HeldBeforeFirstKnownTrade,
    #[error("cost basis unknown: the position changed without a trade (a split or a transfer)")]
    PositionChangedWithoutTrade,
    #[error("not known yet: the broker's position does not match the latest trades")]
    BrokerPositionMismatch,
    #[error("profits are computed only for US stocks")]
    UnsupportedInstrument,
}

/// An account's trades, oldest first, and its fees.
#[derive(Debug)]
pub(crate) struct AccountStatement {
    pub(crate) account_name: String,
    pub(crate) entries: Vec<LedgerEntry>,
    pub(crate) charges: Vec<BrokerCharge>,
    pub(crate) gaps: Vec<StatementGap>,
}

/// A fill that a statement may lack, with the time span of the list that had it.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct StatementGap {
    pub(crate) fill: UnreadableFill,
    pub(crate) from_ms: u64,
    pub(crate) until_ms: u64,
}

impl Ledger {
    /// Adds external trades to the trader's own, without those that an own trade already covers.
    /// Earlier releases logged such duplicates after a restore or archiving.
    pub(crate) fn add_external_trades(&mut self, mut external: Vec<Trade>) {
        external.retain(|trade| {
            let Some(order_id) = self.order_ids_by_broker_id.get(&trade.order_id) else {
                return true;
            };
            if self.trades.iter().all(|it| it.order_id != *order_id) {
                // All trades of the order are external, so its fees are theirs.
                self.order_ids_by_broker_id.remove(&trade.order_id);
                return true;
            }
            self.recognized_late.contains(&trade.order_id)
        });
        self.trades.extend(external);
    }
}

impl Trade {
    /// Returns the order id that users know.
    fn public_order_id(&self) -> &str {
        self.lost_order_id.as_ref().unwrap_or(&self.order_id)
    }

    fn was_placed_externally(&self) -> bool {
        self.is_from_external_order && self.lost_order_id.is_none()
    }

    fn price(&self) -> Decimal {
        self.cost.checked_div(self.quantity).unwrap_or_default()
    }

    fn signed_quantity(&self) -> Decimal {
        match self.side {
            Side::Buy => self.quantity,
            Side::Sell => -self.quantity,
        }
    }

    /// Returns the trade's time on the local clock, by clamping the broker's time to
    /// `sent_and_first_seen_at`.
    fn local_clock_timestamp_ms(&self) -> u64 {
        let (sent, report) = self.sent_and_first_seen_at.unwrap_or((0, u64::MAX));
        self.traded_at.max(sent).min(report)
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

impl AccountStatement {
    /// Keeps only one year's entries and charges. Profits are unchanged, even if based on earlier
    /// years' purchases.
    pub(crate) fn retain_year(&mut self, year: i32) {
        self.entries
            .retain(|entry| new_york_date(entry.trade.traded_at).year() == year);
        self.charges
            .retain(|charge| new_york_date(charge.charged_at).year() == year);
        self.gaps.retain(|gap| {
            (new_york_date(gap.from_ms).year()..=new_york_date(gap.until_ms).year()).contains(&year)
        });
    }
}

/// Returns the date in New York, which determines the year of a trade or charge.
pub(crate) fn new_york_date(at: u64) -> Date {
    to_new_york_time(timestamp::from_unix_ms(at)).date()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn build_trade(traded_at: u64, side: Side, quantity: i64, price: i64) -> Trade {
        Trade {
            traded_at,
            id: format!("{traded_at}:{quantity}"),
            order_id: traded_at.to_string(),
            symbol: "AAPL".into(),
            side,
            quantity: quantity.into(),
            cost: (quantity * price).into(),
            cumulative_quantity: quantity.into(),
            ..Trade::default()
        }
    }
}
