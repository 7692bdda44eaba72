//! PURE: stops that guard positions: those that are missing, and exits that have outlived their
//! position.

use rust_decimal::Decimal;

use super::{OrderBook, RECENT_WINDOW_MS};
use crate::order::{Order, OrderEvent, OrderReport, OrderState};

/// So long it is asked whether a position is held at all, and from one time to the next, in ms. The broker's list of
/// positions lags behind its trades.
const POSITION_CHECK_WINDOW_AND_INTERVAL_MS: (u64, u64) = (60_000, 5_000);
/// A broker takes no longer to end the one exit for the other, in ms.
const OCO_CANCEL_GRACE_MS: u64 = 10_000;

impl OrderBook {
    /// Decides whether the exits of an order, or of the one whose exit it is, must be watched.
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

    /// Has an order keep the price of an exit that was moved: whatever takes its place has exits with the same prices.
    pub(super) fn sync_exit_to_entry(&mut self, id: &str) {
        let exit = self.orders.get(id).filter(|order| order.is_leg);
        let kind = exit.map(|exit| exit.request.kind);
        if let Some((kind, (entry, name))) = kind.zip(id.rsplit_once('.'))
            && let Some(entry) = self.orders.get_mut(entry)
        {
            entry.set_exit(name, kind);
        }
    }

    /// An exit that is open though nothing is left for it to close, or its user has given it up with the other one; and
    /// since when.
    fn orphaned_exit(&self, entry: &str) -> Option<(u64, &Order)> {
        let order = self.orders.get(entry)?;
        let (left, exits) = self.exit_pair(entry)?;
        let (is_oco, is_over) = (order.request.oco_stop.is_some(), order.state.is_final());
        // Otherwise more may be opened.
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

    /// Exits that could only open a position by now. One ends the other at every broker; but that a group of orders is
    /// still one after it was changed is not in all documents.
    pub(super) fn orphaned_exits(&self) -> impl Iterator<Item = &Order> {
        let all = self
            .orphaned_brackets
            .iter()
            .filter_map(|entry| self.orphaned_exit(entry));
        let is_late =
            |(since, exit): &(u64, &Order)| exit.is_confirmed_since(since + OCO_CANCEL_GRACE_MS);
        all.filter(is_late).map(|(_, exit)| exit)
    }

    /// The exits of an order, and how much they have still to close. An order that closes what was held before is an exit
    /// itself: there the broker takes from the one what the other has filled.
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

    /// What is held of an order that has exits, and these.
    fn protected_position(&self, entry: &str) -> Option<(Decimal, [&Order; 2])> {
        let (protected_quantity, [profit, loss]) = self.exit_pair(entry)?;
        let order = self.orders.get(entry)?;
        let is_given_up = order.request.oco_stop.is_some() && order.cancel_requested;
        let is_acknowledged = loss.cancel_requested || loss.unprotected_notified || is_given_up;
        (protected_quantity > Decimal::ZERO && !is_acknowledged)
            .then_some((protected_quantity, [profit, loss]))
    }

    /// Orders that should stop a loss and do not, how much is held without them, and when that is to be looked into.
    pub(super) fn unprotected(&self, now: u64) -> impl Iterator<Item = (u64, &Order, Decimal)> {
        let lost = self.open_brackets.iter().filter_map(move |entry| {
            let (quantity, [profit, loss]) = self.protected_position(entry)?;
            // The broker ends the one as soon as the other is filled: that must have been looked at.
            let is_gone = loss.state.is_final() && profit.is_confirmed_since(loss.updated_at);
            let is_new = now < loss.updated_at + RECENT_WINDOW_MS;
            (is_gone && is_new).then_some((0, loss, quantity))
        });
        // They were to take the place of others, and the broker does not take them.
        let missed = self.open().filter_map(|order| {
            let (since, quantity) = order.missing_stop()?;
            Some((
                since + POSITION_CHECK_WINDOW_AND_INTERVAL_MS.0,
                order,
                quantity,
            ))
        });
        let next_check_at = |order: &Order| {
            order.unprotected_checks.map_or(0, |(_, last)| {
                last + POSITION_CHECK_WINDOW_AND_INTERVAL_MS.1
            })
        };
        lost.chain(missed)
            .map(move |(at, order, quantity)| (at.max(next_check_at(order)), order, quantity))
    }

    /// Takes in how much the account holds of what an order was to guard, if the broker says that; gives what follows.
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
            _ if now < since + POSITION_CHECK_WINDOW_AND_INTERVAL_MS.0 => None,
            // It was closed elsewhere.
            Some(_) => Some(OrderEvent::Unprotected(Decimal::ZERO)),
            None => Some(OrderEvent::Unprotected(quantity)),
        }
    }
}

/// The exits of an order: the one that takes the profit, and the one that stops the loss.
pub(super) fn exit_ids(entry: &str) -> [String; 2] {
    ["profit", "loss"].map(|exit| format!("{entry}.{exit}"))
}
