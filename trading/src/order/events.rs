//! PURE: the order's data types: requests, broker reports, journal events, states, actions and
//! notifications.

use std::ops::Add;

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};

use crate::{
    instrument::Instrument,
    order_types::{BracketExits, OrderType, Side, TimeInForce},
};

/// An order as the user submitted it.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct OrderRequest {
    pub(crate) symbol: String,
    pub(crate) side: Side,
    pub(crate) kind: OrderType,
    #[serde(rename = "holds")]
    pub(crate) time_in_force: TimeInForce,
    pub(crate) quantity: Decimal,
    /// Take-profit and stop-loss of a bracket order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) exits: Option<BracketExits>,
    /// Stop that forms a one-cancels-other (OCO) pair with this limit order, to close an existing
    /// position. Such an order opens nothing and has no `exits`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "or_stop")]
    pub(crate) oco_stop: Option<OrderType>,
    /// Whether the order may only reduce a position: a sale never goes short, and a purchase only
    /// covers. If unset, a sale without exits is close-only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) close_only: Option<bool>,
    /// Deadline for sending the order. Like all times here, it is in ms since the Unix epoch.
    pub(crate) valid_until: u64,
}

impl OrderRequest {
    /// Returns whether the order must not open a position. That is the default for a sale without
    /// exits.
    pub(crate) fn only_closes(&self) -> bool {
        let is_sale = self.side == Side::Sell && self.exits.is_none();
        self.close_only.unwrap_or(is_sale)
    }

    /// Creates a plain day order without a send deadline.
    pub(crate) fn new(
        symbol: &str,
        side: Side,
        kind: OrderType,
        quantity: impl Into<Decimal>,
    ) -> Self {
        Self {
            symbol: symbol.to_owned(),
            side,
            kind,
            quantity: quantity.into(),
            valid_until: u64::MAX,
            ..Self::default()
        }
    }
}

/// New terms requested for an existing order.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct ReplaceRequest {
    pub(crate) kind: OrderType,
    /// Total quantity, including shares already filled.
    pub(crate) quantity: Decimal,
    pub(crate) valid_until: u64,
}

/// A filled quantity and its total cost.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct FillTotals {
    pub(crate) quantity: Decimal,
    pub(crate) cost: Decimal,
}

impl Add for FillTotals {
    type Output = Self;

    fn add(self, more: Self) -> Self {
        Self {
            quantity: self.quantity + more.quantity,
            cost: self.cost + more.cost,
        }
    }
}

impl OrderReport {
    /// Returns whether the order can still fill.
    pub(crate) fn is_open(&self) -> bool {
        self.status == BrokerStatus::Open
    }

    pub(crate) fn fills(&self) -> FillTotals {
        FillTotals {
            quantity: self.filled,
            cost: self.cost,
        }
    }
}

/// Totals of a chain of broker orders that replaced one another, and the last order's prices.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct ReplaceChain {
    /// Quantity filled by the replaced orders. This and `cost` are included in the report's totals.
    pub(crate) filled: Decimal,
    pub(crate) cost: Decimal,
    /// Total quantity of the whole chain.
    pub(crate) quantity: Decimal,
    pub(crate) limit: Option<Decimal>,
    pub(crate) stop: Option<Decimal>,
}

/// An order's quantity and prices at the broker, which a split or the user may have changed.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct CurrentTerms {
    /// Quantity including the order's own fills, but not those of orders that it replaced.
    pub(crate) quantity: Decimal,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) limit: Option<Decimal>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stop: Option<Decimal>,
}

/// State of an order as reported by the broker.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct OrderReport {
    /// The broker's order id.
    pub(crate) id: String,
    #[serde(rename = "standing")]
    pub(crate) status: BrokerStatus,
    /// Status in the broker's own wording.
    #[serde(rename = "status")]
    pub(crate) raw_status: String,
    pub(crate) filled: Decimal,
    /// Total cost of the filled shares.
    pub(crate) cost: Decimal,
    /// Time of the last fill by the broker's clock, if reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) filled_at: Option<u64>,
    /// Whether `cost` derives from a rounded average price, which is too coarse to price a small
    /// fill.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "is_average")]
    pub(crate) is_cost_from_average: bool,
    /// Fills since the previous report, if the broker lists individual executions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "part")]
    pub(crate) new_fills: Option<FillTotals>,
    /// Current quantity and prices, if reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "now")]
    pub(crate) current_terms: Option<CurrentTerms>,
    /// Set if this order replaced others and the totals include their fills.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "replaced")]
    pub(crate) replace_chain: Option<Box<ReplaceChain>>,
    /// The order that this one replaced, if the broker reports the two separately. Its fills are
    /// not included in this report's totals.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "after")]
    pub(crate) predecessor: Option<Box<OrderReport>>,
    /// Reports of the exits, take-profit first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) legs: Vec<OrderReport>,
}

/// An own or external order in the broker's order list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ListedOrder {
    /// Client order id, set by the program that placed the order.
    pub(crate) client_id: String,
    /// Broker id of the order that this one replaced.
    pub(crate) replaces: Option<String>,
    pub(crate) symbol: String,
    pub(crate) instrument: Instrument,
    /// Id shared by orders of which only one can fill, if the broker links them.
    pub(crate) group: Option<String>,
    /// Whether the order trades several instruments at once.
    pub(crate) is_spread: bool,
    /// Side in the broker's own spelling, as are `kind` and `time_in_force`.
    pub(crate) side: String,
    pub(crate) kind: String,
    pub(crate) time_in_force: String,
    pub(crate) quantity: Decimal,
    /// Dollar amount of an order that has no share quantity.
    pub(crate) notional: Option<Decimal>,
    pub(crate) limit: Option<Decimal>,
    pub(crate) stop: Option<Decimal>,
    pub(crate) report: OrderReport,
}

impl ListedOrder {
    /// Parses the side. Returns `None` for some spreads.
    pub(crate) fn known_side(&self) -> Option<Side> {
        Side::from_broker(&self.side)
    }
}

/// Identifies the order that a stream event refers to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamUpdate<'a> {
    /// Client order id; empty if the event has none.
    pub(crate) client_id: &'a str,
    pub(crate) broker_id: &'a str,
}

/// Order status at the broker, normalized across brokers.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum BrokerStatus {
    #[default]
    Open,
    /// Completely filled. The reported quantity must confirm the broker's status.
    Filled,
    Canceled,
    /// Replaced by an order that the broker does not identify.
    Replaced,
    Expired,
    Rejected,
}

/// Journaled event in an order's life.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum OrderEvent {
    #[serde(rename = "wanted")]
    Submitted(OrderRequest),
    /// The order is about to be sent.
    Sending,
    #[serde(rename = "seen")]
    Reported(OrderReport),
    /// The broker rejected the send request.
    Rejected(String),
    /// The send request got no response, or an inconclusive one.
    Unanswered(String),
    /// The send request certainly did not reach the broker.
    Unsent(String),
    /// Several broker orders could be this one.
    #[serde(rename = "several")]
    Ambiguous(Vec<String>),
    /// A person identified the broker order, or declared that there is none.
    #[serde(rename = "settled")]
    ManuallyResolved(Option<String>),
    /// The trader refused to send the order or its replacement.
    Refused(String),
    #[serde(rename = "cancel_wanted")]
    CancelRequested,
    /// The user requested a replacement.
    #[serde(rename = "replace_wanted")]
    ReplaceRequested(ReplaceRequest),
    /// The order is about to be canceled so that its replacement can be sent.
    #[serde(rename = "ending")]
    CancelingForReplace,
    /// The broker does not have the order, and no request is in flight.
    NotPlaced,
    /// The broker has busted or repriced fills that it reported earlier.
    Corrected(OrderReport),
    /// The stop is gone while this many shares are still held. Zero means that the position is
    /// closed.
    Unprotected(Decimal),
    /// The notification with this id was delivered.
    #[serde(rename = "told")]
    Notified(String),
}

/// Lifecycle state of an order in the trader.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum OrderState {
    /// Not sent yet.
    #[default]
    Queued,
    /// Sent, but not yet confirmed by the broker.
    Unknown,
    /// Several broker orders could be this one, so a person must resolve it.
    #[serde(rename = "ask_person")]
    NeedsReview,
    /// Open at the broker.
    Working,
    Filled,
    Canceled,
    Expired,
    Rejected,
    Refused,
    NotPlaced,
}

impl OrderState {
    /// Returns whether the state is terminal.
    pub(crate) fn is_final(self) -> bool {
        !matches!(
            self,
            Self::Queued | Self::Unknown | Self::NeedsReview | Self::Working
        )
    }
}

/// Notification to the user about an order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OrderNotification {
    /// Stable id, for deduplication.
    pub(crate) id: String,
    pub(crate) order: String,
    pub(crate) at: u64,
    pub(crate) kind: NotificationKind,
}

/// Quantity and cost of a fill, with the order's cumulative quantity in `filled`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Execution {
    pub(crate) quantity: Decimal,
    pub(crate) cost: Decimal,
    pub(crate) filled: Decimal,
    /// Time of the fill by the broker's clock, if reported.
    pub(crate) filled_at: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NotificationKind {
    Filled(Execution),
    /// Adjustment of earlier fills. A negative quantity reduces them.
    Corrected(Execution),
    Failed(String),
    /// This many shares are held without a stop.
    Unprotected(Decimal),
}

/// Action that the worker performs for an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OrderAction {
    Refuse(&'static str),
    /// Check whether this many shares are held without a stop, and warn the user if so.
    CheckUnprotected(Decimal),
    /// Cancel an exit that has nothing left to close, since the broker has not.
    CancelOrphan,
    /// Check that the account holds the shares that the order closes.
    CheckCover,
    Send,
    Poll,
    /// Poll the predecessor with this index for late fills.
    PollPredecessor(usize),
    /// Change the order's prices in place.
    Modify,
    Cancel,
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::Samples;

    use super::*;

    #[test]
    fn journal_samples_have_every_event_and_field() {
        Samples::load("trader", "journal")
            .assert_covers::<OrderEvent>()
            .assert_covers::<OrderRequest>()
            .assert_covers::<ReplaceRequest>()
            .assert_covers::<OrderReport>()
            .assert_covers::<BrokerStatus>()
            .assert_covers::<FillTotals>()
            .assert_covers::<CurrentTerms>()
            .assert_covers::<ReplaceChain>()
            .assert_covers::<BracketExits>()
            .assert_covers::<OrderType>()
            .assert_covers::<Side>()
            .assert_covers::<TimeInForce>();
    }

    #[test]
    fn state_names_are_unchanged() {
        Samples::load("trader", "order-state").assert_round_trip::<OrderState>();
    }
}
