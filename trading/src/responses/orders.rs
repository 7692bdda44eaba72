//! Orders, their histories, and flatten jobs.

use serde::{Deserialize, Serialize};

use super::{Amount, InstrumentBody};
use crate::order::OrderState;

/// Fields that own and external orders start with.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct OrderHead {
    pub(crate) id: String,
    pub(crate) account: String,
    pub(crate) symbol: String,
    pub(crate) side: String,
    #[serde(rename = "type")]
    pub(crate) order_type: String,
    /// Number of shares. A notional order has none.
    pub(crate) quantity: Option<Amount>,
}

/// One of the trader's own orders.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct OrderBody {
    #[serde(flatten)]
    pub(crate) head: OrderHead,
    pub(crate) limit_price: Option<Amount>,
    pub(crate) stop_price: Option<Amount>,
    pub(crate) trail_amount: Option<Amount>,
    pub(crate) trail_percent: Option<Amount>,
    pub(crate) time_in_force: String,
    pub(crate) take_profit: Option<Amount>,
    pub(crate) stop_loss: Option<Amount>,
    pub(crate) close_only: Option<bool>,
    pub(crate) state: OrderState,
    pub(crate) state_text: String,
    pub(crate) filled: Amount,
    /// Average price of the fills.
    pub(crate) price: Option<Amount>,
    /// Why the order has failed or is waiting.
    pub(crate) reason: Option<String>,
    #[serde(rename = "cancelWanted")]
    pub(crate) is_cancel_requested: bool,
    #[serde(rename = "replaceWanted")]
    pub(crate) is_replace_requested: bool,
    pub(crate) broker_id: Option<String>,
    pub(crate) broker_status: Option<String>,
    pub(crate) created: String,
    pub(crate) updated: String,
}

/// An open order that was placed outside the trader.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ExternalOrderBody {
    /// Always set. Required, because it tells this body from an `OrderBody`.
    #[serde(rename = "elsewhere")]
    pub(crate) is_external: bool,
    #[serde(flatten)]
    pub(crate) head: OrderHead,
    #[serde(rename = "money")]
    pub(crate) notional_amount: Option<Amount>,
    pub(crate) limit_price: Option<Amount>,
    pub(crate) stop_price: Option<Amount>,
    pub(crate) time_in_force: String,
    pub(crate) state: OrderState,
    pub(crate) filled: Amount,
    /// Average price of the fills.
    pub(crate) price: Option<Amount>,
    pub(crate) broker_id: String,
    pub(crate) broker_status: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) instrument: Option<InstrumentBody>,
}

/// An entry in a list of orders.
#[derive(Deserialize, Serialize)]
#[serde(untagged)]
pub(crate) enum ListedOrderBody {
    External(ExternalOrderBody),
    Own(OrderBody),
}

/// An order with its journal events.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct OrderHistoryBody {
    pub(crate) order: OrderBody,
    #[serde(rename = "story")]
    pub(crate) events: Vec<OrderEventBody>,
}

/// A journal event, with a description of its evidence.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct OrderEventBody {
    pub(crate) time: String,
    pub(crate) event: String,
    pub(crate) proof: String,
}

/// A flatten job with its orders.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct FlattenJobBody {
    pub(crate) id: String,
    pub(crate) account: String,
    pub(crate) cancel_only: bool,
    pub(crate) state: FlattenState,
    #[serde(rename = "begun")]
    pub(crate) started_at: String,
    #[serde(rename = "ended")]
    pub(crate) ended_at: Option<String>,
    /// Reason for the job's wait or, once it has ended, a description of anything left open.
    pub(crate) reason: Option<String>,
    pub(crate) orders: Vec<OrderBody>,
}

/// State of a flatten job.
#[derive(Clone, Copy, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FlattenState {
    #[default]
    Working,
    Ended,
}
