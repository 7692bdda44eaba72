//! PURE: checks of buying power and of the shares available to sell.

use std::time::SystemTime;

use rust_decimal::Decimal;
use tidings_trading_common::order_types::{OrderType, Side};

use super::{
    super::order::{Order, OrderGroupRole, OrderStatus, Quote},
    Account, OrderError,
};

impl Account {
    /// Checks that the account can cover a new order. Returns the cash to reserve per share, which
    /// is zero for a closing order.
    pub(super) fn check_buying_power(
        &self,
        order: &Order,
        quote: Quote,
        now: SystemTime,
    ) -> Result<Decimal, OrderError> {
        if matches!(order.group_role, OrderGroupRole::Exit { .. }) {
            return Ok(Decimal::ZERO);
        }
        let held = self
            .positions
            .get(&order.symbol)
            .copied()
            .unwrap_or_default();
        let closes = match order.side {
            Side::Buy => held.quantity < Decimal::ZERO,
            Side::Sell => held.quantity > Decimal::ZERO,
        };
        let requested = order.quantity;
        if closes {
            let competing = self
                .orders
                .iter()
                .filter(|other| !self.is_margin && self.reserves_same_shares(other, order, now));
            let held = held.quantity.abs();
            let available = (held - competing.map(Order::remaining_quantity).sum::<Decimal>())
                .max(Decimal::ZERO);
            return match requested > available {
                true => Err(OrderError::InsufficientShares {
                    symbol: order.symbol.clone(),
                    held,
                    available,
                    requested,
                }),
                false => Ok(Decimal::ZERO),
            };
        }
        let price = match order.order_type {
            OrderType::Limit { limit_price } | OrderType::StopLimit { limit_price, .. } => {
                limit_price
            }
            OrderType::Stop { stop_price } => stop_price,
            OrderType::Market | OrderType::TrailingStop(_) => quote.market_order_price(order.side),
        };
        let (available, required) = (self.buying_power(), price * requested);
        match required > available {
            true => Err(OrderError::InsufficientFunds {
                available,
                required,
            }),
            false => Ok(price),
        }
    }

    /// Returns whether `order` reserves shares that `candidate` would need.
    fn reserves_same_shares(&self, order: &Order, candidate: &Order, now: SystemTime) -> bool {
        let is_open = matches!(order.status, OrderStatus::Open | OrderStatus::PartlyFilled)
            // A canceled order may release its shares late.
            || order.status == OrderStatus::Canceled && order.injected_delays.shares_released_at.is_some_and(|at| now < at);
        // Only one of two exits can fill, so count them once.
        let is_counted = match order.group_role {
            OrderGroupRole::Exit { sibling_id, .. } => {
                let other = self.find_order(sibling_id);
                other.is_none_or(|other| other.status.is_final() || order.id < other.id)
            }
            OrderGroupRole::Standalone | OrderGroupRole::Entry { .. } => true,
        };
        is_open && is_counted && order.symbol == candidate.symbol && order.side == candidate.side
    }

    /// Returns the cash available for new positions.
    pub(in super::super) fn buying_power(&self) -> Decimal {
        let opens = |order: &&Order| {
            !order.status.is_final() && !matches!(order.group_role, OrderGroupRole::Exit { .. })
        };
        let reserved: Decimal = self
            .orders
            .iter()
            .filter(opens)
            .map(|order| order.remaining_quantity() * order.reserved_cash_per_share)
            .sum();
        // A short sale ties up its proceeds, plus the same amount as margin.
        let short = self
            .positions
            .values()
            .filter(|held| held.quantity < Decimal::ZERO);
        let short: Decimal = short.map(|held| held.cost_basis).sum();
        self.cash + short * Decimal::TWO - reserved
    }
}
