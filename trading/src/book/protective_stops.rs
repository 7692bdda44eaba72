//! PURE: monitoring of protective stops. Detects positions that have lost their stop, and orphaned
//! exits that have no position left to close.

use rust_decimal::Decimal;

use super::{OrderBook, RECENT_WINDOW_MS};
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
    pub(super) fn track_bracket(&mut self, id: &str) {
        let is_leg = self.orders.get(id).is_some_and(|order| order.is_leg);
        let entry = match id.rsplit_once('.') {
            Some((entry, _)) if is_leg => entry,
            _ => id,
        };
        match self.protected_position(entry) {
            Some(_) => self.open_brackets.insert(entry.to_owned()),
            None => self.open_brackets.remove(entry),
        };
        match self.orphaned_exit(entry) {
            Some(_) => self.orphaned_brackets.insert(entry.to_owned()),
            None => self.orphaned_brackets.remove(entry),
        };
    }

    /// Copies a modified exit's prices to its entry order, so that a replacement of the entry gets
    /// the same exits.
    pub(super) fn sync_exit_to_entry(&mut self, id: &str) {
        let exit = self.orders.get(id).filter(|order| order.is_leg);
        let kind = exit.map(|exit| exit.request.kind);
        if let Some((kind, (entry, name))) = kind.zip(id.rsplit_once('.'))
            && let Some(entry) = self.orders.get_mut(entry)
        {
            entry.set_exit(name, kind);
        }
    }

    /// Returns an exit that is still open although nothing is left to close or the user canceled
    /// its sibling, and the time since when.
    fn orphaned_exit(&self, entry: &str) -> Option<(u64, &Order)> {
        let order = self.orders.get(entry)?;
        let (left, exits) = self.exit_pair(entry)?;
        let (is_oco, is_over) = (order.request.oco_stop.is_some(), order.state.is_final());
        // An entry that is still working may open more.
        let is_closed = left <= Decimal::ZERO && (is_oco || is_over);
        let is_given_up =
            is_oco && (is_over && order.cancel_requested || order.awaits_oco_stop_cancel());
        let is_open = |exit: &&&Order| {
            let is_open_at_broker = exit.last_report.as_ref().is_some_and(OrderReport::is_open);
            is_open_at_broker && exit.state == OrderState::Working && !exit.cancel_requested
        };
        let open = *exits.iter().find(is_open)?;
        let since = exits.iter().map(|exit| exit.updated_at).max()?;
        (is_closed || is_given_up).then_some((since.max(order.updated_at), open))
    }

    /// Returns the orphaned exits to cancel, which could now only open a position. Every broker
    /// cancels one exit when the other fills, but not all document that the link survives a
    /// modification.
    pub(super) fn orphaned_exits(&self) -> impl Iterator<Item = &Order> {
        let all = self
            .orphaned_brackets
            .iter()
            .filter_map(|entry| self.orphaned_exit(entry));
        let is_late =
            |(since, exit): &(u64, &Order)| exit.is_confirmed_since(since + OCO_CANCEL_GRACE_MS);
        all.filter(is_late).map(|(_, exit)| exit)
    }

    /// Returns the quantity that an order's exits still have to close, and the two exits. An OCO
    /// order is itself the take-profit; the broker reduces each leg by the other's fills.
    fn exit_pair(&self, entry: &str) -> Option<(Decimal, [&Order; 2])> {
        let order = self.orders.get(entry)?;
        let [profit, loss] = exit_ids(entry).map(|exit| self.orders.get(&exit));
        let loss = loss?;
        if order.request.oco_stop.is_some() {
            return Some((
                order.remaining_quantity().min(loss.remaining_quantity()),
                [order, loss],
            ));
        }
        let profit = profit?;
        Some((order.filled - profit.filled - loss.filled, [profit, loss]))
    }

    /// Returns the quantity still held that the order's stop should protect, and the two exits.
    fn protected_position(&self, entry: &str) -> Option<(Decimal, [&Order; 2])> {
        let (protected_quantity, [profit, loss]) = self.exit_pair(entry)?;
        let order = self.orders.get(entry)?;
        let is_given_up = order.request.oco_stop.is_some() && order.cancel_requested;
        let is_acknowledged = loss.cancel_requested || loss.unprotected_notified || is_given_up;
        (protected_quantity > Decimal::ZERO && !is_acknowledged)
            .then_some((protected_quantity, [profit, loss]))
    }

    /// Returns the stops that are no longer protecting their position, each with the time to check
    /// it and the exposed quantity.
    pub(super) fn unprotected(&self, now: u64) -> impl Iterator<Item = (u64, &Order, Decimal)> {
        let lost = self.open_brackets.iter().filter_map(move |entry| {
            let (quantity, [profit, loss]) = self.protected_position(entry)?;
            // The broker cancels the stop when the take-profit fills, so the take-profit must have
            // been polled since.
            let is_gone = loss.state.is_final() && profit.is_confirmed_since(loss.updated_at);
            let is_new = now < loss.updated_at + RECENT_WINDOW_MS;
            (is_gone && is_new).then_some((0, loss, quantity))
        });
        // Replacement stops that the broker has not accepted.
        let missed = self.open().filter_map(|order| {
            let (since, quantity) = order.missing_stop()?;
            Some((since + POSITION_CHECK_WINDOW_MS, order, quantity))
        });
        let next_check_at = |order: &Order| {
            order
                .unprotected_checks
                .map_or(0, |(_, last)| last + POSITION_CHECK_INTERVAL_MS)
        };
        lost.chain(missed)
            .map(move |(at, order, quantity)| (at.max(next_check_at(order)), order, quantity))
    }

    /// Handles the position check for a lost stop; `held` is `None` if the broker did not respond.
    /// Returns the `Unprotected` event once the result is certain.
    pub(crate) fn on_unprotected_check(
        &mut self,
        id: &str,
        quantity: Decimal,
        held: Option<Decimal>,
        now: u64,
    ) -> Option<OrderEvent> {
        let order = self.orders.get_mut(id)?;
        let since = order.unprotected_checks.map_or(now, |(since, _)| since);
        order.unprotected_checks = Some((since, now));
        let held = held.map(|held| held * order.request.side.closed_position_sign());
        match held {
            Some(held) if held > Decimal::ZERO => Some(OrderEvent::Unprotected(quantity.min(held))),
            _ if now < since + POSITION_CHECK_WINDOW_MS => None,
            // The position was closed externally.
            Some(_) => Some(OrderEvent::Unprotected(Decimal::ZERO)),
            None => Some(OrderEvent::Unprotected(quantity)),
        }
    }
}

/// Returns the ids of an order's take-profit and stop-loss exits.
pub(super) fn exit_ids(entry: &str) -> [String; 2] {
    ["profit", "loss"].map(|exit| format!("{entry}.{exit}"))
}
