//! PURE: the order's data types: requests, broker reports, journal events, states, actions and
//! notifications.

use std::{fmt, ops::Add};

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use tidings_trading_common::{
    instrument::Instrument,
    order_types::{BracketExits, OrderType, Side, TimeInForce, TrailingStopOffset},
};

/// An order as the user submitted it.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct OrderRequest {
    pub(crate) symbol: String,
    pub(crate) side: Side,
    #[serde(rename = "kind")]
    pub(crate) order_type: OrderType,
    #[serde(rename = "holds")]
    pub(crate) time_in_force: TimeInForce,
    pub(crate) quantity: Decimal,
    /// Take-profit and stop-loss of a bracket order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "exits")]
    pub(crate) bracket_exits: Option<BracketExits>,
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
    #[serde(rename = "valid_until")]
    pub(crate) send_deadline_ms: u64,
}

impl OrderRequest {
    /// Returns whether the order must not open a position. That is the default for a sale without
    /// exits.
    pub(crate) fn is_close_only(&self) -> bool {
        let is_sale = self.side == Side::Sell && self.bracket_exits.is_none();
        self.close_only.unwrap_or(is_sale)
    }

    /// Creates a plain day order without a send deadline.
    pub(crate) fn new(
        symbol: &str,
        side: Side,
        order_type: OrderType,
        quantity: impl Into<Decimal>,
    ) -> Self {
        Self {
            symbol: symbol.to_owned(),
            side,
            order_type,
            quantity: quantity.into(),
            send_deadline_ms: u64::MAX,
            ..Self::default()
        }
    }
}

/// New terms requested for an existing order.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct ReplaceRequest {
    #[serde(rename = "kind")]
    pub(crate) order_type: OrderType,
    /// Total quantity, including shares already filled.
    pub(crate) quantity: Decimal,
    #[serde(rename = "valid_until")]
    pub(crate) send_deadline_ms: u64,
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
        self.status == BrokerOrderStatus::Open
    }

    pub(crate) fn fill_totals(&self) -> FillTotals {
        FillTotals {
            quantity: self.filled_quantity,
            cost: self.filled_cost,
        }
    }
}

/// Totals of a chain of broker orders that replaced one another, and the last order's prices.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct ReplacementChainTotals {
    /// Quantity filled by the replaced orders. This and their cost are included in the totals of
    /// the enclosing `OrderReport`.
    #[serde(rename = "filled")]
    pub(crate) predecessor_filled_quantity: Decimal,
    #[serde(rename = "cost")]
    pub(crate) predecessor_fill_cost: Decimal,
    /// Total quantity of the whole chain.
    #[serde(rename = "quantity")]
    pub(crate) total_quantity: Decimal,
    #[serde(rename = "limit")]
    pub(crate) limit_price: Option<Decimal>,
    #[serde(rename = "stop")]
    pub(crate) stop_price: Option<Decimal>,
}

/// An order's quantity and prices at the broker, which a split or the user may have changed.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct CurrentOrderTerms {
    /// Quantity including the order's own fills, but not those of orders that it replaced.
    pub(crate) quantity: Decimal,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "limit")]
    pub(crate) limit_price: Option<Decimal>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "stop")]
    pub(crate) stop_price: Option<Decimal>,
}

/// State of an order as reported by the broker.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct OrderReport {
    /// The broker's order id.
    pub(crate) id: String,
    #[serde(rename = "standing")]
    pub(crate) status: BrokerOrderStatus,
    /// Status in the broker's own wording.
    #[serde(rename = "status")]
    pub(crate) raw_status: String,
    #[serde(rename = "filled")]
    pub(crate) filled_quantity: Decimal,
    /// Total cost of the filled shares.
    #[serde(rename = "cost")]
    pub(crate) filled_cost: Decimal,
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
    /// Fills that were announced as external trades before the order was recognized, as happens after
    /// a restore. They keep their `tradeId`, and are not announced again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "external")]
    pub(crate) externally_announced: Option<FillTotals>,
    /// Current quantity and prices, if reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "now")]
    pub(crate) current_terms: Option<CurrentOrderTerms>,
    /// Totals of the chain of replacements, if this order replaced others and this report's totals
    /// include their fills.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "replaced")]
    pub(crate) replace_chain: Option<Box<ReplacementChainTotals>>,
    /// The order that this one replaced, if the broker reports the two separately. Its fills are
    /// not included in this report's totals.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "after")]
    pub(crate) predecessor: Option<Box<OrderReport>>,
    /// Reports of the exits, take-profit first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "legs")]
    pub(crate) exit_legs: Vec<OrderReport>,
}

/// An own or external order in the broker's order list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ListedOrder {
    /// Client order id, set by the program that placed the order.
    pub(crate) client_id: String,
    /// Broker id of the order that this one replaced.
    pub(crate) replaced_order_id: Option<String>,
    pub(crate) symbol: String,
    pub(crate) instrument: Instrument,
    /// Id shared by orders of which only one can fill, if the broker links them.
    pub(crate) oco_group_id: Option<String>,
    /// Whether the order trades several instruments at once.
    pub(crate) is_multi_instrument: bool,
    /// Side in the broker's own spelling, as are `order_type` and `time_in_force`.
    pub(crate) side: String,
    pub(crate) order_type: String,
    pub(crate) time_in_force: String,
    pub(crate) quantity: Decimal,
    /// Dollar amount of an order that has no share quantity.
    pub(crate) notional_amount: Option<Decimal>,
    pub(crate) limit_price: Option<Decimal>,
    pub(crate) stop_price: Option<Decimal>,
    pub(crate) trail_offset: Option<TrailingStopOffset>,
    pub(crate) report: OrderReport,
}

impl ListedOrder {
    /// Parses the side. Returns `None` for some spreads.
    pub(crate) fn parsed_side(&self) -> Option<Side> {
        Side::parse_any_broker_format(&self.side)
    }
}

/// Identifies the order that a stream event refers to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OrderStreamUpdate<'a> {
    /// Client order id; empty if the event has none.
    pub(crate) client_id: &'a str,
    pub(crate) broker_order_id: &'a str,
}

/// Order status at the broker, normalized across brokers.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum BrokerOrderStatus {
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

/// Finding that an exit is for more shares than are left after another trade.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct ExcessExit {
    /// Number of shares too many. Zero withdraws the earlier finding.
    pub(crate) excess: Decimal,
    /// Applies to both exits of a pair.
    pub(crate) remedy: ExitRemedy,
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ExitRemedy {
    Cancel,
    ReduceTo(Decimal),
    Notify,
}

impl fmt::Display for ExcessExit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let excess = self.excess.normalize();
        match self.remedy {
            ExitRemedy::Cancel => write!(
                f,
                "another trade has closed this exit's {excess} shares, so it is being canceled"
            ),
            ExitRemedy::ReduceTo(left) => write!(
                f,
                "another trade has closed {excess} of this exit's shares, so it is being reduced to {}",
                left.normalize()
            ),
            ExitRemedy::Notify if excess.is_zero() => {
                f.write_str("this exit's shares are held again, so it is being kept")
            }
            ExitRemedy::Notify => write!(
                f,
                "after another trade, this order may be for {excess} shares more than are held, and \
                 could open a position: check it"
            ),
        }
    }
}

/// Journaled event in an order's life.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum OrderEvent {
    #[serde(rename = "wanted")]
    Submitted(OrderRequest),
    /// The order is about to be sent.
    #[serde(rename = "sending")]
    AboutToSend,
    #[serde(rename = "seen")]
    ReportedByBroker(OrderReport),
    /// The broker rejected the send request.
    #[serde(rename = "rejected")]
    RejectedByBroker(String),
    /// The send request got no response, or an inconclusive one.
    #[serde(rename = "unanswered")]
    SendUnanswered(String),
    /// The send request certainly did not reach the broker.
    #[serde(rename = "unsent")]
    SendNotDelivered(String),
    /// Several broker orders could be this one.
    #[serde(rename = "several")]
    AmbiguousMatch(Vec<String>),
    /// A person identified the broker order, or declared that there is none.
    #[serde(rename = "settled")]
    ManuallyResolved(Option<String>),
    /// The trader refused to send the order or its replacement.
    #[serde(rename = "refused")]
    RefusedByTrader(String),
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
    #[serde(rename = "corrected")]
    FillsCorrected(OrderReport),
    /// This many shares are held without the stop being active for them. Zero means that there is
    /// nothing more to report.
    #[serde(rename = "unprotected")]
    PositionUnprotected(Decimal),
    /// A stop or an exit could not be changed, and stays as it is.
    ReplacementFailed(String),
    ExcessExit(ExcessExit),
    /// The order had ended, but the broker reports it as open.
    Reopened(OrderReport),
    /// The notification with this id was delivered.
    #[serde(rename = "told")]
    NotificationDelivered(String),
}

/// Lifecycle state of an order in the trader.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum OrderState {
    /// Not sent yet.
    #[default]
    Queued,
    /// Sent, but not yet confirmed by the broker.
    #[serde(rename = "unknown")]
    SentUnconfirmed,
    /// Several broker orders could be this one, so a person must resolve it.
    #[serde(rename = "ask_person")]
    NeedsReview,
    /// Open at the broker.
    Working,
    Filled,
    Canceled,
    Expired,
    #[serde(rename = "rejected")]
    RejectedByBroker,
    #[serde(rename = "refused")]
    RefusedByTrader,
    NotPlaced,
}

impl OrderState {
    /// Returns whether the state is terminal.
    pub(crate) fn is_final(self) -> bool {
        !matches!(
            self,
            Self::Queued | Self::SentUnconfirmed | Self::NeedsReview | Self::Working
        )
    }
}

/// Notification to the user about an order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OrderNotification {
    /// Stable id, for deduplication.
    pub(crate) id: String,
    pub(crate) order_id: String,
    pub(crate) created_at: u64,
    pub(crate) kind: NotificationKind,
}

/// Quantity and cost of a fill, with the order's cumulative filled quantity after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Execution {
    pub(crate) quantity: Decimal,
    pub(crate) cost: Decimal,
    pub(crate) cumulative_quantity: Decimal,
    /// Time of the fill by the broker's clock, if reported.
    pub(crate) filled_at: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NotificationKind {
    Filled(Execution),
    /// Adjustment of earlier fills. A negative quantity reduces them.
    FillsCorrected(Execution),
    Failed(String),
    /// An `account:notice` that must not be lost.
    Notice {
        kind: &'static str,
        text: String,
    },
    /// This many shares are held without a stop.
    PositionUnprotected(Decimal),
}

/// Action that the worker performs for an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OrderAction {
    RefuseAfterSendDeadline(&'static str),
    /// Cancel an exit that has nothing left to close, since the broker has not.
    CancelOrphanedExitLeg,
    /// Check that the account holds the shares that the order closes.
    CheckEnoughSharesToClose,
    /// Ask the broker whether it has an order that was queued before the start.
    LookUpStoredOrder,
    Send,
    Poll,
    /// Poll the predecessor with this index for late fills.
    PollReplacedOrder(usize),
    /// Change the order's prices or quantity in place.
    ModifyPricesInPlace,
    Cancel,
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn journal_samples_have_every_event_and_field() {
        GoldenSamples::load("trader", "journal")
            .assert_covers_fields_and_variants::<OrderEvent>()
            .assert_covers_fields_and_variants::<OrderRequest>()
            .assert_covers_fields_and_variants::<ReplaceRequest>()
            .assert_covers_fields_and_variants::<OrderReport>()
            .assert_covers_fields_and_variants::<BrokerOrderStatus>()
            .assert_covers_fields_and_variants::<FillTotals>()
            .assert_covers_fields_and_variants::<CurrentOrderTerms>()
            .assert_covers_fields_and_variants::<ReplacementChainTotals>()
            .assert_covers_fields_and_variants::<BracketExits>()
            .assert_covers_fields_and_variants::<OrderType>()
            .assert_covers_fields_and_variants::<Side>()
            .assert_covers_fields_and_variants::<TimeInForce>();
    }

    #[test]
    fn state_names_are_unchanged() {
        GoldenSamples::load("trader", "order-state").assert_round_trip::<OrderState>();
    }
}
