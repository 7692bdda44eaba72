//! What comes next for an order that is under way (RFC 8555, section 7.1.6).

use std::time::Duration;

use instant_acme::OrderStatus;

use super::{DAY, HOUR};

/// How long the node stays with an order. It comes again later if the CA needs longer.
const VISIT: Duration = Duration::from_secs(180);

/// The shortest and the longest pause in that time, if the CA names none.
const PAUSES: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(30));

/// What to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum Step {
    /// Show that the domains lead here, and say so.
    Prove,
    /// Hand in what the certificate is to be made of.
    Finalize,
    /// The CA has something to do.
    Wait,
    /// The certificate is there.
    Fetch,
    /// There will be none.
    GiveUp,
}

/// What an order's state asks for.
pub(in super::super) fn step(status: OrderStatus, is_proved: bool) -> Step {
    match status {
        OrderStatus::Pending if is_proved => Step::Wait,
        OrderStatus::Pending => Step::Prove,
        OrderStatus::Ready => Step::Finalize,
        OrderStatus::Processing => Step::Wait,
        OrderStatus::Valid => Step::Fetch,
        OrderStatus::Invalid => Step::GiveUp,
    }
}

/// How long to wait for the next look, after so much of a visit; `None` if that is not worth staying.
/// `told` is what the CA wants, in seconds.
pub(in super::super) fn pause(stayed: Duration, told: Option<i64>) -> Option<Duration> {
    let grown = (stayed / 4).clamp(PAUSES.0, PAUSES.1);
    let told = told.and_then(|seconds| u64::try_from(seconds).ok());
    let pause = told.filter(|it| *it > 0).map_or(grown, Duration::from_secs);
    (stayed.saturating_add(pause) <= VISIT).then_some(pause)
}

/// How many seconds to stay away from an order of this age.
pub(in super::super) fn away(age: i64, told: Option<i64>) -> i64 {
    let grown = (age / 8).clamp(60, HOUR);
    told.map_or(grown, |told| told.clamp(60, DAY))
}

/// How long an order is followed: until the CA forgets it, by its own word, or for a week, as long as
/// Let's Encrypt keeps one. Never less than a day: clocks differ.
pub(in super::super) fn expires(since: i64, told: Option<i64>) -> i64 {
    told.unwrap_or(since + 7 * DAY).max(since + DAY)
}

/// Whether the same request may be answered otherwise a little later. `kind` is the problem's type
/// (section 6.7) without what stands before it.
pub(in super::super) fn may_pass(status: u16, kind: &str) -> bool {
    const PASSING: [&str; 4] = ["badNonce", "orderNotReady", "rateLimited", "serverInternal"];
    status >= 500 || matches!(status, 408 | 425 | 429) || PASSING.contains(&kind)
}

/// Whether the CA has no such order, or not for this account.
pub(in super::super) fn is_unknown(status: u16, kind: &str) -> bool {
    const UNKNOWN: [&str; 3] = ["accountDoesNotExist", "malformed", "unauthorized"];
    matches!(status, 404 | 410) || UNKNOWN.contains(&kind)
}

/// Whether the CA wants another key for the certificate.
pub(in super::super) fn is_of_key(kind: &str) -> bool {
    matches!(kind, "badCSR" | "badPublicKey")
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn an_order_is_proved_once_and_goes_on_wherever_it_stands() {
        assert_eq!(step(OrderStatus::Pending, false), Step::Prove);
        assert_eq!(step(OrderStatus::Pending, true), Step::Wait);
        // After a restart it may stand anywhere.
        for is_proved in [false, true] {
            assert_eq!(step(OrderStatus::Ready, is_proved), Step::Finalize);
            assert_eq!(step(OrderStatus::Processing, is_proved), Step::Wait);
            assert_eq!(step(OrderStatus::Valid, is_proved), Step::Fetch);
            assert_eq!(step(OrderStatus::Invalid, is_proved), Step::GiveUp);
        }
    }

    #[test]
    fn the_ca_says_when_to_look_again_and_else_pauses_grow() {
        assert_eq!(pause(Duration::ZERO, None), Some(PAUSES.0));
        assert_eq!(pause(8 * SECOND, None), Some(2 * SECOND));
        assert_eq!(pause(8 * SECOND, Some(5)), Some(5 * SECOND));
        assert_eq!(pause(8 * SECOND, Some(0)), Some(2 * SECOND));
        assert_eq!(pause(VISIT, None), None);
        assert_eq!(pause(Duration::ZERO, Some(3600)), None);
        assert_eq!(pause(SECOND, Some(i64::MAX)), None);
        assert_eq!([away(200, None), away(DAY, None)], [60, HOUR]);
        assert_eq!([away(0, Some(5)), away(0, Some(7200))], [60, 7200]);
    }

    #[test]
    fn an_order_is_followed_for_as_long_as_the_ca_knows_it() {
        assert_eq!(expires(1000, None), 1000 + 7 * DAY);
        assert_eq!(expires(1000, Some(30 * DAY)), 30 * DAY);
        // By this node's clock it ended years ago.
        assert_eq!(expires(5000 * DAY, Some(30 * DAY)), 5001 * DAY);
    }

    #[test]
    fn what_passes_is_told_from_what_does_not() {
        for (status, kind) in [
            (400, "badNonce"),
            (403, "orderNotReady"),
            (429, "rateLimited"),
            (500, "serverInternal"),
            // What stands in front of the CA knows none of its types.
            (503, ""),
        ] {
            assert!(may_pass(status, kind), "{status} {kind}");
        }
        for kind in ["badCSR", "userActionRequired", "caa", "unauthorized"] {
            assert!(!may_pass(403, kind), "{kind}");
        }
        assert!(is_unknown(404, "") && is_unknown(400, "malformed") && !is_unknown(403, ""));
    }
}
