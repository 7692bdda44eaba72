//! PURE: one-cancels-other (OCO) groups, and replacing or modifying orders in them.

use std::time::SystemTime;

use rust_decimal::Decimal;
use tidings_trading_common::order_types::OrderType;
use uuid::Uuid;

use super::{
    super::order::{Order, OrderGroupRole, OrderStatus, Quote},
    Account, OrderError, OrderEvent, OrderRequest,
};

impl Account {
    /// Places an OCO pair that closes an existing position: a take-profit and a stop-loss. Returns
    /// the id of the take-profit.
    pub(super) fn place_oco_pair(
        &mut self,
        request: OrderRequest,
        loss: OrderType,
        name: Option<String>,
        quote: Quote,
        now: SystemTime,
    ) -> Result<Uuid, OrderError> {
        let single = OrderRequest {
            oco_stop_leg: None,
            ..request
        };
        let id = self.place_order(single.clone(), quote, now)?;
        let index = self.find_order_index(id)?;
        let profit = self.orders[index].clone();
        let [profit, loss] = self.build_oco_pair(profit, &single, loss, name, now);
        self.orders[index] = profit;
        self.orders.push(loss);
        self.push_order_update(self.orders.len() - 1, OrderEvent::New);
        Ok(id)
    }

    /// Builds the stop-loss for a take-profit order, and links the two as an OCO pair.
    pub(super) fn build_oco_pair(
        &mut self,
        mut profit: Order,
        request: &OrderRequest,
        order_type: OrderType,
        client_order_id: Option<String>,
        now: SystemTime,
    ) -> [Order; 2] {
        let request = OrderRequest {
            client_order_id,
            order_type,
            ..request.clone()
        };
        let (mut loss, _) = self.build_orders(&request, now);
        let entry_id = profit.id;
        (profit.group_role, loss.group_role) = (
            OrderGroupRole::Exit {
                entry_id,
                sibling_id: loss.id,
            },
            OrderGroupRole::Exit {
                entry_id,
                sibling_id: entry_id,
            },
        );
        [profit, loss]
    }

    /// Returns both legs of the pair of exits that contains `id`, the take-profit first.
    pub(in super::super) fn oco_leg_ids(&self, id: Uuid) -> Option<[Uuid; 2]> {
        let OrderGroupRole::Exit {
            entry_id,
            sibling_id,
        } = self.find_order(id)?.group_role
        else {
            return None;
        };
        Some(match self.find_order(entry_id)?.group_role {
            OrderGroupRole::Entry {
                take_profit_id,
                stop_loss_id,
            } => [take_profit_id, stop_loss_id],
            _ if entry_id == id => [id, sibling_id],
            _ => [sibling_id, id],
        })
    }

    /// Atomically replaces several orders with a new request. On failure the old orders remain.
    pub(in super::super) fn replace_order_group(
        &mut self,
        old: &[Uuid],
        request: OrderRequest,
        quote: Quote,
        now: SystemTime,
    ) -> Result<Uuid, OrderError> {
        let old = old.iter().map(|id| self.find_open_order_index(*id));
        let old: Vec<usize> = old.collect::<Result<_, _>>()?;
        let before: Vec<OrderStatus> = old.iter().map(|index| self.orders[*index].status).collect();
        // The old orders' reserved cash and shares are available to the new ones.
        for index in &old {
            self.orders[*index].status = OrderStatus::Replaced;
        }
        let placed = self.place_order(request, quote, now);
        for (index, status) in old.into_iter().zip(before) {
            match &placed {
                Ok(_) => self.set_final_order_status(
                    index,
                    OrderStatus::Replaced,
                    OrderEvent::Replaced,
                    now,
                ),
                Err(_) => self.orders[index].status = status,
            }
        }
        placed
    }

    /// Modifies an order's price or quantity in place, keeping its id.
    pub(in super::super) fn modify_order(
        &mut self,
        id: Uuid,
        order_type: OrderType,
        quantity: Decimal,
        quote: Quote,
        now: SystemTime,
    ) -> Result<(), OrderError> {
        let index = self.find_open_order_index(id)?;
        let old = self.orders[index].clone();
        if quantity <= old.filled_quantity {
            return Err(OrderError::NewQuantityNotAboveFilled);
        }
        let status = std::mem::replace(&mut self.orders[index].status, OrderStatus::Replaced);
        let next = Order {
            order_type,
            quantity,
            is_stop_triggered: false,
            trailing_best_price: None,
            updated_at: now,
            ..old
        };
        let reserves = self.check_buying_power(&next, quote, now);
        self.orders[index].status = status;
        self.orders[index] = Order {
            reserved_cash_per_share: reserves?,
            ..next
        };
        self.push_order_update(index, OrderEvent::New);
        Ok(())
    }

    /// Reduces or cancels the other exit after a partial fill, since both cover the same shares.
    pub(super) fn adjust_oco_sibling(&mut self, index: usize, filled: Decimal, now: SystemTime) {
        let OrderGroupRole::Exit { sibling_id, .. } = self.orders[index].group_role else {
            return;
        };
        let Ok(other) = self.find_order_index(sibling_id) else {
            return;
        };
        let is_open = !self.orders[other].status.is_final();
        if is_open
            && (self.cancels_oco_on_partial_fill
                || self.orders[other].remaining_quantity() <= filled)
        {
            self.set_final_order_status(other, OrderStatus::Canceled, OrderEvent::Canceled, now);
        } else if is_open {
            self.orders[other].quantity -= filled;
            self.orders[other].updated_at = now;
        }
    }
}
