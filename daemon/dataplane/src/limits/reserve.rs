//! Reserves beyond the event limit, so that a busy user can still leave rooms and stay logged in.

use super::{EventLimitError, RateLimiter, RetryAfter, try_count_request};

/// Minimum size of each reserve, per user and window.
const MIN_RESERVE: u32 = 100;

/// A kind of event that has its own reserve.
#[derive(Clone, Copy, Debug)]
pub enum ReservedEvent {
    /// The end of a subscription.
    Unsubscribe,
    /// The renewal of a token.
    Refresh,
}

impl RateLimiter {
    /// Counts one event of `user` against the event limit or, once that is reached, its reserve.
    pub fn try_count_reserved_event(
        &self,
        kind: ReservedEvent,
        user: &str,
        now_ms: u64,
    ) -> Result<(), EventLimitError> {
        self.try_count_paced_reserved_event(kind, user, now_ms)
            // Records the rejection, and detects abuse.
            .or_else(|_| self.try_count_event(user, now_ms))
    }

    /// Like [`Self::try_count_reserved_event`], but records no rejection.
    pub fn try_count_paced_reserved_event(
        &self,
        kind: ReservedEvent,
        user: &str,
        now_ms: u64,
    ) -> Result<(), RetryAfter> {
        let (inner, rules) = (&*self.0, self.rules());
        let (reserve, size) = match kind {
            ReservedEvent::Unsubscribe => (
                &inner.unsubscribe_reserve_windows,
                MIN_RESERVE.max(rules.subscriptions_per_user),
            ),
            ReservedEvent::Refresh => (&inner.refresh_reserve_windows, MIN_RESERVE),
        };
        try_count_request(
            &inner.event_windows_by_user,
            user,
            now_ms,
            rules.events_per_user,
        )
        .or_else(|_| try_count_request(reserve, user, now_ms, size))
    }
}
