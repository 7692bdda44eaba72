//! PURE: types of an order: what is wanted of it, the events that can happen to it, and the news
//! for its user.

use std::ops::Add;

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};

use crate::{
    instrument::Instrument,
    order_types::{BracketExits, OrderType, Side, TimeInForce},
};

/// What a user wants.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct OrderRequest {
    pub(crate) symbol: String,
    pub(crate) side: Side,
    pub(crate) kind: OrderType,
    #[serde(rename = "holds")]
    pub(crate) time_in_force: TimeInForce,
    pub(crate) quantity: Decimal,
    /// What closes again the position that it opens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) exits: Option<BracketExits>,
    /// Stops the loss of shares that are held already, while the order itself, a limit, takes their profit: one ends
    /// the other. Such an order opens nothing, and has no `exits`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "or_stop")]
    pub(crate) oco_stop: Option<OrderType>,
    /// Whether it may only close what is held: a sale never sells short, a purchase only buys back. Without a word, a
    /// sale of what is held closes it only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) close_only: Option<bool>,
    /// Later it is not sent any more; in ms since 1970, as all times here.
    pub(crate) valid_until: u64,
}

impl OrderRequest {
    /// Whether it may open no position. That is the default for a sale without exits.
    pub(crate) fn only_closes(&self) -> bool {
        let is_sale = self.side == Side::Sell && self.exits.is_none();
        self.close_only.unwrap_or(is_sale)
    }

    /// One for a day and without anything beside it, which may be sent at any time.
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

/// What a user wants instead.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct ReplaceRequest {
    pub(crate) kind: OrderType,
    /// In all, with what is filled already.
    pub(crate) quantity: Decimal,
    pub(crate) valid_until: u64,
}

/// Shares, and what they have cost.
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
    /// Whether something may still become of it.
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

/// What an order at the broker says of those that it has replaced, and what it is itself.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct ReplaceChain {
    /// What they have filled, and what that has cost: both are in the view's sums.
    pub(crate) filled: Decimal,
    pub(crate) cost: Decimal,
    /// Of all together.
    pub(crate) quantity: Decimal,
    pub(crate) limit: Option<Decimal>,
    pub(crate) stop: Option<Decimal>,
}

/// What an order is for, as the broker has it now: a split changes it there, and so does its user.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct CurrentTerms {
    /// With what is filled of it, and without what it has replaced.
    pub(crate) quantity: Decimal,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) limit: Option<Decimal>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stop: Option<Decimal>,
}

/// What a broker says of an order.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct OrderReport {
    /// The broker's own name for it.
    pub(crate) id: String,
    #[serde(rename = "standing")]
    pub(crate) status: BrokerStatus,
    /// The broker's own word for that.
    #[serde(rename = "status")]
    pub(crate) raw_status: String,
    pub(crate) filled: Decimal,
    /// What the filled part has cost.
    pub(crate) cost: Decimal,
    /// The broker's time of the last fill, where it says so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) filled_at: Option<u64>,
    /// Whether the cost is reckoned from an average, which the broker has rounded: then it says little of a small part.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "is_average")]
    pub(crate) is_cost_from_average: bool,
    /// What was filled since the view before, where the broker tells each trade.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "part")]
    pub(crate) new_fills: Option<FillTotals>,
    /// What it is for, where the broker says so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "now")]
    pub(crate) current_terms: Option<CurrentTerms>,
    /// Set if it has replaced others there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "replaced")]
    pub(crate) replace_chain: Option<Box<ReplaceChain>>,
    /// The order in whose place it stands, where the broker tells of each by itself: what that one has filled is not in
    /// these sums.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "after")]
    pub(crate) predecessor: Option<Box<OrderReport>>,
    /// Its exits: the one that takes the profit, and the one that stops the loss.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) legs: Vec<OrderReport>,
}

/// An order at the broker, whoever has made it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ListedOrder {
    /// The name that its maker has given it.
    pub(crate) client_id: String,
    /// The order that it has replaced.
    pub(crate) replaces: Option<String>,
    pub(crate) symbol: String,
    pub(crate) instrument: Instrument,
    /// An id shared by orders of which only one can fill, where the broker links them.
    pub(crate) group: Option<String>,
    /// Whether it trades several instruments at once.
    pub(crate) is_spread: bool,
    /// As the broker writes these.
    pub(crate) side: String,
    pub(crate) kind: String,
    pub(crate) time_in_force: String,
    pub(crate) quantity: Decimal,
    /// The money that it is about, if it has no quantity.
    pub(crate) notional: Option<Decimal>,
    pub(crate) limit: Option<Decimal>,
    pub(crate) stop: Option<Decimal>,
    pub(crate) report: OrderReport,
}

impl ListedOrder {
    /// None for some spreads.
    pub(crate) fn known_side(&self) -> Option<Side> {
        Side::from_broker(&self.side)
    }
}

/// An order at the broker to which something has happened.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamUpdate<'a> {
    /// The name that its maker has given it.
    pub(crate) client_id: &'a str,
    /// The broker's own.
    pub(crate) broker_id: &'a str,
}

/// Whether something may still become of an order.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum BrokerStatus {
    #[default]
    Open,
    /// All of it: a status without the quantity is not enough.
    Filled,
    Canceled,
    /// Another one is in its place, which the broker does not name.
    Replaced,
    Expired,
    Rejected,
}

/// Something that happened to an order.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum OrderEvent {
    #[serde(rename = "wanted")]
    Submitted(OrderRequest),
    /// A request is about to leave.
    Sending,
    #[serde(rename = "seen")]
    Reported(OrderReport),
    /// The broker's answer to the request.
    Rejected(String),
    /// The request has no answer, or none that says whether it was taken.
    Unanswered(String),
    /// It is certain that the request has not left.
    Unsent(String),
    /// The broker has several orders that may be this one.
    #[serde(rename = "several")]
    Ambiguous(Vec<String>),
    /// A person has said which order at the broker it is, or that it is none.
    #[serde(rename = "settled")]
    ManuallyResolved(Option<String>),
    /// It will never be sent.
    Refused(String),
    #[serde(rename = "cancel_wanted")]
    CancelRequested,
    /// Another order is wanted in its place.
    #[serde(rename = "replace_wanted")]
    ReplaceRequested(ReplaceRequest),
    /// The broker is about to be asked to end it, so that another order can take its place.
    #[serde(rename = "ending")]
    CancelingForReplace,
    /// The broker does not have it, and no request is under way.
    NotPlaced,
    /// The broker has taken back what it had said of fills.
    Corrected(OrderReport),
    /// So many shares are held, and the order that was to stop their loss is gone. With 0 nothing is held any more.
    Unprotected(Decimal),
    /// The user was told.
    #[serde(rename = "told")]
    Notified(String),
}

/// How far an order has come.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum OrderState {
    /// It was not sent.
    #[default]
    Queued,
    /// It was sent, and the broker has not said that it has it.
    Unknown,
    /// The broker may have it, under one of several names: only a person can tell.
    #[serde(rename = "ask_person")]
    NeedsReview,
    /// The broker has it.
    Working,
    Filled,
    Canceled,
    Expired,
    Rejected,
    Refused,
    NotPlaced,
}

impl OrderState {
    /// Whether nothing more is expected.
    pub(crate) fn is_final(self) -> bool {
        !matches!(
            self,
            Self::Queued | Self::Unknown | Self::NeedsReview | Self::Working
        )
    }
}

/// Something that the user is to be told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OrderNotification {
    /// The same whenever it is told.
    pub(crate) id: String,
    pub(crate) order: String,
    pub(crate) at: u64,
    pub(crate) kind: NotificationKind,
}

/// So much was traded for so much money, and `filled` in all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Execution {
    pub(crate) quantity: Decimal,
    pub(crate) cost: Decimal,
    pub(crate) filled: Decimal,
    /// The broker's time, where it says so.
    pub(crate) filled_at: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NotificationKind {
    Filled(Execution),
    /// The same after all; less than before, if the quantity is below 0.
    Corrected(Execution),
    Failed(String),
    /// So many shares are held without a stop.
    Unprotected(Decimal),
}

/// What is to be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OrderAction {
    Refuse(&'static str),
    /// So many shares are held without a stop.
    CheckUnprotected(Decimal),
    /// Nothing is left that it could close, and the broker has not ended it.
    CancelOrphan,
    /// Does the account hold what the order is to close?
    CheckCover,
    Send,
    Poll,
    /// A look at one of the orders that it was before.
    PollPredecessor(usize),
    /// Other prices are wanted of it.
    Modify,
    Cancel,
}

#[cfg(test)]
mod golden {
    use tidings_bounds::golden::Samples;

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
