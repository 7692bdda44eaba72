//! PURE: broker-independent model of orders and quotes.

use std::time::SystemTime;

use rust_decimal::Decimal;
use tidings_trading_common::order_types::{OrderType, Side, TimeInForce, TrailingStopOffset};
use uuid::Uuid;

/// Lifecycle state of an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OrderStatus {
    /// Active, and waiting for its price.
    Open,
    /// Inactive until its entry order fills.
    AwaitingEntryFill,
    PartlyFilled,
    Filled,
    Canceled,
    Replaced,
    Rejected,
}

impl OrderStatus {
    /// Returns whether the order can no longer change.
    pub(super) fn is_final(self) -> bool {
        !matches!(
            self,
            Self::Open | Self::AwaitingEntryFill | Self::PartlyFilled
        )
    }
}

/// An order's role in a bracket or OCO group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OrderGroupRole {
    Standalone,
    /// Opens a position, with take-profit and stop-loss exits.
    Entry {
        take_profit_id: Uuid,
        stop_loss_id: Uuid,
    },
    /// Closes the position that `entry` opens. Filling it cancels `sibling`.
    Exit {
        entry_id: Uuid,
        sibling_id: Uuid,
    },
}

/// Times of an order's delayed effects, set by injected faults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct InjectedDelays {
    /// Time at which a pending cancel completes, as if the market had to open first.
    pub(super) cancel_at: Option<SystemTime>,
    /// Time at which the order fills although it was canceled.
    pub(super) late_fill_at: Option<SystemTime>,
    /// Time at which the canceled order's shares can be sold again.
    pub(super) shares_released_at: Option<SystemTime>,
    /// Time from which the remainder of a half-filled order can fill.
    pub(super) remaining_fill_allowed_at: Option<SystemTime>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Order {
    pub(super) id: Uuid,
    /// Order id chosen by the client.
    pub(super) client_order_id: String,
    pub(super) symbol: String,
    pub(super) side: Side,
    pub(super) order_type: OrderType,
    pub(super) time_in_force: TimeInForce,
    pub(super) quantity: Decimal,
    pub(super) filled_quantity: Decimal,
    /// Total cost of the filled quantity.
    pub(super) filled_cost: Decimal,
    /// Cash reserved for each unfilled share.
    pub(super) reserved_cash_per_share: Decimal,
    pub(super) status: OrderStatus,
    /// Whether the stop price has been reached.
    pub(super) is_stop_triggered: bool,
    /// Best price since the order was placed, for a trailing stop.
    pub(super) trailing_best_price: Option<Decimal>,
    pub(super) injected_delays: InjectedDelays,
    pub(super) group_role: OrderGroupRole,
    /// Reason for the rejection, if the order was rejected.
    pub(super) rejection_reason: Option<String>,
    pub(super) replaced_order_id: Option<Uuid>,
    pub(super) replaced_by: Option<Uuid>,
    pub(super) created_at: SystemTime,
    pub(super) updated_at: SystemTime,
}

impl Order {
    pub(super) fn remaining_quantity(&self) -> Decimal {
        self.quantity - self.filled_quantity
    }

    /// Returns whether the order is a bracket exit or an OCO leg.
    pub(super) fn is_exit_leg(&self) -> bool {
        matches!(self.group_role, OrderGroupRole::Exit { .. })
    }

    /// Returns whether the order is a leg of an OCO pair on an existing position.
    pub(super) fn is_oco_leg(&self) -> bool {
        matches!(self.group_role, OrderGroupRole::Exit { entry_id, sibling_id } if entry_id == self.id || entry_id == sibling_id)
    }

    /// Returns the average fill price, or `None` if nothing is filled.
    pub(super) fn average_price(&self) -> Option<Decimal> {
        (!self.filled_quantity.is_zero()).then(|| {
            (self.filled_cost / self.filled_quantity)
                .round_dp(6)
                .normalize()
        })
    }

    /// Returns the price at which the order fills at this quote, or `None` if it does not.
    pub(super) fn fill_price_for_quote(&self, quote: Quote) -> Option<Decimal> {
        let price = quote.market_order_price(self.side);
        let is_within_limit = |limit: Decimal| match self.side {
            Side::Buy => price <= limit,
            Side::Sell => price >= limit,
        };
        let fills = match self.order_type {
            OrderType::Market => true,
            OrderType::Limit { limit_price } => is_within_limit(limit_price),
            OrderType::Stop { .. } | OrderType::TrailingStop(_) => self.is_stop_triggered,
            OrderType::StopLimit { limit_price, .. } => {
                self.is_stop_triggered && is_within_limit(limit_price)
            }
        };
        fills.then_some(price)
    }

    /// Updates the best price of a trailing stop.
    pub(super) fn update_trailing_stop(&mut self, quote: Quote) {
        if self.order_type.trail_offset().is_none() {
            return;
        }
        let best_price = self
            .trailing_best_price
            .unwrap_or(quote.market_order_price(self.side));
        self.trailing_best_price = Some(match self.side {
            Side::Sell => best_price.max(quote.bid),
            Side::Buy => best_price.min(quote.ask),
        });
    }

    /// Returns the current stop price. For a trailing stop it follows the best price.
    pub(super) fn stop_price(&self) -> Option<Decimal> {
        let (Some(trail), Some(best_price)) =
            (self.order_type.trail_offset(), self.trailing_best_price)
        else {
            return self.order_type.stop_price();
        };
        let offset = match trail {
            TrailingStopOffset::Amount(amount) => amount,
            TrailingStopOffset::Percent(percent) => best_price * percent / Decimal::ONE_HUNDRED,
        };
        Some(
            (best_price - offset * self.side.sign_of_position_to_close())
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
    pub(super) fn market_order_price(self, side: Side) -> Decimal {
        match side {
            Side::Buy => self.ask,
            Side::Sell => self.bid,
        }
    }

    /// Returns the midpoint between bid and ask.
    pub(super) fn mid_price(self) -> Decimal {
        (self.bid + self.ask) / Decimal::TWO
    }
}
