//! What the nodes of a cluster tell each other of their counts.
//!
//! A node tells of a key what it counts itself, and is told what all others count of it. It is told
//! only of keys that it counts, so that a first hit always passes: all nodes together let pass at
//! most the limit and what arrives within one exchange.

use super::{Inner, Limits, subscriptions::STRIPES, window::RemoteHits};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How often the other nodes are told.
pub const SYNC_INTERVAL: Duration = Duration::from_millis(100);
/// The kind of a key that says how many subscriptions a user has.
const SUBSCRIPTIONS_KIND: u8 = b's';
/// For how many exchanges there is time until all subscriptions are told again: 9.6 seconds.
const SYNCS_PER_REFRESH: usize = 6 * STRIPES;
/// The time until it is the next stripe's turn.
const REFRESH_TICK_MS: u64 =
    SYNC_INTERVAL.as_millis() as u64 * (SYNCS_PER_REFRESH / STRIPES) as u64;

/// A key, and amounts with the milliseconds for which each counts.
pub type CountUpdate = (Vec<u8>, Vec<(u32, u32)>);

impl Limits {
    /// There are other nodes from here on: they are to be told of everything, also of what was
    /// restored.
    pub fn enable_sync(&self) {
        let inner = &*self.0;
        inner
            .tables()
            .into_iter()
            .for_each(|table| table.enable_sync());
        inner.is_clustered.store(true, Ordering::Relaxed);
        inner.enable_subscription_sync();
    }

    /// Ready once there is something that the other nodes do not know yet, or was. Cancel-safe.
    pub async fn wait_for_unsynced(&self) {
        self.0.unsynced.notified().await;
    }

    /// What the other nodes do not know yet. To be called at most once in [`EXCHANGE_EVERY`] while
    /// there is something, and else every second, as subscriptions are told again; nothing comes of it
    /// before [`Limits::share`].
    pub fn take_unsynced(&self, now_ms: u64) -> Vec<CountUpdate> {
        let inner = &*self.0;
        let tick = now_ms / REFRESH_TICK_MS;
        let before = inner.last_refresh_tick.swap(tick, Ordering::Relaxed);
        // All, if the clock was set.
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

    /// Takes up what all other nodes count of a key. One that this node does not count any more is
    /// passed over.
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
    /// Has the other nodes told of subscriptions, if there are any and subscriptions are limited.
    pub(super) fn enable_subscription_sync(&self) {
        let is_limited = self.rules.load().subscriptions_per_user > 0;
        if is_limited && self.is_clustered.load(Ordering::Relaxed) {
            self.subscriptions.enable_sync();
        }
    }
}

/// From milliseconds that are left to times, in the order in which they end.
pub(super) fn to_remote_hits(parts: &[(u32, u32)], now_ms: u64) -> Box<[RemoteHits]> {
    let ends = |&(left, hits): &(u32, u32)| (now_ms + u64::from(left), hits);
    let mut remote: Box<[RemoteHits]> = parts.iter().map(ends).collect();
    remote.sort_unstable();
    remote
}

#[cfg(test)]
mod tests;
