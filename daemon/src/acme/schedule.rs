//! When to ask the CA, and when to ask again. Pure: times are Unix seconds, and random bytes are passed
//! in.
//!
//! | module | what it is |
//! |---|---|
//! | `advice` | when the CA wants a certificate renewed |
//! | `course` | what comes next for an order that is under way |

pub(super) mod ari;
pub(super) mod order_state;

use serde::{Deserialize, Serialize};

use crate::tls::Lifetime;
use ari::Advice;

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;

/// Waits after the first failures, in seconds; after further ones it is the last. Let's Encrypt
/// permits five failed validations of a name in an hour, and pauses a name after some 1,150 in a row
/// until its owner asks (letsencrypt.org, "Rate Limits"): these come to that in three years.
const WAITS: [i64; 9] = [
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

/// The least wait after the CA said that there were too many attempts, and not for how long.
pub(super) const LIMITED: i64 = HOUR;

/// What a wait is longer by at most, as a part of it: nodes that failed together shall not come again
/// together.
const JITTER: i64 = 4;

/// The longest wait after a failure, with its jitter.
pub(super) const LONGEST: i64 = WAITS[WAITS.len() - 1] * (JITTER + 1) / JITTER;

/// When a certificate is to be renewed: two thirds through, as Let's Encrypt advises.
pub(super) fn renewal(lifetime: Lifetime) -> i64 {
    lifetime.until - third(lifetime)
}

fn third(lifetime: Lifetime) -> i64 {
    (lifetime.until - lifetime.from) / 3
}

/// What became of earlier attempts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Tries {
    /// Those that have failed since one did not.
    pub(super) failures: u32,
    /// Before it there is no other.
    pub(super) next: i64,
    /// When one succeeded last; 0 if none has. Unknown to releases before it, as what follows.
    #[serde(default)]
    pub(super) issued: i64,
    /// Whether that was soon after the one before.
    #[serde(default)]
    pub(super) hurried: bool,
}

impl Tries {
    /// One more has failed. The CA wants to be left alone for `rest` seconds.
    pub(super) fn failed(self, now: i64, random: [u8; 2], rest: i64) -> Self {
        let last = WAITS.len() - 1;
        let wait = WAITS[last.min(self.failures as usize)];
        let wait = wait.max(rest).min(WAITS[last]);
        let jitter = wait / JITTER * i64::from(u16::from_ne_bytes(random)) / i64::from(u16::MAX);
        Self {
            failures: self.failures.saturating_add(1),
            next: now + wait + jitter,
            ..self
        }
    }

    /// One has succeeded. By a clock that is wrong its certificate may have to be renewed at once,
    /// and so may the next.
    pub(super) fn issued(self, lifetime: Lifetime, now: i64) -> Self {
        Self {
            failures: 0,
            next: now + third(lifetime),
            issued: now,
            hurried: now - self.issued < 2 * rest(lifetime),
        }
    }
}

/// How soon after a hurried renewal there may be another.
fn rest(lifetime: Lifetime) -> i64 {
    third(lifetime).min(DAY)
}

/// When to ask, given the certificate, if it is the one that is wanted.
pub(super) fn due(certificate: Option<Lifetime>, advice: &Advice, tries: Tries, now: i64) -> i64 {
    // A clock that was put back must not make it wait for years.
    let retry = tries.next.min(now + LONGEST);
    let Some(lifetime) = certificate else {
        return if tries.failures == 0 { now } else { retry };
    };
    let Some(at) = advice.at else {
        let least = match tries.failures {
            0 => tries.next.min(now + third(lifetime)),
            _ => retry,
        };
        return renewal(lifetime).max(least);
    };
    // Whatever the CA says, there is time for attempts that fail.
    let last = lifetime.until - (lifetime.until - lifetime.from) / 10;
    let least = match tries.failures {
        // A CA that wants each new one renewed at once gets no more than one a day.
        0 if tries.hurried => tries.issued.min(now) + rest(lifetime),
        0 => 0,
        _ => retry,
    };
    at.min(last).max(least)
}

#[cfg(test)]
mod tests {
    use super::{ari::Told, *};

    const QUARTER: Lifetime = Lifetime {
        from: 1000 * DAY,
        until: 1090 * DAY,
    };

    /// What the CA wants, at the window's first moment.
    fn advice(window: (i64, i64)) -> Advice {
        let told = Told {
            window,
            why: None,
            pause: 0,
        };
        Advice::default().told(told, 0, 0)
    }

    #[test]
    fn no_hour_has_more_failures_than_the_ca_permits() {
        for random in [[0, 0], [255, 255]] {
            let (mut tries, mut now, mut at) = (Tries::default(), 1000 * DAY, Vec::new());
            for _ in 0..50 {
                now = due(None, &Advice::default(), tries, now);
                at.push(now);
                tries = tries.failed(now, random, 0);
            }
            for (index, begin) in at.iter().enumerate() {
                let within = at[index..].iter().filter(|it| *it - begin < 3600);
                assert!(within.count() <= 5, "{at:?}");
            }
            assert!(at[49] - at[48] >= DAY && at[49] - at[48] <= LONGEST);
        }
    }

    #[test]
    fn it_is_renewed_two_thirds_through_and_asked_for_at_once_if_there_is_none() {
        let now = 1010 * DAY;
        let due = |certificate, tries| due(certificate, &Advice::default(), tries, now);
        assert_eq!(due(None, Tries::default()), now);
        assert_eq!(due(Some(QUARTER), Tries::default()), 1060 * DAY);
        let issued = Tries::default().issued(QUARTER, 1000 * DAY);
        assert_eq!(due(Some(QUARTER), issued), 1060 * DAY);
        // Other names were configured: what was issued last is of no use.
        assert_eq!(due(None, issued), now);
    }

    #[test]
    fn by_a_clock_that_is_wrong_it_asks_rarely() {
        let ahead = 5000 * DAY;
        let issued = Tries::default().issued(QUARTER, ahead);
        let planned = due(Some(QUARTER), &Advice::default(), issued, ahead);
        assert_eq!(planned, ahead + 30 * DAY);
        let failed = Tries::default().failed(ahead, [9, 9], 0);
        let retried = due(None, &Advice::default(), failed, 1000 * DAY);
        assert_eq!(retried, 1000 * DAY + LONGEST);
        // Each certificate seems to be one that the CA wants renewed long ago.
        let advice = advice((1059 * DAY, 1061 * DAY));
        let (mut tries, mut now) = (Tries::default(), ahead);
        for _ in 0..20 {
            tries = tries.issued(QUARTER, now);
            now = now.max(due(Some(QUARTER), &advice, tries, now));
        }
        assert!(now - ahead >= 18 * DAY, "{}", now - ahead);
    }

    #[test]
    fn a_ca_that_has_had_enough_is_left_alone_for_as_long_as_it_says() {
        let failed = |rest| Tries::default().failed(0, [0, 0], rest).next;
        assert_eq!([failed(LIMITED), failed(5 * HOUR)], [HOUR, 5 * HOUR]);
        // It is asked no more often than others, and not too rarely.
        assert_eq!([failed(1), failed(400 * DAY)], [60, DAY]);
    }

    #[test]
    fn it_is_renewed_when_the_ca_says() {
        let now = 1010 * DAY;
        let due = |advice: &Advice, tries| due(Some(QUARTER), advice, tries, now);
        let revoked = advice((now - DAY, now - HOUR));
        assert!(due(&revoked, Tries::default()) <= now);
        // Later than it would be without advice, and with time left.
        let later = advice((1065 * DAY, 1070 * DAY));
        assert_eq!(due(&later, Tries::default()), 1065 * DAY);
        let late = advice((1089 * DAY, 1095 * DAY));
        assert_eq!(due(&late, Tries::default()), 1081 * DAY);

        let failed = Tries::default().failed(now, [0, 0], 0);
        assert_eq!(due(&revoked, failed), now + 60);
        let issued = Tries::default().issued(QUARTER, now - HOUR);
        assert!(due(&revoked, issued) <= now);
        // It wants the next one renewed, too.
        let again = issued.issued(QUARTER, now);
        assert_eq!(due(&revoked, again), now + DAY);
    }
}
