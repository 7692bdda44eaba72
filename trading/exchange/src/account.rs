//! PURE: a simulated brokerage account, with its cash, positions and orders.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use fastrand::Rng;
use rust_decimal::Decimal;
use tidings_trading_common::order_types::{OrderType, Side, TimeInForce};
use uuid::Uuid;

use super::order::{InjectedDelays, Order, OrderGroupRole, OrderStatus, Quote};

mod buying_power;
mod matching;
mod oco;

/// A request for a new order.
#[derive(Clone, Debug)]
pub(super) struct OrderRequest {
    pub(super) client_order_id: Option<String>,
    pub(super) symbol: String,
    pub(super) side: Side,
    pub(super) order_type: OrderType,
    pub(super) time_in_force: TimeInForce,
    pub(super) quantity: Decimal,
    /// Take-profit and stop-loss legs, for a bracket order.
    pub(super) bracket_exits: Option<(OrderType, OrderType)>,
    /// Stop leg and its client order id, if this is a one-cancels-other (OCO) order on an existing
    /// position. The order itself is then the take-profit leg, and has no `bracket_exits`.
    pub(super) oco_stop_leg: Option<(OrderType, Option<String>)>,
}

/// Fields to change when replacing an order.
#[derive(Clone, Debug, Default)]
pub(super) struct ReplaceRequest {
    pub(super) client_order_id: Option<String>,
    pub(super) quantity: Option<Decimal>,
    pub(super) limit_price: Option<Decimal>,
    pub(super) stop_price: Option<Decimal>,
    pub(super) time_in_force: Option<TimeInForce>,
}

/// Reason why an order cannot be placed, canceled or replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum OrderError {
    /// An order with this client order id already exists.
    DuplicateClientId,
    InsufficientFunds {
        available: Decimal,
        required: Decimal,
    },
    /// The position is too small, or its shares are reserved for other orders.
    InsufficientShares {
        symbol: String,
        held: Decimal,
        available: Decimal,
        requested: Decimal,
    },
    NotFound(String),
    /// The order is in a final state.
    AlreadyInFinalState(Box<Order>),
    /// The new quantity does not exceed the filled quantity.
    NewQuantityNotAboveFilled,
}

/// A change in an order's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OrderEvent {
    New,
    AwaitingEntryFill,
    Filled { quantity: Decimal, price: Decimal },
    Canceled,
    Replaced,
    Rejected,
}

/// An order event, with a snapshot of the order after it.
#[derive(Clone, Debug)]
pub(super) struct OrderUpdate {
    pub(super) id: Uuid,
    pub(super) event: OrderEvent,
    pub(super) order: Order,
    /// Size of the account's position in the symbol after the event.
    pub(super) position_quantity: Decimal,
}

/// A position in one symbol. The quantity is negative for a short position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) quantity: Decimal,
    pub(super) cost_basis: Decimal,
}

/// A single fill.
#[derive(Clone, Debug)]
pub(super) struct Trade {
    pub(super) id: Uuid,
    pub(super) order_id: Uuid,
    pub(super) executed_at: SystemTime,
    pub(super) quantity: Decimal,
    pub(super) price: Decimal,
    /// Total filled quantity of the order after this fill.
    pub(super) cumulative_quantity: Decimal,
}

#[derive(Debug)]
pub(super) struct Account {
    pub(super) id: Uuid,
    /// Human-readable account number.
    pub(super) number: String,
    pub(super) created_at: SystemTime,
    pub(super) initial_cash: Decimal,
    pub(super) cash: Decimal,
    /// Deposits, oldest first. Withdrawals are negative.
    pub(super) deposits: Vec<(SystemTime, Decimal)>,
    /// Whether a partial fill of one OCO leg cancels the other. Otherwise the other leg is reduced.
    pub(super) cancels_oco_on_partial_fill: bool,
    /// Whether shares can be sold while other orders, such as exits, are open for them.
    pub(super) is_margin: bool,
    /// Injected fault: the next divisible order is half filled, and the rest only after this delay.
    pub(super) injected_partial_fill_delay: Option<Duration>,
    pub(super) positions: BTreeMap<String, Position>,
    /// Injected fault: an old snapshot of the positions, which is reported until the given time.
    stale_positions: Option<(SystemTime, BTreeMap<String, Position>)>,
    /// Fills, oldest first.
    pub(super) trades: Vec<Trade>,
    /// Orders, oldest first.
    orders: Vec<Order>,
    rng: Rng,
    pending_order_updates: Vec<OrderUpdate>,
}

impl Account {
    pub(super) fn new(number: String, cash: Decimal, mut rng: Rng, now: SystemTime) -> Self {
        Self {
            id: random_uuid(&mut rng),
            number,
            created_at: now,
            initial_cash: cash,
            cash,
            deposits: Vec::new(),
            cancels_oco_on_partial_fill: false,
            is_margin: false,
            injected_partial_fill_delay: None,
            positions: BTreeMap::new(),
            stale_positions: None,
            trades: Vec::new(),
            orders: Vec::new(),
            rng,
            pending_order_updates: Vec::new(),
        }
    }

    /// Places an order with its legs, and returns its id.
    pub(super) fn place_order(
        &mut self,
        request: OrderRequest,
        quote: Quote,
        now: SystemTime,
    ) -> Result<Uuid, OrderError> {
        if let Some((stop, name)) = request.oco_stop_leg.clone() {
            return self.place_oco_pair(request, stop, name, quote, now);
        }
        if let Some(id) = &request.client_order_id
            && self.orders.iter().any(|order| order.client_order_id == *id)
        {
            return Err(OrderError::DuplicateClientId);
        }
        let (mut entry, exits) = self.build_orders(&request, now);
        entry.reserved_cash_per_share = self.check_buying_power(&entry, quote, now)?;
        let id = entry.id;
        for order in [entry].into_iter().chain(exits) {
            let event = match order.status {
                OrderStatus::AwaitingEntryFill => OrderEvent::AwaitingEntryFill,
                _ => OrderEvent::New,
            };
            self.orders.push(order);
            self.push_order_update(self.orders.len() - 1, event);
        }
        Ok(id)
    }

    /// Records an order as accepted and then rejected, as brokers that reject asynchronously do.
    pub(super) fn record_rejected_order(
        &mut self,
        request: &OrderRequest,
        reason: String,
        now: SystemTime,
    ) -> Uuid {
        let (entry, _) = self.build_orders(request, now);
        let id = entry.id;
        let standalone = Order {
            group_role: OrderGroupRole::Standalone,
            ..entry
        };
        let all = match &request.oco_stop_leg {
            None => vec![standalone],
            Some((stop, name)) => self
                .build_oco_pair(standalone, request, *stop, name.clone(), now)
                .into(),
        };
        for order in all {
            self.orders.push(Order {
                status: OrderStatus::Rejected,
                rejection_reason: Some(reason.clone()),
                ..order
            });
            self.push_order_update(self.orders.len() - 1, OrderEvent::Rejected);
        }
        id
    }

    /// Builds the order for a request, and its bracket exits if any.
    fn build_orders(&mut self, request: &OrderRequest, now: SystemTime) -> (Order, Vec<Order>) {
        let mut build = |order_type, side, client_id: Option<String>| {
            let id = random_uuid(&mut self.rng);
            Order {
                id,
                client_order_id: client_id
                    .unwrap_or_else(|| random_uuid(&mut self.rng).to_string()),
                symbol: request.symbol.clone(),
                side,
                order_type,
                time_in_force: request.time_in_force,
                quantity: request.quantity,
                filled_quantity: Decimal::ZERO,
                filled_cost: Decimal::ZERO,
                reserved_cash_per_share: Decimal::ZERO,
                status: OrderStatus::Open,
                is_stop_triggered: false,
                trailing_best_price: None,
                injected_delays: InjectedDelays::default(),
                group_role: OrderGroupRole::Standalone,
                rejection_reason: None,
                replaced_order_id: None,
                replaced_by: None,
                created_at: now,
                updated_at: now,
            }
        };
        let mut entry = build(
            request.order_type,
            request.side,
            request.client_order_id.clone(),
        );
        let mut exits = Vec::new();
        if let Some((profit, loss)) = request.bracket_exits {
            let mut profit = build(profit, request.side.opposite(), None);
            let mut loss = build(loss, request.side.opposite(), None);
            let ids = (profit.id, loss.id);
            for (exit, sibling_id) in [(&mut profit, ids.1), (&mut loss, ids.0)] {
                exit.status = OrderStatus::AwaitingEntryFill;
                exit.group_role = OrderGroupRole::Exit {
                    entry_id: entry.id,
                    sibling_id,
                };
            }
            entry.group_role = OrderGroupRole::Entry {
                take_profit_id: profit.id,
                stop_loss_id: loss.id,
            };
            exits.extend([profit, loss]);
        }
        (entry, exits)
    }

    /// Cancels an order and its linked orders, with the injected `delays`.
    pub(super) fn cancel_with_injected_delays(
        &mut self,
        id: Uuid,
        delays: InjectedDelays,
        now: SystemTime,
    ) -> Result<(), OrderError> {
        let index = self.find_open_order_index(id)?;
        self.orders[index].injected_delays = delays;
        match delays.cancel_at {
            Some(_) => Ok(()),
            None => self.cancel_order(id, now),
        }
    }

    /// Cancels an order and its linked orders.
    pub(super) fn cancel_order(&mut self, id: Uuid, now: SystemTime) -> Result<(), OrderError> {
        let index = self.find_open_order_index(id)?;
        self.set_final_order_status(index, OrderStatus::Canceled, OrderEvent::Canceled, now);
        self.cancel_linked_orders(index, now);
        Ok(())
    }

    /// Replaces an order with a new one, and returns the new id.
    pub(super) fn replace_order(
        &mut self,
        id: Uuid,
        change: ReplaceRequest,
        mut quote: impl FnMut(&str) -> Quote,
        now: SystemTime,
    ) -> Result<Uuid, OrderError> {
        let index = self.find_open_order_index(id)?;
        let old = &self.orders[index];
        if let Some(name) = &change.client_order_id
            && self
                .orders
                .iter()
                .any(|order| order.client_order_id == *name)
        {
            return Err(OrderError::DuplicateClientId);
        }
        let order_type = old
            .order_type
            .with_prices(change.stop_price, change.limit_price);
        let quantity = change.quantity.unwrap_or(old.quantity);
        if quantity <= old.filled_quantity {
            return Err(OrderError::NewQuantityNotAboveFilled);
        }
        let mut next = Order {
            id: random_uuid(&mut self.rng),
            client_order_id: match change.client_order_id {
                Some(name) => name,
                None => random_uuid(&mut self.rng).to_string(),
            },
            order_type,
            time_in_force: change.time_in_force.unwrap_or(old.time_in_force),
            // The filled quantity stays with the old order.
            quantity: quantity - old.filled_quantity,
            filled_quantity: Decimal::ZERO,
            filled_cost: Decimal::ZERO,
            is_stop_triggered: false,
            trailing_best_price: None,
            injected_delays: InjectedDelays {
                remaining_fill_allowed_at: None,
                ..old.injected_delays
            },
            replaced_order_id: Some(id),
            created_at: now,
            updated_at: now,
            ..old.clone()
        };
        // The old order's reserved cash and shares are available to the new one.
        let status = std::mem::replace(&mut self.orders[index].status, OrderStatus::Replaced);
        let reserves = self.check_buying_power(&next, quote(&next.symbol), now);
        self.orders[index].status = status;
        next.reserved_cash_per_share = reserves?;
        let next_id = next.id;
        next.group_role = next.group_role.replace_order_id(id, next_id);
        self.orders[index].replaced_by = Some(next_id);
        self.set_final_order_status(index, OrderStatus::Replaced, OrderEvent::Replaced, now);
        for order in &mut self.orders {
            order.group_role = order.group_role.replace_order_id(id, next_id);
        }
        self.orders.push(next);
        self.push_order_update(self.orders.len() - 1, OrderEvent::New);
        Ok(next_id)
    }

    /// Applies a stock split: each share becomes `ratio` shares. Open orders are adjusted in place.
    pub(super) fn apply_stock_split(&mut self, symbol: &str, ratio: Decimal) {
        let price = |price: Decimal| (price / ratio).round_dp(2);
        for order in &mut self.orders {
            if order.symbol == symbol && !order.status.is_final() && order.filled_quantity.is_zero()
            {
                order.quantity *= ratio;
                order.reserved_cash_per_share = price(order.reserved_cash_per_share);
                let (stop, limit) = (
                    order.order_type.stop_price(),
                    order.order_type.limit_price(),
                );
                order.order_type = order
                    .order_type
                    .with_prices(stop.map(price), limit.map(price));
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

    /// Changes a position by a signed quantity, without changing the cash balance.
    pub(super) fn add_to_position(&mut self, symbol: &str, signed: Decimal, price: Decimal) {
        let position = self.positions.entry(symbol.to_owned()).or_default();
        position.apply_fill(signed, price);
        if position.quantity.is_zero() {
            self.positions.remove(symbol);
        }
    }

    /// Keeps reporting the current positions until `until`, to simulate a lagging broker.
    pub(super) fn freeze_reported_positions(&mut self, until: SystemTime) {
        self.stale_positions = Some((until, self.positions.clone()));
    }

    /// Returns the positions as the broker reports them, which may be stale.
    pub(super) fn stale_positions(&self, now: SystemTime) -> &BTreeMap<String, Position> {
        match &self.stale_positions {
            Some((until, reported_positions)) if now < *until => reported_positions,
            _ => &self.positions,
        }
    }

    /// Returns all orders, oldest first.
    pub(super) fn orders(&self) -> &[Order] {
        &self.orders
    }

    pub(super) fn find_order(&self, id: Uuid) -> Option<&Order> {
        self.orders.iter().find(|order| order.id == id)
    }

    /// Returns the order updates since the last call.
    pub(super) fn take_order_updates(&mut self) -> Vec<OrderUpdate> {
        std::mem::take(&mut self.pending_order_updates)
    }

    fn find_order_index(&self, id: Uuid) -> Result<usize, OrderError> {
        let order_index = self.orders.iter().position(|order| order.id == id);
        order_index.ok_or_else(|| OrderError::NotFound(id.to_string()))
    }

    /// Returns the index of an order. Fails if the order is unknown or final.
    fn find_open_order_index(&self, id: Uuid) -> Result<usize, OrderError> {
        let index = self.find_order_index(id)?;
        match self.orders[index].status.is_final() {
            true => Err(OrderError::AlreadyInFinalState(Box::new(
                self.orders[index].clone(),
            ))),
            false => Ok(index),
        }
    }

    fn set_final_order_status(
        &mut self,
        index: usize,
        status: OrderStatus,
        event: OrderEvent,
        now: SystemTime,
    ) {
        self.orders[index].status = status;
        self.orders[index].updated_at = now;
        self.push_order_update(index, event);
    }

    fn push_order_update(&mut self, index: usize, event: OrderEvent) {
        let order = self.orders[index].clone();
        let position = self.positions.get(&order.symbol);
        let position_quantity = position.map_or(Decimal::ZERO, |position| position.quantity);
        let id = random_uuid(&mut self.rng);
        self.pending_order_updates.push(OrderUpdate {
            id,
            event,
            order,
            position_quantity,
        });
    }
}

impl OrderGroupRole {
    /// Returns the link with order id `old` replaced by `new`.
    fn replace_order_id(self, old: Uuid, new: Uuid) -> Self {
        let swap = |id| if id == old { new } else { id };
        match self {
            Self::Standalone => Self::Standalone,
            Self::Entry {
                take_profit_id,
                stop_loss_id,
            } => Self::Entry {
                take_profit_id: swap(take_profit_id),
                stop_loss_id: swap(stop_loss_id),
            },
            Self::Exit {
                entry_id,
                sibling_id,
            } => Self::Exit {
                entry_id: swap(entry_id),
                sibling_id: swap(sibling_id),
            },
        }
    }
}

impl Position {
    /// Returns the average entry price.
    pub(super) fn average_price(&self) -> Decimal {
        match self.quantity.is_zero() {
            true => Decimal::ZERO,
            false => (self.cost_basis / self.quantity).round_dp(6).normalize(),
        }
    }

    /// Adds a signed quantity at `price`, and updates the cost basis.
    fn apply_fill(&mut self, signed: Decimal, price: Decimal) {
        let after = self.quantity + signed;
        let grows =
            self.quantity.is_zero() || (self.quantity > Decimal::ZERO) == (signed > Decimal::ZERO);
        let flips_side = !grows && (after > Decimal::ZERO) != (self.quantity > Decimal::ZERO);
        self.cost_basis = match (grows, flips_side) {
            (true, _) => self.cost_basis + signed * price,
            (false, true) => after * price,
            (false, false) => self.cost_basis / self.quantity * after,
        };
        self.quantity = after;
    }
}

fn random_uuid(rng: &mut Rng) -> Uuid {
    uuid::Builder::from_random_bytes(rng.u128(..).to_be_bytes()).into_uuid()
}

#[cfg(test)]
mod tests;
