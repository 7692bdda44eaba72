//! PURE: order matching, and the effect of fills on positions and linked orders.

use std::time::SystemTime;

use rust_decimal::Decimal;

use super::{
    super::{
        instrument::multiplier,
        order::{OrderLink, Quote, Status},
    },
    Account, OrderEvent, Trade, new_id,
};
use crate::order_types::{Side, TimeInForce};

/// Number of fills out of ten that are partial.
const PARTIAL_FILLS_PER_TEN: u32 = 1;

impl Account {
    /// Fills all orders that are executable at the current quotes.
    pub(in super::super) fn match_orders(
        &mut self,
        mut quote: impl FnMut(&str) -> Quote,
        now: SystemTime,
    ) {
        for index in 0..self.orders.len() {
            let order = &mut self.orders[index];
            if order.status == Status::Canceled
                && order.delays.late_fill_at.is_some_and(|then| then <= now)
            {
                order.delays.late_fill_at = None;
                let price = quote(&order.symbol).taker_price(order.side);
                self.fill_all(index, price, now);
                continue;
            }
            if !matches!(order.status, Status::Working | Status::PartlyFilled) {
                continue;
            }
            let quote = quote(&order.symbol);
            if order.delays.cancel_at.is_some_and(|then| then <= now) {
                order.delays.cancel_at = None;
                self.finalize(index, Status::Canceled, OrderEvent::Canceled, now);
                self.cancel_linked_orders(index, now);
                continue;
            }
            order.update_trail(quote);
            order.is_triggered |= order.is_stop_reached(quote);
            match order.fill_price(quote) {
                Some(price) => self.fill(index, price, now),
                None if matches!(
                    order.time_in_force,
                    TimeInForce::ImmediateOrCancel | TimeInForce::FillOrKill
                ) =>
                {
                    self.finalize(index, Status::Canceled, OrderEvent::Canceled, now);
                }
                None => {}
            }
        }
    }

    /// Fills an order, occasionally only in part.
    fn fill(&mut self, index: usize, price: Decimal, now: SystemTime) {
        let order = &mut self.orders[index];
        let left = order.remaining();
        let whole_shares = u32::try_from(left.trunc().mantissa()).unwrap_or_default();
        let may_be_partial = order.time_in_force != TimeInForce::FillOrKill && whole_shares > 1;
        let can_rest = order.time_in_force != TimeInForce::ImmediateOrCancel;
        if order.delays.remainder_at.is_some_and(|then| now < then) {
            return;
        }
        let quantity =
            if let Some(wait) = self.half_fill_delay.take_if(|_| may_be_partial && can_rest) {
                order.delays.remainder_at = Some(now + wait);
                Decimal::from(whole_shares / 2)
            } else if may_be_partial && self.rng.u32(0..10) < PARTIAL_FILLS_PER_TEN {
                Decimal::from(self.rng.u32(1..whole_shares))
            } else {
                left
            };
        self.execute(index, quantity, price, now);
    }

    /// Fills the whole remaining quantity of an order.
    fn fill_all(&mut self, index: usize, price: Decimal, now: SystemTime) {
        let left = self.orders[index].remaining();
        self.execute(index, left, price, now);
    }

    fn execute(&mut self, index: usize, quantity: Decimal, price: Decimal, now: SystemTime) {
        let order = &mut self.orders[index];
        order.filled += quantity;
        order.cost += quantity * price;
        order.updated_at = now;
        order.status = match order.remaining().is_zero() {
            true => Status::Filled,
            false => Status::PartlyFilled,
        };
        let signed = match order.side {
            Side::Buy => quantity,
            Side::Sell => -quantity,
        };
        let (symbol, is_filled) = (order.symbol.clone(), order.status == Status::Filled);
        self.trades.push(Trade {
            id: new_id(&mut self.rng),
            order_id: order.id,
            executed_at: now,
            quantity,
            price,
            cumulative_quantity: order.filled,
        });
        self.cash -= signed * price * multiplier(&symbol);
        self.add_to_position(&symbol, signed, price);
        self.push_update(index, OrderEvent::Filled { quantity, price });
        match is_filled {
            true => self.on_filled(index, now),
            false => self.adjust_oco_sibling(index, quantity, now),
        }
    }

    /// Handles a complete fill: activates an entry's exits, or cancels an exit's sibling.
    fn on_filled(&mut self, index: usize, now: SystemTime) {
        match self.orders[index].link {
            OrderLink::Standalone => {}
            OrderLink::Entry { profit, loss } => {
                for exit in [profit, loss] {
                    if let Ok(index) = self.index_of(exit)
                        && self.orders[index].status == Status::Held
                    {
                        self.orders[index].status = Status::Working;
                        self.orders[index].updated_at = now;
                        self.push_update(index, OrderEvent::New);
                    }
                }
            }
            OrderLink::Exit { .. } => self.cancel_linked_orders(index, now),
        }
    }

    /// Cancels the orders that depend on this one: its exits or its sibling.
    pub(super) fn cancel_linked_orders(&mut self, index: usize, now: SystemTime) {
        let others = match self.orders[index].link {
            OrderLink::Standalone => [None, None],
            OrderLink::Entry { profit, loss } => [Some(profit), Some(loss)],
            OrderLink::Exit { sibling, .. } => [Some(sibling), None],
        };
        for other in others.into_iter().flatten() {
            if let Ok(index) = self.index_of(other)
                && !self.orders[index].status.is_final()
            {
                self.finalize(index, Status::Canceled, OrderEvent::Canceled, now);
            }
        }
    }
}
