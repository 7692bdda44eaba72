//! PURE: derives from the orders' current state which wanted stops are active, and which are not.

use rust_decimal::Decimal;
use tidings_trading_common::order_types::Side;

use super::{OrderBook, exits::PositionKey, protective_stops::exit_order_ids};
use crate::order::{Order, OrderState};

/// An own or external stop that a flatten cancels. It is wanted until its shares are sold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FlattenedStop {
    /// Our order id, or the broker's id for an external order.
    pub(crate) id: String,
    pub(crate) symbol: String,
    pub(crate) side: Side,
    pub(crate) quantity: Decimal,
}

/// Shares for which the user wants a stop that is not active. They may not be held.
pub(super) struct StopGap<'a> {
    /// The order that a warning names. `None` for an external stop.
    pub(super) order: Option<&'a Order>,
    pub(super) position: PositionKey,
    pub(super) quantity: Decimal,
    /// Whether the stop is certainly lost, so that the warning does not wait.
    pub(super) is_urgent: bool,
    /// Whether the gap will never close by itself.
    pub(super) is_permanent: bool,
    /// Whether the shares count as held while the position cannot be read.
    pub(super) is_presumed_held: bool,
}

impl OrderBook {
    /// Returns the gap of a standalone stop, a pair or a bracket. `id` is not that of a leg.
    pub(super) fn stop_gap(&self, id: &str) -> Option<StopGap<'_>> {
        let Some(root) = self.orders.get(id) else {
            let stop = self.flattened_stops.get(id)?;
            return Some(StopGap {
                order: None,
                position: (stop.symbol.clone(), stop.side.sign_of_position_to_close()),
                quantity: stop.quantity,
                is_urgent: false,
                is_permanent: false,
                is_presumed_held: true,
            });
        };
        let stop = self.stop_of(root)?;
        if self.is_given_up(stop) || stop.is_gap_dismissed() {
            return None;
        }
        let is_active = self.is_active_stop(stop);
        let quantity = match is_active {
            true => stop.missing_quantity(),
            false => stop.missing_quantity() + self.quantity_to_protect(root, stop),
        };
        let is_entry = stop.request.bracket_exits.is_some();
        let side = if is_entry {
            stop.request.side.opposite()
        } else {
            stop.request.side
        };
        let is_requested = stop.is_cancel_requested || self.is_pair_canceled(stop);
        // The broker ends the stop when the take-profit fills, which only a later poll shows.
        let ended_at = stop.ended_at().unwrap_or(stop.updated_at);
        let exits = self.open_quantity_and_exits(id);
        let is_certain = exits.is_none_or(|(_, [profit, _])| profit.is_confirmed_since(ended_at));
        let was_cut = is_active || stop.is_canceled_by_trader();
        (quantity > Decimal::ZERO).then(|| StopGap {
            order: Some(stop),
            position: (
                stop.request.symbol.clone(),
                side.sign_of_position_to_close(),
            ),
            quantity,
            is_urgent: stop.state.is_final() && is_certain && !is_requested && !is_entry,
            is_permanent: is_active
                || stop.state.is_final() && !self.flattened_stops.contains_key(&stop.id),
            is_presumed_held: !was_cut && (is_entry || stop.is_close_only()),
        })
    }

    /// Returns the stop that `root` asks for. Until the broker reports the legs, that is `root`.
    pub(super) fn stop_of<'a>(&'a self, root: &'a Order) -> Option<&'a Order> {
        if !root.has_exit_legs() {
            return root.request.order_type.is_stop().then_some(root);
        }
        let [_, loss] = exit_order_ids(&root.id);
        self.orders.get(&loss).or(Some(root))
    }

    /// Returns whether `stop` would trigger at its price, and is meant to stay.
    ///
    /// Brokers may hold a bracket's exits until the entry has filled completely. A stop can have
    /// the same status before and after that, so the entry and the take-profit decide.
    pub(super) fn is_active_stop(&self, stop: &Order) -> bool {
        let entry = self
            .entry_of(stop)
            .filter(|it| it.request.bracket_exits.is_some());
        let is_released = entry.is_none_or(|entry| {
            let profit = self.take_profit_of(&stop.id);
            entry.state == OrderState::Filled
                || entry.state.is_final() && profit.is_some_and(|it| !it.may_await_entry())
        });
        stop.is_protective_stop()
            && stop.state == OrderState::Working
            && is_released
            && !stop.is_suspended()
            && !self.is_given_up(stop)
    }

    fn is_given_up(&self, stop: &Order) -> bool {
        let is_canceled = stop.is_canceled_by_user() && stop.request.bracket_exits.is_none();
        (is_canceled || self.is_pair_canceled(stop)) && !self.flattened_stops.contains_key(&stop.id)
    }

    fn is_pair_canceled(&self, stop: &Order) -> bool {
        let root = self.entry_of(stop);
        root.is_some_and(|it| it.request.oco_stop.is_some() && it.is_canceled_by_user())
    }

    pub(super) fn quantity_to_protect(&self, root: &Order, stop: &Order) -> Decimal {
        let open = self.open_quantity_and_exits(&root.id).map(|(open, _)| open);
        if root.request.bracket_exits.is_none() {
            return match stop.state {
                OrderState::Filled => Decimal::ZERO,
                _ => open.unwrap_or(stop.remaining_quantity()),
            };
        }
        let open = open.unwrap_or(root.filled_quantity) - root.late_filled_quantity();
        // A split multiplies the exits, but not the fills that an open entry already has.
        let split = stop.request.quantity.checked_div(root.request.quantity);
        match split.filter(|it| *it > Decimal::ONE && !root.state.is_final()) {
            Some(ratio) => open * ratio,
            None => open,
        }
    }
}
