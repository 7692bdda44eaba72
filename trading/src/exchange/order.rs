//! PURE: broker-independent model of orders and quotes.

use std::time::SystemTime;

use rust_decimal::Decimal;
use uuid::Uuid;

use crate::order_types::{OrderType, Side, TimeInForce, TrailOffset};

/// Lifecycle state of an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    /// Active, and waiting for its price.
    Working,
    /// Inactive until its entry order fills.
    Held,
    PartlyFilled,
    Filled,
    Canceled,
    Replaced,
    Rejected,
}

impl Status {
    /// Returns whether the order can no longer change.
    pub(super) fn is_final(self) -> bool {
        !matches!(self, Self::Working | Self::Held | Self::PartlyFilled)
    }
}

/// An order's role in a bracket or OCO group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OrderLink {
    Standalone,
    /// Opens a position, with take-profit and stop-loss exits.
    Entry {
        profit: Uuid,
        loss: Uuid,
    },
    /// Closes the position that `entry` opens. Filling it cancels `sibling`.
    Exit {
        entry: Uuid,
        sibling: Uuid,
    },
}

/// Times of an order's delayed effects, set by injected faults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Delays {
    /// Time at which a pending cancel completes, as if the market had to open first.
    pub(super) cancel_at: Option<SystemTime>,
    /// Time at which the order fills although it was canceled.
    pub(super) late_fill_at: Option<SystemTime>,
    /// Time at which the canceled order's shares can be sold again.
    pub(super) shares_released_at: Option<SystemTime>,
    /// Time from which the remainder of a half-filled order can fill.
    pub(super) remainder_at: Option<SystemTime>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Order {
    pub(super) id: Uuid,
    /// Order id chosen by the client.
    pub(super) client_id: String,
    pub(super) symbol: String,
    pub(super) side: Side,
    pub(super) kind: OrderType,
    pub(super) time_in_force: TimeInForce,
    pub(super) quantity: Decimal,
    pub(super) filled: Decimal,
    /// Total cost of the filled quantity.
    pub(super) cost: Decimal,
    /// Cash reserved for each unfilled share.
    pub(super) reserved_per_share: Decimal,
    pub(super) status: Status,
    /// Whether the stop price has been reached.
    pub(super) is_triggered: bool,
    /// Best price since the order was placed, for a trailing stop.
    pub(super) best_price: Option<Decimal>,
    pub(super) delays: Delays,
    pub(super) link: OrderLink,
    /// Reason for the rejection, if the order was rejected.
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

    /// Returns whether the order is a bracket exit or an OCO leg.
    pub(super) fn is_exit(&self) -> bool {
        matches!(self.link, OrderLink::Exit { .. })
    }

    /// Returns whether the order is a leg of an OCO pair on an existing position.
    pub(super) fn is_oco_leg(&self) -> bool {
        matches!(self.link, OrderLink::Exit { entry, sibling } if entry == self.id || entry == sibling)
    }

    /// Returns the average fill price, or `None` if nothing is filled.
    pub(super) fn average_price(&self) -> Option<Decimal> {
        (!self.filled.is_zero()).then(|| (self.cost / self.filled).round_dp(6).normalize())
    }

    /// Returns the price at which the order fills at this quote, or `None` if it does not.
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

    /// Updates the best price of a trailing stop.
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

    /// Returns the current stop price. For a trailing stop it follows the best price.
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

    /// Returns whether the quote reaches the stop price.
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

/// Best bid and ask of a symbol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Quote {
    pub(super) bid: Decimal,
    pub(super) ask: Decimal,
}

impl Quote {
    /// Returns the price that a market order gets: the ask for a buy, the bid for a sell.
    pub(super) fn taker_price(self, side: Side) -> Decimal {
        match side {
            Side::Buy => self.ask,
            Side::Sell => self.bid,
        }
    }

    /// Returns the midpoint between bid and ask.
    pub(super) fn mid(self) -> Decimal {
        (self.bid + self.ask) / Decimal::TWO
    }
}
