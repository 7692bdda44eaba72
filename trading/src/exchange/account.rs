//! PURE: one account of the exchange: its money, positions and orders.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use fastrand::Rng;
use rust_decimal::Decimal;
use uuid::Uuid;

use super::order::{Late, Order, Part, Quote, Status};
use crate::order_types::{Kind, Side, TimeInForce};

mod buying_power;
mod matching;
mod oco;

/// What an order is to be like.
#[derive(Clone, Debug)]
pub(super) struct Wish {
    pub(super) client_id: Option<String>,
    pub(super) symbol: String,
    pub(super) side: Side,
    pub(super) kind: Kind,
    pub(super) holds: TimeInForce,
    pub(super) quantity: Decimal,
    /// The orders that close the position again: with a profit, and before the loss grows.
    pub(super) exits: Option<(Kind, Kind)>,
    /// A stop for shares that are held already, and its caller's name for it, while the order itself takes their profit.
    /// It opens nothing, and has no exits.
    pub(super) or_stop: Option<(Kind, Option<String>)>,
}

/// What is to be changed of an order.
#[derive(Clone, Debug, Default)]
pub(super) struct Change {
    pub(super) client_id: Option<String>,
    pub(super) quantity: Option<Decimal>,
    pub(super) limit: Option<Decimal>,
    pub(super) stop: Option<Decimal>,
    pub(super) holds: Option<TimeInForce>,
}

/// Why an order is not taken, canceled or changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ExchangeRefusal {
    /// There is an order with this name.
    Twice,
    Money {
        has: Decimal,
        costs: Decimal,
    },
    /// Too few are held, or the others are promised to other orders.
    Shares {
        symbol: String,
        held: Decimal,
        has: Decimal,
        wants: Decimal,
    },
    Unknown(String),
    /// Nothing more can become of it.
    Over(Box<Order>),
    /// More than that is filled already.
    Filled,
}

/// What has happened to an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OrderChange {
    New,
    Held,
    Filled { quantity: Decimal, price: Decimal },
    Canceled,
    Replaced,
    Rejected,
}

/// Something that happened, with the order as it is then.
#[derive(Clone, Debug)]
pub(super) struct Happened {
    pub(super) id: Uuid,
    pub(super) what: OrderChange,
    pub(super) order: Order,
    /// What the account holds of the symbol.
    pub(super) holds: Decimal,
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
    pub(super) order: Uuid,
    pub(super) at: SystemTime,
    pub(super) quantity: Decimal,
    pub(super) price: Decimal,
    /// What the order had filled then.
    pub(super) filled: Decimal,
}

#[derive(Debug)]
pub(super) struct Account {
    pub(super) id: Uuid,
    /// What people call it.
    pub(super) number: String,
    pub(super) created: SystemTime,
    /// What it began with.
    pub(super) began: Decimal,
    pub(super) cash: Decimal,
    /// Deposits, and withdrawals as negative ones, the oldest first.
    pub(super) deposits: Vec<(SystemTime, Decimal)>,
    /// Whether its broker ends the one exit as soon as a part of the other is filled. Others make it smaller.
    pub(super) ends_on_part: bool,
    /// The next order that can be split is filled by half, and its rest so much later.
    pub(super) halves: Option<Duration>,
    pub(super) positions: BTreeMap<String, Position>,
    /// What it held once, and until when that is still shown.
    shown: Option<(SystemTime, BTreeMap<String, Position>)>,
    /// What was traded, the oldest first.
    pub(super) trades: Vec<Trade>,
    /// In the order in which they came.
    orders: Vec<Order>,
    chance: Rng,
    happened: Vec<Happened>,
}

impl Account {
    pub(super) fn new(number: String, cash: Decimal, mut chance: Rng, now: SystemTime) -> Self {
        Self {
            id: new_id(&mut chance),
            number,
            created: now,
            began: cash,
            cash,
            deposits: Vec::new(),
            ends_on_part: false,
            halves: None,
            positions: BTreeMap::new(),
            shown: None,
            trades: Vec::new(),
            orders: Vec::new(),
            chance,
            happened: Vec::new(),
        }
    }

    /// Takes an order.
    pub(super) fn place(
        &mut self,
        wish: Wish,
        quote: Quote,
        now: SystemTime,
    ) -> Result<Uuid, ExchangeRefusal> {
        if let Some((stop, name)) = wish.or_stop.clone() {
            return self.place_pair(wish, stop, name, quote, now);
        }
        if let Some(id) = &wish.client_id
            && self.orders.iter().any(|order| order.client_id == *id)
        {
            return Err(ExchangeRefusal::Twice);
        }
        let (mut entry, exits) = self.make(&wish, now);
        entry.reserves = self.can_afford(&entry, quote, now)?;
        let id = entry.id;
        for order in [entry].into_iter().chain(exits) {
            let what = match order.status {
                Status::Held => OrderChange::Held,
                _ => OrderChange::New,
            };
            self.orders.push(order);
            self.tell(self.orders.len() - 1, what);
        }
        Ok(id)
    }

    /// Takes an order, and rejects it a moment later, as some brokers do.
    pub(super) fn reject(&mut self, wish: &Wish, reason: String, now: SystemTime) -> Uuid {
        let (entry, _) = self.make(wish, now);
        let id = entry.id;
        let alone = Order {
            part: Part::Alone,
            ..entry
        };
        let all = match &wish.or_stop {
            None => vec![alone],
            Some((stop, name)) => self.paired(alone, wish, *stop, name.clone(), now).into(),
        };
        for order in all {
            self.orders.push(Order {
                status: Status::Rejected,
                reason: Some(reason.clone()),
                ..order
            });
            self.tell(self.orders.len() - 1, OrderChange::Rejected);
        }
        id
    }

    /// An order, and those that close again what it opens.
    fn make(&mut self, wish: &Wish, now: SystemTime) -> (Order, Vec<Order>) {
        let mut make = |kind, side, client_id: Option<String>| {
            let id = new_id(&mut self.chance);
            Order {
                id,
                client_id: client_id.unwrap_or_else(|| new_id(&mut self.chance).to_string()),
                symbol: wish.symbol.clone(),
                side,
                kind,
                holds: wish.holds,
                quantity: wish.quantity,
                filled: Decimal::ZERO,
                cost: Decimal::ZERO,
                reserves: Decimal::ZERO,
                status: Status::Working,
                is_triggered: false,
                best: None,
                late: Late::default(),
                part: Part::Alone,
                reason: None,
                replaces: None,
                replaced_by: None,
                created: now,
                updated: now,
            }
        };
        let mut entry = make(wish.kind, wish.side, wish.client_id.clone());
        let mut exits = Vec::new();
        if let Some((profit, loss)) = wish.exits {
            let mut profit = make(profit, wish.side.other(), None);
            let mut loss = make(loss, wish.side.other(), None);
            let ids = (profit.id, loss.id);
            for (exit, other) in [(&mut profit, ids.1), (&mut loss, ids.0)] {
                exit.status = Status::Held;
                exit.part = Part::Exit {
                    entry: entry.id,
                    other,
                };
            }
            entry.part = Part::Entry {
                profit: profit.id,
                loss: loss.id,
            };
            exits.extend([profit, loss]);
        }
        (entry, exits)
    }

    /// Cancels an order, and those that depend on it. Some of what follows may come late.
    pub(super) fn cancel_late(
        &mut self,
        id: Uuid,
        late: Late,
        now: SystemTime,
    ) -> Result<(), ExchangeRefusal> {
        let at = self.open(id)?;
        self.orders[at].late = late;
        match late.ends {
            Some(_) => Ok(()),
            None => self.cancel(id, now),
        }
    }

    /// Cancels an order, and those that depend on it.
    pub(super) fn cancel(&mut self, id: Uuid, now: SystemTime) -> Result<(), ExchangeRefusal> {
        let at = self.open(id)?;
        self.end(at, Status::Canceled, OrderChange::Canceled, now);
        self.end_others(at, now);
        Ok(())
    }

    /// Puts another order in the place of one.
    pub(super) fn replace(
        &mut self,
        id: Uuid,
        change: Change,
        mut quote: impl FnMut(&str) -> Quote,
        now: SystemTime,
    ) -> Result<Uuid, ExchangeRefusal> {
        let at = self.open(id)?;
        let old = &self.orders[at];
        if let Some(name) = &change.client_id
            && self.orders.iter().any(|order| order.client_id == *name)
        {
            return Err(ExchangeRefusal::Twice);
        }
        let kind = old.kind.at(change.stop, change.limit);
        let quantity = change.quantity.unwrap_or(old.quantity);
        if quantity <= old.filled {
            return Err(ExchangeRefusal::Filled);
        }
        let mut next = Order {
            id: new_id(&mut self.chance),
            client_id: match change.client_id {
                Some(name) => name,
                None => new_id(&mut self.chance).to_string(),
            },
            kind,
            holds: change.holds.unwrap_or(old.holds),
            // What was filled belongs to the order before.
            quantity: quantity - old.filled,
            filled: Decimal::ZERO,
            cost: Decimal::ZERO,
            is_triggered: false,
            best: None,
            late: Late {
                rest: None,
                ..old.late
            },
            replaces: Some(id),
            created: now,
            updated: now,
            ..old.clone()
        };
        // What the old one has promised is free for the new one.
        let status = std::mem::replace(&mut self.orders[at].status, Status::Replaced);
        let reserves = self.can_afford(&next, quote(&next.symbol), now);
        self.orders[at].status = status;
        next.reserves = reserves?;
        let next_id = next.id;
        next.part = next.part.with(id, next_id);
        self.orders[at].replaced_by = Some(next_id);
        self.end(at, Status::Replaced, OrderChange::Replaced, now);
        for order in &mut self.orders {
            order.part = order.part.with(id, next_id);
        }
        self.orders.push(next);
        self.tell(self.orders.len() - 1, OrderChange::New);
        Ok(next_id)
    }

    /// A split: each share becomes so many. The broker changes open orders in place.
    pub(super) fn split(&mut self, symbol: &str, by: Decimal) {
        let price = |price: Decimal| (price / by).round_dp(2);
        for order in &mut self.orders {
            if order.symbol == symbol && !order.status.is_final() && order.filled.is_zero() {
                order.quantity *= by;
                order.reserves = price(order.reserves);
                let (stop, limit) = (order.kind.stop(), order.kind.limit());
                order.kind = order.kind.at(stop.map(price), limit.map(price));
            }
        }
        if let Some(held) = self.positions.get_mut(symbol) {
            held.quantity *= by;
        }
    }

    pub(super) fn deposit(&mut self, cash: Decimal, now: SystemTime) {
        self.cash += cash;
        self.deposits.push((now, cash));
    }

    /// Changes a position by a signed quantity, and leaves the cash as it is.
    pub(super) fn add_to_position(&mut self, symbol: &str, signed: Decimal, price: Decimal) {
        let position = self.positions.entry(symbol.to_owned()).or_default();
        position.take(signed, price);
        if position.quantity.is_zero() {
            self.positions.remove(symbol);
        }
    }

    /// Goes on showing what is held now, until then.
    pub(super) fn lag(&mut self, until: SystemTime) {
        self.shown = Some((until, self.positions.clone()));
    }

    /// What the broker says that is held: it may lag behind.
    pub(super) fn shown(&self, now: SystemTime) -> &BTreeMap<String, Position> {
        match &self.shown {
            Some((until, shown)) if now < *until => shown,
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
    pub(super) fn take_happened(&mut self) -> Vec<Happened> {
        std::mem::take(&mut self.happened)
    }

    fn at(&self, id: Uuid) -> Result<usize, ExchangeRefusal> {
        let at = self.orders.iter().position(|order| order.id == id);
        at.ok_or_else(|| ExchangeRefusal::Unknown(id.to_string()))
    }

    /// The same of an order of which something may still become.
    fn open(&self, id: Uuid) -> Result<usize, ExchangeRefusal> {
        let at = self.at(id)?;
        match self.orders[at].status.is_final() {
            true => Err(ExchangeRefusal::Over(Box::new(self.orders[at].clone()))),
            false => Ok(at),
        }
    }

    fn end(&mut self, at: usize, status: Status, what: OrderChange, now: SystemTime) {
        self.orders[at].status = status;
        self.orders[at].updated = now;
        self.tell(at, what);
    }

    fn tell(&mut self, at: usize, what: OrderChange) {
        let order = self.orders[at].clone();
        let position = self.positions.get(&order.symbol);
        let holds = position.map_or(Decimal::ZERO, |position| position.quantity);
        let id = new_id(&mut self.chance);
        self.happened.push(Happened {
            id,
            what,
            order,
            holds,
        });
    }
}

impl Part {
    /// The same, with one order in the place of another.
    fn with(self, old: Uuid, new: Uuid) -> Self {
        let swap = |id| if id == old { new } else { id };
        match self {
            Self::Alone => Self::Alone,
            Self::Entry { profit, loss } => Self::Entry {
                profit: swap(profit),
                loss: swap(loss),
            },
            Self::Exit { entry, other } => Self::Exit {
                entry: swap(entry),
                other: swap(other),
            },
        }
    }
}

impl Position {
    /// The average price of what is held.
    pub(super) fn price(&self) -> Decimal {
        match self.quantity.is_zero() {
            true => Decimal::ZERO,
            false => (self.cost / self.quantity).round_dp(6).normalize(),
        }
    }

    /// Adds what was bought, or takes away what was sold.
    fn take(&mut self, signed: Decimal, price: Decimal) {
        let after = self.quantity + signed;
        let grows =
            self.quantity.is_zero() || (self.quantity > Decimal::ZERO) == (signed > Decimal::ZERO);
        let turns = !grows && (after > Decimal::ZERO) != (self.quantity > Decimal::ZERO);
        self.cost = match (grows, turns) {
            (true, _) => self.cost + signed * price,
            (false, true) => after * price,
            (false, false) => self.cost / self.quantity * after,
        };
        self.quantity = after;
    }
}

fn new_id(chance: &mut Rng) -> Uuid {
    uuid::Builder::from_random_bytes(chance.u128(..).to_be_bytes()).into_uuid()
}

#[cfg(test)]
mod tests;
