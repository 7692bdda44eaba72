//! Login lockouts with exponential backoff, per name and per address.
//!
//! Failures are counted in a fixed number of buckets, indexed by a randomly keyed hash. An attacker
//! therefore cannot evict a lockout by exhausting memory, and existing names behave like unknown
//! ones. Keys that collide share their backoff.

use std::{
    hash::{BuildHasher, Hash, RandomState},
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use tidings_common::backoff::Backoff;
use tidings_dataplane::limits::{IpPrefix, RetryAfter};

/// Failed attempts per name before backoff starts.
const NAME_ATTEMPTS_BEFORE_BACKOFF: u32 = 5;

/// Failed login attempts per network address before backoff starts. Higher than the limit per name,
/// as everyone behind a tunnel shares one address.
const NETWORK_ATTEMPTS_BEFORE_BACKOFF: u32 = 20;

/// Lengths of the lockouts after each further failure.
const LOCKOUT_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(15 * 60));

/// Time without attempts after which the failure count is reset.
const FAILURE_COUNT_TTL_MS: u64 = 60 * 60_000;

/// Number of 16-byte buckets in each failure table (one for names, one for networks).
const FAILURE_TABLE_BUCKET_COUNT: usize = 8192;

/// Failed logins to this node's admin page, by name and by network.
#[derive(Debug)]
pub(super) struct LoginLockouts {
    failures_by_name: LoginFailureTable,
    failures_by_network: LoginFailureTable,
}

#[derive(Debug)]
struct LoginFailureTable {
    attempts_before_backoff: u32,
    hasher: RandomState,
    failure_buckets: Box<[LoginFailureRecord]>,
}

#[derive(Clone, Copy, Debug, Default)]
struct LoginFailureRecord {
    count: u32,
    /// Time of the last attempt that was not locked out.
    last_attempt_ms: u64,
    /// Whether an attempt has been rejected, and so reported, since `last_attempt_ms`.
    is_rejection_reported: bool,
}

/// Rejection of a login attempt because of earlier failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lockout {
    /// Time until the next attempt is allowed.
    pub retry_after: RetryAfter,
    /// Whether this is the first rejection of this lockout. Later ones are not worth logging.
    pub is_first_rejection: bool,
}

impl Default for LoginLockouts {
    fn default() -> Self {
        Self {
            failures_by_name: LoginFailureTable::new(NAME_ATTEMPTS_BEFORE_BACKOFF),
            failures_by_network: LoginFailureTable::new(NETWORK_ATTEMPTS_BEFORE_BACKOFF),
        }
    }
}

impl LoginLockouts {
    /// Allows an attempt and counts it as failed, or returns the remaining lockout. Rejected
    /// attempts are not counted.
    pub(super) fn try_begin_login_attempt(
        &mut self,
        name: &str,
        from: IpAddr,
        now_ms: u64,
    ) -> Result<(), Lockout> {
        let net = network_prefix_of_ip(from);
        let (name, net) = (
            self.failures_by_name.bucket_for_key(name),
            self.failures_by_network.bucket_for_key(&net),
        );
        let longer = name
            .remaining_lockout_ms(now_ms)
            .max(net.remaining_lockout_ms(now_ms));
        if longer > 0 {
            let retry_after = RetryAfter(Duration::from_millis(longer));
            let is_reported =
                [name, net].map(|it| std::mem::replace(&mut it.record.is_rejection_reported, true));
            return Err(Lockout {
                retry_after,
                is_first_rejection: is_reported != [true, true],
            });
        }
        name.record_attempt(now_ms);
        net.record_attempt(now_ms);
        Ok(())
    }

    /// Records a successful login. Resets the name's failures, but refunds only this attempt to the
    /// address, so that an attacker cannot hide guesses by logging in between them.
    pub(super) fn record_success(&mut self, name: &str, from: IpAddr) {
        self.clear_name_failures(name);
        self.failures_by_network
            .bucket_for_key(&network_prefix_of_ip(from))
            .uncount_attempt();
    }

    /// Removes an attempt from the failure counts of its name and address, because its password was
    /// never checked.
    pub(super) fn uncount_attempt(&mut self, name: &str, from: IpAddr) {
        self.failures_by_name.bucket_for_key(name).uncount_attempt();
        self.failures_by_network
            .bucket_for_key(&network_prefix_of_ip(from))
            .uncount_attempt();
    }

    /// Clears the failures of a name.
    pub(super) fn clear_name_failures(&mut self, name: &str) {
        *self.failures_by_name.bucket_for_key(name).record = LoginFailureRecord::default();
    }
}

/// Returns the network that `from` counts towards. Loopback is one network, as a local user can
/// choose among millions of addresses.
fn network_prefix_of_ip(from: IpAddr) -> IpPrefix {
    let is_loopback = from.to_canonical().is_loopback();
    IpPrefix::from(if is_loopback {
        Ipv4Addr::LOCALHOST.into()
    } else {
        from
    })
}

/// A bucket's failures, together with its table's allowance of free attempts.
struct LoginFailureBucket<'t> {
    record: &'t mut LoginFailureRecord,
    attempts_before_backoff: u32,
}

impl LoginFailureTable {
    fn new(attempts_before_backoff: u32) -> Self {
        Self {
            attempts_before_backoff,
            hasher: RandomState::new(),
            failure_buckets: vec![LoginFailureRecord::default(); FAILURE_TABLE_BUCKET_COUNT].into(),
        }
    }

    fn bucket_for_key(&mut self, key: &(impl Hash + ?Sized)) -> LoginFailureBucket<'_> {
        let at = self.hasher.hash_one(key) as usize % FAILURE_TABLE_BUCKET_COUNT;
        LoginFailureBucket {
            record: &mut self.failure_buckets[at],
            attempts_before_backoff: self.attempts_before_backoff,
        }
    }
}

impl LoginFailureBucket<'_> {
    /// Returns the remaining lockout in milliseconds.
    fn remaining_lockout_ms(&self, now_ms: u64) -> u64 {
        if self.record.is_expired(now_ms) {
            return 0;
        }
        let Some(beyond) = self.record.count.checked_sub(self.attempts_before_backoff) else {
            return 0;
        };
        let wait = LOCKOUT_BACKOFF.nth_delay(beyond);
        let until = self.record.last_attempt_ms + wait.as_millis() as u64;
        until.saturating_sub(now_ms)
    }

    fn record_attempt(self, now_ms: u64) {
        if self.record.is_expired(now_ms) {
            self.record.count = 0;
        }
        self.record.count = self.record.count.saturating_add(1);
        self.record.last_attempt_ms = now_ms;
        self.record.is_rejection_reported = false;
    }

    fn uncount_attempt(self) {
        self.record.count = self.record.count.saturating_sub(1);
    }
}

impl LoginFailureRecord {
    fn is_expired(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.last_attempt_ms) >= FAILURE_COUNT_TTL_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCALHOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn retry_after_secs(result: Result<(), Lockout>) -> Option<u64> {
        result.err().map(|locked| locked.retry_after.seconds())
    }

    fn nth_remote_ip(number: u32) -> IpAddr {
        IpAddr::V4((0x0a00_0000 + number).into())
    }

    #[test]
    fn backoff_per_name_doubles_and_expires() {
        let mut lockouts = LoginLockouts::default();
        for number in 0..NAME_ATTEMPTS_BEFORE_BACKOFF {
            assert_eq!(
                retry_after_secs(lockouts.try_begin_login_attempt(
                    "root",
                    nth_remote_ip(number),
                    0
                )),
                None
            );
        }
        let mut now = 0;
        for wait in [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 900, 900] {
            let result =
                lockouts.try_begin_login_attempt("root", nth_remote_ip(now as u32 + 100), now);
            assert_eq!(retry_after_secs(result), Some(wait));
            assert_eq!(
                lockouts.try_begin_login_attempt("admin", nth_remote_ip(now as u32 + 100), now),
                Ok(())
            );
            now += wait * 1000;
            let result =
                lockouts.try_begin_login_attempt("root", nth_remote_ip(now as u32 + 101), now - 1);
            assert_eq!(
                retry_after_secs(result),
                Some(1),
                "the lockout lasts for the full backoff"
            );
            assert_eq!(
                lockouts.try_begin_login_attempt("root", nth_remote_ip(now as u32 + 102), now),
                Ok(())
            );
            lockouts.clear_name_failures("admin");
        }
        now += FAILURE_COUNT_TTL_MS;
        for _ in 0..NAME_ATTEMPTS_BEFORE_BACKOFF {
            assert_eq!(
                lockouts.try_begin_login_attempt("root", LOCALHOST, now),
                Ok(())
            );
        }
    }

    #[test]
    fn address_lockout_applies_to_all_names() {
        let mut lockouts = LoginLockouts::default();
        for number in 0..NETWORK_ATTEMPTS_BEFORE_BACKOFF {
            assert_eq!(
                lockouts.try_begin_login_attempt(&number.to_string(), LOCALHOST, 0),
                Ok(())
            );
        }
        assert_eq!(
            retry_after_secs(lockouts.try_begin_login_attempt("another", LOCALHOST, 0)),
            Some(1)
        );
        assert_eq!(
            lockouts.try_begin_login_attempt("another", nth_remote_ip(1), 0),
            Ok(())
        );
        // An IPv6 /64 counts as one address.
        let six = |last: &str| format!("2001:db8::{last}").parse::<IpAddr>().unwrap();
        for number in 0..NETWORK_ATTEMPTS_BEFORE_BACKOFF {
            let from = six(&format!("{number:x}"));
            assert_eq!(
                lockouts.try_begin_login_attempt(&format!("six-{number}"), from, 0),
                Ok(())
            );
        }
        assert_eq!(
            retry_after_secs(lockouts.try_begin_login_attempt("seven", six("ffff"), 0)),
            Some(1)
        );
    }

    #[test]
    fn successful_login_resets_failures_of_name_but_not_address() {
        let mut lockouts = LoginLockouts::default();
        for _ in 0..NAME_ATTEMPTS_BEFORE_BACKOFF - 1 {
            assert_eq!(
                lockouts.try_begin_login_attempt("root", LOCALHOST, 0),
                Ok(())
            );
        }
        assert_eq!(
            lockouts.try_begin_login_attempt("root", LOCALHOST, 0),
            Ok(())
        );
        lockouts.record_success("root", LOCALHOST);
        assert_eq!(
            lockouts
                .failures_by_network
                .bucket_for_key(&network_prefix_of_ip(LOCALHOST))
                .record
                .count,
            NAME_ATTEMPTS_BEFORE_BACKOFF - 1
        );
        for _ in 0..NAME_ATTEMPTS_BEFORE_BACKOFF {
            assert_eq!(
                lockouts.try_begin_login_attempt("root", LOCALHOST, 0),
                Ok(())
            );
        }
        assert!(
            lockouts
                .try_begin_login_attempt("root", LOCALHOST, 0)
                .is_err()
        );
        lockouts.uncount_attempt("root", LOCALHOST);
        assert_eq!(
            lockouts.try_begin_login_attempt("root", LOCALHOST, 0),
            Ok(())
        );
    }

    #[test]
    fn flooding_other_names_does_not_evict_a_lockout() {
        let mut lockouts = LoginLockouts::default();
        for number in 0..=NAME_ATTEMPTS_BEFORE_BACKOFF + 10 {
            let _ = lockouts.try_begin_login_attempt("root", nth_remote_ip(number), 0);
        }
        for number in 0..3 * FAILURE_TABLE_BUCKET_COUNT as u32 {
            let _ = lockouts.try_begin_login_attempt(&number.to_string(), nth_remote_ip(number), 1);
        }
        assert!(
            lockouts
                .try_begin_login_attempt("root", nth_remote_ip(1 << 20), 1)
                .is_err()
        );
        lockouts.clear_name_failures("root");
        assert_eq!(
            lockouts
                .failures_by_name
                .bucket_for_key("root")
                .remaining_lockout_ms(1),
            0
        );
    }

    #[test]
    fn loopback_addresses_share_one_bucket() {
        let mut lockouts = LoginLockouts::default();
        for number in 0..NETWORK_ATTEMPTS_BEFORE_BACKOFF {
            let from = IpAddr::V4((0x7f00_0001 + number * 300).into());
            assert_eq!(
                lockouts.try_begin_login_attempt(&number.to_string(), from, 0),
                Ok(())
            );
        }
        for from in ["127.9.9.9", "::1", "::ffff:127.0.0.1"] {
            assert!(
                lockouts
                    .try_begin_login_attempt("x", from.parse().unwrap(), 0)
                    .is_err(),
                "{from}"
            );
        }
    }
}
