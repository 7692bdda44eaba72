//! PURE: one account of the exchange: its money, positions and orders.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use fastrand::Rng;
use rust_decimal::Decimal;
use uuid::Uuid;

use super::order::{Delays, Order, OrderLink, Quote, Status};
use crate::order_types::{OrderType, Side, TimeInForce};

mod buying_power;
mod matching;
mod oco;

/// What an order is to be like.
#[derive(Clone, Debug)]
pub(super) struct OrderRequest {
    pub(super) client_id: Option<String>,
    pub(super) symbol: String,
    pub(super) side: Side,
    pub(super) kind: OrderType,
    pub(super) time_in_force: TimeInForce,
    pub(super) quantity: Decimal,
    /// The orders that close the position again: with a profit, and before the loss grows.
    pub(super) exits: Option<(OrderType, OrderType)>,
    /// A stop for shares that are held already, and its caller's name for it, while the order itself takes their profit.
    /// It opens nothing, and has no exits.
    pub(super) oco_stop: Option<(OrderType, Option<String>)>,
}

/// What is to be changed of an order.
#[derive(Clone, Debug, Default)]
pub(super) struct ReplaceRequest {
    pub(super) client_id: Option<String>,
    pub(super) quantity: Option<Decimal>,
    pub(super) limit: Option<Decimal>,
    pub(super) stop: Option<Decimal>,
    pub(super) time_in_force: Option<TimeInForce>,
}

/// Why an order is not taken, canceled or changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum OrderError {
    /// There is an order with this name.
    DuplicateClientId,
    InsufficientFunds {
        available: Decimal,
        required: Decimal,
    },
    /// Too few are held, or the others are promised to other orders.
    InsufficientShares {
        symbol: String,
        held: Decimal,
        available: Decimal,
        requested: Decimal,
    },
    NotFound(String),
    /// Nothing more can become of it.
    AlreadyFinal(Box<Order>),
    /// More than that is filled already.
    QuantityAlreadyFilled,
}

/// What has happened to an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OrderEvent {
    New,
    Held,
    Filled { quantity: Decimal, price: Decimal },
    Canceled,
    Replaced,
    Rejected,
}

/// Something that happened, with the order as it is then.
#[derive(Clone, Debug)]
pub(super) struct OrderUpdate {
    pub(super) id: Uuid,
    pub(super) event: OrderEvent,
    pub(super) order: Order,
    /// What the account holds of the symbol.
    pub(super) position_quantity: Decimal,
}

/// What is held of a symbol; negative, if it was sold short.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) quantity: Decimal,
    pub(super) cost: Decimal,
}

/// Shares that changed hands at once.
#[derive(Clone, Debug)]
pub(super) struct Trade {
    pub(super) id: Uuid,
    pub(super) order_id: Uuid,
    pub(super) executed_at: SystemTime,
    pub(super) quantity: Decimal,
    pub(super) price: Decimal,
    /// What the order had filled then.
    pub(super) cumulative_quantity: Decimal,
}

#[derive(Debug)]
pub(super) struct Account {
    pub(super) id: Uuid,
    /// What people call it.
    pub(super) number: String,
    pub(super) created_at: SystemTime,
    /// What it began with.
    pub(super) initial_cash: Decimal,
    pub(super) cash: Decimal,
    /// Deposits, and withdrawals as negative ones, the oldest first.
    pub(super) deposits: Vec<(SystemTime, Decimal)>,
    /// Whether its broker ends the one exit as soon as a part of the other is filled. Others make it smaller.
    pub(super) cancels_oco_on_partial_fill: bool,
    /// The next order that can be split is filled by half, and its rest so much later.
    pub(super) half_fill_delay: Option<Duration>,
    pub(super) positions: BTreeMap<String, Position>,
    /// What it held once, and until when that is still shown.
    stale_positions: Option<(SystemTime, BTreeMap<String, Position>)>,
    /// What was traded, the oldest first.
    pub(super) trades: Vec<Trade>,
    /// In the order in which they came.
    orders: Vec<Order>,
    rng: Rng,
    pending_updates: Vec<OrderUpdate>,
}

impl Account {
    pub(super) fn new(number: String, cash: Decimal, mut rng: Rng, now: SystemTime) -> Self {
        Self {
            id: new_id(&mut rng),
            number,
            created_at: now,
            initial_cash: cash,
            cash,
            deposits: Vec::new(),
            cancels_oco_on_partial_fill: false,
            half_fill_delay: None,
            positions: BTreeMap::new(),
            stale_positions: None,
            trades: Vec::new(),
            orders: Vec::new(),
            rng,
            pending_updates: Vec::new(),
        }
    }

    /// Takes an order.
    pub(super) fn place(
        &mut self,
        request: OrderRequest,
        quote: Quote,
        now: SystemTime,
    ) -> Result<Uuid, OrderError> {
        if let Some((stop, name)) = request.oco_stop.clone() {
            return self.place_oco(request, stop, name, quote, now);
        }
        if let Some(id) = &request.client_id
            && self.orders.iter().any(|order| order.client_id == *id)
        {
            return Err(OrderError::DuplicateClientId);
        }
        let (mut entry, exits) = self.build_orders(&request, now);
        entry.reserved_per_share = self.check_buying_power(&entry, quote, now)?;
        let id = entry.id;
        for order in [entry].into_iter().chain(exits) {
            let event = match order.status {
                Status::Held => OrderEvent::Held,
                _ => OrderEvent::New,
            };
            self.orders.push(order);
            self.push_update(self.orders.len() - 1, event);
        }
        Ok(id)
    }

    /// Takes an order, and rejects it a moment later, as some brokers do.
    pub(super) fn reject(
        &mut self,
        request: &OrderRequest,
        reason: String,
        now: SystemTime,
    ) -> Uuid {
        let (entry, _) = self.build_orders(request, now);
        let id = entry.id;
        let standalone = Order {
            link: OrderLink::Standalone,
            ..entry
        };
        let all = match &request.oco_stop {
            None => vec![standalone],
            Some((stop, name)) => self
                .link_oco(standalone, request, *stop, name.clone(), now)
                .into(),
        };
        for order in all {
            self.orders.push(Order {
                status: Status::Rejected,
                reason: Some(reason.clone()),
                ..order
            });
            self.push_update(self.orders.len() - 1, OrderEvent::Rejected);
        }
        id
    }

    /// An order, and those that close again what it opens.
    fn build_orders(&mut self, request: &OrderRequest, now: SystemTime) -> (Order, Vec<Order>) {
        let mut build = |kind, side, client_id: Option<String>| {
            let id = new_id(&mut self.rng);
            Order {
                id,
                client_id: client_id.unwrap_or_else(|| new_id(&mut self.rng).to_string()),
                symbol: request.symbol.clone(),
                side,
                kind,
                time_in_force: request.time_in_force,
                quantity: request.quantity,
                filled: Decimal::ZERO,
                cost: Decimal::ZERO,
                reserved_per_share: Decimal::ZERO,
                status: Status::Working,
                is_triggered: false,
                best_price: None,
                delays: Delays::default(),
                link: OrderLink::Standalone,
                reason: None,
                replaces: None,
                replaced_by: None,
                created_at: now,
                updated_at: now,
            }
        };
        let mut entry = build(request.kind, request.side, request.client_id.clone());
        let mut exits = Vec::new();
        if let Some((profit, loss)) = request.exits {
            let mut profit = build(profit, request.side.opposite(), None);
            let mut loss = build(loss, request.side.opposite(), None);
            let ids = (profit.id, loss.id);
            for (exit, sibling) in [(&mut profit, ids.1), (&mut loss, ids.0)] {
                exit.status = Status::Held;
                exit.link = OrderLink::Exit {
                    entry: entry.id,
                    sibling,
                };
            }
            entry.link = OrderLink::Entry {
                profit: profit.id,
                loss: loss.id,
            };
            exits.extend([profit, loss]);
        }
        (entry, exits)
    }

    /// Cancels an order, and those that depend on it. Some of what follows may come late.
    pub(super) fn cancel_with_delays(
        &mut self,
        id: Uuid,
        delays: Delays,
        now: SystemTime,
    ) -> Result<(), OrderError> {
        let index = self.open_order_index(id)?;
        self.orders[index].delays = delays;
        match delays.cancel_at {
            Some(_) => Ok(()),
            None => self.cancel(id, now),
        }
    }

    /// Cancels an order, and those that depend on it.
    pub(super) fn cancel(&mut self, id: Uuid, now: SystemTime) -> Result<(), OrderError> {
        let index = self.open_order_index(id)?;
        self.finalize(index, Status::Canceled, OrderEvent::Canceled, now);
        self.cancel_linked_orders(index, now);
        Ok(())
    }

    /// Puts another order in the place of one.
    pub(super) fn replace(
        &mut self,
        id: Uuid,
        change: ReplaceRequest,
        mut quote: impl FnMut(&str) -> Quote,
        now: SystemTime,
    ) -> Result<Uuid, OrderError> {
        let index = self.open_order_index(id)?;
        let old = &self.orders[index];
        if let Some(name) = &change.client_id
            && self.orders.iter().any(|order| order.client_id == *name)
        {
            return Err(OrderError::DuplicateClientId);
        }
        let kind = old.kind.with_prices(change.stop, change.limit);
        let quantity = change.quantity.unwrap_or(old.quantity);
        if quantity <= old.filled {
            return Err(OrderError::QuantityAlreadyFilled);
        }
        let mut next = Order {
            id: new_id(&mut self.rng),
            client_id: match change.client_id {
                Some(name) => name,
                None => new_id(&mut self.rng).to_string(),
            },
            kind,
            time_in_force: change.time_in_force.unwrap_or(old.time_in_force),
            // What was filled belongs to the order before.
            quantity: quantity - old.filled,
            filled: Decimal::ZERO,
            cost: Decimal::ZERO,
            is_triggered: false,
            best_price: None,
            delays: Delays {
                remainder_at: None,
                ..old.delays
            },
            replaces: Some(id),
            created_at: now,
            updated_at: now,
            ..old.clone()
        };
        // What the old one has promised is free for the new one.
        let status = std::mem::replace(&mut self.orders[index].status, Status::Replaced);
        let reserves = self.check_buying_power(&next, quote(&next.symbol), now);
        self.orders[index].status = status;
        next.reserved_per_share = reserves?;
        let next_id = next.id;
        next.link = next.link.replace_id(id, next_id);
        self.orders[index].replaced_by = Some(next_id);
        self.finalize(index, Status::Replaced, OrderEvent::Replaced, now);
        for order in &mut self.orders {
            order.link = order.link.replace_id(id, next_id);
        }
        self.orders.push(next);
        self.push_update(self.orders.len() - 1, OrderEvent::New);
        Ok(next_id)
    }

    /// A split: each share becomes so many. The broker changes open orders in place.
    pub(super) fn split(&mut self, symbol: &str, ratio: Decimal) {
        let price = |price: Decimal| (price / ratio).round_dp(2);
        for order in &mut self.orders {
            if order.symbol == symbol && !order.status.is_final() && order.filled.is_zero() {
                order.quantity *= ratio;
                order.reserved_per_share = price(order.reserved_per_share);
                let (stop, limit) = (order.kind.stop(), order.kind.limit());
                order.kind = order.kind.with_prices(stop.map(price), limit.map(price));
            }
        }
        if let Some(held) = self.positions.get_mut(symbol) {
            held.quantity *= ratio;
        }
    }

    pub(super) fn deposit(&mut self, cash: Decimal, now: SystemTime) {
        self.cash += cash;
        self.deposits.push((now, cash));
    }

    /// Changes a position by a signed quantity, and leaves the cash as it is.
    pub(super) fn add_to_position(&mut self, symbol: &str, signed: Decimal, price: Decimal) {
        let position = self.positions.entry(symbol.to_owned()).or_default();
        position.apply_fill(signed, price);
        if position.quantity.is_zero() {
            self.positions.remove(symbol);
        }
    }

    /// Goes on showing what is held now, until then.
    pub(super) fn freeze_reported_positions(&mut self, until: SystemTime) {
        self.stale_positions = Some((until, self.positions.clone()));
    }

    /// What the broker says that is held: it may lag behind.
    pub(super) fn stale_positions(&self, now: SystemTime) -> &BTreeMap<String, Position> {
        match &self.stale_positions {
            Some((until, reported_positions)) if now < *until => reported_positions,
            _ => &self.positions,
        }
    }

    /// The orders, the oldest first.
    pub(super) fn orders(&self) -> &[Order] {
        &self.orders
    }

    pub(super) fn order(&self, id: Uuid) -> Option<&Order> {
        self.orders.iter().find(|order| order.id == id)
    }

    /// What has happened since this was asked last.
    pub(super) fn take_updates(&mut self) -> Vec<OrderUpdate> {
        std::mem::take(&mut self.pending_updates)
    }

    fn index_of(&self, id: Uuid) -> Result<usize, OrderError> {
        let order_index = self.orders.iter().position(|order| order.id == id);
        order_index.ok_or_else(|| OrderError::NotFound(id.to_string()))
    }

    /// The same of an order of which something may still become.
    fn open_order_index(&self, id: Uuid) -> Result<usize, OrderError> {
        let index = self.index_of(id)?;
        match self.orders[index].status.is_final() {
            true => Err(OrderError::AlreadyFinal(Box::new(
                self.orders[index].clone(),
            ))),
            false => Ok(index),
        }
    }

    fn finalize(&mut self, index: usize, status: Status, event: OrderEvent, now: SystemTime) {
        self.orders[index].status = status;
        self.orders[index].updated_at = now;
        self.push_update(index, event);
    }

    fn push_update(&mut self, index: usize, event: OrderEvent) {
        let order = self.orders[index].clone();
        let position = self.positions.get(&order.symbol);
        let position_quantity = position.map_or(Decimal::ZERO, |position| position.quantity);
        let id = new_id(&mut self.rng);
        self.pending_updates.push(OrderUpdate {
            id,
            event,
            order,
            position_quantity,
        });
    }
}

impl OrderLink {
    /// The same, with one order in the place of another.
    fn replace_id(self, old: Uuid, new: Uuid) -> Self {
        let swap = |id| if id == old { new } else { id };
        match self {
            Self::Standalone => Self::Standalone,
            Self::Entry { profit, loss } => Self::Entry {
                profit: swap(profit),
                loss: swap(loss),
            },
            Self::Exit { entry, sibling } => Self::Exit {
                entry: swap(entry),
                sibling: swap(sibling),
            },
        }
    }
}

impl Position {
    /// The average price of what is held.
    pub(super) fn average_price(&self) -> Decimal {
        match self.quantity.is_zero() {
            true => Decimal::ZERO,
            false => (self.cost / self.quantity).round_dp(6).normalize(),
        }
    }

    /// Adds what was bought, or takes away what was sold.
    fn apply_fill(&mut self, signed: Decimal, price: Decimal) {
        let after = self.quantity + signed;
        let grows =
            self.quantity.is_zero() || (self.quantity > Decimal::ZERO) == (signed > Decimal::ZERO);
        let flips_side = !grows && (after > Decimal::ZERO) != (self.quantity > Decimal::ZERO);
        self.cost = match (grows, flips_side) {
            (true, _) => self.cost + signed * price,
            (false, true) => after * price,
            (false, false) => self.cost / self.quantity * after,
        };
        self.quantity = after;
    }
}

fn new_id(rng: &mut Rng) -> Uuid {
    uuid::Builder::from_random_bytes(rng.u128(..).to_be_bytes()).into_uuid()
}

#[cfg(test)]
mod tests;
