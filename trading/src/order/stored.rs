//! PURE: orders that the journal shows as unsent at a start.
//!
//! The journal may come from a backup, and the order may have been sent since. It is therefore looked
//! up at the broker before it is sent or refused.
//!
//! If the lookup still fails 70 s after the start, an order whose `validFor` has passed is refused.

use super::{MAX_REQUEST_IN_FLIGHT_MS, Order, OrderAction, OrderState, schedule::backoff_ms};

/// Time after a start for which a lookup that fails delays the refusal of an expired order.
const LOOKUP_TIMEOUT_MS: u64 = MAX_REQUEST_IN_FLIGHT_MS;
/// Limit on the failed attempts to look up an order that has been canceled since the start.
const MAX_ATTEMPTS_AFTER_CANCEL: u32 = 40;

impl Order {
    /// Requires a lookup if the order, or its replacement, is yet to be sent.
    pub(crate) fn require_lookup_if_unsent(&mut self, now: u64) {
        let is_unsent = self.state == OrderState::Queued || self.pending_replacement.is_some();
        self.lookup_required_since = is_unsent.then_some(now);
    }

    /// Returns whether the broker may have this order although the journal shows it as unsent.
    pub(crate) fn needs_lookup(&self) -> bool {
        let is_given_up = self.state.is_final() && self.poll_count > MAX_ATTEMPTS_AFTER_CANCEL;
        self.is_unsent() && self.lookup_required_since.is_some() && !is_given_up
    }

    /// Returns whether the order is queued, or was canceled while it was.
    pub(super) fn is_unsent(&self) -> bool {
        self.state == OrderState::Queued
            || self.state == OrderState::Canceled && self.has_ended_unsent()
    }

    /// Returns when the next lookup is due, if one is needed.
    pub(crate) fn next_lookup_at(&self) -> Option<u64> {
        self.needs_lookup()
            .then(|| self.last_request_at + backoff_ms(self.poll_count))
    }

    /// Returns whether the lookup can wait until it is the order's turn to be sent, and still have
    /// its whole timeout before the order is refused.
    pub(crate) fn may_defer_lookup(&self, now: u64) -> bool {
        self.state == OrderState::Queued && self.may_be_sent(now + LOOKUP_TIMEOUT_MS)
    }

    /// Records that the broker has answered the lookup.
    pub(crate) fn finish_lookup(&mut self) {
        self.lookup_required_since = None;
    }

    /// Returns when to give up on an order that could not be looked up.
    pub(super) fn refusal_without_lookup(&self) -> Option<(u64, OrderAction)> {
        let at =
            (self.lookup_required_since? + LOOKUP_TIMEOUT_MS).max(self.request.send_deadline_ms);
        let reason = "it could not be sent in time, nor looked up at the broker after a restart";
        Some((
            at.saturating_add(1),
            OrderAction::RefuseAfterSendDeadline(reason),
        ))
    }

    /// Treats an unsent order that the broker turns out to have as sent at the earliest possible time.
    pub(super) fn assume_sent(&mut self) {
        if self.is_unsent() {
            (self.sent_quantity, self.send_count) = (Some(self.quantity()), 1);
            (self.sent_at, self.state) = (self.created_at, OrderState::SentUnconfirmed);
        }
    }

    /// Returns whether the order has ended without being sent, as far as the journal knows.
    pub(crate) fn has_ended_unsent(&self) -> bool {
        self.state.is_final() && self.send_count == 0 && self.last_broker_report.is_none()
    }
}
