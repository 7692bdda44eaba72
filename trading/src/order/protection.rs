//! PURE: an order's part in protecting a position: lost stops, failed replacements, exits whose
//! shares are gone, and orders that the broker has reopened.

use rust_decimal::Decimal;

use super::{
    ExcessExit, ExitRemedy, NotificationKind, Order, OrderEvent, OrderNotification, OrderReport,
    OrderState, ReplaceRequest,
};

/// Time within which the broker must reduce an exit. After that, the user is told that it has not.
const REDUCTION_TIMEOUT_MS: u64 = 30_000;
/// Time after an order's end for which a report that shows it as open may be stale.
const STALE_REPORT_WINDOW_MS: u64 = 5_000;

#[derive(Clone, Debug, Default)]
pub(super) struct ProtectionState {
    /// Times and quantities of the cuts for shares closed elsewhere, so that no trade counts twice.
    cuts: Vec<(u64, Decimal)>,
    /// The last excess that the user was told about.
    reported_excess: Option<Decimal>,
    /// Whether the pending replacement is the trader's own reduction, which never cancels.
    pub(super) is_reducing: bool,
    /// Whether the broker has listed the order as open after its end. Not persisted.
    pub(super) is_listed_open: bool,
    /// Number of notices. With the next two counts, it makes notification ids unique.
    notice_count: u32,
    pub(super) reopen_count: u32,
    /// Number of times that the stop has returned after a warning.
    pub(super) return_count: u32,
}

impl Order {
    /// Returns whether this stop has ended unfilled, without the user's request or a warning.
    /// Linked exits are judged as a pair instead.
    pub(crate) fn is_lost_standalone_stop(&self) -> bool {
        let report = self.last_broker_report.as_ref();
        let is_linked = self.is_exit_leg || report.is_some_and(|it| !it.exit_legs.is_empty());
        let is_known = self.is_cancel_requested || self.was_unprotected_warning_sent;
        let has_ended = self.state.is_final() && self.state != OrderState::Filled;
        has_ended && self.has_protective_stop() && !is_linked && !is_known
    }

    /// Returns the shares needed by a pending replacement that enlarges this stop. They must be held
    /// before the stop is canceled for it.
    pub(crate) fn enlarged_stop_quantity(&self) -> Option<Decimal> {
        let quantity = self.pending_replacement.as_ref()?.quantity;
        let is_stop =
            self.has_protective_stop() && self.request.is_close_only() && !self.is_exit_leg;
        (is_stop && self.needs_cancel_for_replace() && quantity > self.request.quantity)
            .then(|| quantity - self.filled_quantity)
    }

    /// Returns the event that gives up on sending this order, or on its replacement.
    pub(crate) fn refusal_event(&self, reason: String) -> OrderEvent {
        let is_exit = self.is_exit_leg || self.has_protective_stop() || self.is_reducing();
        match self.state == OrderState::Working && is_exit {
            true => OrderEvent::ReplacementFailed(reason),
            false => OrderEvent::RefusedByTrader(reason),
        }
    }

    pub(super) fn abandon_replacement(&mut self, reason: &str, at: u64) -> OrderNotification {
        self.abandon_reduction();
        (self.pending_replacement, self.cancel_sent_at) = (None, 0);
        self.failure_reason = Some(reason.to_owned());
        let quantity = self.remaining_quantity().normalize();
        let text = format!(
            "the order was not changed, and keeps its old price and {quantity} shares: {reason}"
        );
        self.build_notice("unchanged", text, at)
    }

    /// Returns whether the trader is reducing this exit in place.
    pub(crate) fn is_reducing(&self) -> bool {
        self.protection.is_reducing && self.pending_replacement.is_some()
    }

    pub(super) fn abandon_reduction(&mut self) {
        if self.is_reducing() {
            self.protection.cuts.pop();
            self.protection.reported_excess =
                Some(self.remaining_quantity() - self.replacement_quantity());
        }
        self.protection.is_reducing = false;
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
        match self.is_reducing() {
            true => self.replacement_quantity(),
            false => self.quantity(),
        }
    }

    /// Returns whether the order can be reduced in place. Brokers modify only whole shares, and a
    /// modification would restart a trailing stop.
    pub(crate) fn is_reducible_to(&self, quantity: Decimal) -> bool {
        quantity.is_integer()
            && quantity < self.request.quantity
            && self.request.quantity.is_integer()
            && self.filled_quantity.is_zero()
            && self.pending_replacement.is_none()
            && self.request.order_type.trail_offset().is_none()
    }

    /// Returns by how many shares the trader has cut this exit since time `since`.
    pub(crate) fn quantity_cut_since(&self, since: u64) -> Decimal {
        let cuts = self.protection.cuts.iter();
        cuts.filter(|(at, _)| *at >= since).map(|(_, it)| it).sum()
    }

    pub(crate) fn was_excess_reported(&self, excess: Decimal) -> bool {
        self.protection.reported_excess == Some(excess)
    }

    pub(super) fn apply_excess(&mut self, found: &ExcessExit, at: u64) -> OrderNotification {
        self.apply_remedy(found.remedy, at);
        self.protection.reported_excess = None;
        match found.remedy {
            ExitRemedy::Notify => self.protection.reported_excess = Some(found.excess),
            _ => self.protection.cuts.push((at, found.excess)),
        }
        self.build_notice("exit", found.to_string(), at)
    }

    pub(crate) fn apply_remedy(&mut self, remedy: ExitRemedy, at: u64) {
        match remedy {
            ExitRemedy::Cancel => drop(self.apply_event(&OrderEvent::CancelRequested, at)),
            ExitRemedy::ReduceTo(quantity) => {
                let terms = ReplaceRequest {
                    order_type: self.request.order_type,
                    quantity,
                    send_deadline_ms: at + REDUCTION_TIMEOUT_MS,
                };
                self.apply_event(&OrderEvent::ReplaceRequested(terms), at);
                self.protection.is_reducing = true;
            }
            ExitRemedy::Notify => {}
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

    pub(crate) fn was_reopened(&self) -> bool {
        self.protection.reopen_count > 0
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

    /// Allows another warning, now that the stop is at the broker again.
    pub(super) fn rearm_unprotected_warning(&mut self) {
        self.unprotected_check_timestamps = None;
        if std::mem::take(&mut self.was_unprotected_warning_sent) {
            self.protection.return_count += 1;
        }
    }

    fn build_notice(&mut self, kind: &'static str, text: String, at: u64) -> OrderNotification {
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
