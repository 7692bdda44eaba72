//! PURE: schedules an order's next action, with exponential backoff for polls, resends and cancels.

use std::time::Duration;

use tidings_common::backoff::Backoff;

use super::{
    BrokerOrderStatus, Order, OrderAction, OrderEvent, OrderState, ReplaceRequest,
    predecessors::next_late_fill_poll_time,
};

/// Maximum time that a sent request may take to reach the broker.
pub(crate) const MAX_REQUEST_IN_FLIGHT_MS: u64 = 70_000;
/// Time for which an order declared not placed is still polled, in case it appears.
const MISSING_ORDER_POLL_WINDOW_MS: u64 = 24 * 3_600_000;
/// Initial backoff between polls or resends.
const MIN_BACKOFF_MS: u64 = 200;
/// Delays between polls or resends.
const RETRY_BACKOFF: Backoff = Backoff::new(
    Duration::from_millis(MIN_BACKOFF_MS),
    Duration::from_secs(10),
);
/// Poll interval for an order that the broker reports as missing. Also the maximum backoff between
/// cancel requests.
const SLOW_POLL_INTERVAL_MS: u64 = 60_000;
/// Longest interval between polls of a resting order, in case the stream loses an update.
const MAX_POLL_INTERVAL_WITH_STREAM: Duration = Duration::from_secs(20);
/// Delays between cancel requests.
const CANCEL_BACKOFF: Backoff = Backoff::new(
    Duration::from_secs(2),
    Duration::from_millis(SLOW_POLL_INTERVAL_MS),
);
/// Time for which a passed cover check is valid.
const POSITION_CHECK_TTL_MS: u64 = 10_000;
/// Delay before a failed cover check is repeated.
const POSITION_CHECK_RETRY_DELAY_MS: u64 = 1_000;

impl Order {
    /// Returns the next action and its due time. `poll` is the poll interval for a working order,
    /// in ms.
    pub(crate) fn next_action(
        &self,
        now: u64,
        poll: u64,
        may_send: bool,
    ) -> Option<(u64, OrderAction)> {
        let predecessor_poll = self.next_replaced_order_poll(now);
        let predecessor_poll =
            predecessor_poll.map(|(at, index)| (at, OrderAction::PollReplacedOrder(index)));
        let action = self.next_action_for_current_order(now, poll, may_send);
        [action, predecessor_poll]
            .into_iter()
            .flatten()
            .min_by_key(|(at, _)| *at)
    }

    /// Returns the next action for the current broker order, ignoring predecessors.
    pub(crate) fn next_action_for_current_order(
        &self,
        now: u64,
        poll: u64,
        may_send: bool,
    ) -> Option<(u64, OrderAction)> {
        let is_held = self.is_replacement_held();
        let is_late = |terms: &ReplaceRequest| {
            now > terms.send_deadline_ms && !self.is_canceling_for_replace && !is_held
        };
        // While sending is halted, do not cancel an order to replace it.
        let should_end =
            self.is_cancel_requested || may_send && self.pending_replacement.is_some() && !is_held;
        let may_send = may_send && self.may_be_sent(now);
        match self.state {
            // Wait until the predecessor has been polled for late fills.
            OrderState::Queued
                if self
                    .replaced_orders
                    .last()
                    .is_some_and(|predecessor| predecessor.poll_count == 0) =>
            {
                None
            }
            OrderState::Queued if self.needs_lookup() => self.refusal_without_lookup(),
            OrderState::Queued
                if may_send
                    && self.needs_position_check()
                    && !self.has_recent_position_check(now) =>
            {
                let retry_at = self.position_checked_at + POSITION_CHECK_RETRY_DELAY_MS;
                Some((
                    retry_at.max(self.created_at),
                    OrderAction::CheckEnoughSharesToClose,
                ))
            }
            OrderState::Queued if may_send && self.undelivered_send_count == 0 => {
                Some((self.created_at, OrderAction::Send))
            }
            OrderState::Queued if may_send => Some((
                self.sent_at + backoff_ms(self.undelivered_send_count),
                OrderAction::Send,
            )),
            OrderState::Queued => {
                let reason = "it could not be sent in time";
                Some((
                    self.request.send_deadline_ms.saturating_add(1),
                    OrderAction::RefuseAfterSendDeadline(reason),
                ))
            }
            OrderState::SentUnconfirmed
                if may_send
                    && self.missing_at_broker_since.is_some()
                    && self.broker_capabilities.deduplicates_by_client_id =>
            {
                Some((
                    self.sent_at + backoff_ms(self.send_count),
                    OrderAction::Send,
                ))
            }
            OrderState::SentUnconfirmed if self.poll_count == 0 => {
                Some((self.sent_at, OrderAction::Poll))
            }
            OrderState::SentUnconfirmed => Some((
                self.last_request_at + backoff_ms(self.poll_count),
                OrderAction::Poll,
            )),
            OrderState::Working if self.pending_replacement.as_ref().is_some_and(is_late) => {
                Some((
                    0,
                    OrderAction::RefuseAfterSendDeadline("it could not be replaced in time"),
                ))
            }
            OrderState::Working
                if should_end
                    && self.enlarged_stop_quantity().is_some()
                    && !self.has_recent_position_check(now) =>
            {
                let check = (
                    self.position_checked_at + POSITION_CHECK_RETRY_DELAY_MS,
                    OrderAction::CheckEnoughSharesToClose,
                );
                [check, (self.last_request_at + poll, OrderAction::Poll)]
                    .into_iter()
                    .min_by_key(|(at, _)| *at)
            }
            OrderState::Working if self.awaits_confirmation(now) => {
                let delay = if self.needs_poll {
                    MIN_BACKOFF_MS
                } else {
                    poll
                };
                Some((self.last_request_at + delay, OrderAction::Poll))
            }
            // A reduction repeats the prices, which a split or the user may have changed.
            OrderState::Working
                if self.is_reducing()
                    && !is_held
                    && !self.is_cancel_requested
                    && !self.is_confirmed_since(self.remedy_confirmed_at()) =>
            {
                Some((
                    self.last_request_at + backoff_ms(self.poll_count),
                    OrderAction::Poll,
                ))
            }
            OrderState::Working if should_end && self.cancel_sent_at == 0 => {
                Some((0, self.choose_cancel_or_modify()))
            }
            OrderState::Working if should_end && self.needs_poll => {
                Some((self.last_request_at + MIN_BACKOFF_MS, OrderAction::Poll))
            }
            OrderState::Working if should_end => {
                // Back off, since some cancels complete only when the market opens.
                let backoff = CANCEL_BACKOFF.nth_delay(self.poll_count / 2).as_millis() as u64;
                Some((
                    self.cancel_sent_at + backoff,
                    self.choose_cancel_or_modify(),
                ))
            }
            OrderState::Working => Some((self.last_request_at + poll, OrderAction::Poll)),
            OrderState::NotPlaced
                if self.protection.is_listed_open
                    || now < self.declared_not_placed_at + MISSING_ORDER_POLL_WINDOW_MS =>
            {
                Some((
                    self.last_request_at + SLOW_POLL_INTERVAL_MS,
                    OrderAction::Poll,
                ))
            }
            OrderState::NeedsReview | OrderState::RefusedByTrader | OrderState::NotPlaced => None,
            OrderState::Filled
            | OrderState::Canceled
            | OrderState::Expired
            | OrderState::RejectedByBroker => {
                let at = match self.needs_poll {
                    true => 0,
                    false => next_late_fill_poll_time(
                        self.late_fill_possible_since()?,
                        self.poll_count,
                        now,
                    )?,
                };
                Some((at, OrderAction::Poll))
            }
        }
    }

    /// Returns when the order ended, unless it was completely filled and so cannot get a late fill.
    pub(crate) fn late_fill_possible_since(&self) -> Option<u64> {
        let is_filled = self.last_broker_report.as_ref()?.status == BrokerOrderStatus::Filled;
        self.ended_at.filter(|_| !is_filled)
    }

    /// Returns the action that carries out a pending cancel or replacement.
    fn choose_cancel_or_modify(&self) -> OrderAction {
        match self.is_modifying_in_place() {
            true => OrderAction::ModifyPricesInPlace,
            false => OrderAction::Cancel,
        }
    }

    /// Returns whether the pending replacement is applied in place rather than by cancel and
    /// resend.
    pub(crate) fn is_modifying_in_place(&self) -> bool {
        let is_modifiable = |terms: &ReplaceRequest| match self.has_no_linked_order() {
            _ if self.is_reducing() => true,
            true => self.is_modifiable_in_place(terms) && !self.is_modify_unsupported,
            // Exits cannot be resent, and an OCO order must not leave its shares without a stop.
            false => self.is_exit_leg || self.is_modifiable_in_place(terms),
        };
        let pending = self.pending_replacement.as_ref();
        !self.is_cancel_requested
            && !self.is_canceling_for_replace
            && pending.is_some_and(is_modifiable)
    }

    fn has_recent_position_check(&self, now: u64) -> bool {
        self.has_enough_shares_to_close && now < self.position_checked_at + POSITION_CHECK_TTL_MS
    }

    /// Records the result of checking that the position covers the order: `None` if it does,
    /// otherwise the reason.
    pub(crate) fn record_position_check(&mut self, shortfall: Option<String>, now: u64) {
        (self.position_checked_at, self.has_enough_shares_to_close) = (now, shortfall.is_none());
        self.send_delay_reason = shortfall;
    }

    /// Returns whether the order may be sent: it is not canceled, rejected or expired, and late
    /// fills have not made it too large.
    pub(crate) fn may_be_sent(&self, now: u64) -> bool {
        let is_too_much =
            self.replaced_order_fills().quantity + self.quantity() > self.request.quantity;
        let is_needed = !self.is_cancel_requested && !is_too_much;
        is_needed && self.resend_rejection_reason.is_none() && now <= self.request.send_deadline_ms
    }

    /// Records that an action is being started, for scheduling the next one.
    pub(crate) fn record_action_attempt(&mut self, action: OrderAction, now: u64) {
        if matches!(
            action,
            OrderAction::PollReplacedOrder(_)
                | OrderAction::CheckEnoughSharesToClose
                | OrderAction::CancelOrphanedExitLeg
        ) {
            return;
        }
        self.last_request_at = now;
        self.poll_count += 1;
        self.quiet_poll_count += 1;
        self.needs_poll = matches!(
            action,
            OrderAction::Cancel | OrderAction::ModifyPricesInPlace
        );
        if self.needs_poll {
            self.cancel_sent_at = now;
            self.revoke_confirmation();
        }
    }

    /// Returns whether the order can be canceled without affecting a linked order.
    fn has_no_linked_order(&self) -> bool {
        !self.is_exit_leg && self.request.oco_stop.is_none()
    }

    /// Handles a rejected in-place modification, and returns the event to journal. A linked order
    /// retries until its deadline, since a change of the other exit may be in the way.
    pub(crate) fn on_modify_rejected(&mut self, reason: String) -> Option<OrderEvent> {
        self.modify_rejection_reason = Some(reason.clone());
        (self.has_no_linked_order() && self.is_modifying_in_place())
            .then_some(OrderEvent::ReplacementFailed(reason))
    }

    /// Falls back to cancel and resend, if the user has asked to change a standalone order, or the
    /// quantity of a pair.
    pub(crate) fn on_modify_unsupported(&mut self) {
        let may_resend = self.has_no_linked_order() || !self.is_exit_leg && self.is_resizing();
        if may_resend && !self.is_reducing() {
            self.is_modify_unsupported = true;
            (self.cancel_sent_at, self.needs_poll) = (0, false);
        }
    }

    /// Schedules an immediate poll.
    pub(crate) fn schedule_immediate_poll(&mut self) {
        (self.last_request_at, self.poll_count, self.needs_poll) = (0, 0, true);
        self.reset_poll_backoff();
    }

    /// Returns to the shortest poll interval.
    pub(crate) fn reset_poll_backoff(&mut self) {
        self.quiet_poll_count = 0;
    }

    /// Returns the poll interval while the stream reports changes. It grows only after the first
    /// polls, because the broker's API can lag behind its stream.
    pub(crate) fn poll_interval_with_stream(&self, shortest_ms: u64) -> u64 {
        let shortest = Duration::from_millis(shortest_ms);
        let backoff = Backoff::new(shortest, MAX_POLL_INTERVAL_WITH_STREAM.max(shortest));
        let interval = backoff.nth_delay(self.quiet_poll_count.saturating_sub(2));
        interval.as_millis() as u64
    }
}

pub(super) fn backoff_ms(attempts: u32) -> u64 {
    RETRY_BACKOFF.nth_delay(attempts).as_millis() as u64
}
