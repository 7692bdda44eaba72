//! PURE: checks of buying power and of the shares available to sell.

use std::time::SystemTime;

use rust_decimal::Decimal;

use super::{
    super::order::{Order, OrderLink, Quote, Status},
    Account, OrderError,
};
use crate::order_types::{OrderType, Side};

impl Account {
    /// Checks that the account can cover a new order. Returns the cash to reserve per share, which
    /// is zero for a closing order.
    pub(super) fn check_buying_power(
        &self,
        order: &Order,
        quote: Quote,
        now: SystemTime,
    ) -> Result<Decimal, OrderError> {
        if matches!(order.link, OrderLink::Exit { .. }) {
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
                .filter(|other| self.competes_for_shares(other, order, now));
            let held = held.quantity.abs();
            let available =
                (held - competing.map(Order::remaining).sum::<Decimal>()).max(Decimal::ZERO);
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
        let price = match order.kind {
            OrderType::Limit { limit } | OrderType::StopLimit { limit, .. } => limit,
            OrderType::Stop { stop } => stop,
            OrderType::Market | OrderType::TrailingStop(_) => quote.taker_price(order.side),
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
    fn competes_for_shares(&self, order: &Order, candidate: &Order, now: SystemTime) -> bool {
        let is_open = matches!(order.status, Status::Working | Status::PartlyFilled)
            // A canceled order may release its shares late.
            || order.status == Status::Canceled && order.delays.shares_released_at.is_some_and(|at| now < at);
        // Only one of two exits can fill, so count them once.
        let is_counted = match order.link {
            OrderLink::Exit { sibling, .. } => {
                let other = self.order(sibling);
                other.is_none_or(|other| other.status.is_final() || order.id < other.id)
            }
            OrderLink::Standalone | OrderLink::Entry { .. } => true,
        };
        is_open && is_counted && order.symbol == candidate.symbol && order.side == candidate.side
    }

    /// Returns the cash available for new positions.
    pub(in super::super) fn buying_power(&self) -> Decimal {
        let opens = |order: &&Order| {
            !order.status.is_final() && !matches!(order.link, OrderLink::Exit { .. })
        };
        let reserved: Decimal = self
            .orders
            .iter()
            .filter(opens)
            .map(|order| order.remaining() * order.reserved_per_share)
            .sum();
        // A short sale ties up its proceeds, plus the same amount as margin.
        let short = self
            .positions
            .values()
            .filter(|held| held.quantity < Decimal::ZERO);
        let short: Decimal = short.map(|held| held.cost).sum();
        self.cash + short * Decimal::TWO - reserved
    }
}
