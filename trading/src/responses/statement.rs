//! An account's trades, charges and totals.

use serde::{Deserialize, Serialize};

use super::{Amount, InstrumentBody};

/// A whole statement. The API streams it part by part.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct StatementBody {
    #[serde(flatten)]
    pub(crate) totals: TotalsBody,
    pub(crate) trades: Vec<TradeBody>,
    pub(crate) charges: Vec<ChargeBody>,
    /// Descriptions of the fills that could not be read.
    pub(crate) unreadable_rows: Vec<String>,
}

/// Sums over a statement. A sum with an unknown term is `None`.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct TotalsBody {
    pub(crate) profit: Option<Amount>,
    /// Number of trades that `profit` leaves out.
    pub(crate) unknown_profits: usize,
    pub(crate) fee: Option<Amount>,
    pub(crate) net_profit: Option<Amount>,
}

/// A trade with its realized profit.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct TradeBody {
    pub(crate) trade_id: String,
    pub(crate) order_id: String,
    pub(crate) time: String,
    /// Date in New York.
    pub(crate) date: String,
    pub(crate) symbol: String,
    pub(crate) side: String,
    pub(crate) quantity: Amount,
    pub(crate) price: Amount,
    pub(crate) amount: Option<Amount>,
    pub(crate) profit: Option<Amount>,
    #[serde(rename = "elsewhere")]
    pub(crate) is_external: bool,
    pub(crate) fee: Option<Amount>,
    pub(crate) net_profit: Option<Amount>,
    /// Why the profit is unknown.
    pub(crate) note: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) instrument: Option<InstrumentBody>,
}

/// A fee that belongs to no single trade.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ChargeBody {
    pub(crate) charge_id: String,
    pub(crate) date: String,
    pub(crate) kind: String,
    pub(crate) symbol: Option<String>,
    pub(crate) fee: Amount,
}
