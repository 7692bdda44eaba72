//! PURE: the resting orders that close each position.

use std::collections::{BTreeMap, BTreeSet};

use rust_decimal::Decimal;

use super::{OrderBook, evidence::Trade};
use crate::order::{Order, OrderState};

/// A symbol, and the sign of the position in it that exits close.
pub(super) type PositionKey = (String, Decimal);

/// A resting order that closes a position, or a pair of which only one can fill.
pub(super) struct Exit<'a> {
    /// The stop, in a pair.
    pub(super) order: &'a Order,
    pub(super) quantity: Decimal,
    /// Time from which a trade can have taken its shares.
    pub(super) since: u64,
    /// False if the order may be meant to open a position, or its entry may fill further.
    pub(super) may_change: bool,
}

impl OrderBook {
    pub(crate) fn has_exits(&self) -> bool {
        !self.exits_by_position().is_empty()
    }

    /// Returns the trader's open orders that would add to a position.
    pub(super) fn open_purchases(
        &self,
        (symbol, sign): &PositionKey,
    ) -> impl Iterator<Item = &Order> {
        let opposite = (symbol.clone(), -*sign);
        self.unfinished_orders()
            .filter(move |it| !it.is_exit_leg && closes(it, &opposite))
    }

    /// Returns the working order that forms a pair with the stop `id`.
    pub(super) fn take_profit_of(&self, id: &str) -> Option<&Order> {
        let entry = self.entry_of(self.orders.get(id)?)?;
        let profit = match entry.request.oco_stop {
            Some(_) => entry,
            None => self.orders.get(&format!("{}.profit", entry.id))?,
        };
        (profit.id != id && is_resting(profit)).then_some(profit)
    }

    /// Returns the exits in the sequence in which they are cut: stops last, and the newest first.
    pub(super) fn exits_by_position(&self) -> BTreeMap<PositionKey, Vec<Exit<'_>>> {
        let resting = || self.active_orders().filter(|it| is_resting(it));
        let paired = resting().filter_map(|it| Some(&self.take_profit_of(&it.id)?.id));
        let paired: BTreeSet<_> = paired.collect();
        let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for order in resting().filter(|it| !paired.contains(&it.id)) {
            if self.unfinished_half_of_remedy(order).is_none()
                && let Some(exit) = self.as_exit(order)
            {
                all.entry(position_key(order)).or_default().push(exit);
            }
        }
        for exits in all.values_mut() {
            exits.sort_by_key(|it| (it.order.request.order_type.is_stop(), u64::MAX - it.since));
        }
        all
    }

    fn as_exit<'a>(&self, order: &'a Order) -> Option<Exit<'a>> {
        let kind = order.request.order_type;
        let is_exit = kind.is_stop() || order.is_close_only() && kind.limit_price().is_some();
        let mut exit = Exit {
            order,
            quantity: self.exit_quantity(order),
            since: order.created_at,
            may_change: order.is_close_only(),
        };
        if let Some(entry) = self.entry_of(order) {
            exit.since = entry.created_at;
            match entry.request.oco_stop {
                Some(_) => exit.may_change = entry.request.close_only != Some(false),
                None => exit.may_change = entry.state.is_final(),
            }
        }
        (is_exit && order.request.bracket_exits.is_none() && exit.quantity > Decimal::ZERO)
            .then_some(exit)
    }

    /// Returns the shares that an exit would close. A leg closes only what its group has left.
    pub(super) fn exit_quantity(&self, exit: &Order) -> Decimal {
        let left = self.entry_of(exit).and_then(|entry| {
            let (open, legs) = self.open_quantity_and_exits(&entry.id)?;
            let is_opened = entry.request.oco_stop.is_some() || entry.state == OrderState::Filled;
            (!is_opened || legs.iter().any(|it| !it.filled_quantity.is_zero())).then_some(open)
        });
        exit.remaining_quantity()
            .min(left.unwrap_or(Decimal::MAX))
            .max(Decimal::ZERO)
    }

    pub(super) fn entry_of(&self, exit: &Order) -> Option<&Order> {
        let (entry, _) = exit.id.rsplit_once('.').filter(|_| exit.is_exit_leg)?;
        self.orders.get(entry)
    }
}

impl Exit<'_> {
    pub(super) fn later_trades(&self, trades: &[Trade]) -> impl Iterator<Item = Decimal> {
        let later = trades
            .iter()
            .filter(|it| it.affects_exits && it.at > self.since);
        later.map(|it| it.closed)
    }

    pub(super) fn may_have_lost_shares(&self, trades: &[Trade]) -> bool {
        self.order.pending_remedy().is_some()
            || self.later_trades(trades).any(|it| it > Decimal::ZERO)
    }

    pub(super) fn net_closed(&self, trades: &[Trade]) -> Decimal {
        self.later_trades(trades).sum()
    }
}

pub(super) fn is_resting(order: &Order) -> bool {
    order.state == OrderState::Working && !order.is_canceled_by_user()
}

pub(super) fn position_key(order: &Order) -> PositionKey {
    (
        order.request.symbol.clone(),
        order.request.side.sign_of_position_to_close(),
    )
}

pub(super) fn closes(order: &Order, (symbol, sign): &PositionKey) -> bool {
    order.request.symbol == *symbol && order.request.side.sign_of_position_to_close() == *sign
}
