//! PURE: login lockouts with exponential backoff, per name and per address.
//!
//! Failures are counted in a fixed number of buckets, indexed by a randomly keyed hash. An attacker
//! therefore cannot evict a lockout by exhausting memory, and existing names behave like unknown
//! ones. Keys that collide share their backoff.

use std::hash::{BuildHasher, Hash, RandomState};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use crate::limits::{IpPrefix, RetryAfter};

/// Failed attempts per name before backoff starts.
const FREE_ATTEMPTS_PER_NAME: u32 = 5;

/// Failed attempts per address before backoff starts. Higher, as everyone behind a tunnel shares
/// one.
const FREE_ATTEMPTS_PER_NET: u32 = 20;

/// Initial backoff, which doubles with each further failure.
const INITIAL_BACKOFF_MS: u64 = 1_000;

const MAX_BACKOFF_MS: u64 = 15 * 60_000;

/// Time without attempts after which the failure count is reset.
const FAILURE_TTL_MS: u64 = 60 * 60_000;

/// Number of 16-byte buckets in each of the two tables.
const BUCKET_COUNT: usize = 8192;

/// Failed logins to this node's admin page, by name and by network.
#[derive(Debug)]
pub(super) struct Lockouts {
    names: FailureTable,
    nets: FailureTable,
}

#[derive(Debug)]
struct FailureTable {
    free_attempts: u32,
    hasher: RandomState,
    buckets: Box<[Failures]>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Failures {
    count: u32,
    /// Time of the last attempt that was not locked out.
    last_attempt_ms: u64,
    /// Whether an attempt has been rejected since then.
    is_reported: bool,
}

/// Rejection of a login attempt because of earlier failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lockout {
    /// Time until the next attempt is allowed.
    pub retry_after: RetryAfter,
    /// Whether this is the first rejection of this lockout. Later ones are not worth logging.
    pub is_first: bool,
}

impl Default for Lockouts {
    fn default() -> Self {
        Self {
            names: FailureTable::new(FREE_ATTEMPTS_PER_NAME),
            nets: FailureTable::new(FREE_ATTEMPTS_PER_NET),
        }
    }
}

impl Lockouts {
    /// Allows an attempt and counts it as failed, or returns the remaining lockout. Rejected
    /// attempts are not counted.
    pub(super) fn try_attempt(
        &mut self,
        name: &str,
        from: IpAddr,
        now_ms: u64,
    ) -> Result<(), Lockout> {
        let net = net(from);
        let (name, net) = (self.names.bucket(name), self.nets.bucket(&net));
        let longer = name.wait_ms(now_ms).max(net.wait_ms(now_ms));
        if longer > 0 {
            let retry_after = RetryAfter(Duration::from_millis(longer));
            let is_reported =
                [name, net].map(|it| std::mem::replace(&mut it.failures.is_reported, true));
            return Err(Lockout {
                retry_after,
                is_first: is_reported != [true, true],
            });
        }
        name.record_attempt(now_ms);
        net.record_attempt(now_ms);
        Ok(())
    }

    /// Records a successful login. Resets the name's failures, but refunds only this attempt to the
    /// address, so that an attacker cannot hide guesses by logging in between them.
    pub(super) fn record_success(&mut self, name: &str, from: IpAddr) {
        self.reset_name(name);
        self.nets.bucket(&net(from)).refund();
    }

    /// Refunds an attempt whose password was not checked.
    pub(super) fn refund_attempt(&mut self, name: &str, from: IpAddr) {
        self.names.bucket(name).refund();
        self.nets.bucket(&net(from)).refund();
    }

    /// Clears the failures of a name.
    pub(super) fn reset_name(&mut self, name: &str) {
        *self.names.bucket(name).failures = Failures::default();
    }
}

/// Returns the network that `from` counts towards. Loopback is one network, as a local user can
/// choose among millions of addresses.
fn net(from: IpAddr) -> IpPrefix {
    let is_loopback = from.to_canonical().is_loopback();
    IpPrefix::from(if is_loopback {
        Ipv4Addr::LOCALHOST.into()
    } else {
        from
    })
}

/// A bucket's failures, together with its table's allowance of free attempts.
struct Bucket<'t> {
    failures: &'t mut Failures,
    free_attempts: u32,
}

impl FailureTable {
    fn new(free_attempts: u32) -> Self {
        Self {
            free_attempts,
            hasher: RandomState::new(),
            buckets: vec![Failures::default(); BUCKET_COUNT].into(),
        }
    }

    fn bucket(&mut self, key: &(impl Hash + ?Sized)) -> Bucket<'_> {
        let at = self.hasher.hash_one(key) as usize % BUCKET_COUNT;
        Bucket {
            failures: &mut self.buckets[at],
            free_attempts: self.free_attempts,
        }
    }
}

impl Bucket<'_> {
    /// Returns the remaining lockout in milliseconds.
    fn wait_ms(&self, now_ms: u64) -> u64 {
        if self.failures.is_expired(now_ms) {
            return 0;
        }
        let Some(beyond) = self.failures.count.checked_sub(self.free_attempts) else {
            return 0;
        };
        let wait = INITIAL_BACKOFF_MS << beyond.min(20);
        let until = self.failures.last_attempt_ms + wait.min(MAX_BACKOFF_MS);
        until.saturating_sub(now_ms)
    }

    fn record_attempt(self, now_ms: u64) {
        if self.failures.is_expired(now_ms) {
            self.failures.count = 0;
        }
        self.failures.count = self.failures.count.saturating_add(1);
        self.failures.last_attempt_ms = now_ms;
        self.failures.is_reported = false;
    }

    fn refund(self) {
        self.failures.count = self.failures.count.saturating_sub(1);
    }
}

impl Failures {
    fn is_expired(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.last_attempt_ms) >= FAILURE_TTL_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCALHOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn seconds(result: Result<(), Lockout>) -> Option<u64> {
        result.err().map(|locked| locked.retry_after.seconds())
    }

    fn remote_ip(number: u32) -> IpAddr {
        IpAddr::V4((0x0a00_0000 + number).into())
    }

    #[test]
    fn backoff_per_name_doubles_and_expires() {
        let mut lockouts = Lockouts::default();
        for number in 0..FREE_ATTEMPTS_PER_NAME {
            assert_eq!(
                seconds(lockouts.try_attempt("root", remote_ip(number), 0)),
                None
            );
        }
        let mut now = 0;
        for wait in [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 900, 900] {
            let result = lockouts.try_attempt("root", remote_ip(now as u32 + 100), now);
            assert_eq!(seconds(result), Some(wait));
            assert_eq!(
                lockouts.try_attempt("admin", remote_ip(now as u32 + 100), now),
                Ok(())
            );
            now += wait * 1000;
            let result = lockouts.try_attempt("root", remote_ip(now as u32 + 101), now - 1);
            assert_eq!(
                seconds(result),
                Some(1),
                "the lockout lasts for the full backoff"
            );
            assert_eq!(
                lockouts.try_attempt("root", remote_ip(now as u32 + 102), now),
                Ok(())
            );
            lockouts.reset_name("admin");
        }
        now += FAILURE_TTL_MS;
        for _ in 0..FREE_ATTEMPTS_PER_NAME {
            assert_eq!(lockouts.try_attempt("root", LOCALHOST, now), Ok(()));
        }
    }

    #[test]
    fn address_lockout_applies_to_all_names() {
        let mut lockouts = Lockouts::default();
        for number in 0..FREE_ATTEMPTS_PER_NET {
            assert_eq!(
                lockouts.try_attempt(&number.to_string(), LOCALHOST, 0),
                Ok(())
            );
        }
        assert_eq!(
            seconds(lockouts.try_attempt("another", LOCALHOST, 0)),
            Some(1)
        );
        assert_eq!(lockouts.try_attempt("another", remote_ip(1), 0), Ok(()));
        // An IPv6 /64 counts as one address.
        let six = |last: &str| format!("2001:db8::{last}").parse::<IpAddr>().unwrap();
        for number in 0..FREE_ATTEMPTS_PER_NET {
            let from = six(&format!("{number:x}"));
            assert_eq!(
                lockouts.try_attempt(&format!("six-{number}"), from, 0),
                Ok(())
            );
        }
        assert_eq!(
            seconds(lockouts.try_attempt("seven", six("ffff"), 0)),
            Some(1)
        );
    }

    #[test]
    fn success_resets_name_but_not_address() {
        let mut lockouts = Lockouts::default();
        for _ in 0..FREE_ATTEMPTS_PER_NAME - 1 {
            assert_eq!(lockouts.try_attempt("root", LOCALHOST, 0), Ok(()));
        }
        assert_eq!(lockouts.try_attempt("root", LOCALHOST, 0), Ok(()));
        lockouts.record_success("root", LOCALHOST);
        assert_eq!(
            lockouts.nets.bucket(&net(LOCALHOST)).failures.count,
            FREE_ATTEMPTS_PER_NAME - 1
        );
        for _ in 0..FREE_ATTEMPTS_PER_NAME {
            assert_eq!(lockouts.try_attempt("root", LOCALHOST, 0), Ok(()));
        }
        assert!(lockouts.try_attempt("root", LOCALHOST, 0).is_err());
        lockouts.refund_attempt("root", LOCALHOST);
        assert_eq!(lockouts.try_attempt("root", LOCALHOST, 0), Ok(()));
    }

    #[test]
    fn flooding_other_names_does_not_evict_a_lockout() {
        let mut lockouts = Lockouts::default();
        for number in 0..=FREE_ATTEMPTS_PER_NAME + 10 {
            let _ = lockouts.try_attempt("root", remote_ip(number), 0);
        }
        for number in 0..3 * BUCKET_COUNT as u32 {
            let _ = lockouts.try_attempt(&number.to_string(), remote_ip(number), 1);
        }
        assert!(lockouts.try_attempt("root", remote_ip(1 << 20), 1).is_err());
        lockouts.reset_name("root");
        assert_eq!(lockouts.names.bucket("root").wait_ms(1), 0);
    }

    #[test]
    fn loopback_addresses_share_one_bucket() {
        let mut lockouts = Lockouts::default();
        for number in 0..FREE_ATTEMPTS_PER_NET {
            let from = IpAddr::V4((0x7f00_0001 + number * 300).into());
            assert_eq!(lockouts.try_attempt(&number.to_string(), from, 0), Ok(()));
        }
        for from in ["127.9.9.9", "::1", "::ffff:127.0.0.1"] {
            assert!(
                lockouts.try_attempt("x", from.parse().unwrap(), 0).is_err(),
                "{from}"
            );
        }
    }
}
