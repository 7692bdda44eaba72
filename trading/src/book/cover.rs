//! PURE: cover checks, which verify that the account holds enough shares for a closing order.

use std::collections::{BTreeMap, HashMap};

use rust_decimal::Decimal;

use super::{OrderBook, positions::PositionBounds};
use crate::order::{
    MAX_REQUEST_IN_FLIGHT_MS, NotificationKind, Order, OrderEvent, OrderNotification, OrderRequest,
    OrderState,
};

/// Time for which a replacement stop waits for the broker to release the old order's shares.
const SHARE_RELEASE_TIMEOUT_MS: u64 = 600_000;

impl OrderBook {
    /// Remembers a fill for as long as the broker's position list may not include it.
    pub(super) fn record_recent_fill(&mut self, notification: &OrderNotification) {
        let (NotificationKind::Filled(traded) | NotificationKind::FillsCorrected(traded)) =
            &notification.kind
        else {
            return;
        };
        let Some(order) = self.orders.get(&notification.order_id) else {
            return;
        };
        let quantity = -traded.quantity * order.request.side.sign_of_position_to_close();
        self.position_estimates.record_fill(
            &order.request.symbol,
            quantity,
            notification.created_at,
        );
    }

    /// Records the quantities of stocks that the broker has just reported, by symbol. A quantity is
    /// `None` if it could not be read.
    pub(crate) fn on_positions_reported(
        &mut self,
        held: HashMap<String, Option<Decimal>>,
        now: u64,
    ) {
        let sent = self
            .unfinished_orders()
            .filter(|it| it.state != OrderState::Queued || it.needs_lookup());
        let symbols = sent.map(|order| order.request.symbol.clone()).collect();
        self.position_estimates.record_reported(held, &symbols, now);
    }

    /// Returns when the latest fill was recorded.
    pub(crate) fn last_fill_at(&self) -> Option<u64> {
        self.position_estimates.last_fill_at()
    }

    /// Checks that the position covers a closing order. `held` is the position reported by the
    /// broker, and `external` the quantity that external orders may close. Returns a refusal if the
    /// shortfall cannot be temporary.
    pub(crate) fn check_position_covers_order(
        &mut self,
        id: &str,
        held: Decimal,
        external: Decimal,
        now: u64,
    ) -> Option<OrderEvent> {
        let order = self.orders.get(id)?;
        let (sign, symbol) = (
            order.request.side.sign_of_position_to_close(),
            order.request.symbol.clone(),
        );
        let new = self.position_estimates.recent_quantities(&symbol, now);
        let PositionBounds {
            min: min_held,
            max: max_held,
        } = self.position_estimates.bounds(&symbol, held, sign, now);
        let (reserved, canceling) =
            self.quantity_reserved_by_other_orders(id, &order.request, false);
        let needed = order
            .enlarged_stop_quantity()
            .unwrap_or_else(|| order.quantity());
        // A stop may be placed before the shares that it protects are bought.
        let is_early = order.request.order_type.is_stop()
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
        order.record_position_check((!is_covered).then(|| reason.clone()), now);
        (!is_covered && !may_be_covered).then(|| order.refusal_event(reason))
    }

    /// Delays the next check of an order whose position could not be read, so that others get a turn.
    pub(crate) fn on_position_check_failed(&mut self, id: &str, reason: String, now: u64) {
        if let Some(order) = self.orders.get_mut(id) {
            order.record_position_check(Some(reason), now);
        }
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
        let sign = request.side.sign_of_position_to_close();
        let bounds = self
            .position_estimates
            .bounds(&request.symbol, held, sign, now);
        bounds.min - self.quantity_reserved_by_other_orders(id, request, true).0
    }

    /// Returns how many shares of the position orders other than `id` may close, and how many of
    /// those belong to orders being canceled.
    fn quantity_reserved_by_other_orders(
        &self,
        id: &str,
        request: &OrderRequest,
        counts_queued: bool,
    ) -> (Decimal, Decimal) {
        let mut pairs: BTreeMap<&str, (Decimal, Decimal)> = BTreeMap::new();
        for other in self.active_orders() {
            let is_same =
                other.request.symbol == request.symbol && other.request.side == request.side;
            let is_live = match other.state {
                OrderState::SentUnconfirmed | OrderState::NeedsReview | OrderState::Working => true,
                OrderState::Queued => counts_queued,
                _ => false,
            };
            if other.id == id || !is_same || !is_live {
                continue;
            }
            let entry = match other.id.rsplit_once('.') {
                Some((entry, _)) if other.is_exit_leg => entry,
                _ => &other.id,
            };
            if entry == id {
                continue;
            }
            // Exits close only what their entry has filled.
            let opened = match self.orders.get(entry) {
                Some(entry) if entry.request.bracket_exits.is_some() && other.is_exit_leg => {
                    entry.filled_quantity
                }
                _ => other.remaining_quantity(),
            };
            let pending = other
                .pending_replacement
                .as_ref()
                .filter(|_| counts_queued && !other.is_exit_leg);
            let pending = pending.map_or(Decimal::ZERO, |terms| {
                terms.quantity - other.filled_quantity
            });
            let left = other.remaining_quantity().min(opened).max(pending);
            // Only one of two exits can fill.
            let pair = pairs.entry(entry).or_default();
            pair.0 = pair.0.max(left);
            if other.is_cancel_requested {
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
    pub(crate) fn may_release_reserved_shares(&self, id: &str, now: u64) -> bool {
        let Some(order) = self.orders.get(id) else {
            return false;
        };
        let is_new = |at: u64, time| now < at.saturating_add(time);
        let is_releasing = |other: &&Order| {
            let is_same = other.request.symbol == order.request.symbol
                && other.request.side == order.request.side;
            let ends = match other.state {
                OrderState::Working | OrderState::SentUnconfirmed => other.is_cancel_requested,
                _ => other
                    .ended_at()
                    .is_some_and(|ended| is_new(ended, MAX_REQUEST_IN_FLIGHT_MS)),
            };
            is_same && ends && other.id != order.id
        };
        order
            .last_replaced_order_ended_at()
            .is_some_and(|at| is_new(at, SHARE_RELEASE_TIMEOUT_MS))
            || self.active_orders().any(|it| is_releasing(&it))
    }
}
