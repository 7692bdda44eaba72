//! PURE: groups of orders of which one ends another, and replacements of orders.

use std::time::SystemTime;

use rust_decimal::Decimal;
use uuid::Uuid;

use super::{
    super::order::{Order, Part, Quote, Status},
    Account, ExchangeRefusal, OrderChange, Wish,
};
use crate::order_types::Kind;

impl Account {
    /// Takes a pair of orders that close what is held, with a profit or before the loss grows: one ends the other.
    /// Gives the first.
    pub(super) fn place_pair(
        &mut self,
        wish: Wish,
        loss: Kind,
        name: Option<String>,
        quote: Quote,
        now: SystemTime,
    ) -> Result<Uuid, ExchangeRefusal> {
        let alone = Wish {
            or_stop: None,
            ..wish
        };
        let id = self.place(alone.clone(), quote, now)?;
        let at = self.at(id)?;
        let profit = self.orders[at].clone();
        let [profit, loss] = self.paired(profit, &alone, loss, name, now);
        self.orders[at] = profit;
        self.orders.push(loss);
        self.tell(self.orders.len() - 1, OrderChange::New);
        Ok(id)
    }

    /// An order that takes the profit of what is held, and the stop that goes with it.
    pub(super) fn paired(
        &mut self,
        mut profit: Order,
        wish: &Wish,
        kind: Kind,
        client_id: Option<String>,
        now: SystemTime,
    ) -> [Order; 2] {
        let wish = Wish {
            client_id,
            kind,
            ..wish.clone()
        };
        let (mut loss, _) = self.make(&wish, now);
        let entry = profit.id;
        (profit.part, loss.part) = (
            Part::Exit {
                entry,
                other: loss.id,
            },
            Part::Exit {
                entry,
                other: entry,
            },
        );
        [profit, loss]
    }

    /// Both exits that an order is one of: the one that takes the profit first.
    pub(in super::super) fn exits_with(&self, id: Uuid) -> Option<[Uuid; 2]> {
        let Part::Exit { entry, other } = self.order(id)?.part else {
            return None;
        };
        Some(match self.order(entry)?.part {
            Part::Entry { profit, loss } => [profit, loss],
            _ if entry == id => [id, other],
            _ => [other, id],
        })
    }

    /// Puts other orders in the place of some, all at once. If they cannot be, the old ones stay.
    pub(in super::super) fn replace_all(
        &mut self,
        old: &[Uuid],
        wish: Wish,
        quote: Quote,
        now: SystemTime,
    ) -> Result<Uuid, ExchangeRefusal> {
        let old = old.iter().map(|id| self.open(*id));
        let old: Vec<usize> = old.collect::<Result<_, _>>()?;
        let before: Vec<Status> = old.iter().map(|at| self.orders[*at].status).collect();
        // What they have promised is free for the new ones.
        for at in &old {
            self.orders[*at].status = Status::Replaced;
        }
        let placed = self.place(wish, quote, now);
        for (at, status) in old.into_iter().zip(before) {
            match &placed {
                Ok(_) => self.end(at, Status::Replaced, OrderChange::Replaced, now),
                Err(_) => self.orders[at].status = status,
            }
        }
        placed
    }

    /// Gives an order another price or quantity. It stays the same order.
    pub(in super::super) fn change(
        &mut self,
        id: Uuid,
        kind: Kind,
        quantity: Decimal,
        quote: Quote,
        now: SystemTime,
    ) -> Result<(), ExchangeRefusal> {
        let at = self.open(id)?;
        let old = self.orders[at].clone();
        if quantity <= old.filled {
            return Err(ExchangeRefusal::Filled);
        }
        let status = std::mem::replace(&mut self.orders[at].status, Status::Replaced);
        let next = Order {
            kind,
            quantity,
            is_triggered: false,
            best: None,
            updated: now,
            ..old
        };
        let reserves = self.can_afford(&next, quote, now);
        self.orders[at].status = status;
        self.orders[at] = Order {
            reserves: reserves?,
            ..next
        };
        self.tell(at, OrderChange::New);
        Ok(())
    }

    /// What follows for the other exit from a part of one that is filled: both are about the same shares.
    pub(super) fn share_out(&mut self, at: usize, filled: Decimal, now: SystemTime) {
        let Part::Exit { other, .. } = self.orders[at].part else {
            return;
        };
        let Ok(other) = self.at(other) else {
            return;
        };
        let is_open = !self.orders[other].status.is_final();
        if is_open && (self.ends_on_part || self.orders[other].left() <= filled) {
            self.end(other, Status::Canceled, OrderChange::Canceled, now);
        } else if is_open {
            self.orders[other].quantity -= filled;
            self.orders[other].updated = now;
        }
    }
}
