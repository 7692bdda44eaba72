//! PURE: an order, as every broker knows it.

use std::time::SystemTime;

use rust_decimal::Decimal;
use uuid::Uuid;

use crate::order_types::{OrderType, Side, TimeInForce, TrailOffset};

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
pub(super) enum OrderLink {
    Standalone,
    /// It opens a position; the others take profit and stop the loss.
    Entry {
        profit: Uuid,
        loss: Uuid,
    },
    /// It closes the position that `entry` opens; `other` goes if it fills.
    Exit {
        entry: Uuid,
        sibling: Uuid,
    },
}

/// What comes late after somebody has canceled an order, and when.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Delays {
    /// It ends only then, as if the exchange had to open first.
    pub(super) cancel_at: Option<SystemTime>,
    /// It is filled all the same.
    pub(super) late_fill_at: Option<SystemTime>,
    /// Its shares can be sold again.
    pub(super) shares_released_at: Option<SystemTime>,
    /// What is left of it can be filled.
    pub(super) remainder_at: Option<SystemTime>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Order {
    pub(super) id: Uuid,
    /// The caller's own name for it.
    pub(super) client_id: String,
    pub(super) symbol: String,
    pub(super) side: Side,
    pub(super) kind: OrderType,
    pub(super) time_in_force: TimeInForce,
    pub(super) quantity: Decimal,
    pub(super) filled: Decimal,
    /// What the filled part has cost.
    pub(super) cost: Decimal,
    /// What the account keeps for each share that is not yet filled.
    pub(super) reserved_per_share: Decimal,
    pub(super) status: Status,
    /// Whether the stop price was reached.
    pub(super) is_triggered: bool,
    /// The best price since it came, if it follows that.
    pub(super) best_price: Option<Decimal>,
    pub(super) delays: Delays,
    pub(super) link: OrderLink,
    /// Why it was rejected.
    pub(super) reason: Option<String>,
    pub(super) replaces: Option<Uuid>,
    pub(super) replaced_by: Option<Uuid>,
    pub(super) created_at: SystemTime,
    pub(super) updated_at: SystemTime,
}

impl Order {
    pub(super) fn remaining(&self) -> Decimal {
        self.quantity - self.filled
    }

    /// Whether it closes what another one opens.
    pub(super) fn is_exit(&self) -> bool {
        matches!(self.link, OrderLink::Exit { .. })
    }

    /// Whether it and another one close what was held before.
    pub(super) fn is_oco_leg(&self) -> bool {
        matches!(self.link, OrderLink::Exit { entry, sibling } if entry == self.id || entry == sibling)
    }

    /// The average price of what was filled.
    pub(super) fn average_price(&self) -> Option<Decimal> {
        (!self.filled.is_zero()).then(|| (self.cost / self.filled).round_dp(6).normalize())
    }

    /// The price at which it can be filled now, if it can.
    pub(super) fn fill_price(&self, quote: Quote) -> Option<Decimal> {
        let price = quote.taker_price(self.side);
        let is_within_limit = |limit: Decimal| match self.side {
            Side::Buy => price <= limit,
            Side::Sell => price >= limit,
        };
        let fills = match self.kind {
            OrderType::Market => true,
            OrderType::Limit { limit } => is_within_limit(limit),
            OrderType::Stop { .. } | OrderType::TrailingStop(_) => self.is_triggered,
            OrderType::StopLimit { limit, .. } => self.is_triggered && is_within_limit(limit),
        };
        fills.then_some(price)
    }

    /// Follows the best price, if that is how it waits.
    pub(super) fn update_trail(&mut self, quote: Quote) {
        if self.kind.trail().is_none() {
            return;
        }
        let best_price = self.best_price.unwrap_or(quote.taker_price(self.side));
        self.best_price = Some(match self.side {
            Side::Sell => best_price.max(quote.bid),
            Side::Buy => best_price.min(quote.ask),
        });
    }

    /// The price that it waits for.
    pub(super) fn stop_price(&self) -> Option<Decimal> {
        let (Some(trail), Some(best_price)) = (self.kind.trail(), self.best_price) else {
            return self.kind.stop();
        };
        let offset = match trail {
            TrailOffset::Amount(amount) => amount,
            TrailOffset::Percent(percent) => best_price * percent / Decimal::ONE_HUNDRED,
        };
        Some(
            (best_price - offset * self.side.closed_position_sign())
                .round_dp(4)
                .normalize(),
        )
    }

    /// Whether its stop price is reached.
    pub(super) fn is_stop_reached(&self, quote: Quote) -> bool {
        let Some(stop) = self.stop_price() else {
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
    pub(super) fn taker_price(self, side: Side) -> Decimal {
        match side {
            Side::Buy => self.ask,
            Side::Sell => self.bid,
        }
    }

    /// The middle.
    pub(super) fn mid(self) -> Decimal {
        (self.bid + self.ask) / Decimal::TWO
    }
}
