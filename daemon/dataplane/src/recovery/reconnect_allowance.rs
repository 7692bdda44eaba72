//! Lets clients that are likely to be returning reconnect beyond their address's handshake limit.
//!
//! A handshake precedes its login. An address at its limit therefore gets one more attempt for each
//! recoverable connection that it has lost after 3 s or more. It gets `MAX_RECONNECTS_PER_ADDRESS`
//! during the recovery window after a restart or a node's loss.

use std::{
    collections::{HashMap, VecDeque},
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tidings_common::{clock::now_ms, expiring_map::shrink_if_sparse};

/// Recoveries per user and minute that do not count against the address's limit.
const LIMIT_EXEMPT_RECOVERIES_PER_MINUTE: u32 = 30;

/// Maximum number of addresses tracked.
const MAX_TRACKED_ADDRESSES: usize = 100_000;
const MAX_RECONNECTS_PER_ADDRESS: usize = 1000;
/// Time within which a refused client is expected back.
const REFUSED_CLIENT_WINDOW: Duration = Duration::from_secs(60);

/// Tracks the disconnected clients that may reconnect beyond their address's limit.
#[derive(Debug, Default)]
pub struct ReconnectLimitExemptions {
    /// Time until which clients of a previous run or a lost node may arrive. Their number and
    /// addresses are unknown. Monotonic, because the wall clock is often set just after a boot.
    orphaned_client_deadline: Mutex<Option<Instant>>,
    /// Number of reconnect attempts per address by clients of a previous run or a lost node.
    orphaned_client_attempts_by_ip: Mutex<HashMap<IpAddr, usize>>,
    /// The current minute, and each user's recoveries in it.
    recoveries_this_minute: Mutex<(u64, HashMap<Arc<str>, u32>)>,
    /// One allowance for each lost connection that could be recovered.
    lost_connections: AllowancesByAddress,
    /// One allowance for each refused client that the node has closed, and that returns by itself.
    refused_clients: AllowancesByAddress,
}

/// For each address, the expiry of each of its allowances.
#[derive(Debug, Default)]
struct AllowancesByAddress(Mutex<HashMap<IpAddr, VecDeque<u64>>>);

impl AllowancesByAddress {
    fn grant(&self, ip: IpAddr, window: Duration) {
        let until = now_ms() + window.as_millis() as u64;
        let mut expected = self.0.lock();
        if expected.len() < MAX_TRACKED_ADDRESSES || expected.contains_key(&ip) {
            let times = expected.entry(ip).or_default();
            times.push_back(until);
            if times.len() > MAX_RECONNECTS_PER_ADDRESS {
                times.pop_front();
            }
        }
    }

    fn try_use(&self, ip: IpAddr) -> bool {
        let now = now_ms();
        let mut expected = self.0.lock();
        let Some(times) = expected.get_mut(&ip) else {
            return false;
        };
        while times.front().is_some_and(|until| *until <= now) {
            times.pop_front();
        }
        let redeemed = times.pop_back().is_some();
        if times.is_empty() {
            expected.remove(&ip);
        }
        redeemed
    }

    fn remove_expired(&self, now: u64) {
        let mut expiries = self.0.lock();
        expiries.retain(|_, times| times.back().is_some_and(|until| *until > now));
        shrink_if_sparse(&mut expiries);
    }
}

impl ReconnectLimitExemptions {
    /// Counts a user's recovery and returns whether it is exempt from the address's limit. This
    /// exempts a whole office after a restart, but not a client in a reconnect loop.
    pub(crate) fn try_exempt_recovery(&self, user: &Arc<str>) -> bool {
        let minute = now_ms() / 60_000;
        let mut free = self.recoveries_this_minute.lock();
        if free.0 != minute {
            *free = (minute, HashMap::new());
        }
        let count = free.1.entry(user.clone()).or_default();
        *count += 1;
        *count <= LIMIT_EXEMPT_RECOVERIES_PER_MINUTE
    }

    /// Grants `ip` one reconnect within `window`, after it lost a recoverable connection.
    pub(crate) fn grant_exemption(&self, ip: IpAddr, window: Duration) {
        self.lost_connections.grant(ip, window);
    }

    /// Grants `ip` one free handshake for a refused client. Such clients return for as long as
    /// their app runs, and a few of them would otherwise lock out their address.
    pub(crate) fn expect_refused_client(&self, ip: IpAddr) {
        self.refused_clients.grant(ip, REFUSED_CLIENT_WINDOW);
    }

    /// Uses up one of those handshakes, and returns whether there was one.
    pub fn try_exempt_refused_client(&self, ip: IpAddr) -> bool {
        self.refused_clients.try_use(ip)
    }

    /// Allows reconnects from unknown clients within `window`, after a restart or a peer's loss.
    pub fn exempt_orphaned_clients(&self, window: Duration) {
        *self.orphaned_client_deadline.lock() = Some(Instant::now() + window);
    }

    /// Like `try_exempt_recovery`, for a login without recovery. That is exempt only while the
    /// clients of a previous run or a lost node are expected.
    pub(crate) fn try_exempt_login(&self, user: &Arc<str>) -> bool {
        self.expects_orphaned_clients() && self.try_exempt_recovery(user)
    }

    fn expects_orphaned_clients(&self) -> bool {
        let deadline = *self.orphaned_client_deadline.lock();
        deadline.is_some_and(|it| Instant::now() < it)
    }

    /// Uses up one allowance for `ip`, and returns whether there was one. Each lost connection
    /// grants one attempt.
    pub fn try_use_exemption(&self, ip: IpAddr) -> bool {
        self.lost_connections.try_use(ip) || self.try_exempt_orphaned_client(ip)
    }

    fn try_exempt_orphaned_client(&self, ip: IpAddr) -> bool {
        if !self.expects_orphaned_clients() {
            return false;
        }
        let mut unknown_attempts = self.orphaned_client_attempts_by_ip.lock();
        if unknown_attempts.len() >= MAX_TRACKED_ADDRESSES && !unknown_attempts.contains_key(&ip) {
            return false;
        }
        let count = unknown_attempts.entry(ip).or_default();
        *count += 1;
        *count <= MAX_RECONNECTS_PER_ADDRESS
    }

    /// Removes expired allowances and the counts of past minutes.
    pub fn remove_expired(&self) {
        let now = now_ms();
        self.lost_connections.remove_expired(now);
        self.refused_clients.remove_expired(now);
        let mut recoveries = self.recoveries_this_minute.lock();
        if recoveries.0 < now / 60_000 {
            recoveries.1 = HashMap::new();
        }
        drop(recoveries);
        if !self.expects_orphaned_clients() {
            *self.orphaned_client_attempts_by_ip.lock() = HashMap::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT_IP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);
    const RECOVERY_WINDOW: Duration = Duration::from_secs(60);

    #[test]
    fn clients_of_lost_node_get_limited_reconnect_attempts() {
        let allowance = ReconnectLimitExemptions::default();
        assert!(!allowance.try_use_exemption(CLIENT_IP));
        allowance.exempt_orphaned_clients(RECOVERY_WINDOW);
        assert!((0..MAX_RECONNECTS_PER_ADDRESS).all(|_| allowance.try_use_exemption(CLIENT_IP)));
        assert!(!allowance.try_use_exemption(CLIENT_IP));
        allowance.remove_expired();
        assert!(!allowance.try_use_exemption(CLIENT_IP));
        allowance.grant_exemption(CLIENT_IP, RECOVERY_WINDOW);
        assert!(allowance.try_use_exemption(CLIENT_IP) && !allowance.try_use_exemption(CLIENT_IP));
    }

    #[test]
    fn exemption_of_orphaned_clients_ends_with_its_window() {
        let allowance = ReconnectLimitExemptions::default();
        allowance.exempt_orphaned_clients(Duration::ZERO);
        assert!(!allowance.try_use_exemption(CLIENT_IP));
    }

    #[test]
    fn sweep_frees_expired_allowances_and_counts() {
        let allowance = ReconnectLimitExemptions::default();
        allowance.grant_exemption(CLIENT_IP, Duration::ZERO);
        allowance.try_exempt_recovery(&"ann".into());
        allowance.recoveries_this_minute.lock().0 -= 1;
        allowance.remove_expired();
        assert_eq!(allowance.recoveries_this_minute.lock().1.capacity(), 0);
        assert_eq!(allowance.lost_connections.0.lock().capacity(), 0);
    }
}
