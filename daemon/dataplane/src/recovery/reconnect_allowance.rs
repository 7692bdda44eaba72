//! Lets clients that are likely to be recovering reconnect beyond their address's handshake limit.

use std::{
    collections::{HashMap, VecDeque},
    net::IpAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tidings_storage::{Store, StoreError};

use crate::{clock::now_ms, locks::lock};

/// Recoveries per user and minute that do not count against the address's limit.
const FREE_RECOVERIES_PER_MINUTE: u32 = 30;

/// Maximum number of addresses tracked.
const MAX_ADDRESSES: usize = 100_000;
const MAX_RECONNECTS_PER_ADDRESS: usize = 1000;

/// Key, among the store's counters, of the time until which this run's clients may reconnect to the
/// next run.
const DEADLINE_KEY: &[u8] = b"n";

/// Tracks the disconnected clients that may reconnect beyond their address's limit.
#[derive(Debug, Default)]
pub struct ReconnectAllowance {
    /// Time until which clients of a previous run or a lost node may arrive. Their number and
    /// addresses are unknown.
    unknown_clients_until_ms: AtomicU64,
    /// Attempts by such clients, per address.
    unknown_attempts: Mutex<HashMap<IpAddr, usize>>,
    /// The current minute, and each user's recoveries in it.
    free: Mutex<(u64, HashMap<Arc<str>, u32>)>,
    /// For each address, the expiry of each lost connection's allowance.
    expected: Mutex<HashMap<IpAddr, VecDeque<u64>>>,
}

impl ReconnectAllowance {
    /// Counts a user's recovery and returns whether it is exempt from the address's limit. This
    /// exempts a whole office after a restart, but not a client in a reconnect loop.
    pub(crate) fn try_free_recovery(&self, user: &Arc<str>) -> bool {
        let minute = now_ms() / 60_000;
        let mut free = lock(&self.free);
        if free.0 != minute {
            *free = (minute, HashMap::new());
        }
        let count = free.1.entry(user.clone()).or_default();
        *count += 1;
        *count <= FREE_RECOVERIES_PER_MINUTE
    }

    /// Grants `ip` one reconnect within `window`, after it lost a recoverable connection.
    pub(crate) fn expect_reconnect(&self, ip: IpAddr, window: Duration) {
        let until = now_ms() + window.as_millis() as u64;
        let mut expected = lock(&self.expected);
        if expected.len() < MAX_ADDRESSES || expected.contains_key(&ip) {
            let times = expected.entry(ip).or_default();
            times.push_back(until);
            if times.len() > MAX_RECONNECTS_PER_ADDRESS {
                times.pop_front();
            }
        }
    }

    /// Allows reconnects from unknown clients within `window`, after a peer went down.
    pub(crate) fn expect_unknown_clients(&self, window: Duration) {
        let until = now_ms() + window.as_millis() as u64;
        self.unknown_clients_until_ms.fetch_max(until, Relaxed);
    }

    /// Persists a deadline until which the next run expects this run's clients, even after a crash.
    pub async fn persist_deadline(store: &Store, window: Duration) -> Result<(), StoreError> {
        let until = now_ms() + window.as_millis() as u64;
        let row = (DEADLINE_KEY.to_vec(), until.to_be_bytes().to_vec(), until);
        store.save_counters(vec![row]).await
    }

    /// Loads the deadline that the previous run persisted.
    pub async fn load_deadline(&self, store: &Store) -> Result<(), StoreError> {
        let counters = store.counters().await?;
        let row = counters.iter().find(|(key, _)| key == DEADLINE_KEY);
        let until = row.and_then(|(_, value)| value.as_slice().try_into().ok());
        let until = until.map_or(0, u64::from_be_bytes);
        self.unknown_clients_until_ms.fetch_max(until, Relaxed);
        Ok(())
    }

    /// Uses up one allowance for `ip`, and returns whether there was one. Each lost connection
    /// grants one attempt.
    pub fn redeem(&self, ip: IpAddr) -> bool {
        self.redeem_known(ip) || self.redeem_unknown(ip)
    }

    fn redeem_unknown(&self, ip: IpAddr) -> bool {
        if self.unknown_clients_until_ms.load(Relaxed) <= now_ms() {
            return false;
        }
        let mut unknown_attempts = lock(&self.unknown_attempts);
        if unknown_attempts.len() >= MAX_ADDRESSES && !unknown_attempts.contains_key(&ip) {
            return false;
        }
        let count = unknown_attempts.entry(ip).or_default();
        *count += 1;
        *count <= MAX_RECONNECTS_PER_ADDRESS
    }

    fn redeem_known(&self, ip: IpAddr) -> bool {
        let now = now_ms();
        let mut expected = lock(&self.expected);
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

    /// Removes expired allowances.
    pub fn sweep(&self) {
        let now = now_ms();
        lock(&self.expected).retain(|_, times| times.back().is_some_and(|until| *until > now));
        if self.unknown_clients_until_ms.load(Relaxed) <= now {
            *lock(&self.unknown_attempts) = HashMap::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use tidings_storage::StoreConfig;

    use super::*;

    const IP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);
    const WINDOW: Duration = Duration::from_secs(60);

    #[test]
    fn unknown_clients_get_limited_attempts_after_node_loss() {
        let allowance = ReconnectAllowance::default();
        assert!(!allowance.redeem(IP));
        allowance.expect_unknown_clients(WINDOW);
        assert!((0..MAX_RECONNECTS_PER_ADDRESS).all(|_| allowance.redeem(IP)));
        assert!(!allowance.redeem(IP));
        allowance.sweep();
        assert!(!allowance.redeem(IP));
        allowance.expect_reconnect(IP, WINDOW);
        assert!(allowance.redeem(IP) && !allowance.redeem(IP));
    }

    #[tokio::test]
    async fn allowance_survives_a_restart_within_the_window() {
        let dir = tempfile::tempdir().unwrap();
        let (store, _) = Store::open(StoreConfig::new(dir.path().join("store"))).unwrap();
        for (window, expects) in [
            (None, false),
            (Some(Duration::ZERO), false),
            (Some(WINDOW), true),
        ] {
            if let Some(window) = window {
                ReconnectAllowance::persist_deadline(&store, window)
                    .await
                    .unwrap();
            }
            let next = ReconnectAllowance::default();
            next.load_deadline(&store).await.unwrap();
            assert_eq!(next.redeem(IP), expects, "{window:?}");
        }
        store.close().await.unwrap();
    }
}
