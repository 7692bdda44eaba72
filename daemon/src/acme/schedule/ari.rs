//! ACME Renewal Information (ARI, RFC 9773): the CA suggests when to renew, for example immediately
//! before a revocation.

use super::{SECS_PER_DAY, SECS_PER_HOUR};

/// Minimum time between polls, regardless of `Retry-After` (section 4.3.2).
const MIN_POLL_INTERVAL_SECS: i64 = 60;

/// Maximum time between polls, regardless of `Retry-After` (section 4.3.2).
const MAX_POLL_INTERVAL_SECS: i64 = SECS_PER_DAY;

/// Delay before polling for renewal information again after a long-term error (RFC 9773, section
/// 4.3.3).
pub(in super::super) const LASTING_ERROR_RETRY_DELAY_SECS: i64 = 6 * SECS_PER_HOUR;

/// Exponential backoff after transient errors. Further failures wait
/// [`LASTING_ERROR_RETRY_DELAY_SECS`].
const TRANSIENT_ERROR_BACKOFF_SECS: [i64; 5] = [60, 2 * 60, 4 * 60, 8 * 60, 16 * 60];

/// A renewal information response from the CA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in super::super) struct RenewalInfo {
    /// Start and end of the suggested renewal window.
    pub(in super::super) renewal_window: (i64, i64),
    /// URL that explains the suggested window.
    pub(in super::super) explanation_url: Option<String>,
    /// Seconds until the CA wants to be polled again.
    pub(in super::super) retry_after_secs: i64,
}

/// The current renewal suggestion and the polling schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in super::super) struct RenewalInfoState {
    /// The most recently suggested window.
    pub(in super::super) renewal_window: Option<(i64, i64)>,
    /// Renewal time chosen within the CA's suggested window, in Unix seconds.
    pub(super) renew_at: Option<i64>,
    /// URL that explains the suggested window.
    pub(in super::super) explanation_url: Option<String>,
    /// Time of the next poll.
    pub(in super::super) next_poll_at: i64,
    /// Number of consecutive failed polls.
    consecutive_failures: usize,
}

impl RenewalInfoState {
    /// Returns the state after a successful poll.
    ///
    /// `jitter_seed` is random but fixed per certificate. Drawing a new time after every restart or
    /// small shift of the window would bias renewals towards being early.
    pub(in super::super) fn after_successful_poll(
        self,
        renewal_info: RenewalInfo,
        jitter_seed: u64,
        now: i64,
    ) -> Self {
        let (from, until) = renewal_info.renewal_window;
        if until <= from {
            // An empty window is treated as a failed poll (section 4.2).
            return self.after_failure(false, 0, now);
        }
        let width = u128::from(from.abs_diff(until));
        let offset = (width * u128::from(jitter_seed)) >> u64::BITS;
        Self {
            renewal_window: Some(renewal_info.renewal_window),
            renew_at: Some(from.saturating_add_unsigned(offset as u64)),
            explanation_url: renewal_info.explanation_url,
            next_poll_at: now
                + renewal_info
                    .retry_after_secs
                    .clamp(MIN_POLL_INTERVAL_SECS, MAX_POLL_INTERVAL_SECS),
            consecutive_failures: 0,
        }
    }

    /// Returns the state after a failed poll. The previous suggestion stays in effect.
    pub(in super::super) fn after_failure(
        self,
        is_transient: bool,
        retry_after_secs: i64,
        now: i64,
    ) -> Self {
        let delay = TRANSIENT_ERROR_BACKOFF_SECS
            .get(self.consecutive_failures)
            .filter(|_| is_transient);
        Self {
            next_poll_at: now
                + delay
                    .unwrap_or(&LASTING_ERROR_RETRY_DELAY_SECS)
                    .max(&retry_after_secs.min(SECS_PER_DAY)),
            consecutive_failures: self.consecutive_failures + 1,
            ..self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_renewal_info(renewal_window: (i64, i64), delay: i64) -> RenewalInfo {
        RenewalInfo {
            renewal_window,
            explanation_url: None,
            retry_after_secs: delay,
        }
    }

    /// Checks that the renewal time is "a uniform random time within the suggested window" (RFC
    /// 9773, section 4.2).
    #[test]
    fn renewal_time_is_uniform_over_window() {
        for width in [2, 60, 3600, 2 * SECS_PER_DAY, 400 * SECS_PER_DAY] {
            let (from, until) = (1000 * SECS_PER_DAY, 1000 * SECS_PER_DAY + width);
            let renew_at = |jitter_seed| {
                let advice = RenewalInfoState::default().after_successful_poll(
                    sample_renewal_info((from, until), 0),
                    jitter_seed,
                    0,
                );
                advice.renew_at.unwrap() - from
            };
            assert_eq!(renew_at(0), 0);
            assert_eq!(renew_at(u64::MAX / 2 + 1), width / 2);
            assert_eq!(renew_at(u64::MAX), width - 1);
        }
    }

    #[test]
    fn renewal_time_is_stable_and_follows_window() {
        let renew_at = |advice: RenewalInfoState, from| {
            advice.after_successful_poll(sample_renewal_info((from, from + 100), 0), 1 << 62, 0)
        };
        let first = renew_at(RenewalInfoState::default(), 1000);
        assert_eq!(first.renew_at, Some(1025));
        assert_eq!(renew_at(first.clone(), 1000).renew_at, first.renew_at);
        assert_eq!(renew_at(first, 2000).renew_at, Some(2025));
    }

    #[test]
    fn polling_honors_retry_after_and_backs_off_on_errors() {
        let poll_delay = |delay| {
            let renewal_info = sample_renewal_info((10, 20), delay);
            RenewalInfoState::default()
                .after_successful_poll(renewal_info, 0, 1000)
                .next_poll_at
                - 1000
        };
        assert_eq!(
            [poll_delay(0), poll_delay(600), poll_delay(i64::MAX)],
            [60, 600, SECS_PER_DAY]
        );

        let mut advice = RenewalInfoState::default().after_successful_poll(
            sample_renewal_info((10, 20), 0),
            0,
            0,
        );
        let mut delays = Vec::new();
        for _ in 0..7 {
            advice = advice.after_failure(true, 0, 0);
            delays.push(advice.next_poll_at);
        }
        assert_eq!(
            delays,
            [
                60,
                120,
                240,
                480,
                960,
                LASTING_ERROR_RETRY_DELAY_SECS,
                LASTING_ERROR_RETRY_DELAY_SECS
            ]
        );
        // The last suggestion survives failures.
        assert_eq!(advice.renew_at, Some(10));
        assert_eq!(
            RenewalInfoState::default()
                .after_failure(false, 0, 0)
                .next_poll_at,
            LASTING_ERROR_RETRY_DELAY_SECS
        );
        assert_eq!(
            RenewalInfoState::default()
                .after_failure(true, 7000, 0)
                .next_poll_at,
            7000
        );
        // Section 4.2: an empty window is treated as a failed poll.
        let unchanged = advice.after_successful_poll(sample_renewal_info((30, 30), 60), 0, 0);
        assert_eq!(
            (unchanged.renew_at, unchanged.next_poll_at),
            (Some(10), LASTING_ERROR_RETRY_DELAY_SECS)
        );
    }
}
