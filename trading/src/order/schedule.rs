//! PURE: schedules an order's next action, with exponential backoff for polls, resends and cancels.

use rust_decimal::Decimal;

use super::{
    BrokerStatus, Order, OrderAction, OrderState, ReplaceRequest, predecessors::next_late_fill_poll,
};

/// Maximum time that a sent request may take to reach the broker.
pub(crate) const MAX_IN_FLIGHT_MS: u64 = 70_000;
/// Time for which an order declared not placed is still polled, in case it appears.
const MISSING_ORDER_SEARCH_MS: u64 = 24 * 3_600_000;
/// Initial backoff between polls or resends.
const MIN_BACKOFF_MS: u64 = 200;
/// Maximum backoff between polls or resends.
const MAX_BACKOFF_MS: u64 = 10_000;
/// Poll interval for an order that the broker reports as missing. Also the maximum backoff between
/// cancel requests.
const SLOW_POLL_INTERVAL_MS: u64 = 60_000;
/// Initial backoff between cancel requests.
const CANCEL_RETRY_MS: u64 = 2_000;
/// Time for which a passed cover check is valid.
const COVER_CHECK_TTL_MS: u64 = 10_000;
/// Delay before a failed cover check is repeated.
const COVER_CHECK_RETRY_MS: u64 = 1_000;

impl Order {
    /// Returns the next action and its due time. `poll` is the poll interval for a working order,
    /// in ms.
    pub(crate) fn next_action(
        &self,
        now: u64,
        poll: u64,
        may_send: bool,
    ) -> Option<(u64, OrderAction)> {
        let predecessor_poll = self.next_predecessor_poll(now);
        let predecessor_poll =
            predecessor_poll.map(|(at, index)| (at, OrderAction::PollPredecessor(index)));
        let action = self.current_action(now, poll, may_send);
        [action, predecessor_poll]
            .into_iter()
            .flatten()
            .min_by_key(|(at, _)| *at)
    }

    /// Returns the next action for the current broker order, ignoring predecessors.
    pub(crate) fn current_action(
        &self,
        now: u64,
        poll: u64,
        may_send: bool,
    ) -> Option<(u64, OrderAction)> {
        let backoff = |attempts: u32| (MIN_BACKOFF_MS << attempts.min(10)).min(MAX_BACKOFF_MS);
        let is_late =
            |terms: &ReplaceRequest| now > terms.valid_until && !self.is_canceling_for_replace;
        // While sending is halted, do not cancel an order to replace it.
        let should_end = self.cancel_requested || may_send && self.pending_replace.is_some();
        let may_send = may_send && self.may_be_sent(now);
        match self.state {
            // Wait until the predecessor has been polled for late fills.
            OrderState::Queued
                if self
                    .predecessors
                    .last()
                    .is_some_and(|predecessor| predecessor.poll_count == 0) =>
            {
                None
            }
            OrderState::Queued
                if may_send && self.needs_cover_check() && !self.has_fresh_cover_check(now) =>
            {
                let retry_at = self.cover_checked_at + COVER_CHECK_RETRY_MS;
                Some((retry_at.max(self.created_at), OrderAction::CheckCover))
            }
            OrderState::Queued if may_send && self.unsent_count == 0 => {
                Some((self.created_at, OrderAction::Send))
            }
            OrderState::Queued if may_send => {
                Some((self.sent_at + backoff(self.unsent_count), OrderAction::Send))
            }
            OrderState::Queued => {
                let reason = "it could not be sent in time";
                Some((
                    self.request.valid_until.saturating_add(1),
                    OrderAction::Refuse(reason),
                ))
            }
            OrderState::Unknown
                if may_send
                    && self.missing_since.is_some()
                    && self.capabilities.has_idempotent_orders =>
            {
                Some((self.sent_at + backoff(self.send_count), OrderAction::Send))
            }
            OrderState::Unknown if self.poll_count == 0 => Some((self.sent_at, OrderAction::Poll)),
            OrderState::Unknown => {
                Some((self.polled_at + backoff(self.poll_count), OrderAction::Poll))
            }
            OrderState::Working if self.pending_replace.as_ref().is_some_and(is_late) => {
                Some((0, OrderAction::Refuse("it could not be replaced in time")))
            }
            OrderState::Working if should_end && self.cancel_sent_at == 0 => {
                Some((0, self.cancel_or_modify()))
            }
            OrderState::Working if should_end && self.needs_poll => {
                Some((self.polled_at + MIN_BACKOFF_MS, OrderAction::Poll))
            }
            OrderState::Working if should_end => {
                // Back off, since some cancels complete only when the market opens.
                let backoff =
                    (CANCEL_RETRY_MS << (self.poll_count / 2).min(10)).min(SLOW_POLL_INTERVAL_MS);
                Some((self.cancel_sent_at + backoff, self.cancel_or_modify()))
            }
            OrderState::Working => Some((self.polled_at + poll, OrderAction::Poll)),
            OrderState::NotPlaced if now < self.abandoned_at + MISSING_ORDER_SEARCH_MS => {
                Some((self.polled_at + SLOW_POLL_INTERVAL_MS, OrderAction::Poll))
            }
            OrderState::NeedsReview | OrderState::Refused | OrderState::NotPlaced => None,
            OrderState::Filled
            | OrderState::Canceled
            | OrderState::Expired
            | OrderState::Rejected => {
                let at = match self.needs_poll {
                    true => 0,
                    false => {
                        next_late_fill_poll(self.late_fill_possible_since()?, self.poll_count, now)?
                    }
                };
                Some((at, OrderAction::Poll))
            }
        }
    }

    /// Returns when the order ended, unless it was completely filled and so cannot get a late fill.
    pub(crate) fn late_fill_possible_since(&self) -> Option<u64> {
        let is_filled = self.last_report.as_ref()?.status == BrokerStatus::Filled;
        self.ended_at.filter(|_| !is_filled)
    }

    /// Returns the action that carries out a pending cancel or replacement.
    fn cancel_or_modify(&self) -> OrderAction {
        match self.is_modifying() {
            true => OrderAction::Modify,
            false => OrderAction::Cancel,
        }
    }

    /// Returns whether the pending replacement is applied in place rather than by cancel and
    /// resend.
    pub(crate) fn is_modifying(&self) -> bool {
        let is_modifiable = |terms: &ReplaceRequest| match self.is_standalone() {
            true => self.is_modifiable_in_place(terms) && self.modify_error.is_none(),
            // Exits cannot be resent, and an OCO order must not leave its shares without a stop.
            false => self.is_leg || self.is_modifiable_in_place(terms),
        };
        let pending = self.pending_replace.as_ref();
        !self.cancel_requested
            && !self.is_canceling_for_replace
            && pending.is_some_and(is_modifiable)
    }

    fn has_fresh_cover_check(&self, now: u64) -> bool {
        self.is_covered && now < self.cover_checked_at + COVER_CHECK_TTL_MS
    }

    /// Records the result of a cover check: `None` if it passed, otherwise the reason.
    pub(crate) fn record_cover_check(&mut self, shortfall: Option<String>, now: u64) {
        (self.cover_checked_at, self.is_covered) = (now, shortfall.is_none());
        self.delay_reason = shortfall;
    }

    /// Returns whether the order may be sent: it is not canceled, rejected or expired, and late
    /// fills have not made it too large.
    pub(crate) fn may_be_sent(&self, now: u64) -> bool {
        let is_too_much =
            self.predecessor_fills().quantity + self.quantity() > self.request.quantity;
        let is_needed = !self.cancel_requested && !is_too_much;
        is_needed && self.resend_rejection.is_none() && now <= self.request.valid_until
    }

    /// Records that an action is being started, for scheduling the next one.
    pub(crate) fn record_attempt(&mut self, action: OrderAction, now: u64) {
        if matches!(
            action,
            OrderAction::PollPredecessor(_)
                | OrderAction::CheckCover
                | OrderAction::CheckUnprotected(_)
                | OrderAction::CancelOrphan
        ) {
            return;
        }
        self.polled_at = now;
        self.poll_count += 1;
        self.needs_poll = matches!(action, OrderAction::Cancel | OrderAction::Modify);
        if self.needs_poll {
            self.cancel_sent_at = now;
        }
    }

    /// Returns whether the order can be canceled without affecting a linked order.
    fn is_standalone(&self) -> bool {
        !self.is_leg && self.request.oco_stop.is_none()
    }

    /// Records a rejected in-place modification. Linked orders retry it; standalone orders fall
    /// back to cancel and resend.
    pub(crate) fn on_modify_rejected(&mut self, reason: String) {
        self.modify_error = Some(reason);
        if self.is_standalone() {
            (self.cancel_sent_at, self.needs_poll) = (0, false);
        }
    }

    /// Schedules an immediate poll.
    pub(crate) fn poll_now(&mut self) {
        (self.polled_at, self.poll_count, self.needs_poll) = (0, 0, true);
    }

    /// If a replacement stop is not at the broker yet, returns since when the position is
    /// unprotected, and for how many shares.
    pub(crate) fn missing_stop(&self) -> Option<(u64, Decimal)> {
        let is_pending = matches!(self.state, OrderState::Queued | OrderState::Unknown);
        let is_missing = is_pending && self.has_protective_stop() && !self.unprotected_notified;
        let since = self.predecessors.last()?.ended_at;
        is_missing.then(|| (since, self.remaining_quantity()))
    }
}
