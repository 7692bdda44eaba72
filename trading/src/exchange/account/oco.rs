//! PURE: one-cancels-other (OCO) groups, and replacing or modifying orders in them.

use std::time::SystemTime;

use rust_decimal::Decimal;
use uuid::Uuid;

use super::{
    super::order::{Order, OrderLink, Quote, Status},
    Account, OrderError, OrderEvent, OrderRequest,
};
use crate::order_types::OrderType;

impl Account {
    /// Places an OCO pair that closes an existing position: a take-profit and a stop-loss. Returns
    /// the id of the take-profit.
    pub(super) fn place_oco(
        &mut self,
        request: OrderRequest,
        loss: OrderType,
        name: Option<String>,
        quote: Quote,
        now: SystemTime,
    ) -> Result<Uuid, OrderError> {
        let single = OrderRequest {
            oco_stop: None,
            ..request
        };
        let id = self.place(single.clone(), quote, now)?;
        let index = self.index_of(id)?;
        let profit = self.orders[index].clone();
        let [profit, loss] = self.link_oco(profit, &single, loss, name, now);
        self.orders[index] = profit;
        self.orders.push(loss);
        self.push_update(self.orders.len() - 1, OrderEvent::New);
        Ok(id)
    }

    /// Builds the stop-loss for a take-profit order, and links the two as an OCO pair.
    pub(super) fn link_oco(
        &mut self,
        mut profit: Order,
        request: &OrderRequest,
        kind: OrderType,
        client_id: Option<String>,
        now: SystemTime,
    ) -> [Order; 2] {
        let request = OrderRequest {
            client_id,
            kind,
            ..request.clone()
        };
        let (mut loss, _) = self.build_orders(&request, now);
        let entry = profit.id;
        (profit.link, loss.link) = (
            OrderLink::Exit {
                entry,
                sibling: loss.id,
            },
            OrderLink::Exit {
                entry,
                sibling: entry,
            },
        );
        [profit, loss]
    }

    /// Returns both legs of the pair of exits that contains `id`, the take-profit first.
    pub(in super::super) fn oco_legs(&self, id: Uuid) -> Option<[Uuid; 2]> {
        let OrderLink::Exit { entry, sibling } = self.order(id)?.link else {
            return None;
        };
        Some(match self.order(entry)?.link {
            OrderLink::Entry { profit, loss } => [profit, loss],
            _ if entry == id => [id, sibling],
            _ => [sibling, id],
        })
    }

    /// Atomically replaces several orders with a new request. On failure the old orders remain.
    pub(in super::super) fn replace_all(
        &mut self,
        old: &[Uuid],
        request: OrderRequest,
        quote: Quote,
        now: SystemTime,
    ) -> Result<Uuid, OrderError> {
        let old = old.iter().map(|id| self.open_order_index(*id));
        let old: Vec<usize> = old.collect::<Result<_, _>>()?;
        let before: Vec<Status> = old.iter().map(|index| self.orders[*index].status).collect();
        // The old orders' reserved cash and shares are available to the new ones.
        for index in &old {
            self.orders[*index].status = Status::Replaced;
        }
        let placed = self.place(request, quote, now);
        for (index, status) in old.into_iter().zip(before) {
            match &placed {
                Ok(_) => self.finalize(index, Status::Replaced, OrderEvent::Replaced, now),
                Err(_) => self.orders[index].status = status,
            }
        }
        placed
    }

    /// Modifies an order's price or quantity in place, keeping its id.
    pub(in super::super) fn modify(
        &mut self,
        id: Uuid,
        kind: OrderType,
        quantity: Decimal,
        quote: Quote,
        now: SystemTime,
    ) -> Result<(), OrderError> {
        let index = self.open_order_index(id)?;
        let old = self.orders[index].clone();
        if quantity <= old.filled {
            return Err(OrderError::QuantityAlreadyFilled);
        }
        let status = std::mem::replace(&mut self.orders[index].status, Status::Replaced);
        let next = Order {
            kind,
            quantity,
            is_triggered: false,
            best_price: None,
            updated_at: now,
            ..old
        };
        let reserves = self.check_buying_power(&next, quote, now);
        self.orders[index].status = status;
        self.orders[index] = Order {
            reserved_per_share: reserves?,
            ..next
        };
        self.push_update(index, OrderEvent::New);
        Ok(())
    }

    /// Reduces or cancels the other exit after a partial fill, since both cover the same shares.
    pub(super) fn adjust_oco_sibling(&mut self, index: usize, filled: Decimal, now: SystemTime) {
        let OrderLink::Exit { sibling, .. } = self.orders[index].link else {
            return;
        };
        let Ok(other) = self.index_of(sibling) else {
            return;
        };
        let is_open = !self.orders[other].status.is_final();
        if is_open && (self.cancels_oco_on_partial_fill || self.orders[other].remaining() <= filled)
        {
            self.finalize(other, Status::Canceled, OrderEvent::Canceled, now);
        } else if is_open {
            self.orders[other].quantity -= filled;
            self.orders[other].updated_at = now;
        }
    }
}
