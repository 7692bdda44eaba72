//! Syncs rate-limit counts between the nodes of a cluster.
//!
//! A node publishes its own count for a key and receives the other nodes' counts. It receives only
//! keys that it also counts, so a first hit always passes. The cluster admits at most the limit
//! plus the hits that arrive within one sync interval.

use super::{LimiterState, RateLimiter, subscriptions::LOCK_STRIPE_COUNT, window::RemoteHits};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Minimum interval between syncs.
pub const SYNC_INTERVAL: Duration = Duration::from_millis(100);
/// Kind byte of keys that hold a user's subscription count.
const SUBSCRIPTIONS_KEY_PREFIX: u8 = b's';
/// Number of sync intervals in which all subscription counts are refreshed: 9.6 seconds.
const SYNC_INTERVALS_PER_FULL_RESEND: usize = 6 * LOCK_STRIPE_COUNT;
/// Time between the refreshes of two consecutive stripes.
const STRIPE_RESEND_INTERVAL_MS: u64 =
    SYNC_INTERVAL.as_millis() as u64 * (SYNC_INTERVALS_PER_FULL_RESEND / LOCK_STRIPE_COUNT) as u64;

/// A rate-limit key and this node's counts for it, as sent to peers. Each count is a pair of
/// remaining lifetime in milliseconds and amount.
pub type CountUpdate = (Vec<u8>, Vec<(u32, u32)>);

impl RateLimiter {
    /// Starts syncing with peers, including all existing and restored counts.
    pub fn enable_peer_sync(&self) {
        let inner = &*self.0;
        inner
            .window_tables()
            .into_iter()
            .for_each(|table| table.enable_peer_sync());
        inner.is_clustered.store(true, Ordering::Relaxed);
        inner.enable_subscription_sync();
    }

    /// Waits until there are changes to sync; may wake spuriously. Cancel-safe.
    pub async fn wait_for_changes_to_sync(&self) {
        self.0.sync_needed.notified().await;
    }

    /// Returns the counts that peers do not have yet; empty before `enable_peer_sync`. Call at most
    /// once per `SYNC_INTERVAL` while there are changes, and otherwise every second, to refresh
    /// subscriptions.
    pub fn take_unsynced_counts(&self, now_ms: u64) -> Vec<CountUpdate> {
        let inner = &*self.0;
        let tick = now_ms / STRIPE_RESEND_INTERVAL_MS;
        let before = inner
            .last_subscription_resend_tick
            .swap(tick, Ordering::Relaxed);
        // After a clock jump, this refreshes all stripes.
        for back in 0..tick.wrapping_sub(before).min(LOCK_STRIPE_COUNT as u64) {
            inner
                .subscriptions
                .mark_stripe_for_resend(tick.wrapping_sub(back) as usize);
        }
        let mut updates = Vec::new();
        for table in inner.window_tables() {
            table.take_unsynced_counts(now_ms, &mut updates);
        }
        inner
            .subscriptions
            .take_unsynced_counts(SUBSCRIPTIONS_KEY_PREFIX, &mut updates);
        updates
    }

    /// Stores the other nodes' counts for a key. Ignored if this node no longer counts that key.
    pub fn apply_remote_counts(&self, key: &[u8], parts: &[(u32, u32)], now_ms: u64) {
        let LimiterState { subscriptions, .. } = &*self.0;
        match key.split_first() {
            Some((&SUBSCRIPTIONS_KEY_PREFIX, user)) => {
                if let Ok(user) = std::str::from_utf8(user) {
                    subscriptions.apply_remote_counts(user, parts, now_ms);
                }
            }
            _ => {
                self.0.with_table_for_key(key, |table, name| {
                    table.apply_remote_counts(name, parts, now_ms)
                });
            }
        }
        // The rest of the key is not logged: it is an address or a name, or a mistyped password.
        tracing::trace!(
            kind = key
                .first()
                .map(|kind| tracing::field::display(kind.escape_ascii())),
            count = parts
                .iter()
                .map(|(_, count)| u64::from(*count))
                .sum::<u64>(),
            "applied the count of other nodes"
        );
    }
}

impl LimiterState {
    /// Starts syncing subscription counts, if the node is clustered and subscriptions are limited.
    pub(super) fn enable_subscription_sync(&self) {
        let is_limited = self.rules.load().subscriptions_per_user > 0;
        if is_limited && self.is_clustered.load(Ordering::Relaxed) {
            self.subscriptions.enable_peer_sync();
        }
    }
}

/// Converts remaining lifetimes to expiry times, in ascending order.
pub(super) fn ttls_to_expiry_times(parts: &[(u32, u32)], now_ms: u64) -> Box<[RemoteHits]> {
    let ends = |&(left, hits): &(u32, u32)| (now_ms + u64::from(left), hits);
    let mut remote: Box<[RemoteHits]> = parts.iter().map(ends).collect();
    remote.sort_unstable();
    remote
}

#[cfg(test)]
mod tests;
