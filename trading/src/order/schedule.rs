//! PURE: the next step for an order, and when it is due.

use rust_decimal::Decimal;

use super::{
    BrokerStatus, Order, OrderAction, OrderState, ReplaceRequest, predecessors::next_late_fill_poll,
};

/// A request may reach the broker this long after it was sent, in ms.
pub(crate) const MAX_IN_FLIGHT_MS: u64 = 70_000;
/// Of an order that is not there, the broker is asked this long, in ms.
const MISSING_ORDER_SEARCH_MS: u64 = 24 * 3_600_000;
/// From one look to the next: at first, at most, and for what is not there, in ms.
const POLL_BACKOFF_MS: (u64, u64, u64) = (200, 10_000, 60_000);
/// From one request to cancel to the next, in ms.
const CANCEL_RETRY_MS: u64 = 2_000;
/// So long it holds that an order closes no more than is held, and so soon that is asked again, in ms.
const COVER_CHECK_TTL_AND_RETRY_MS: (u64, u64) = (10_000, 1_000);

impl Order {
    /// What is to be done, and when. `poll` lies between looks at an order that the broker has.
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

    /// The same for the order that it is now.
    pub(crate) fn current_action(
        &self,
        now: u64,
        poll: u64,
        may_send: bool,
    ) -> Option<(u64, OrderAction)> {
        let (min_backoff, max_backoff, slow_poll) = POLL_BACKOFF_MS;
        let backoff = |attempts: u32| (min_backoff << attempts.min(10)).min(max_backoff);
        let is_late =
            |terms: &ReplaceRequest| now > terms.valid_until && !self.is_canceling_for_replace;
        // While nothing new may be sent, nothing ends for it.
        let should_end = self.cancel_requested || may_send && self.pending_replace.is_some();
        let may_send = may_send && self.may_be_sent(now);
        match self.state {
            // What it was before may have been filled after all.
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
                let retry_at = self.cover_checked_at + COVER_CHECK_TTL_AND_RETRY_MS.1;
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
                Some((self.polled_at + min_backoff, OrderAction::Poll))
            }
            OrderState::Working if should_end => {
                // Some wait for the exchange to open.
                let backoff = (CANCEL_RETRY_MS << (self.poll_count / 2).min(10)).min(slow_poll);
                Some((self.cancel_sent_at + backoff, self.cancel_or_modify()))
            }
            OrderState::Working => Some((self.polled_at + poll, OrderAction::Poll)),
            OrderState::NotPlaced if now < self.abandoned_at + MISSING_ORDER_SEARCH_MS => {
                Some((self.polled_at + slow_poll, OrderAction::Poll))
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

    /// Since when it has ended at the broker without being filled as a whole there: the rest may still come.
    pub(crate) fn late_fill_possible_since(&self) -> Option<u64> {
        let is_filled = self.last_report.as_ref()?.status == BrokerStatus::Filled;
        self.ended_at.filter(|_| !is_filled)
    }

    /// How the broker is asked for what is wanted in its place.
    fn cancel_or_modify(&self) -> OrderAction {
        match self.is_modifying() {
            true => OrderAction::Modify,
            false => OrderAction::Cancel,
        }
    }

    /// Whether the broker is to give it other prices while it stands.
    pub(crate) fn is_modifying(&self) -> bool {
        let is_modifiable = |terms: &ReplaceRequest| match self.is_standalone() {
            true => self.is_modifiable_in_place(terms) && self.modify_error.is_none(),
            // The exits of a position cannot be sent anew, and held shares keep their stop.
            false => self.is_leg || self.is_modifiable_in_place(terms),
        };
        let pending = self.pending_replace.as_ref();
        !self.cancel_requested
            && !self.is_canceling_for_replace
            && pending.is_some_and(is_modifiable)
    }

    fn has_fresh_cover_check(&self, now: u64) -> bool {
        self.is_covered && now < self.cover_checked_at + COVER_CHECK_TTL_AND_RETRY_MS.0
    }

    /// Takes in why the account does not hold enough for an order that only closes, if that is so.
    pub(crate) fn record_cover_check(&mut self, shortfall: Option<String>, now: u64) {
        (self.cover_checked_at, self.is_covered) = (now, shortfall.is_none());
        self.delay_reason = shortfall;
    }

    /// Whether it is still wanted, not too late, and not too much after what was filled meanwhile.
    pub(crate) fn may_be_sent(&self, now: u64) -> bool {
        let is_too_much =
            self.predecessor_fills().quantity + self.quantity() > self.request.quantity;
        let is_needed = !self.cancel_requested && !is_too_much;
        is_needed && self.resend_rejection.is_none() && now <= self.request.valid_until
    }

    /// Takes in that the broker is being asked for something.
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

    /// Whether nothing else would end with it.
    fn is_standalone(&self) -> bool {
        !self.is_leg && self.request.oco_stop.is_none()
    }

    /// The broker does not change it in place. Exits are asked for again, others are canceled for a new one.
    pub(crate) fn on_modify_rejected(&mut self, reason: String) {
        self.modify_error = Some(reason);
        if self.is_standalone() {
            (self.cancel_sent_at, self.needs_poll) = (0, false);
        }
    }

    /// Has the broker asked at once.
    pub(crate) fn poll_now(&mut self) {
        (self.polled_at, self.poll_count, self.needs_poll) = (0, 0, true);
    }

    /// Since when a stop is missing that was to take the place of another one, and for how many shares.
    pub(crate) fn missing_stop(&self) -> Option<(u64, Decimal)> {
        let is_pending = matches!(self.state, OrderState::Queued | OrderState::Unknown);
        let is_missing = is_pending && self.has_protective_stop() && !self.unprotected_notified;
        let since = self.predecessors.last()?.ended_at;
        is_missing.then(|| (since, self.remaining_quantity()))
    }
}
