//! PURE: renewal times and retry backoff. Times are Unix seconds, and randomness is passed in.
//!
//! | module | contents |
//! |---|---|
//! | `ari` | renewal time suggested by the CA |
//! | `order_state` | next step and poll delay for a pending order |

pub(super) mod ari;
pub(super) mod order_state;

use ari::RenewalInfoState;
use serde::{Deserialize, Serialize};
use tidings_common::tls::ValidityPeriod;

const SECS_PER_HOUR: i64 = 3600;
const SECS_PER_DAY: i64 = 24 * SECS_PER_HOUR;

/// Backoff after each consecutive failure, in seconds. The last value repeats.
///
/// Let's Encrypt permits five failed validations per name and hour, and pauses a name after about
/// 1,150 consecutive failures until its owner intervenes (letsencrypt.org, "Rate Limits"). This
/// schedule takes three years to reach that.
const RETRY_BACKOFF_SECS: [i64; 9] = [
    60,
    5 * 60,
    15 * 60,
    30 * 60,
    SECS_PER_HOUR,
    2 * SECS_PER_HOUR,
    6 * SECS_PER_HOUR,
    12 * SECS_PER_HOUR,
    24 * SECS_PER_HOUR,
];

/// Minimum backoff after a rate limit error without `Retry-After`.
pub(super) const RATE_LIMIT_BACKOFF_SECS: i64 = SECS_PER_HOUR;

/// Jitter adds up to `1 / JITTER_DIVISOR` of the backoff, so that nodes that failed together do not
/// retry together.
const BACKOFF_JITTER_DIVISOR: i64 = 4;

/// Maximum backoff, including jitter.
pub(super) const MAX_BACKOFF_SECS: i64 = RETRY_BACKOFF_SECS[RETRY_BACKOFF_SECS.len() - 1]
    * (BACKOFF_JITTER_DIVISOR + 1)
    / BACKOFF_JITTER_DIVISOR;

/// Lifetime below which a certificate counts as short-lived.
const SHORT_LIFETIME_SECS: i64 = 10 * SECS_PER_DAY;

/// Returns the default renewal time: two thirds into the lifetime, or halfway through a short one,
/// as Let's Encrypt recommends.
pub(super) fn default_renewal_at(lifetime: ValidityPeriod) -> i64 {
    match lifetime.not_after - lifetime.not_before {
        secs if secs < SHORT_LIFETIME_SECS => lifetime.not_after - secs / 2,
        _ => lifetime.not_after - third_of_lifetime_secs(lifetime),
    }
}

fn third_of_lifetime_secs(lifetime: ValidityPeriod) -> i64 {
    (lifetime.not_after - lifetime.not_before) / 3
}

/// Outcome of previous attempts, which determines the backoff.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RetryState {
    /// Number of consecutive failures.
    #[serde(rename = "failures")]
    pub(super) consecutive_failures: u32,
    /// Earliest time of the next attempt.
    #[serde(rename = "next")]
    pub(super) next_attempt_at: i64,
    /// Time at which the last certificate was issued, in Unix seconds, or 0. Absent in files from
    /// older releases.
    #[serde(default)]
    #[serde(rename = "issued")]
    pub(super) last_issued_at: i64,
    /// Whether the last certificate was issued soon after the one before it. Absent in files from
    /// older releases.
    #[serde(default)]
    #[serde(rename = "hurried")]
    pub(super) was_rapid_renewal: bool,
}

impl RetryState {
    /// Returns the state after another failure. The backoff is at least `retry_after_secs`, up to a
    /// day.
    pub(super) fn after_failure(self, now: i64, random: [u8; 2], retry_after_secs: i64) -> Self {
        let last = RETRY_BACKOFF_SECS.len() - 1;
        let wait = RETRY_BACKOFF_SECS[last.min(self.consecutive_failures as usize)];
        let wait = wait.max(retry_after_secs).min(RETRY_BACKOFF_SECS[last]);
        let jitter = wait / BACKOFF_JITTER_DIVISOR * i64::from(u16::from_ne_bytes(random))
            / i64::from(u16::MAX);
        Self {
            consecutive_failures: self.consecutive_failures.saturating_add(1),
            next_attempt_at: now + wait + jitter,
            ..self
        }
    }

    /// Returns the state after a success.
    ///
    /// Renewals are spaced out even then: with a wrong clock, every new certificate may appear to
    /// be due at once.
    pub(super) fn after_success(self, lifetime: ValidityPeriod, now: i64) -> Self {
        Self {
            consecutive_failures: 0,
            next_attempt_at: now + third_of_lifetime_secs(lifetime),
            last_issued_at: now,
            was_rapid_renewal: now - self.last_issued_at
                < 2 * rapid_renewal_cooldown_secs(lifetime),
        }
    }
}

/// Returns the minimum time, in seconds, before the next renewal once two certificates were issued
/// in quick succession.
fn rapid_renewal_cooldown_secs(lifetime: ValidityPeriod) -> i64 {
    third_of_lifetime_secs(lifetime).min(SECS_PER_DAY)
}

/// Returns when to order next. `certificate` is the validity of the current certificate, if it
/// matches the settings.
pub(super) fn next_attempt_at(
    certificate: Option<ValidityPeriod>,
    advice: &RenewalInfoState,
    state: RetryState,
    now: i64,
) -> i64 {
    // A failed renewal is retried even if it is not due, because an operator may have forced it.
    if state.consecutive_failures > 0 {
        // Capped, so that setting the clock back cannot cause a wait of years.
        return state.next_attempt_at.min(now + MAX_BACKOFF_SECS);
    }
    let Some(lifetime) = certificate else {
        return now;
    };
    let Some(at) = advice.renew_at else {
        let earliest = state
            .next_attempt_at
            .min(now + third_of_lifetime_secs(lifetime));
        return default_renewal_at(lifetime).max(earliest);
    };
    // Whatever the CA suggests, reserve the last tenth of the lifetime for retries.
    let last = lifetime.not_after - (lifetime.not_after - lifetime.not_before) / 10;
    let earliest = match state.was_rapid_renewal {
        // If the CA wants every new certificate renewed at once, renew at most once a day.
        true => state.last_issued_at.min(now) + rapid_renewal_cooldown_secs(lifetime),
        false => 0,
    };
    at.min(last).max(earliest)
}

#[cfg(test)]
mod tests {
    use super::{ari::RenewalInfo, *};

    const NINETY_DAY_LIFETIME: ValidityPeriod = ValidityPeriod {
        not_before: 1000 * SECS_PER_DAY,
        not_after: 1090 * SECS_PER_DAY,
    };

    /// Returns an ARI state that renews at the start of `renewal_window`.
    fn state_with_renewal_window(renewal_window: (i64, i64)) -> RenewalInfoState {
        let info = RenewalInfo {
            renewal_window,
            explanation_url: None,
            retry_after_secs: 0,
        };
        RenewalInfoState::default().after_successful_poll(info, 0, 0)
    }

    #[test]
    fn backoff_stays_within_hourly_failure_limit() {
        for random in [[0, 0], [255, 255]] {
            let (mut state, mut now, mut at) =
                (RetryState::default(), 1000 * SECS_PER_DAY, Vec::new());
            for _ in 0..50 {
                now = next_attempt_at(None, &RenewalInfoState::default(), state, now);
                at.push(now);
                state = state.after_failure(now, random, 0);
            }
            for (index, begin) in at.iter().enumerate() {
                let within = at[index..].iter().filter(|it| *it - begin < 3600);
                assert!(within.count() <= 5, "{at:?}");
            }
            assert!(at[49] - at[48] >= SECS_PER_DAY && at[49] - at[48] <= MAX_BACKOFF_SECS);
        }
    }

    #[test]
    fn renews_at_two_thirds_of_lifetime_or_immediately_if_missing() {
        let now = 1010 * SECS_PER_DAY;
        let next_attempt_at = |certificate, state| {
            next_attempt_at(certificate, &RenewalInfoState::default(), state, now)
        };
        assert_eq!(next_attempt_at(None, RetryState::default()), now);
        assert_eq!(
            next_attempt_at(Some(NINETY_DAY_LIFETIME), RetryState::default()),
            1060 * SECS_PER_DAY
        );
        let issued = RetryState::default().after_success(NINETY_DAY_LIFETIME, 1000 * SECS_PER_DAY);
        assert_eq!(
            next_attempt_at(Some(NINETY_DAY_LIFETIME), issued),
            1060 * SECS_PER_DAY
        );
        // The configured domains changed, so the last certificate is useless.
        assert_eq!(next_attempt_at(None, issued), now);
    }

    #[test]
    fn wrong_clock_does_not_cause_frequent_orders() {
        let ahead = 5000 * SECS_PER_DAY;
        let issued = RetryState::default().after_success(NINETY_DAY_LIFETIME, ahead);
        let planned = next_attempt_at(
            Some(NINETY_DAY_LIFETIME),
            &RenewalInfoState::default(),
            issued,
            ahead,
        );
        assert_eq!(planned, ahead + 30 * SECS_PER_DAY);
        let failed = RetryState::default().after_failure(ahead, [9, 9], 0);
        let retried = next_attempt_at(
            None,
            &RenewalInfoState::default(),
            failed,
            1000 * SECS_PER_DAY,
        );
        assert_eq!(retried, 1000 * SECS_PER_DAY + MAX_BACKOFF_SECS);
        // Every new certificate appears to be long past its suggested renewal window.
        let advice = state_with_renewal_window((1059 * SECS_PER_DAY, 1061 * SECS_PER_DAY));
        let (mut state, mut now) = (RetryState::default(), ahead);
        for _ in 0..20 {
            state = state.after_success(NINETY_DAY_LIFETIME, now);
            now = now.max(next_attempt_at(
                Some(NINETY_DAY_LIFETIME),
                &advice,
                state,
                now,
            ));
        }
        assert!(now - ahead >= 18 * SECS_PER_DAY, "{}", now - ahead);
    }

    #[test]
    fn backoff_honors_retry_after_within_bounds() {
        let failed = |retry_after_secs| {
            RetryState::default()
                .after_failure(0, [0, 0], retry_after_secs)
                .next_attempt_at
        };
        assert_eq!(
            [failed(RATE_LIMIT_BACKOFF_SECS), failed(5 * SECS_PER_HOUR)],
            [SECS_PER_HOUR, 5 * SECS_PER_HOUR]
        );
        // `Retry-After` is clamped between the normal backoff and one day.
        assert_eq!([failed(1), failed(400 * SECS_PER_DAY)], [60, SECS_PER_DAY]);
    }

    #[test]
    fn renews_in_window_suggested_by_ca() {
        let now = 1010 * SECS_PER_DAY;
        let next_attempt_at = |advice: &RenewalInfoState, state| {
            next_attempt_at(Some(NINETY_DAY_LIFETIME), advice, state, now)
        };
        let revoked = state_with_renewal_window((now - SECS_PER_DAY, now - SECS_PER_HOUR));
        assert!(next_attempt_at(&revoked, RetryState::default()) <= now);
        // The CA may postpone renewal, as long as time remains for retries.
        let later = state_with_renewal_window((1065 * SECS_PER_DAY, 1070 * SECS_PER_DAY));
        assert_eq!(
            next_attempt_at(&later, RetryState::default()),
            1065 * SECS_PER_DAY
        );
        let late = state_with_renewal_window((1089 * SECS_PER_DAY, 1095 * SECS_PER_DAY));
        assert_eq!(
            next_attempt_at(&late, RetryState::default()),
            1081 * SECS_PER_DAY
        );

        let failed = RetryState::default().after_failure(now, [0, 0], 0);
        assert_eq!(next_attempt_at(&revoked, failed), now + 60);
        let issued = RetryState::default().after_success(NINETY_DAY_LIFETIME, now - SECS_PER_HOUR);
        assert!(next_attempt_at(&revoked, issued) <= now);
        // The CA wants the replacement renewed immediately, too.
        let again = issued.after_success(NINETY_DAY_LIFETIME, now);
        assert_eq!(next_attempt_at(&revoked, again), now + SECS_PER_DAY);
    }
}
