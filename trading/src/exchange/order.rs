//! PURE: an order, as every broker knows it.

use std::time::SystemTime;

use rust_decimal::Decimal;
use uuid::Uuid;

use crate::order_types::{Kind, Side, TimeInForce, Trail};

/// How far it has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    /// It waits for its price.
    Working,
    /// It waits for another order.
    Held,
    PartlyFilled,
    Filled,
    Canceled,
    Replaced,
    Rejected,
}

impl Status {
    /// Whether nothing more becomes of it.
    pub(super) fn is_final(self) -> bool {
        !matches!(self, Self::Working | Self::Held | Self::PartlyFilled)
    }
}

/// What ties it to others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Alone,
    /// It opens a position; the others take profit and stop the loss.
    Entry {
        profit: Uuid,
        loss: Uuid,
    },
    /// It closes the position that `entry` opens; `other` goes if it fills.
    Exit {
        entry: Uuid,
        other: Uuid,
    },
}

/// What comes late after somebody has canceled an order, and when.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Late {
    /// It ends only then, as if the exchange had to open first.
    pub(super) ends: Option<SystemTime>,
    /// It is filled all the same.
    pub(super) fills: Option<SystemTime>,
    /// Its shares can be sold again.
    pub(super) frees: Option<SystemTime>,
    /// What is left of it can be filled.
    pub(super) rest: Option<SystemTime>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Order {
    pub(super) id: Uuid,
    /// The caller's own name for it.
    pub(super) client_id: String,
    pub(super) symbol: String,
    pub(super) side: Side,
    pub(super) kind: Kind,
    pub(super) holds: TimeInForce,
    pub(super) quantity: Decimal,
    pub(super) filled: Decimal,
    /// What the filled part has cost.
    pub(super) cost: Decimal,
    /// What the account keeps for each share that is not yet filled.
    pub(super) reserves: Decimal,
    pub(super) status: Status,
    /// Whether the stop price was reached.
    pub(super) is_triggered: bool,
    /// The best price since it came, if it follows that.
    pub(super) best: Option<Decimal>,
    pub(super) late: Late,
    pub(super) part: Part,
    /// Why it was rejected.
    pub(super) reason: Option<String>,
    pub(super) replaces: Option<Uuid>,
    pub(super) replaced_by: Option<Uuid>,
    pub(super) created: SystemTime,
    pub(super) updated: SystemTime,
}

impl Order {
    pub(super) fn left(&self) -> Decimal {
        self.quantity - self.filled
    }

    /// Whether it closes what another one opens.
    pub(super) fn is_exit(&self) -> bool {
        matches!(self.part, Part::Exit { .. })
    }

    /// Whether it and another one close what was held before.
    pub(super) fn is_of_pair(&self) -> bool {
        matches!(self.part, Part::Exit { entry, other } if entry == self.id || entry == other)
    }

    /// The average price of what was filled.
    pub(super) fn price(&self) -> Option<Decimal> {
        (!self.filled.is_zero()).then(|| (self.cost / self.filled).round_dp(6).normalize())
    }

    /// The price at which it can be filled now, if it can.
    pub(super) fn fills_at(&self, quote: Quote) -> Option<Decimal> {
        let price = quote.taken_by(self.side);
        let is_good = |limit: Decimal| match self.side {
            Side::Buy => price <= limit,
            Side::Sell => price >= limit,
        };
        let fills = match self.kind {
            Kind::Market => true,
            Kind::Limit { limit } => is_good(limit),
            Kind::Stop { .. } | Kind::Trail(_) => self.is_triggered,
            Kind::StopLimit { limit, .. } => self.is_triggered && is_good(limit),
        };
        fills.then_some(price)
    }

    /// Follows the best price, if that is how it waits.
    pub(super) fn follow(&mut self, quote: Quote) {
        if self.kind.trail().is_none() {
            return;
        }
        let best = self.best.unwrap_or(quote.taken_by(self.side));
        self.best = Some(match self.side {
            Side::Sell => best.max(quote.bid),
            Side::Buy => best.min(quote.ask),
        });
    }

    /// The price that it waits for.
    pub(super) fn stop(&self) -> Option<Decimal> {
        let (Some(trail), Some(best)) = (self.kind.trail(), self.best) else {
            return self.kind.stop();
        };
        let away = match trail {
            Trail::Amount(amount) => amount,
            Trail::Percent(percent) => best * percent / Decimal::ONE_HUNDRED,
        };
        Some((best - away * self.side.closes()).round_dp(4).normalize())
    }

    /// Whether its stop price is reached.
    pub(super) fn triggers(&self, quote: Quote) -> bool {
        let Some(stop) = self.stop() else {
            return false;
        };
        match self.side {
            Side::Buy => quote.ask >= stop,
            Side::Sell => quote.bid <= stop,
        }
    }
}

/// What a share can be sold and bought for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Quote {
    pub(super) bid: Decimal,
    pub(super) ask: Decimal,
}

impl Quote {
    /// What whoever does not wait pays or gets.
    pub(super) fn taken_by(self, side: Side) -> Decimal {
        match side {
            Side::Buy => self.ask,
            Side::Sell => self.bid,
        }
    }

    /// The middle.
    pub(super) fn price(self) -> Decimal {
        (self.bid + self.ask) / Decimal::TWO
    }
}
