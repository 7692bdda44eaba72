//! PURE: types of an order: what is wanted of it, the events that can happen to it, and the news
//! for its user.

use std::ops::Add;

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};

use crate::{
    instrument::Instrument,
    order_types::{Exits, Kind, Side, TimeInForce},
};

/// What a user wants.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct Wish {
    pub(crate) symbol: String,
    pub(crate) side: Side,
    pub(crate) kind: Kind,
    pub(crate) holds: TimeInForce,
    pub(crate) quantity: Decimal,
    /// What closes again the position that it opens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) exits: Option<Exits>,
    /// Stops the loss of shares that are held already, while the order itself, a limit, takes their profit: one ends
    /// the other. Such an order opens nothing, and has no `exits`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) or_stop: Option<Kind>,
    /// Whether it may only close what is held: a sale never sells short, a purchase only buys back. Without a word, a
    /// sale of what is held closes it only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) close_only: Option<bool>,
    /// Later it is not sent any more; in ms since 1970, as all times here.
    pub(crate) valid_until: u64,
}

impl Wish {
    /// Whether it may open no position. That is the default for a sale without exits.
    pub(crate) fn only_closes(&self) -> bool {
        let is_sale = self.side == Side::Sell && self.exits.is_none();
        self.close_only.unwrap_or(is_sale)
    }

    /// One for a day and without anything beside it, which may be sent at any time.
    pub(crate) fn new(symbol: &str, side: Side, kind: Kind, quantity: impl Into<Decimal>) -> Self {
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
pub(crate) struct Terms {
    pub(crate) kind: Kind,
    /// In all, with what is filled already.
    pub(crate) quantity: Decimal,
    pub(crate) valid_until: u64,
}

/// Shares, and what they have cost.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct Fills {
    pub(crate) quantity: Decimal,
    pub(crate) cost: Decimal,
}

impl Add for Fills {
    type Output = Self;

    fn add(self, more: Self) -> Self {
        Self {
            quantity: self.quantity + more.quantity,
            cost: self.cost + more.cost,
        }
    }
}

impl View {
    /// Whether something may still become of it.
    pub(crate) fn is_open(&self) -> bool {
        self.standing == Standing::Open
    }

    pub(crate) fn fills(&self) -> Fills {
        Fills {
            quantity: self.filled,
            cost: self.cost,
        }
    }
}

/// What an order at the broker says of those that it has replaced, and what it is itself.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct Replaced {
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
pub(crate) struct Now {
    /// With what is filled of it, and without what it has replaced.
    pub(crate) quantity: Decimal,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) limit: Option<Decimal>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stop: Option<Decimal>,
}

/// What a broker says of an order.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct View {
    /// The broker's own name for it.
    pub(crate) id: String,
    pub(crate) standing: Standing,
    /// The broker's own word for that.
    pub(crate) status: String,
    pub(crate) filled: Decimal,
    /// What the filled part has cost.
    pub(crate) cost: Decimal,
    /// The broker's time of the last fill, where it says so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) filled_at: Option<u64>,
    /// Whether the cost is reckoned from an average, which the broker has rounded: then it says little of a small part.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_average: bool,
    /// What was filled since the view before, where the broker tells each trade.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) part: Option<Fills>,
    /// What it is for, where the broker says so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) now: Option<Now>,
    /// Set if it has replaced others there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) replaced: Option<Box<Replaced>>,
    /// The order in whose place it stands, where the broker tells of each by itself: what that one has filled is not in
    /// these sums.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) after: Option<Box<View>>,
    /// Its exits: the one that takes the profit, and the one that stops the loss.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) legs: Vec<View>,
}

/// An order at the broker, whoever has made it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Listed {
    /// The name that its maker has given it.
    pub(crate) name: String,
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
    pub(crate) holds: String,
    pub(crate) quantity: Decimal,
    /// The money that it is about, if it has no quantity.
    pub(crate) money: Option<Decimal>,
    pub(crate) limit: Option<Decimal>,
    pub(crate) stop: Option<Decimal>,
    pub(crate) view: View,
}

impl Listed {
    /// None for some spreads.
    pub(crate) fn known_side(&self) -> Option<Side> {
        Side::from_broker(&self.side)
    }
}

/// An order at the broker to which something has happened.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Touched<'a> {
    /// The name that its maker has given it.
    pub(crate) name: &'a str,
    /// The broker's own.
    pub(crate) id: &'a str,
}

/// Whether something may still become of an order.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Standing {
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
pub(crate) enum Event {
    Wanted(Wish),
    /// A request is about to leave.
    Sending,
    Seen(View),
    /// The broker's answer to the request.
    Rejected(String),
    /// The request has no answer, or none that says whether it was taken.
    Unanswered(String),
    /// It is certain that the request has not left.
    Unsent(String),
    /// The broker has several orders that may be this one.
    Several(Vec<String>),
    /// A person has said which order at the broker it is, or that it is none.
    Settled(Option<String>),
    /// It will never be sent.
    Refused(String),
    CancelWanted,
    /// Another order is wanted in its place.
    ReplaceWanted(Terms),
    /// The broker is about to be asked to end it, so that another order can take its place.
    Ending,
    /// The broker does not have it, and no request is under way.
    NotPlaced,
    /// The broker has taken back what it had said of fills.
    Corrected(View),
    /// So many shares are held, and the order that was to stop their loss is gone. With 0 nothing is held any more.
    Unprotected(Decimal),
    /// The user was told.
    Told(String),
}

/// How far an order has come.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum State {
    /// It was not sent.
    #[default]
    Queued,
    /// It was sent, and the broker has not said that it has it.
    Unknown,
    /// The broker may have it, under one of several names: only a person can tell.
    AskPerson,
    /// The broker has it.
    Working,
    Filled,
    Canceled,
    Expired,
    Rejected,
    Refused,
    NotPlaced,
}

impl State {
    /// Whether nothing more is expected.
    pub(crate) fn is_final(self) -> bool {
        !matches!(
            self,
            Self::Queued | Self::Unknown | Self::AskPerson | Self::Working
        )
    }
}

/// Something that the user is to be told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct News {
    /// The same whenever it is told.
    pub(crate) id: String,
    pub(crate) order: String,
    pub(crate) at: u64,
    pub(crate) what: NewsKind,
}

/// So much was traded for so much money, and `filled` in all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Traded {
    pub(crate) quantity: Decimal,
    pub(crate) cost: Decimal,
    pub(crate) filled: Decimal,
    /// The broker's time, where it says so.
    pub(crate) filled_at: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NewsKind {
    Filled(Traded),
    /// The same after all; less than before, if the quantity is below 0.
    Corrected(Traded),
    Failed(String),
    /// So many shares are held without a stop.
    Unprotected(Decimal),
}

/// What is to be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Refuse(&'static str),
    /// So many shares are held without a stop.
    Warn(Decimal),
    /// Nothing is left that it could close, and the broker has not ended it.
    Drop,
    /// Does the account hold what the order is to close?
    Compare,
    Send,
    Look,
    /// A look at one of the orders that it was before.
    Recall(usize),
    /// Other prices are wanted of it.
    Change,
    Cancel,
}

#[cfg(test)]
mod golden {
    use tidings_bounds::golden::Samples;

    use super::*;

    #[test]
    fn journal_samples_have_every_event_and_field() {
        Samples::load("trader", "journal")
            .assert_covers::<Event>()
            .assert_covers::<Wish>()
            .assert_covers::<Terms>()
            .assert_covers::<View>()
            .assert_covers::<Standing>()
            .assert_covers::<Fills>()
            .assert_covers::<Now>()
            .assert_covers::<Replaced>()
            .assert_covers::<Exits>()
            .assert_covers::<Kind>()
            .assert_covers::<Side>()
            .assert_covers::<TimeInForce>();
    }

    #[test]
    fn state_names_are_unchanged() {
        Samples::load("trader", "order-state").assert_round_trip::<State>();
    }
}
