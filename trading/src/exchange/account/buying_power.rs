//! PURE: buying power: what an account can pay, and what it can sell.

use std::time::SystemTime;

use rust_decimal::Decimal;

use super::{
    super::order::{Order, Part, Quote, Status},
    Account, ExchangeRefusal,
};
use crate::order_types::{Kind, Side};

impl Account {
    /// Says what the account must keep for each share of an order that is not yet placed.
    pub(super) fn can_afford(
        &self,
        order: &Order,
        quote: Quote,
        now: SystemTime,
    ) -> Result<Decimal, ExchangeRefusal> {
        if matches!(order.part, Part::Exit { .. }) {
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
        let wants = order.quantity;
        if closes {
            let takes = self
                .orders
                .iter()
                .filter(|other| self.takes(other, order, now));
            let held = held.quantity.abs();
            let has = (held - takes.map(Order::left).sum::<Decimal>()).max(Decimal::ZERO);
            return match wants > has {
                true => Err(ExchangeRefusal::Shares {
                    symbol: order.symbol.clone(),
                    held,
                    has,
                    wants,
                }),
                false => Ok(Decimal::ZERO),
            };
        }
        let price = match order.kind {
            Kind::Limit { limit } | Kind::StopLimit { limit, .. } => limit,
            Kind::Stop { stop } => stop,
            Kind::Market | Kind::Trail(_) => quote.taken_by(order.side),
        };
        let (has, costs) = (self.buying_power(), price * wants);
        match costs > has {
            true => Err(ExchangeRefusal::Money { has, costs }),
            false => Ok(price),
        }
    }

    /// Whether an order may take shares that `wanted` asks for.
    fn takes(&self, order: &Order, wanted: &Order, now: SystemTime) -> bool {
        let is_open = matches!(order.status, Status::Working | Status::PartlyFilled)
            // Its shares are free a moment later.
            || order.status == Status::Canceled && order.late.frees.is_some_and(|at| now < at);
        // Of the two exits of a bracket only one is filled.
        let is_counted = match order.part {
            Part::Exit { other, .. } => {
                let other = self.order(other);
                other.is_none_or(|other| other.status.is_final() || order.id < other.id)
            }
            Part::Alone | Part::Entry { .. } => true,
        };
        is_open && is_counted && order.symbol == wanted.symbol && order.side == wanted.side
    }

    /// What new positions may cost.
    pub(in super::super) fn buying_power(&self) -> Decimal {
        let opens =
            |order: &&Order| !order.status.is_final() && !matches!(order.part, Part::Exit { .. });
        let promised: Decimal = self
            .orders
            .iter()
            .filter(opens)
            .map(|order| order.left() * order.reserves)
            .sum();
        // What a short sale brought is kept, and as much again.
        let short = self
            .positions
            .values()
            .filter(|held| held.quantity < Decimal::ZERO);
        let short: Decimal = short.map(|held| held.cost).sum();
        self.cash + short * Decimal::TWO - promised
    }
}
