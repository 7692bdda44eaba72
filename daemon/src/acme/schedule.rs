//! PURE: renewal times and retry backoff. Times are Unix seconds, and randomness is passed in.
//!
//! | module | contents |
//! |---|---|
//! | `ari` | renewal time suggested by the CA |
//! | `order_state` | next step and poll delay for a pending order |

pub(super) mod ari;
pub(super) mod order_state;

use serde::{Deserialize, Serialize};

use crate::tls::Validity;
use ari::AriState;

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;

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
    HOUR,
    2 * HOUR,
    6 * HOUR,
    12 * HOUR,
    24 * HOUR,
];

/// Minimum backoff after a rate limit error without `Retry-After`.
pub(super) const RATE_LIMIT_BACKOFF_SECS: i64 = HOUR;

/// Jitter adds up to `1 / JITTER_DIVISOR` of the backoff, so that nodes that failed together do not
/// retry together.
const JITTER_DIVISOR: i64 = 4;

/// Maximum backoff, including jitter.
pub(super) const MAX_BACKOFF_SECS: i64 =
    RETRY_BACKOFF_SECS[RETRY_BACKOFF_SECS.len() - 1] * (JITTER_DIVISOR + 1) / JITTER_DIVISOR;

/// Returns the default renewal time: two thirds into the lifetime, as Let's Encrypt recommends.
pub(super) fn default_renewal_at(lifetime: Validity) -> i64 {
    lifetime.not_after - third_of_lifetime(lifetime)
}

fn third_of_lifetime(lifetime: Validity) -> i64 {
    (lifetime.not_after - lifetime.not_before) / 3
}

/// Outcome of previous attempts, which determines the backoff.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RetryState {
    /// Number of consecutive failures.
    pub(super) failures: u32,
    /// Earliest time of the next attempt.
    #[serde(rename = "next")]
    pub(super) next_attempt_at: i64,
    /// Time of the last success, or 0. This field and the next are absent in files from older
    /// releases.
    #[serde(default)]
    pub(super) issued: i64,
    /// Whether the last success came soon after the one before it.
    #[serde(default)]
    #[serde(rename = "hurried")]
    pub(super) was_rapid_renewal: bool,
}

impl RetryState {
    /// Returns the state after another failure. The backoff is at least `retry_after_secs`, up to a
    /// day.
    pub(super) fn failed(self, now: i64, random: [u8; 2], retry_after_secs: i64) -> Self {
        let last = RETRY_BACKOFF_SECS.len() - 1;
        let wait = RETRY_BACKOFF_SECS[last.min(self.failures as usize)];
        let wait = wait.max(retry_after_secs).min(RETRY_BACKOFF_SECS[last]);
        let jitter =
            wait / JITTER_DIVISOR * i64::from(u16::from_ne_bytes(random)) / i64::from(u16::MAX);
        Self {
            failures: self.failures.saturating_add(1),
            next_attempt_at: now + wait + jitter,
            ..self
        }
    }

    /// Returns the state after a success.
    ///
    /// Renewals are spaced out even then: with a wrong clock, every new certificate may appear to
    /// be due at once.
    pub(super) fn issued(self, lifetime: Validity, now: i64) -> Self {
        Self {
            failures: 0,
            next_attempt_at: now + third_of_lifetime(lifetime),
            issued: now,
            was_rapid_renewal: now - self.issued < 2 * rapid_renewal_cooldown(lifetime),
        }
    }
}

/// Returns the minimum time between a rapid renewal and the next one.
fn rapid_renewal_cooldown(lifetime: Validity) -> i64 {
    third_of_lifetime(lifetime).min(DAY)
}

/// Returns when to order next. `certificate` is the validity of the current certificate, if it
/// matches the settings.
pub(super) fn next_attempt_at(
    certificate: Option<Validity>,
    advice: &AriState,
    state: RetryState,
    now: i64,
) -> i64 {
    // Capped, so that setting the clock back cannot cause a wait of years.
    let retry = state.next_attempt_at.min(now + MAX_BACKOFF_SECS);
    let Some(lifetime) = certificate else {
        return if state.failures == 0 { now } else { retry };
    };
    let Some(at) = advice.renew_at else {
        let earliest = match state.failures {
            0 => state.next_attempt_at.min(now + third_of_lifetime(lifetime)),
            _ => retry,
        };
        return default_renewal_at(lifetime).max(earliest);
    };
    // Whatever the CA suggests, reserve the last tenth of the lifetime for retries.
    let last = lifetime.not_after - (lifetime.not_after - lifetime.not_before) / 10;
    let earliest = match state.failures {
        // If the CA wants every new certificate renewed at once, renew at most once a day.
        0 if state.was_rapid_renewal => state.issued.min(now) + rapid_renewal_cooldown(lifetime),
        0 => 0,
        _ => retry,
    };
    at.min(last).max(earliest)
}

#[cfg(test)]
mod tests {
    use super::{ari::RenewalInfo, *};

    const NINETY_DAY_LIFETIME: Validity = Validity {
        not_before: 1000 * DAY,
        not_after: 1090 * DAY,
    };

    /// Returns an ARI state that renews at the start of `window`.
    fn advice(window: (i64, i64)) -> AriState {
        let info = RenewalInfo {
            window,
            explanation_url: None,
            retry_after_secs: 0,
        };
        AriState::default().updated(info, 0, 0)
    }

    #[test]
    fn backoff_stays_within_hourly_failure_limit() {
        for random in [[0, 0], [255, 255]] {
            let (mut state, mut now, mut at) = (RetryState::default(), 1000 * DAY, Vec::new());
            for _ in 0..50 {
                now = next_attempt_at(None, &AriState::default(), state, now);
                at.push(now);
                state = state.failed(now, random, 0);
            }
            for (index, begin) in at.iter().enumerate() {
                let within = at[index..].iter().filter(|it| *it - begin < 3600);
                assert!(within.count() <= 5, "{at:?}");
            }
            assert!(at[49] - at[48] >= DAY && at[49] - at[48] <= MAX_BACKOFF_SECS);
        }
    }

    #[test]
    fn renews_at_two_thirds_of_lifetime_or_immediately_if_missing() {
        let now = 1010 * DAY;
        let next_attempt_at =
            |certificate, state| next_attempt_at(certificate, &AriState::default(), state, now);
        assert_eq!(next_attempt_at(None, RetryState::default()), now);
        assert_eq!(
            next_attempt_at(Some(NINETY_DAY_LIFETIME), RetryState::default()),
            1060 * DAY
        );
        let issued = RetryState::default().issued(NINETY_DAY_LIFETIME, 1000 * DAY);
        assert_eq!(
            next_attempt_at(Some(NINETY_DAY_LIFETIME), issued),
            1060 * DAY
        );
        // The configured domains changed, so the last certificate is useless.
        assert_eq!(next_attempt_at(None, issued), now);
    }

    #[test]
    fn wrong_clock_does_not_cause_frequent_orders() {
        let ahead = 5000 * DAY;
        let issued = RetryState::default().issued(NINETY_DAY_LIFETIME, ahead);
        let planned = next_attempt_at(
            Some(NINETY_DAY_LIFETIME),
            &AriState::default(),
            issued,
            ahead,
        );
        assert_eq!(planned, ahead + 30 * DAY);
        let failed = RetryState::default().failed(ahead, [9, 9], 0);
        let retried = next_attempt_at(None, &AriState::default(), failed, 1000 * DAY);
        assert_eq!(retried, 1000 * DAY + MAX_BACKOFF_SECS);
        // Every new certificate appears to be long past its suggested renewal window.
        let advice = advice((1059 * DAY, 1061 * DAY));
        let (mut state, mut now) = (RetryState::default(), ahead);
        for _ in 0..20 {
            state = state.issued(NINETY_DAY_LIFETIME, now);
            now = now.max(next_attempt_at(
                Some(NINETY_DAY_LIFETIME),
                &advice,
                state,
                now,
            ));
        }
        assert!(now - ahead >= 18 * DAY, "{}", now - ahead);
    }

    #[test]
    fn backoff_honors_retry_after_within_bounds() {
        let failed = |retry_after_secs| {
            RetryState::default()
                .failed(0, [0, 0], retry_after_secs)
                .next_attempt_at
        };
        assert_eq!(
            [failed(RATE_LIMIT_BACKOFF_SECS), failed(5 * HOUR)],
            [HOUR, 5 * HOUR]
        );
        // `Retry-After` is clamped between the normal backoff and one day.
        assert_eq!([failed(1), failed(400 * DAY)], [60, DAY]);
    }

    #[test]
    fn renews_in_window_suggested_by_ca() {
        let now = 1010 * DAY;
        let next_attempt_at = |advice: &AriState, state| {
            next_attempt_at(Some(NINETY_DAY_LIFETIME), advice, state, now)
        };
        let revoked = advice((now - DAY, now - HOUR));
        assert!(next_attempt_at(&revoked, RetryState::default()) <= now);
        // The CA may postpone renewal, as long as time remains for retries.
        let later = advice((1065 * DAY, 1070 * DAY));
        assert_eq!(next_attempt_at(&later, RetryState::default()), 1065 * DAY);
        let late = advice((1089 * DAY, 1095 * DAY));
        assert_eq!(next_attempt_at(&late, RetryState::default()), 1081 * DAY);

        let failed = RetryState::default().failed(now, [0, 0], 0);
        assert_eq!(next_attempt_at(&revoked, failed), now + 60);
        let issued = RetryState::default().issued(NINETY_DAY_LIFETIME, now - HOUR);
        assert!(next_attempt_at(&revoked, issued) <= now);
        // The CA wants the replacement renewed immediately, too.
        let again = issued.issued(NINETY_DAY_LIFETIME, now);
        assert_eq!(next_attempt_at(&revoked, again), now + DAY);
    }
}
