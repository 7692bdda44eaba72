//! Next step and poll delay for a pending order (RFC 8555, section 7.1.6).

use std::time::Duration;

use instant_acme::OrderStatus;

use super::{SECS_PER_DAY, SECS_PER_HOUR};

/// Duration of active polling. If the CA needs longer, the order is polled in the background.
const MAX_FOREGROUND_POLL_DURATION: Duration = Duration::from_secs(180);

/// Minimum delay between active polls when the CA sends no `Retry-After`.
const MIN_POLL_BACKOFF: Duration = Duration::from_millis(250);

/// Maximum delay between active polls when the CA sends no `Retry-After`.
const MAX_POLL_BACKOFF: Duration = Duration::from_secs(30);

/// Next action for an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum OrderStep {
    /// Publish the challenge responses and ask the CA to validate them.
    SubmitChallenges,
    /// Submit the certificate signing request.
    SubmitSigningRequest,
    /// Wait for the CA.
    WaitForCa,
    /// Download the issued certificate.
    FetchCertificate,
    /// Abandon the invalid order.
    GiveUp,
}

/// Returns the action that an order's status calls for.
pub(in super::super) fn next_order_step(
    status: OrderStatus,
    challenges_submitted: bool,
) -> OrderStep {
    match status {
        OrderStatus::Pending if challenges_submitted => OrderStep::WaitForCa,
        OrderStatus::Pending => OrderStep::SubmitChallenges,
        OrderStatus::Ready => OrderStep::SubmitSigningRequest,
        OrderStatus::Processing => OrderStep::WaitForCa,
        OrderStatus::Valid => OrderStep::FetchCertificate,
        OrderStatus::Invalid => OrderStep::GiveUp,
    }
}

/// Returns the delay before the next active poll, or `None` if it would exceed
/// `MAX_FOREGROUND_POLL_DURATION`.
///
/// `retry_after` is in seconds.
pub(in super::super) fn foreground_poll_delay(
    elapsed: Duration,
    retry_after: Option<i64>,
) -> Option<Duration> {
    let backoff = (elapsed / 4).clamp(MIN_POLL_BACKOFF, MAX_POLL_BACKOFF);
    let retry_after = retry_after.and_then(|seconds| u64::try_from(seconds).ok());
    let poll_delay = retry_after
        .filter(|it| *it > 0)
        .map_or(backoff, Duration::from_secs);
    (elapsed.saturating_add(poll_delay) <= MAX_FOREGROUND_POLL_DURATION).then_some(poll_delay)
}

/// Returns the delay before the next background poll of an order that is `age` seconds old.
pub(in super::super) fn background_poll_delay_secs(age: i64, retry_after: Option<i64>) -> i64 {
    let backoff = (age / 8).clamp(60, SECS_PER_HOUR);
    retry_after.map_or(backoff, |retry_after| retry_after.clamp(60, SECS_PER_DAY))
}

/// Returns when to abandon an order: at the expiry that the CA reports, or else after a week, as at
/// Let's Encrypt. The minimum is one day, to allow for clock skew.
pub(in super::super) fn order_expires_at(created_at: i64, reported_expiry: Option<i64>) -> i64 {
    reported_expiry
        .unwrap_or(created_at + 7 * SECS_PER_DAY)
        .max(created_at + SECS_PER_DAY)
}

/// Returns whether an error response from the CA is worth retrying. `kind` is the ACME problem type
/// (RFC 8555, section 6.7) without its URN prefix.
pub(in super::super) fn is_transient_error(status: u16, kind: &str) -> bool {
    const TRANSIENT_PROBLEM_TYPES: [&str; 4] =
        ["badNonce", "orderNotReady", "rateLimited", "serverInternal"];
    status >= 500 || matches!(status, 408 | 425 | 429) || TRANSIENT_PROBLEM_TYPES.contains(&kind)
}

/// Returns whether an error means that the order does not exist for this account.
pub(in super::super) fn is_order_not_found(status: u16, kind: &str) -> bool {
    const NOT_FOUND_PROBLEM_TYPES: [&str; 3] = ["accountDoesNotExist", "malformed", "unauthorized"];
    matches!(status, 404 | 410) || NOT_FOUND_PROBLEM_TYPES.contains(&kind)
}

/// Returns whether an error means that the certificate needs a different key.
pub(in super::super) fn is_key_rejected(kind: &str) -> bool {
    matches!(kind, "badCSR" | "badPublicKey")
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn next_step_follows_order_status() {
        assert_eq!(
            next_order_step(OrderStatus::Pending, false),
            OrderStep::SubmitChallenges
        );
        assert_eq!(
            next_order_step(OrderStatus::Pending, true),
            OrderStep::WaitForCa
        );
        // After a restart, the order may be in any state.
        for challenges_submitted in [false, true] {
            assert_eq!(
                next_order_step(OrderStatus::Ready, challenges_submitted),
                OrderStep::SubmitSigningRequest
            );
            assert_eq!(
                next_order_step(OrderStatus::Processing, challenges_submitted),
                OrderStep::WaitForCa
            );
            assert_eq!(
                next_order_step(OrderStatus::Valid, challenges_submitted),
                OrderStep::FetchCertificate
            );
            assert_eq!(
                next_order_step(OrderStatus::Invalid, challenges_submitted),
                OrderStep::GiveUp
            );
        }
    }

    #[test]
    fn poll_delay_uses_retry_after_or_backoff() {
        assert_eq!(
            foreground_poll_delay(Duration::ZERO, None),
            Some(MIN_POLL_BACKOFF)
        );
        assert_eq!(foreground_poll_delay(8 * SECOND, None), Some(2 * SECOND));
        assert_eq!(foreground_poll_delay(8 * SECOND, Some(5)), Some(5 * SECOND));
        assert_eq!(foreground_poll_delay(8 * SECOND, Some(0)), Some(2 * SECOND));
        assert_eq!(
            foreground_poll_delay(MAX_FOREGROUND_POLL_DURATION, None),
            None
        );
        assert_eq!(foreground_poll_delay(Duration::ZERO, Some(3600)), None);
        assert_eq!(foreground_poll_delay(SECOND, Some(i64::MAX)), None);
        assert_eq!(
            [
                background_poll_delay_secs(200, None),
                background_poll_delay_secs(SECS_PER_DAY, None)
            ],
            [60, SECS_PER_HOUR]
        );
        assert_eq!(
            [
                background_poll_delay_secs(0, Some(5)),
                background_poll_delay_secs(0, Some(7200))
            ],
            [60, 7200]
        );
    }

    #[test]
    fn order_expires_when_ca_says_but_after_at_least_one_day() {
        assert_eq!(order_expires_at(1000, None), 1000 + 7 * SECS_PER_DAY);
        assert_eq!(
            order_expires_at(1000, Some(30 * SECS_PER_DAY)),
            30 * SECS_PER_DAY
        );
        // By the local clock, the order expired years ago.
        assert_eq!(
            order_expires_at(5000 * SECS_PER_DAY, Some(30 * SECS_PER_DAY)),
            5001 * SECS_PER_DAY
        );
    }

    #[test]
    fn classifies_transient_and_permanent_errors() {
        for (status, kind) in [
            (400, "badNonce"),
            (403, "orderNotReady"),
            (429, "rateLimited"),
            (500, "serverInternal"),
            // A proxy in front of the CA sends no problem type.
            (503, ""),
        ] {
            assert!(is_transient_error(status, kind), "{status} {kind}");
        }
        for kind in ["badCSR", "userActionRequired", "caa", "unauthorized"] {
            assert!(!is_transient_error(403, kind), "{kind}");
        }
        assert!(
            is_order_not_found(404, "")
                && is_order_not_found(400, "malformed")
                && !is_order_not_found(403, "")
        );
    }
}
