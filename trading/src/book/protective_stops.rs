//! PURE: monitoring of protective stops. Detects positions that have lost their stop, and orphaned
//! exits that have no position left to close.

use rust_decimal::Decimal;

use super::{ENDED_ORDER_WATCH_WINDOW_MS, OrderBook};
use crate::order::{Order, OrderEvent, OrderReport, OrderState};

/// Time for which the broker's positions are rechecked before concluding that nothing is held. The
/// position list lags behind fills.
const POSITION_CHECK_WINDOW_MS: u64 = 60_000;
/// Interval between checks of the broker's positions.
const POSITION_CHECK_INTERVAL_MS: u64 = 5_000;
/// Time that a broker is given to cancel one exit after the other has filled.
const OCO_CANCEL_GRACE_MS: u64 = 10_000;

impl OrderBook {
    /// Updates whether a bracket needs monitoring. `id` is the entry order or one of its exits.
    pub(super) fn update_bracket_tracking(&mut self, id: &str) {
        let is_leg = self.orders.get(id).is_some_and(|order| order.is_exit_leg);
        let entry = match id.rsplit_once('.') {
            Some((entry, _)) if is_leg => entry,
            _ => id,
        };
        match self.protected_quantity_and_exits(entry) {
            Some(_) => self.open_bracket_entry_ids.insert(entry.to_owned()),
            None => self.open_bracket_entry_ids.remove(entry),
        };
        match self.find_orphaned_exit_order(entry) {
            Some(_) => self.entry_ids_with_orphaned_exit.insert(entry.to_owned()),
            None => self.entry_ids_with_orphaned_exit.remove(entry),
        };
    }

    /// Copies a modified exit's prices to its entry order, so that a replacement of the entry gets
    /// the same exits.
    pub(super) fn copy_exit_prices_to_entry_order(&mut self, id: &str) {
        let exit = self.orders.get(id).filter(|order| order.is_exit_leg);
        let kind = exit.map(|exit| exit.request.order_type);
        if let Some((kind, (entry, name))) = kind.zip(id.rsplit_once('.'))
            && let Some(entry) = self.orders.get_mut(entry)
        {
            entry.set_exit_prices(name, kind);
        }
    }

    /// Returns an exit order that is still open although nothing is left to close or the user
    /// canceled the other exit, and the time at which that became so.
    fn find_orphaned_exit_order(&self, entry: &str) -> Option<(u64, &Order)> {
        let order = self.orders.get(entry)?;
        let (left, exits) = self.open_quantity_and_exits(entry)?;
        let (is_oco, is_over) = (order.request.oco_stop.is_some(), order.state.is_final());
        // An entry that is still working may open more.
        let is_closed = left <= Decimal::ZERO && (is_oco || is_over);
        let is_given_up =
            is_oco && (is_over && order.is_cancel_requested || order.awaits_oco_stop_cancel());
        let is_open = |exit: &&&Order| {
            let is_open_at_broker = exit
                .last_broker_report
                .as_ref()
                .is_some_and(OrderReport::is_open);
            is_open_at_broker && exit.state == OrderState::Working && !exit.is_cancel_requested
        };
        let open = *exits.iter().find(is_open)?;
        let since = exits.iter().map(|exit| exit.updated_at).max()?;
        (is_closed || is_given_up).then_some((since.max(order.updated_at), open))
    }

    /// Returns the orphaned exits to cancel, which could now only open a position. Every broker
    /// cancels one exit when the other fills, but not all document that the link survives a
    /// modification.
    pub(super) fn orphaned_exits_to_cancel(&self) -> impl Iterator<Item = &Order> {
        let all = self
            .entry_ids_with_orphaned_exit
            .iter()
            .filter_map(|entry| self.find_orphaned_exit_order(entry));
        let is_late =
            |(since, exit): &(u64, &Order)| exit.is_confirmed_since(since + OCO_CANCEL_GRACE_MS);
        all.filter(is_late).map(|(_, exit)| exit)
    }

    /// Returns the quantity that an order's exits still have to close, and the two exits. An OCO
    /// order is itself the take-profit; the broker reduces each leg by the other's fills.
    pub(super) fn open_quantity_and_exits(&self, entry: &str) -> Option<(Decimal, [&Order; 2])> {
        let order = self.orders.get(entry)?;
        let [profit, loss] = exit_order_ids(entry).map(|exit| self.orders.get(&exit));
        let loss = loss?;
        if order.request.oco_stop.is_some() {
            return Some((
                order.remaining_quantity().min(loss.remaining_quantity()),
                [order, loss],
            ));
        }
        let profit = profit?;
        // After a reduction or a split, the entry no longer tells the exits' size.
        let is_split = order.state == OrderState::Filled
            && profit.request.quantity.min(loss.request.quantity) > order.request.quantity;
        if is_split || !loss.quantity_cut_since(0).is_zero() {
            return Some((
                profit.remaining_quantity().min(loss.remaining_quantity()),
                [profit, loss],
            ));
        }
        Some((
            order.filled_quantity - profit.filled_quantity - loss.filled_quantity,
            [profit, loss],
        ))
    }

    /// Returns the quantity still held that the order's stop should protect, and the two exits.
    fn protected_quantity_and_exits(&self, entry: &str) -> Option<(Decimal, [&Order; 2])> {
        let (protected_quantity, [profit, loss]) = self.open_quantity_and_exits(entry)?;
        let order = self.orders.get(entry)?;
        let is_given_up = order.request.oco_stop.is_some() && order.is_cancel_requested;
        let is_acknowledged =
            loss.is_cancel_requested || loss.was_unprotected_warning_sent || is_given_up;
        (protected_quantity > Decimal::ZERO && !is_acknowledged)
            .then_some((protected_quantity, [profit, loss]))
    }

    /// Returns the stops that are no longer protecting their position, each with the time to check
    /// it and the exposed quantity.
    pub(super) fn ended_stops_with_open_position(
        &self,
        now: u64,
    ) -> impl Iterator<Item = (u64, &Order, Decimal)> {
        let lost = self.open_bracket_entry_ids.iter().filter_map(move |entry| {
            let (quantity, [profit, loss]) = self.protected_quantity_and_exits(entry)?;
            // The broker cancels the stop when the take-profit fills, so the take-profit must have
            // been polled since.
            let is_gone = loss.state.is_final() && profit.is_confirmed_since(loss.updated_at);
            let is_new = now < loss.updated_at + ENDED_ORDER_WATCH_WINDOW_MS;
            (is_gone && is_new).then_some((0, loss, quantity))
        });
        let standalone = self.lost_stop_ids.iter().filter_map(move |id| {
            let stop = self.orders.get(id)?;
            let is_new = now < stop.updated_at + ENDED_ORDER_WATCH_WINDOW_MS;
            is_new.then(|| (0, stop, stop.remaining_quantity()))
        });
        // Replacement stops that the broker has not accepted.
        let missed = self.active_orders().filter_map(|order| {
            let (since, quantity) = order.unprotected_since_and_quantity()?;
            Some((since + POSITION_CHECK_WINDOW_MS, order, quantity))
        });
        let next_check_at = |order: &Order| {
            order
                .unprotected_check_timestamps
                .map_or(0, |(_, last)| last + POSITION_CHECK_INTERVAL_MS)
        };
        lost.chain(missed)
            .chain(standalone)
            .map(move |(at, order, quantity)| (at.max(next_check_at(order)), order, quantity))
    }

    /// Handles the result of checking the position of a stop that has ended; `held` is `None` if
    /// the broker did not respond. Returns the `PositionUnprotected` event once the result is
    /// certain.
    pub(super) fn on_ended_stop_position_check(
        &mut self,
        id: &str,
        quantity: Decimal,
        held: Option<Decimal>,
        now: u64,
    ) -> Option<OrderEvent> {
        let order = self.orders.get_mut(id)?;
        let since = order
            .unprotected_check_timestamps
            .map_or(now, |(since, _)| since);
        order.unprotected_check_timestamps = Some((since, now));
        let held = held.map(|held| held * order.request.side.sign_of_position_to_close());
        match held {
            Some(held) if held > Decimal::ZERO => {
                Some(OrderEvent::PositionUnprotected(quantity.min(held)))
            }
            _ if now < since + POSITION_CHECK_WINDOW_MS => None,
            // The trader itself has canceled this stop, so an empty list is not reason enough for silence.
            _ if order.is_close_only()
                && order.last_broker_report.is_none()
                && order.last_replaced_order_ended_at().is_some() =>
            {
                Some(OrderEvent::PositionUnprotected(quantity))
            }
            // The position was closed externally.
            Some(_) => Some(OrderEvent::PositionUnprotected(Decimal::ZERO)),
            // A stop that is not close-only may have been an entry, so wait for the position.
            None => order
                .is_close_only()
                .then_some(OrderEvent::PositionUnprotected(quantity)),
        }
    }

    /// Keeps the warnings of earlier releases from being repeated. Those gave all of an order's
    /// warnings one id, and journaled only the delivery of that for a failed replacement.
    pub(super) fn on_first_warning_delivered(&mut self, order_id: &str, warning_id: &str) {
        if self.orders.get(order_id).is_some_and(Order::was_reopened) {
            return;
        }
        let repeated = format!("{warning_id}~");
        self.pending_notifications
            .retain(|it| !it.id.starts_with(&repeated));
        if self.lost_stop_ids.remove(order_id)
            && let Some(order) = self.orders.get_mut(order_id)
        {
            order.was_unprotected_warning_sent = true;
        }
    }
}

/// Returns the ids of an order's take-profit and stop-loss exits.
pub(super) fn exit_order_ids(entry: &str) -> [String; 2] {
    ["profit", "loss"].map(|exit| format!("{entry}.{exit}"))
}
