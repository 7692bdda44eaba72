//! PURE: order matching, and the effect of fills on positions and linked orders.

use std::time::SystemTime;

use rust_decimal::Decimal;
use tidings_trading_common::order_types::{Side, TimeInForce};

use super::{
    super::{
        instrument::contract_multiplier,
        order::{OrderGroupRole, OrderStatus, Quote},
    },
    Account, OrderEvent, Trade, random_uuid,
};

/// Number of fills out of ten that are partial.
const PARTIAL_FILLS_PER_TEN_FILLS: u32 = 1;

impl Account {
    /// Fills all orders that are executable at the current quotes.
    pub(in super::super) fn fill_executable_orders(
        &mut self,
        mut quote: impl FnMut(&str) -> Quote,
        now: SystemTime,
    ) {
        for index in 0..self.orders.len() {
            let order = &mut self.orders[index];
            if order.status == OrderStatus::Canceled
                && order
                    .injected_delays
                    .late_fill_at
                    .is_some_and(|then| then <= now)
            {
                order.injected_delays.late_fill_at = None;
                let price = quote(&order.symbol).market_order_price(order.side);
                self.fill_remaining_quantity(index, price, now);
                continue;
            }
            if !matches!(order.status, OrderStatus::Open | OrderStatus::PartlyFilled) {
                continue;
            }
            let quote = quote(&order.symbol);
            if order
                .injected_delays
                .cancel_at
                .is_some_and(|then| then <= now)
            {
                order.injected_delays.cancel_at = None;
                self.set_final_order_status(
                    index,
                    OrderStatus::Canceled,
                    OrderEvent::Canceled,
                    now,
                );
                self.cancel_linked_orders(index, now);
                continue;
            }
            order.update_trailing_stop(quote);
            order.is_stop_triggered |= order.is_stop_reached(quote);
            match order.fill_price_for_quote(quote) {
                Some(price) => self.fill_order(index, price, now),
                None if matches!(
                    order.time_in_force,
                    TimeInForce::ImmediateOrCancel | TimeInForce::FillOrKill
                ) =>
                {
                    self.set_final_order_status(
                        index,
                        OrderStatus::Canceled,
                        OrderEvent::Canceled,
                        now,
                    );
                }
                None => {}
            }
        }
    }

    /// Fills an order, occasionally only in part.
    fn fill_order(&mut self, index: usize, price: Decimal, now: SystemTime) {
        let order = &mut self.orders[index];
        let left = order.remaining_quantity();
        let whole_shares = u32::try_from(left.trunc().mantissa()).unwrap_or_default();
        let may_be_partial = order.time_in_force != TimeInForce::FillOrKill && whole_shares > 1;
        let can_rest = order.time_in_force != TimeInForce::ImmediateOrCancel;
        if order
            .injected_delays
            .remaining_fill_allowed_at
            .is_some_and(|then| now < then)
        {
            return;
        }
        let quantity = if let Some(wait) = self
            .injected_partial_fill_delay
            .take_if(|_| may_be_partial && can_rest)
        {
            order.injected_delays.remaining_fill_allowed_at = Some(now + wait);
            Decimal::from(whole_shares / 2)
        } else if may_be_partial && self.rng.u32(0..10) < PARTIAL_FILLS_PER_TEN_FILLS {
            Decimal::from(self.rng.u32(1..whole_shares))
        } else {
            left
        };
        self.record_fill(index, quantity, price, now);
    }

    /// Fills the whole remaining quantity of an order.
    fn fill_remaining_quantity(&mut self, index: usize, price: Decimal, now: SystemTime) {
        let left = self.orders[index].remaining_quantity();
        self.record_fill(index, left, price, now);
    }

    fn record_fill(&mut self, index: usize, quantity: Decimal, price: Decimal, now: SystemTime) {
        let order = &mut self.orders[index];
        order.filled_quantity += quantity;
        order.filled_cost += quantity * price;
        order.updated_at = now;
        order.status = match order.remaining_quantity().is_zero() {
            true => OrderStatus::Filled,
            false => OrderStatus::PartlyFilled,
        };
        let signed = match order.side {
            Side::Buy => quantity,
            Side::Sell => -quantity,
        };
        let (symbol, is_filled) = (order.symbol.clone(), order.status == OrderStatus::Filled);
        self.trades.push(Trade {
            id: random_uuid(&mut self.rng),
            order_id: order.id,
            executed_at: now,
            quantity,
            price,
            cumulative_quantity: order.filled_quantity,
        });
        self.cash -= signed * price * contract_multiplier(&symbol);
        self.add_to_position(&symbol, signed, price);
        self.push_order_update(index, OrderEvent::Filled { quantity, price });
        match is_filled {
            true => self.update_linked_orders_after_fill(index, now),
            false => self.adjust_oco_sibling(index, quantity, now),
        }
    }

    /// Updates the orders linked to a completely filled one: activates the exit legs of a bracket
    /// entry, or cancels the other leg of an exit.
    fn update_linked_orders_after_fill(&mut self, index: usize, now: SystemTime) {
        match self.orders[index].group_role {
            OrderGroupRole::Standalone => {}
            OrderGroupRole::Entry {
                take_profit_id,
                stop_loss_id,
            } => {
                for exit in [take_profit_id, stop_loss_id] {
                    if let Ok(index) = self.find_order_index(exit)
                        && self.orders[index].status == OrderStatus::AwaitingEntryFill
                    {
                        self.orders[index].status = OrderStatus::Open;
                        self.orders[index].updated_at = now;
                        self.push_order_update(index, OrderEvent::New);
                    }
                }
            }
            OrderGroupRole::Exit { .. } => self.cancel_linked_orders(index, now),
        }
    }

    /// Cancels the orders that depend on this one: its exits or its sibling.
    pub(super) fn cancel_linked_orders(&mut self, index: usize, now: SystemTime) {
        let others = match self.orders[index].group_role {
            OrderGroupRole::Standalone => [None, None],
            OrderGroupRole::Entry {
                take_profit_id,
                stop_loss_id,
            } => [Some(take_profit_id), Some(stop_loss_id)],
            OrderGroupRole::Exit { sibling_id, .. } => [Some(sibling_id), None],
        };
        for other in others.into_iter().flatten() {
            if let Ok(index) = self.find_order_index(other)
                && !self.orders[index].status.is_final()
            {
                self.set_final_order_status(
                    index,
                    OrderStatus::Canceled,
                    OrderEvent::Canceled,
                    now,
                );
            }
        }
    }
}
