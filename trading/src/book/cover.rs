//! PURE: cover of an order that closes a position: whether the account holds enough.

use std::collections::BTreeMap;

use rust_decimal::Decimal;

use super::OrderBook;
use crate::order::{
    MAX_IN_FLIGHT_MS, NotificationKind, Order, OrderEvent, OrderNotification, OrderRequest,
    OrderState,
};

/// The broker's list of positions may lack the trades of this time, in ms.
const POSITION_LAG_MS: u64 = 30_000;
/// A stop that takes the place of another one waits so long for its shares, in ms.
const SHARE_RELEASE_TIMEOUT_MS: u64 = 600_000;

/// Shares that were bought, or sold: then it is less than 0.
#[derive(Clone, Debug)]
pub(super) struct RecentFill {
    at: u64,
    symbol: String,
    quantity: Decimal,
}

impl OrderBook {
    /// Takes in what was traded, for as long as the broker's list of positions may lack it.
    pub(super) fn record_recent_fill(&mut self, notification: &OrderNotification) {
        let (NotificationKind::Filled(traded) | NotificationKind::Corrected(traded)) =
            &notification.kind
        else {
            return;
        };
        let Some(order) = self.orders.get(&notification.order) else {
            return;
        };
        self.recent_fills
            .retain(|trade| trade.at + POSITION_LAG_MS > notification.at);
        self.recent_fills.push(RecentFill {
            at: notification.at,
            symbol: order.request.symbol.clone(),
            quantity: -traded.quantity * order.request.side.closed_position_sign(),
        });
    }

    /// Takes in how much the account holds of what an order is to close, as its broker says, and how much of that an
    /// order may close that was made elsewhere. Gives what follows if it is too little for good.
    pub(crate) fn check_cover(
        &mut self,
        id: &str,
        held: Decimal,
        external: Decimal,
        now: u64,
    ) -> Option<OrderEvent> {
        let order = self.orders.get(id)?;
        let (sign, symbol) = (
            order.request.side.closed_position_sign(),
            order.request.symbol.clone(),
        );
        let new = self.recent_fill_quantities(&order.request, now);
        let (min_held, max_held) = position_bounds(held * sign, &new);
        let (reserved, canceling) = self.reserved_quantity(id, &order.request, false);
        let needed = order.quantity();
        // A stop may be there before the shares that it is to guard.
        let is_early = order.request.kind.is_stop()
            && order.request.close_only.is_none()
            && max_held <= Decimal::ZERO
            && new.is_empty();
        let is_covered = is_early || needed <= min_held - reserved - external;
        // Those that were made elsewhere may have ended since.
        let may_be_covered = needed <= max_held - reserved + canceling;
        let others = reserved + external;
        let suffix = match others.is_zero() {
            true => String::new(),
            false => format!(", and other orders are to close {}", others.normalize()),
        };
        let held = max_held.max(Decimal::ZERO).normalize();
        let reason = format!(
            "it would open a position: {held} {symbol} are held{suffix}. Say closeOnly: false if that is wanted"
        );
        let order = self.orders.get_mut(id)?;
        order.record_cover_check((!is_covered).then(|| reason.clone()), now);
        (!is_covered && !may_be_covered).then_some(OrderEvent::Refused(reason))
    }

    /// The quantity that an order can trade without opening a position, at least, if the broker says that `held` is
    /// held and all other orders from here are filled.
    pub(crate) fn closable_quantity(
        &self,
        id: &str,
        request: &OrderRequest,
        held: Decimal,
        now: u64,
    ) -> Decimal {
        let (min_held, _) = position_bounds(
            held * request.side.closed_position_sign(),
            &self.recent_fill_quantities(request, now),
        );
        min_held - self.reserved_quantity(id, request, true).0
    }

    /// The trades that the broker's positions may lack. Those on an order's side are negative.
    fn recent_fill_quantities(&self, request: &OrderRequest, now: u64) -> Vec<Decimal> {
        let trades = self.recent_fills.iter();
        let recent = trades
            .filter(|trade| trade.at + POSITION_LAG_MS > now && trade.symbol == request.symbol);
        recent
            .map(|trade| trade.quantity * request.side.closed_position_sign())
            .collect()
    }

    /// What other orders may close of the same position, and how much of that is to be canceled.
    fn reserved_quantity(
        &self,
        id: &str,
        request: &OrderRequest,
        counts_queued: bool,
    ) -> (Decimal, Decimal) {
        let mut pairs: BTreeMap<&str, (Decimal, Decimal)> = BTreeMap::new();
        for other in self.open() {
            let is_same =
                other.request.symbol == request.symbol && other.request.side == request.side;
            let is_live = match other.state {
                OrderState::Unknown | OrderState::NeedsReview | OrderState::Working => true,
                OrderState::Queued => counts_queued,
                _ => false,
            };
            if other.id == id || !is_same || !is_live {
                continue;
            }
            let entry = match other.id.rsplit_once('.') {
                Some((entry, _)) if other.is_leg => entry,
                _ => &other.id,
            };
            // Exits close what their entry has opened.
            let opened = match self.orders.get(entry) {
                Some(entry) if entry.request.exits.is_some() && other.is_leg => entry.filled,
                _ => other.remaining_quantity(),
            };
            let pending = other
                .pending_replace
                .as_ref()
                .filter(|_| counts_queued && !other.is_leg);
            let pending = pending.map_or(Decimal::ZERO, |terms| terms.quantity - other.filled);
            let left = other.remaining_quantity().min(opened).max(pending);
            // Of two exits only one is filled.
            let pair = pairs.entry(entry).or_default();
            pair.0 = pair.0.max(left);
            if other.cancel_requested {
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
    pub(crate) fn may_release_shares(&self, id: &str, now: u64) -> bool {
        let Some(order) = self.orders.get(id) else {
            return false;
        };
        let is_new = |at: u64, time| now < at.saturating_add(time);
        let is_releasing = |other: &&Order| {
            let is_same = other.request.symbol == order.request.symbol
                && other.request.side == order.request.side;
            let ends = match other.state {
                OrderState::Working | OrderState::Unknown => other.cancel_requested,
                _ => other
                    .ended_at()
                    .is_some_and(|ended| is_new(ended, MAX_IN_FLIGHT_MS)),
            };
            is_same && ends && other.id != order.id
        };
        order
            .replaced_at()
            .is_some_and(|at| is_new(at, SHARE_RELEASE_TIMEOUT_MS))
            || self.open().any(|it| is_releasing(&it))
    }
}

/// The least and the most that may be held where a broker names this much and may not have counted the last trades.
/// What is closed was held before, so it was never less than 0.
fn position_bounds(reported: Decimal, trades: &[Decimal]) -> (Decimal, Decimal) {
    let all: Decimal = trades.iter().sum();
    let mut candidates = Vec::new();
    for counted in 0..=trades.len() {
        let held = reported + trades[counted..].iter().sum::<Decimal>();
        let mut then = held - all;
        let mut lowest = then;
        for trade in trades {
            then += trade;
            lowest = lowest.min(then);
        }
        if lowest >= Decimal::ZERO {
            candidates.push(held);
        }
    }
    let min_held = candidates.iter().min().copied();
    let max_held = candidates.into_iter().max();
    (min_held.unwrap_or(reported), max_held.unwrap_or(reported))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_bounds_allow_for_unlisted_fills() {
        for (reported, trades, expected) in [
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
            let (min_held, max_held) = position_bounds(reported.into(), &trades);
            let expected = (expected.0.into(), expected.1.into());
            assert_eq!((min_held, max_held), expected, "{reported} {trades:?}");
        }
    }
}
