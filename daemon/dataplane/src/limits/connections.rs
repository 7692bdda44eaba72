//! Lets many users connect from one address: a login moves its handshake to the user's limit.
//!
//! A handshake is counted before its login is known, so simultaneous clients briefly fill their
//! address's window. Further handshakes wait for those refunds instead of being rejected.

use std::{
    collections::HashMap,
    net::IpAddr,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tidings_common::{
    clock::now_ms,
    rejection_log::{Cause, log_rejection},
};

use super::{IpPrefix, LimitKind, RateLimiter, RetryAfter, try_count_request, window::WINDOW_MS};

/// Time after a handshake within which its login is expected.
const EXPECTED_LOGIN_MS: u64 = 3_000;
/// Maximum wait of a handshake; half of the JavaScript client's timeout.
const MAX_WAIT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Limits on waiting handshakes. Further ones are rejected at once.
const MAX_WAITING: usize = 1_000;
const MAX_WAITING_PER_ADDRESS: usize = 200;
/// Rejected connections per user and window that do not count against their address.
const MAX_REFUNDED_REJECTIONS: u32 = 600;

/// A user exceeded the limit on new connections.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConnectionLimitError {
    /// Whether the user has been rejected so often that the address is no longer refunded.
    pub(crate) is_abuse: bool,
}

/// Number of waiting handshakes by address.
#[derive(Debug, Default)]
pub(super) struct WaitingHandshakes(Mutex<HashMap<IpPrefix, usize>>);

/// Counts one handshake as waiting until it is dropped.
struct WaitPermit<'a>(&'a WaitingHandshakes, IpPrefix);

impl RateLimiter {
    /// Returns whether a login moves its handshake from the address to the user.
    pub fn refunds_logins(&self) -> bool {
        self.0.rules.load().connections_per_user.is_some()
    }

    /// Like [`Self::try_count_handshake`], but does not record a failure as a rejection.
    pub fn try_reserve_handshake(&self, ip: IpAddr, now_ms: u64) -> Result<(), RetryAfter> {
        let limit = self.0.rules.load().connections_per_ip;
        try_count_request(&self.0.handshake_windows_by_ip, &ip.into(), now_ms, limit)
    }

    /// Counts a handshake as soon as an earlier one is refunded. Returns `false` once no refund is
    /// expected. Cancel-safe.
    pub async fn reserve_handshake_after_refund(&self, ip: IpAddr) -> bool {
        let (prefix, started_at) = (IpPrefix::from(ip), Instant::now());
        let Some(_permit) = self.0.waiting_handshakes.try_acquire(prefix) else {
            return false;
        };
        while self.has_recent_handshake(prefix, now_ms()) && started_at.elapsed() < MAX_WAIT {
            tokio::time::sleep(RETRY_INTERVAL).await;
            if self.try_reserve_handshake(ip, now_ms()).is_ok() {
                return true;
            }
        }
        false
    }

    /// Counts one new connection of `user`.
    pub(crate) fn try_count_connection(
        &self,
        user: &str,
        now_ms: u64,
    ) -> Result<(), ConnectionLimitError> {
        let limit = self.0.rules.load().connections_per_user.unwrap_or(0);
        try_count_request(&self.0.connection_windows_by_user, user, now_ms, limit).map_err(|_| {
            self.record_rejection(LimitKind::UserConnections);
            log_rejection(Cause::UserConnectionRate, || user.to_owned());
            let rejections = &self.0.rejected_connection_windows;
            let counted = try_count_request(rejections, user, now_ms, MAX_REFUNDED_REJECTIONS);
            ConnectionLimitError {
                is_abuse: counted.is_err(),
            }
        })
    }

    /// Returns whether a handshake from the address, on any node, may still be logging in.
    fn has_recent_handshake(&self, prefix: IpPrefix, now_ms: u64) -> bool {
        let windows = &self.0.handshake_windows_by_ip;
        let expires_at_ms = windows.update_window(&prefix, |window, remote| {
            let remote_expiry_ms = remote.last().map_or(0, |(expiry_ms, _)| *expiry_ms);
            (window.expires_at_ms().max(remote_expiry_ms), false)
        });
        now_ms < expires_at_ms.saturating_sub(WINDOW_MS) + EXPECTED_LOGIN_MS
    }
}

impl WaitingHandshakes {
    fn try_acquire(&self, prefix: IpPrefix) -> Option<WaitPermit<'_>> {
        let mut counts = self.0.lock();
        let count = counts.get(&prefix).copied().unwrap_or(0);
        if count >= MAX_WAITING_PER_ADDRESS || counts.values().sum::<usize>() >= MAX_WAITING {
            return None;
        }
        counts.insert(prefix, count + 1);
        Some(WaitPermit(self, prefix))
    }
}

impl Drop for WaitPermit<'_> {
    fn drop(&mut self) {
        let Self(WaitingHandshakes(counts), prefix) = self;
        let mut counts = counts.lock();
        if let Some(count @ 2..) = counts.remove(prefix) {
            counts.insert(*prefix, count - 1);
        }
    }
}
