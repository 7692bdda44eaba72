//! Syncs rate-limit counts between the nodes of a cluster.
//!
//! A node publishes its own count for a key and receives the other nodes' counts. It receives only
//! keys that it also counts, so a first hit always passes. The cluster admits at most the limit
//! plus the hits that arrive within one sync interval.

use super::{Inner, Limits, subscriptions::STRIPES, window::RemoteHits};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Minimum interval between syncs.
pub const SYNC_INTERVAL: Duration = Duration::from_millis(100);
/// Kind byte of keys that hold a user's subscription count.
const SUBSCRIPTIONS_KIND: u8 = b's';
/// Number of sync intervals in which all subscription counts are refreshed: 9.6 seconds.
const SYNCS_PER_REFRESH: usize = 6 * STRIPES;
/// Time between the refreshes of two consecutive stripes.
const REFRESH_TICK_MS: u64 =
    SYNC_INTERVAL.as_millis() as u64 * (SYNCS_PER_REFRESH / STRIPES) as u64;

/// A key and its counts, each as remaining lifetime in milliseconds and amount.
pub type CountUpdate = (Vec<u8>, Vec<(u32, u32)>);

impl Limits {
    /// Starts syncing with peers, including all existing and restored counts.
    pub fn enable_sync(&self) {
        let inner = &*self.0;
        inner
            .tables()
            .into_iter()
            .for_each(|table| table.enable_sync());
        inner.is_clustered.store(true, Ordering::Relaxed);
        inner.enable_subscription_sync();
    }

    /// Waits until there are changes to sync; may wake spuriously. Cancel-safe.
    pub async fn wait_for_unsynced(&self) {
        self.0.unsynced.notified().await;
    }

    /// Returns the counts that peers do not have yet; empty before `enable_sync`. Call at most once
    /// per `SYNC_INTERVAL` while there are changes, and otherwise every second, to refresh
    /// subscriptions.
    pub fn take_unsynced(&self, now_ms: u64) -> Vec<CountUpdate> {
        let inner = &*self.0;
        let tick = now_ms / REFRESH_TICK_MS;
        let before = inner.last_refresh_tick.swap(tick, Ordering::Relaxed);
        // After a clock jump, this refreshes all stripes.
        for back in 0..tick.wrapping_sub(before).min(STRIPES as u64) {
            inner
                .subscriptions
                .refresh_stripe(tick.wrapping_sub(back) as usize);
        }
        let mut updates = Vec::new();
        for table in inner.tables() {
            table.take_unsynced(now_ms, &mut updates);
        }
        inner
            .subscriptions
            .take_unsynced(SUBSCRIPTIONS_KIND, &mut updates);
        updates
    }

    /// Stores the other nodes' counts for a key. Ignored if this node no longer counts that key.
    pub fn apply_remote_counts(&self, key: &[u8], parts: &[(u32, u32)], now_ms: u64) {
        let Inner { subscriptions, .. } = &*self.0;
        match key.split_first() {
            Some((&SUBSCRIPTIONS_KIND, user)) => {
                if let Ok(user) = std::str::from_utf8(user) {
                    subscriptions.apply_remote_counts(user, parts, now_ms);
                }
            }
            _ => {
                self.0.with_table(key, |table, name| {
                    table.apply_remote_counts(name, parts, now_ms)
                });
            }
        }
    }
}

impl Inner {
    /// Starts syncing subscription counts, if the node is clustered and subscriptions are limited.
    pub(super) fn enable_subscription_sync(&self) {
        let is_limited = self.rules.load().subscriptions_per_user > 0;
        if is_limited && self.is_clustered.load(Ordering::Relaxed) {
            self.subscriptions.enable_sync();
        }
    }
}

/// Converts remaining lifetimes to expiry times, in ascending order.
pub(super) fn to_remote_hits(parts: &[(u32, u32)], now_ms: u64) -> Box<[RemoteHits]> {
    let ends = |&(left, hits): &(u32, u32)| (now_ms + u64::from(left), hits);
    let mut remote: Box<[RemoteHits]> = parts.iter().map(ends).collect();
    remote.sort_unstable();
    remote
}

#[cfg(test)]
mod tests;
