//! PURE: stops that guard positions: those that are missing, and exits that have outlived their
//! position.

use rust_decimal::Decimal;

use super::{Book, NEW};
use crate::order::{Event, Order, State, View};

/// So long it is asked whether a position is held at all, and from one time to the next, in ms. The broker's list of
/// positions lags behind its trades.
const DOUBT: (u64, u64) = (60_000, 5_000);
/// A broker takes no longer to end the one exit for the other, in ms.
const SLOW: u64 = 10_000;

impl Book {
    /// Decides whether the exits of an order, or of the one whose exit it is, must be watched.
    pub(super) fn guard(&mut self, id: &str) {
        let is_leg = self.orders.get(id).is_some_and(|order| order.is_leg);
        let entry = match id.rsplit_once('.') {
            Some((entry, _)) if is_leg => entry,
            _ => id,
        };
        match self.held(entry) {
            Some(_) => self.guarded.insert(entry.to_owned()),
            None => self.guarded.remove(entry),
        };
        match self.outlived(entry) {
            Some(_) => self.spare.insert(entry.to_owned()),
            None => self.spare.remove(entry),
        };
    }

    /// Has an order keep the price of an exit that was moved: whatever takes its place has exits with the same prices.
    pub(super) fn remember(&mut self, id: &str) {
        let exit = self.orders.get(id).filter(|order| order.is_leg);
        let kind = exit.map(|exit| exit.wish.kind);
        if let Some((kind, (entry, name))) = kind.zip(id.rsplit_once('.'))
            && let Some(entry) = self.orders.get_mut(entry)
        {
            entry.has_exit(name, kind);
        }
    }

    /// An exit that is open though nothing is left for it to close, or its user has given it up with the other one; and
    /// since when.
    fn outlived(&self, entry: &str) -> Option<(u64, &Order)> {
        let order = self.orders.get(entry)?;
        let (left, exits) = self.pair(entry)?;
        let (is_pair, is_over) = (order.wish.or_stop.is_some(), order.state.is_final());
        // Otherwise more may be opened.
        let is_closed = left <= Decimal::ZERO && (is_pair || is_over);
        let is_given_up = is_pair && (is_over && order.wants_cancel || order.waits_for_stop());
        let is_open = |exit: &&&Order| {
            let is_there = exit.seen.as_ref().is_some_and(View::is_open);
            is_there && exit.state == State::Working && !exit.wants_cancel
        };
        let open = *exits.iter().find(is_open)?;
        let since = exits.iter().map(|exit| exit.updated).max()?;
        (is_closed || is_given_up).then_some((since.max(order.updated), open))
    }

    /// Exits that could only open a position by now. One ends the other at every broker; but that a group of orders is
    /// still one after it was changed is not in all documents.
    pub(super) fn left_over(&self) -> impl Iterator<Item = &Order> {
        let all = self.spare.iter().filter_map(|entry| self.outlived(entry));
        let is_late = |(since, exit): &(u64, &Order)| exit.is_known_since(since + SLOW);
        all.filter(is_late).map(|(_, exit)| exit)
    }

    /// The exits of an order, and how much they have still to close. An order that closes what was held before is an exit
    /// itself: there the broker takes from the one what the other has filled.
    fn pair(&self, entry: &str) -> Option<(Decimal, [&Order; 2])> {
        let order = self.orders.get(entry)?;
        let [profit, loss] = exits(entry).map(|exit| self.orders.get(&exit));
        let loss = loss?;
        if order.wish.or_stop.is_some() {
            return Some((order.left().min(loss.left()), [order, loss]));
        }
        let profit = profit?;
        Some((order.filled - profit.filled - loss.filled, [profit, loss]))
    }

    /// What is held of an order that has exits, and these.
    fn held(&self, entry: &str) -> Option<(Decimal, [&Order; 2])> {
        let (held, [profit, loss]) = self.pair(entry)?;
        let order = self.orders.get(entry)?;
        let is_given_up = order.wish.or_stop.is_some() && order.wants_cancel;
        let is_meant = loss.wants_cancel || loss.has_warned || is_given_up;
        (held > Decimal::ZERO && !is_meant).then_some((held, [profit, loss]))
    }

    /// Orders that should stop a loss and do not, how much is held without them, and when that is to be looked into.
    pub(super) fn unprotected(&self, now: u64) -> impl Iterator<Item = (u64, &Order, Decimal)> {
        let lost = self.guarded.iter().filter_map(move |entry| {
            let (held, [profit, loss]) = self.held(entry)?;
            // The broker ends the one as soon as the other is filled: that must have been looked at.
            let is_gone = loss.state.is_final() && profit.is_known_since(loss.updated);
            let is_new = now < loss.updated + NEW;
            (is_gone && is_new).then_some((0, loss, held))
        });
        // They were to take the place of others, and the broker does not take them.
        let missed = self.open().filter_map(|order| {
            let (since, held) = order.is_missed()?;
            Some((since + DOUBT.0, order, held))
        });
        let again = |order: &Order| order.doubted.map_or(0, |(_, last)| last + DOUBT.1);
        lost.chain(missed)
            .map(move |(at, order, held)| (at.max(again(order)), order, held))
    }

    /// Takes in how much the account holds of what an order was to guard, if the broker says that; gives what follows.
    pub(crate) fn is_bare(
        &mut self,
        id: &str,
        quantity: Decimal,
        held: Option<Decimal>,
        now: u64,
    ) -> Option<Event> {
        let order = self.orders.get_mut(id)?;
        let since = order.doubted.map_or(now, |(since, _)| since);
        order.doubted = Some((since, now));
        let held = held.map(|held| held * order.wish.side.closes());
        match held {
            Some(held) if held > Decimal::ZERO => Some(Event::Unprotected(quantity.min(held))),
            _ if now < since + DOUBT.0 => None,
            // It was closed elsewhere.
            Some(_) => Some(Event::Unprotected(Decimal::ZERO)),
            None => Some(Event::Unprotected(quantity)),
        }
    }
}

/// The exits of an order: the one that takes the profit, and the one that stops the loss.
pub(super) fn exits(entry: &str) -> [String; 2] {
    ["profit", "loss"].map(|exit| format!("{entry}.{exit}"))
}
