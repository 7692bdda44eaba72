//! Next step and poll delay for a pending order (RFC 8555, section 7.1.6).

use std::time::Duration;

use instant_acme::OrderStatus;

use super::{DAY, HOUR};

/// Duration of active polling. If the CA needs longer, the order is polled in the background.
const ACTIVE_POLL_DURATION: Duration = Duration::from_secs(180);

/// Minimum delay between active polls when the CA sends no `Retry-After`.
const MIN_POLL_BACKOFF: Duration = Duration::from_millis(250);

/// Maximum delay between active polls when the CA sends no `Retry-After`.
const MAX_POLL_BACKOFF: Duration = Duration::from_secs(30);

/// Next action for an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum Step {
    /// Publish the challenge responses and ask the CA to validate them.
    SubmitChallenges,
    /// Submit the certificate signing request.
    Finalize,
    /// Wait for the CA.
    Wait,
    /// Download the issued certificate.
    FetchCertificate,
    /// Abandon the invalid order.
    GiveUp,
}

/// Returns the action that an order's status calls for.
pub(in super::super) fn next_step(status: OrderStatus, challenges_submitted: bool) -> Step {
    match status {
        OrderStatus::Pending if challenges_submitted => Step::Wait,
        OrderStatus::Pending => Step::SubmitChallenges,
        OrderStatus::Ready => Step::Finalize,
        OrderStatus::Processing => Step::Wait,
        OrderStatus::Valid => Step::FetchCertificate,
        OrderStatus::Invalid => Step::GiveUp,
    }
}

/// Returns the delay before the next active poll, or `None` if it would exceed
/// `ACTIVE_POLL_DURATION`.
///
/// `retry_after` is in seconds.
pub(in super::super) fn poll_delay(
    elapsed: Duration,
    retry_after: Option<i64>,
) -> Option<Duration> {
    let backoff = (elapsed / 4).clamp(MIN_POLL_BACKOFF, MAX_POLL_BACKOFF);
    let retry_after = retry_after.and_then(|seconds| u64::try_from(seconds).ok());
    let poll_delay = retry_after
        .filter(|it| *it > 0)
        .map_or(backoff, Duration::from_secs);
    (elapsed.saturating_add(poll_delay) <= ACTIVE_POLL_DURATION).then_some(poll_delay)
}

/// Returns the delay before the next background poll of an order that is `age` seconds old.
pub(in super::super) fn background_poll_delay_secs(age: i64, retry_after: Option<i64>) -> i64 {
    let backoff = (age / 8).clamp(60, HOUR);
    retry_after.map_or(backoff, |retry_after| retry_after.clamp(60, DAY))
}

/// Returns when to abandon an order: at the expiry that the CA reports, or else after a week, as at
/// Let's Encrypt. The minimum is one day, to allow for clock skew.
pub(in super::super) fn expires_at(created_at: i64, reported_expiry: Option<i64>) -> i64 {
    reported_expiry
        .unwrap_or(created_at + 7 * DAY)
        .max(created_at + DAY)
}

/// Returns whether an error is worth retrying. `kind` is the problem type (section 6.7) without its
/// URN prefix.
pub(in super::super) fn is_transient(status: u16, kind: &str) -> bool {
    const TRANSIENT_PROBLEMS: [&str; 4] =
        ["badNonce", "orderNotReady", "rateLimited", "serverInternal"];
    status >= 500 || matches!(status, 408 | 425 | 429) || TRANSIENT_PROBLEMS.contains(&kind)
}

/// Returns whether an error means that the order does not exist for this account.
pub(in super::super) fn is_order_not_found(status: u16, kind: &str) -> bool {
    const NOT_FOUND_PROBLEMS: [&str; 3] = ["accountDoesNotExist", "malformed", "unauthorized"];
    matches!(status, 404 | 410) || NOT_FOUND_PROBLEMS.contains(&kind)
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
            next_step(OrderStatus::Pending, false),
            Step::SubmitChallenges
        );
        assert_eq!(next_step(OrderStatus::Pending, true), Step::Wait);
        // After a restart, the order may be in any state.
        for challenges_submitted in [false, true] {
            assert_eq!(
                next_step(OrderStatus::Ready, challenges_submitted),
                Step::Finalize
            );
            assert_eq!(
                next_step(OrderStatus::Processing, challenges_submitted),
                Step::Wait
            );
            assert_eq!(
                next_step(OrderStatus::Valid, challenges_submitted),
                Step::FetchCertificate
            );
            assert_eq!(
                next_step(OrderStatus::Invalid, challenges_submitted),
                Step::GiveUp
            );
        }
    }

    #[test]
    fn poll_delay_uses_retry_after_or_backoff() {
        assert_eq!(poll_delay(Duration::ZERO, None), Some(MIN_POLL_BACKOFF));
        assert_eq!(poll_delay(8 * SECOND, None), Some(2 * SECOND));
        assert_eq!(poll_delay(8 * SECOND, Some(5)), Some(5 * SECOND));
        assert_eq!(poll_delay(8 * SECOND, Some(0)), Some(2 * SECOND));
        assert_eq!(poll_delay(ACTIVE_POLL_DURATION, None), None);
        assert_eq!(poll_delay(Duration::ZERO, Some(3600)), None);
        assert_eq!(poll_delay(SECOND, Some(i64::MAX)), None);
        assert_eq!(
            [
                background_poll_delay_secs(200, None),
                background_poll_delay_secs(DAY, None)
            ],
            [60, HOUR]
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
    fn order_expiry_follows_ca_with_one_day_minimum() {
        assert_eq!(expires_at(1000, None), 1000 + 7 * DAY);
        assert_eq!(expires_at(1000, Some(30 * DAY)), 30 * DAY);
        // By the local clock, the order expired years ago.
        assert_eq!(expires_at(5000 * DAY, Some(30 * DAY)), 5001 * DAY);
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
            assert!(is_transient(status, kind), "{status} {kind}");
        }
        for kind in ["badCSR", "userActionRequired", "caa", "unauthorized"] {
            assert!(!is_transient(403, kind), "{kind}");
        }
        assert!(
            is_order_not_found(404, "")
                && is_order_not_found(400, "malformed")
                && !is_order_not_found(403, "")
        );
    }
}
