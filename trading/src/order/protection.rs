//! PURE: an order's part in protecting a position: changes in place, failed replacements, and
//! orders that the broker has reopened.

use rust_decimal::Decimal;

use super::{
    NotificationKind, Order, OrderEvent, OrderNotification, OrderReport, OrderState, ReplaceRequest,
};

/// Time within which the stop of a pair must follow the new quantity of its take-profit.
const PAIR_RESIZE_TIMEOUT_MS: u64 = 60_000;
/// Time after an order's end for which a report that shows it as open may be stale.
const STALE_REPORT_WINDOW_MS: u64 = 5_000;

#[derive(Clone, Debug, Default)]
pub(super) struct ProtectionState {
    /// Whether the broker has listed the order as open after its end. Not persisted.
    pub(super) is_listed_open: bool,
    /// Number of notices. With the next count, it makes notification ids unique.
    notice_count: u32,
    pub(super) reopen_count: u32,
}

impl Order {
    /// Returns the shares needed by a pending replacement that enlarges this stop. They must be held
    /// before the stop is changed.
    pub(crate) fn enlarged_stop_quantity(&self) -> Option<Decimal> {
        let quantity = self.pending_replacement.as_ref()?.quantity;
        let is_stop =
            self.has_protective_stop() && self.request.is_close_only() && !self.is_exit_leg;
        (is_stop && self.needs_cancel_for_replace() && quantity > self.request.quantity)
            .then(|| quantity - self.filled_quantity)
    }

    /// Returns whether the broker holds a change that it has accepted but not carried out, as
    /// Alpaca does while the market is closed. It refuses other changes meanwhile.
    pub(super) fn is_replacement_held(&self) -> bool {
        self.last_broker_report
            .as_ref()
            .is_some_and(OrderReport::is_pending_replace)
    }

    /// Restarts the deadline of an unsent change, if `report` completes the one that it waited for.
    pub(super) fn resume_waiting_replacement(&mut self, report: &OrderReport, at: u64) {
        let is_successor = self.broker_ids().all(|id| id != report.id);
        if self.is_replacement_held()
            && is_successor
            && self.cancel_sent_at == 0
            && let Some(terms) = &mut self.pending_replacement
        {
            let waited = at.saturating_sub(self.replace_requested_at);
            terms.send_deadline_ms = terms.send_deadline_ms.saturating_add(waited);
            self.replace_requested_at = at;
        }
    }

    /// Returns the event that gives up on sending this order, or on its replacement.
    pub(crate) fn refusal_event(&self, reason: String) -> OrderEvent {
        let is_exit = self.is_exit_leg || self.has_protective_stop() || self.is_reducing();
        match self.state == OrderState::Working && is_exit {
            true => OrderEvent::ReplacementFailed(reason),
            false => OrderEvent::RefusedByTrader(reason),
        }
    }

    /// Gives up the pending replacement. A reduction that fails again gives no further notice.
    pub(super) fn abandon_replacement(
        &mut self,
        reason: &str,
        at: u64,
    ) -> Option<OrderNotification> {
        let failure_count = self.record_failed_reduction(at);
        (self.pending_replacement, self.cancel_sent_at) = (None, 0);
        self.failure_reason = Some(reason.to_owned());
        let quantity = self.remaining_quantity().normalize();
        let retry = if failure_count > 0 {
            "; the reduction will be retried"
        } else {
            ""
        };
        let text = format!(
            "the order was not changed, and keeps its old price and {quantity} shares: \
             {reason}{retry}"
        );
        let notice = self.build_notice("unchanged", text, at);
        (failure_count <= 1).then_some(notice)
    }

    /// Returns whether the pending replacement changes the quantity in place.
    pub(crate) fn is_resizing(&self) -> bool {
        let is_resize = |terms| self.is_reducing() || self.is_resizable_to(terms);
        self.state == OrderState::Working
            && self.is_modifying_in_place()
            && self.pending_replacement.as_ref().is_some_and(is_resize)
    }

    /// Returns whether `terms` have a new quantity that the broker may accept in place.
    pub(super) fn is_resizable_to(&self, terms: &ReplaceRequest) -> bool {
        terms.quantity != self.request.quantity
            && terms.quantity.is_integer()
            && self.request.quantity.is_integer()
            && !self.is_modify_unsupported
    }

    /// Requests for this stop the quantity that the user has given to its take-profit.
    pub(crate) fn follow_take_profit(&mut self, quantity: Decimal, at: u64) {
        let current = self.request.quantity;
        if quantity == current || self.state != OrderState::Working {
            return;
        }
        let pending = self.pending_replacement.as_ref();
        let terms = ReplaceRequest {
            order_type: pending.map_or(self.request.order_type, |it| it.order_type),
            quantity,
            send_deadline_ms: at + PAIR_RESIZE_TIMEOUT_MS,
        };
        self.apply_event(&OrderEvent::ReplaceRequested(terms), at);
        self.coverage.wanted_and_smaller_quantity =
            (quantity > current).then_some((quantity, current));
    }

    /// Returns whether the broker's last report has all of the order's prices.
    pub(crate) fn has_reported_prices(&self) -> bool {
        let kind = self.request.order_type;
        let report = self.last_broker_report.as_ref();
        report
            .and_then(|it| it.current_terms.as_ref())
            .is_some_and(|terms| {
                kind.stop_price()
                    .is_none_or(|it| terms.stop_price == Some(it))
                    && kind
                        .limit_price()
                        .is_none_or(|it| terms.limit_price == Some(it))
            })
    }

    /// Returns the quantity to send with an in-place modification.
    pub(crate) fn modified_quantity(&self) -> Decimal {
        match self.is_resizing() {
            true => self.replacement_quantity(),
            false => self.quantity(),
        }
    }

    /// Schedules the poll that reopens an ended order which the broker lists as open.
    pub(crate) fn on_listed_open(&mut self) {
        (self.protection.is_listed_open, self.needs_poll) = (true, true);
    }

    /// Returns whether a poll shows that an ended order is open after all. A rejected order needs
    /// no listing, since Interactive Brokers shows a suspended order in the same way.
    pub(super) fn is_reopened_by(&mut self, report: &OrderReport, now: u64) -> bool {
        let is_listed = std::mem::take(&mut self.protection.is_listed_open);
        let may_return = match self.state {
            OrderState::RejectedByBroker => true,
            OrderState::Canceled | OrderState::Expired => is_listed,
            _ => false,
        };
        let is_fresh = |at| now >= at + STALE_REPORT_WINDOW_MS;
        may_return && report.is_open() && self.ended_at.is_none_or(is_fresh)
    }

    pub(super) fn reopen(&mut self, at: u64) -> OrderNotification {
        (self.state, self.ended_at, self.failure_reason) = (OrderState::Working, None, None);
        (self.cancel_sent_at, self.is_canceling_for_replace) = (0, false);
        self.protection.reopen_count += 1;
        self.rearm_unprotected_warning();
        self.schedule_immediate_poll();
        let text = "the order had ended, but is open at the broker again";
        self.build_notice("reopened", text.into(), at)
    }

    pub(super) fn build_notice(
        &mut self,
        kind: &'static str,
        text: String,
        at: u64,
    ) -> OrderNotification {
        self.protection.notice_count += 1;
        let suffix = format!("notice:{}", self.protection.notice_count);
        self.build_notification(&suffix, at, NotificationKind::Notice { kind, text })
    }
}

/// Returns the id suffix of a notification that has occurred `count` times before.
pub(super) fn repeated_suffix(name: &str, count: u32) -> String {
    match count {
        0 => name.to_owned(),
        _ => format!("{name}~{count}"),
    }
}
