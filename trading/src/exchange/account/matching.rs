//! PURE: filling orders, and what follows from that.

use std::time::SystemTime;

use rust_decimal::Decimal;

use super::{
    super::{
        instrument::multiplier,
        order::{Part, Quote, Status},
    },
    Account, OrderChange, Trade, new_id,
};
use crate::order_types::{Side, TimeInForce};

/// Of ten fills, so many are partial.
const PARTIAL: u32 = 1;

impl Account {
    /// Fills what can be filled at these prices.
    pub(in super::super) fn trade(
        &mut self,
        mut quote: impl FnMut(&str) -> Quote,
        now: SystemTime,
    ) {
        for at in 0..self.orders.len() {
            let order = &mut self.orders[at];
            if order.status == Status::Canceled && order.late.fills.is_some_and(|then| then <= now)
            {
                order.late.fills = None;
                let price = quote(&order.symbol).taken_by(order.side);
                self.fill_all(at, price, now);
                continue;
            }
            if !matches!(order.status, Status::Working | Status::PartlyFilled) {
                continue;
            }
            let quote = quote(&order.symbol);
            if order.late.ends.is_some_and(|then| then <= now) {
                order.late.ends = None;
                self.end(at, Status::Canceled, OrderChange::Canceled, now);
                self.end_others(at, now);
                continue;
            }
            order.follow(quote);
            order.is_triggered |= order.triggers(quote);
            match order.fills_at(quote) {
                Some(price) => self.fill(at, price, now),
                None if matches!(order.holds, TimeInForce::AtOnce | TimeInForce::AllAtOnce) => {
                    self.end(at, Status::Canceled, OrderChange::Canceled, now);
                }
                None => {}
            }
        }
    }

    /// Fills an order, now and then in part.
    fn fill(&mut self, at: usize, price: Decimal, now: SystemTime) {
        let order = &mut self.orders[at];
        let left = order.left();
        let whole = u32::try_from(left.trunc().mantissa()).unwrap_or_default();
        let may_be_partial = order.holds != TimeInForce::AllAtOnce && whole > 1;
        let stays = order.holds != TimeInForce::AtOnce;
        if order.late.rest.is_some_and(|then| now < then) {
            return;
        }
        let quantity = if let Some(wait) = self.halves.take_if(|_| may_be_partial && stays) {
            order.late.rest = Some(now + wait);
            Decimal::from(whole / 2)
        } else if may_be_partial && self.chance.u32(0..10) < PARTIAL {
            Decimal::from(self.chance.u32(1..whole))
        } else {
            left
        };
        self.take(at, quantity, price, now);
    }

    /// Fills the rest of an order at once.
    fn fill_all(&mut self, at: usize, price: Decimal, now: SystemTime) {
        let left = self.orders[at].left();
        self.take(at, left, price, now);
    }

    fn take(&mut self, at: usize, quantity: Decimal, price: Decimal, now: SystemTime) {
        let order = &mut self.orders[at];
        order.filled += quantity;
        order.cost += quantity * price;
        order.updated = now;
        order.status = match order.left().is_zero() {
            true => Status::Filled,
            false => Status::PartlyFilled,
        };
        let signed = match order.side {
            Side::Buy => quantity,
            Side::Sell => -quantity,
        };
        let (symbol, is_filled) = (order.symbol.clone(), order.status == Status::Filled);
        self.trades.push(Trade {
            id: new_id(&mut self.chance),
            order: order.id,
            at: now,
            quantity,
            price,
            filled: order.filled,
        });
        self.cash -= signed * price * multiplier(&symbol);
        self.add_to_position(&symbol, signed, price);
        self.tell(at, OrderChange::Filled { quantity, price });
        match is_filled {
            true => self.go_on(at, now),
            false => self.share_out(at, quantity, now),
        }
    }

    /// What follows from an order that is filled.
    fn go_on(&mut self, at: usize, now: SystemTime) {
        match self.orders[at].part {
            Part::Alone => {}
            Part::Entry { profit, loss } => {
                for exit in [profit, loss] {
                    if let Ok(at) = self.at(exit)
                        && self.orders[at].status == Status::Held
                    {
                        self.orders[at].status = Status::Working;
                        self.orders[at].updated = now;
                        self.tell(at, OrderChange::New);
                    }
                }
            }
            Part::Exit { .. } => self.end_others(at, now),
        }
    }

    /// Cancels what makes no sense without an order.
    pub(super) fn end_others(&mut self, at: usize, now: SystemTime) {
        let others = match self.orders[at].part {
            Part::Alone => [None, None],
            Part::Entry { profit, loss } => [Some(profit), Some(loss)],
            Part::Exit { other, .. } => [Some(other), None],
        };
        for other in others.into_iter().flatten() {
            if let Ok(at) = self.at(other)
                && !self.orders[at].status.is_final()
            {
                self.end(at, Status::Canceled, OrderChange::Canceled, now);
            }
        }
    }
}
