//! PURE: cover of an order that closes a position: whether the account holds enough.

use std::collections::BTreeMap;

use rust_decimal::Decimal;

use super::Book;
use crate::order::{Event, LATE, News, NewsKind, Order, State, Wish};

/// The broker's list of positions may lack the trades of this time, in ms.
const LAG: u64 = 30_000;
/// A stop that takes the place of another one waits so long for its shares, in ms.
const PATIENT: u64 = 600_000;

/// Shares that were bought, or sold: then it is less than 0.
#[derive(Clone, Debug)]
pub(super) struct Trade {
    at: u64,
    symbol: String,
    quantity: Decimal,
}

impl Book {
    /// Takes in what was traded, for as long as the broker's list of positions may lack it.
    pub(super) fn traded(&mut self, news: &News) {
        let (NewsKind::Filled(traded) | NewsKind::Corrected(traded)) = &news.what else {
            return;
        };
        let Some(order) = self.orders.get(&news.order) else {
            return;
        };
        self.trades.retain(|trade| trade.at + LAG > news.at);
        self.trades.push(Trade {
            at: news.at,
            symbol: order.wish.symbol.clone(),
            quantity: -traded.quantity * order.wish.side.closes(),
        });
    }

    /// Takes in how much the account holds of what an order is to close, as its broker says, and how much of that an
    /// order may close that was made elsewhere. Gives what follows if it is too little for good.
    pub(crate) fn covers(
        &mut self,
        id: &str,
        held: Decimal,
        elsewhere: Decimal,
        now: u64,
    ) -> Option<Event> {
        let order = self.orders.get(id)?;
        let (sign, symbol) = (order.wish.side.closes(), order.wish.symbol.clone());
        let new = self.recent_trades(&order.wish, now);
        let (least, most) = may_hold(held * sign, &new);
        let (promised, ending) = self.promised(id, &order.wish, false);
        let wants = order.quantity();
        // A stop may be there before the shares that it is to guard.
        let is_early = order.wish.kind.is_stop()
            && order.wish.close_only.is_none()
            && most <= Decimal::ZERO
            && new.is_empty();
        let is_covered = is_early || wants <= least - promised - elsewhere;
        // Those that were made elsewhere may have ended since.
        let may_be = wants <= most - promised + ending;
        let others = promised + elsewhere;
        let but = match others.is_zero() {
            true => String::new(),
            false => format!(", and other orders are to close {}", others.normalize()),
        };
        let held = most.max(Decimal::ZERO).normalize();
        let why = format!(
            "it would open a position: {held} {symbol} are held{but}. Say closeOnly: false if that is wanted"
        );
        let order = self.orders.get_mut(id)?;
        order.is_compared_with((!is_covered).then(|| why.clone()), now);
        (!is_covered && !may_be).then_some(Event::Refused(why))
    }

    /// The quantity that an order can trade without opening a position, at least, if the broker says that `held` is
    /// held and all other orders from here are filled.
    pub(crate) fn closable(&self, id: &str, wish: &Wish, held: Decimal, now: u64) -> Decimal {
        let (least, _) = may_hold(held * wish.side.closes(), &self.recent_trades(wish, now));
        least - self.promised(id, wish, true).0
    }

    /// The trades that the broker's positions may lack. Those on an order's side are negative.
    fn recent_trades(&self, wish: &Wish, now: u64) -> Vec<Decimal> {
        let trades = self.trades.iter();
        let recent = trades.filter(|trade| trade.at + LAG > now && trade.symbol == wish.symbol);
        recent
            .map(|trade| trade.quantity * wish.side.closes())
            .collect()
    }

    /// What other orders may close of the same position, and how much of that is to be canceled.
    fn promised(&self, id: &str, wish: &Wish, counts_queued: bool) -> (Decimal, Decimal) {
        let mut pairs: BTreeMap<&str, (Decimal, Decimal)> = BTreeMap::new();
        for other in self.open() {
            let is_same = other.wish.symbol == wish.symbol && other.wish.side == wish.side;
            let is_there = match other.state {
                State::Unknown | State::AskPerson | State::Working => true,
                State::Queued => counts_queued,
                _ => false,
            };
            if other.id == id || !is_same || !is_there {
                continue;
            }
            let entry = match other.id.rsplit_once('.') {
                Some((entry, _)) if other.is_leg => entry,
                _ => &other.id,
            };
            // Exits close what their entry has opened.
            let opened = match self.orders.get(entry) {
                Some(entry) if entry.wish.exits.is_some() && other.is_leg => entry.filled,
                _ => other.left(),
            };
            let wanted = other
                .wants
                .as_ref()
                .filter(|_| counts_queued && !other.is_leg);
            let wanted = wanted.map_or(Decimal::ZERO, |terms| terms.quantity - other.filled);
            let left = other.left().min(opened).max(wanted);
            // Of two exits only one is filled.
            let pair = pairs.entry(entry).or_default();
            pair.0 = pair.0.max(left);
            if other.wants_cancel {
                pair.1 = pair.1.max(left);
            }
        }
        let all = pairs.into_values();
        all.fold((Decimal::ZERO, Decimal::ZERO), |sum, pair| {
            (sum.0 + pair.0, sum.1 + pair.1)
        })
    }

    /// Whether shares that the broker calls promised may get free by themselves: an order that was to close them has
    /// just ended, or is about to.
    pub(crate) fn may_get_free(&self, id: &str, now: u64) -> bool {
        let Some(order) = self.orders.get(id) else {
            return false;
        };
        let is_new = |at: u64, time| now < at.saturating_add(time);
        let gives_way = |other: &&Order| {
            let is_same =
                other.wish.symbol == order.wish.symbol && other.wish.side == order.wish.side;
            let ends = match other.state {
                State::Working | State::Unknown => other.wants_cancel,
                _ => other.ended().is_some_and(|ended| is_new(ended, LATE)),
            };
            is_same && ends && other.id != order.id
        };
        order.took_over().is_some_and(|at| is_new(at, PATIENT))
            || self.open().any(|it| gives_way(&it))
    }
}

/// The least and the most that may be held where a broker names this much and may not have counted the last trades.
/// What is closed was held before, so it was never less than 0.
fn may_hold(said: Decimal, trades: &[Decimal]) -> (Decimal, Decimal) {
    let all: Decimal = trades.iter().sum();
    let mut may_be = Vec::new();
    for counted in 0..=trades.len() {
        let held = said + trades[counted..].iter().sum::<Decimal>();
        let mut then = held - all;
        let mut lowest = then;
        for trade in trades {
            then += trade;
            lowest = lowest.min(then);
        }
        if lowest >= Decimal::ZERO {
            may_be.push(held);
        }
    }
    let least = may_be.iter().min().copied();
    let most = may_be.into_iter().max();
    (least.unwrap_or(said), most.unwrap_or(said))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_positions_may_lack_the_last_trades() {
        for (said, trades, expected) in [
            (3, &[][..], (3, 3)),
            // Bought just now: nobody was short before.
            (0, &[3], (3, 3)),
            // Bought, and sold again.
            (0, &[3, -3], (0, 0)),
            // The sale is counted, or not yet.
            (5, &[-5], (0, 5)),
            (3, &[3], (3, 6)),
            // Somebody is short.
            (-2, &[], (-2, -2)),
        ] {
            let trades: Vec<Decimal> = trades.iter().copied().map(Decimal::from).collect();
            let (least, most) = may_hold(said.into(), &trades);
            let expected = (expected.0.into(), expected.1.into());
            assert_eq!((least, most), expected, "{said} {trades:?}");
        }
    }
}
