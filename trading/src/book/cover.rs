//! PURE: cover checks, which verify that the account holds enough shares for a closing order.

use std::collections::BTreeMap;

use rust_decimal::Decimal;

use super::OrderBook;
use crate::order::{
    MAX_IN_FLIGHT_MS, NotificationKind, Order, OrderEvent, OrderNotification, OrderRequest,
    OrderState,
};

/// Time for which the broker's position list may lag behind a fill.
const POSITION_LAG_MS: u64 = 30_000;
/// Time for which a replacement stop waits for the broker to release the old order's shares.
const SHARE_RELEASE_TIMEOUT_MS: u64 = 600_000;

/// A recent fill. The quantity is negative for a sale.
#[derive(Clone, Debug)]
pub(super) struct RecentFill {
    at: u64,
    symbol: String,
    quantity: Decimal,
}

impl OrderBook {
    /// Remembers a fill for as long as the broker's position list may not include it.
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

    /// Checks that the position covers a closing order. `held` is the position reported by the
    /// broker, and `external` the quantity that external orders may close. Returns a refusal if the
    /// shortfall cannot be temporary.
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
        // A stop may be placed before the shares that it protects are bought.
        let is_early = order.request.kind.is_stop()
            && order.request.close_only.is_none()
            && max_held <= Decimal::ZERO
            && new.is_empty();
        let is_covered = is_early || needed <= min_held - reserved - external;
        // External orders may have ended since they were listed.
        let may_be_covered = needed <= max_held - reserved + canceling;
        let others = reserved + external;
        let suffix = match others.is_zero() {
            true => String::new(),
            false => format!(", and other orders are to close {}", others.normalize()),
        };
        let held = max_held.max(Decimal::ZERO).normalize();
        let reason = format!(
            "the order would open a position: {held} {symbol} are held{suffix}. Set closeOnly: \
             false to allow that"
        );
        let order = self.orders.get_mut(id)?;
        order.record_cover_check((!is_covered).then(|| reason.clone()), now);
        (!is_covered && !may_be_covered).then_some(OrderEvent::Refused(reason))
    }

    /// Returns the quantity that an order can certainly trade without opening a position, assuming
    /// that the broker reports `held` and all our other orders fill.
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

    /// Returns the fills that the broker's positions may not include yet. Fills on the order's side
    /// are negative.
    fn recent_fill_quantities(&self, request: &OrderRequest, now: u64) -> Vec<Decimal> {
        let trades = self.recent_fills.iter();
        let recent = trades
            .filter(|trade| trade.at + POSITION_LAG_MS > now && trade.symbol == request.symbol);
        recent
            .map(|trade| trade.quantity * request.side.closed_position_sign())
            .collect()
    }

    /// Returns how much of the position other orders may close, and how much of that is being
    /// canceled.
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
            // Exits close only what their entry has filled.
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
            // Only one of two exits can fill.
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

    /// Returns whether shares that the broker reports as reserved may be released soon, because an
    /// order for them has just ended or is being canceled.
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

/// Returns the minimum and maximum possible position, given the `reported` one and recent fills
/// that it may not include. The position is assumed never to have been negative.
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
            // Just bought; the account was not short before.
            (0, &[3], (3, 3)),
            // Bought and sold again.
            (0, &[3, -3], (0, 0)),
            // The sale may or may not be included.
            (5, &[-5], (0, 5)),
            (3, &[3], (3, 6)),
            // A short position.
            (-2, &[], (-2, -2)),
        ] {
            let trades: Vec<Decimal> = trades.iter().copied().map(Decimal::from).collect();
            let (min_held, max_held) = position_bounds(reported.into(), &trades);
            let expected = (expected.0.into(), expected.1.into());
            assert_eq!((min_held, max_held), expected, "{reported} {trades:?}");
        }
    }
}
