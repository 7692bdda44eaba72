//! A lock-striped map from keys to sliding windows, bounded by [`MAX_KEYS`].

use super::{
    sync::{CountUpdate, to_remote_hits},
    window::{RemoteHits, SlidingWindow, sum_remote_hits},
};
use crate::locks::{StripedLocks, lock};
use std::borrow::Borrow;
use std::collections::HashMap;
use std::fmt::Debug;
use std::hash::Hash;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use tidings_storage::CounterRow;
use tokio::sync::Notify;

/// Capacity of one table, about 30 MB. A full table evicts a comparatively idle key, so an attacker
/// who invents keys can reset other counts but cannot exhaust memory.
pub(super) const MAX_KEYS: usize = 1 << 18;
const STRIPES: usize = 16;
const KEYS_PER_STRIPE: usize = MAX_KEYS / STRIPES;
/// Number of keys that a full stripe samples to choose one for eviction.
const EVICTION_SAMPLE_SIZE: usize = 8;

/// A table key, with a borrowed form for lookups and a byte form for storage.
pub(super) trait Key: Borrow<Self::Borrowed> + Clone + Debug + Eq + Hash {
    /// The form used for lookups, so that the hot path does not allocate.
    type Borrowed: ?Sized + Eq + Hash;
    fn from_borrowed(borrowed: &Self::Borrowed) -> Self;
    fn as_bytes(&self) -> &[u8];
    fn from_bytes(bytes: &[u8]) -> Option<Self>;
}

/// The sliding windows of one kind of key.
#[derive(Debug)]
pub(super) struct Table<K> {
    /// First byte of every stored key; identifies the table.
    kind: u8,
    stripes: StripedLocks<Mutex<Stripe<K>>, STRIPES>,
    /// The stripe to sweep for idle keys next.
    next_sweep: AtomicUsize,
    /// Notified when a key needs syncing.
    unsynced: Arc<Notify>,
}

#[derive(Debug)]
struct Stripe<K> {
    windows: HashMap<K, Entry>,
    /// Keys whose entry has `changed` set.
    changed: Vec<K>,
    /// Keys whose entry has `unsynced` set; `None` without a cluster.
    unsynced: Option<Vec<K>>,
}

#[derive(Debug, Default)]
struct Entry {
    window: SlidingWindow,
    /// Hits counted by peers, in order of expiry.
    remote: Box<[RemoteHits]>,
    /// Whether the window has changed since it was last taken for persisting.
    changed: bool,
    /// Whether the window has changed since it was last synced.
    unsynced: bool,
    /// Whether peers may know of hits in this window.
    was_synced: bool,
}

impl<K: Key> Table<K> {
    pub(super) fn new(kind: u8, unsynced: &Arc<Notify>) -> Self {
        Self {
            kind,
            stripes: StripedLocks::default(),
            next_sweep: AtomicUsize::new(0),
            unsynced: unsynced.clone(),
        }
    }

    /// Calls `act` with the key's window and remote hits. `act` returns its result and whether it
    /// changed the window.
    pub(super) fn update<T>(
        &self,
        key: &K::Borrowed,
        act: impl FnOnce(&mut SlidingWindow, &[RemoteHits]) -> (T, bool),
    ) -> T {
        let mut guard = self.stripe(key);
        let stripe = &mut *guard;
        if let Some(entry) = stripe.windows.get_mut(key) {
            let (result, changed) = act(&mut entry.window, &entry.remote);
            if changed && !entry.changed {
                entry.changed = true;
                stripe.changed.push(K::from_borrowed(key));
            }
            if let Some(unsynced) = stripe
                .unsynced
                .as_mut()
                .filter(|_| changed && !entry.unsynced)
            {
                entry.unsynced = true;
                unsynced.push(K::from_borrowed(key));
                self.unsynced.notify_one();
            }
            return result;
        }
        let mut window = SlidingWindow::default();
        let (result, changed) = act(&mut window, &[]);
        if window.last_hit_ms().is_some() {
            stripe.insert(K::from_borrowed(key), window, changed);
            self.unsynced.notify_one();
        }
        result
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        let stripes = self.stripes.stripes.iter();
        stripes.map(|stripe| lock(stripe).windows.len()).sum()
    }

    fn stripe(&self, key: &K::Borrowed) -> MutexGuard<'_, Stripe<K>> {
        lock(self.stripes.for_key(key))
    }
}

/// Type-erased `Table`, for persistence and sync. Keys are in stored form, without the kind byte.
/// Methods return `false` for an invalid or missing key.
pub(super) trait AnyTable {
    fn kind(&self) -> u8;

    /// Appends each changed window to `rows`, then sweeps the idle keys of one stripe.
    fn take_changes(&self, now_ms: u64, rows: &mut Vec<CounterRow>);

    /// Marks a key as changed, if it still exists.
    fn mark_changed(&self, name: &[u8]) -> bool;

    /// Inserts a window that is already persisted.
    fn insert_stored(&self, name: &[u8], window: &SlidingWindow) -> bool;

    /// Starts tracking changes for peers, beginning with all existing windows.
    fn enable_sync(&self);

    /// Appends the counts that peers do not have yet to `updates`.
    fn take_unsynced(&self, now_ms: u64, updates: &mut Vec<CountUpdate>);

    /// Stores the peers' counts, if the key still exists.
    fn apply_remote_counts(&self, name: &[u8], parts: &[(u32, u32)], now_ms: u64) -> bool;
}

impl<K: Key> AnyTable for Table<K> {
    fn kind(&self) -> u8 {
        self.kind
    }

    fn take_changes(&self, now_ms: u64, rows: &mut Vec<CounterRow>) {
        for stripe in &self.stripes.stripes {
            lock(stripe).take_changes(self.kind, rows);
        }
        let turn = self.next_sweep.fetch_add(1, Ordering::Relaxed);
        lock(&self.stripes.stripes[turn % STRIPES]).sweep(now_ms);
    }

    fn mark_changed(&self, name: &[u8]) -> bool {
        K::from_bytes(name).is_some_and(|key| self.stripe(key.borrow()).mark_changed(key))
    }

    fn insert_stored(&self, name: &[u8], window: &SlidingWindow) -> bool {
        let key = K::from_bytes(name);
        let insert = |key: K| self.stripe(key.borrow()).insert(key, window.clone(), false);
        key.map(insert).is_some()
    }

    fn enable_sync(&self) {
        for stripe in &self.stripes.stripes {
            let mut guard = lock(stripe);
            let Stripe {
                windows, unsynced, ..
            } = &mut *guard;
            windows.values_mut().for_each(|entry| entry.unsynced = true);
            *unsynced = Some(windows.keys().cloned().collect());
        }
    }

    fn take_unsynced(&self, now_ms: u64, updates: &mut Vec<CountUpdate>) {
        for stripe in &self.stripes.stripes {
            lock(stripe).take_unsynced(self.kind, now_ms, updates);
        }
    }

    fn apply_remote_counts(&self, name: &[u8], parts: &[(u32, u32)], now_ms: u64) -> bool {
        let Some(key) = K::from_bytes(name) else {
            return false;
        };
        if let Some(entry) = self.stripe(key.borrow()).windows.get_mut(key.borrow()) {
            entry.remote = to_remote_hits(parts, now_ms);
        }
        true
    }
}

impl<K: Key> Stripe<K> {
    fn mark_changed(&mut self, key: K) -> bool {
        let Some(entry) = self.windows.get_mut(key.borrow()) else {
            return false;
        };
        if !entry.changed {
            entry.changed = true;
            self.changed.push(key);
        }
        true
    }

    fn insert(&mut self, key: K, window: SlidingWindow, changed: bool) {
        if self.windows.len() >= KEYS_PER_STRIPE {
            self.evict_one();
        }
        if changed {
            self.changed.push(key.clone());
        }
        let unsynced = self.unsynced.is_some();
        if let Some(unsynced) = &mut self.unsynced {
            unsynced.push(key.clone());
        }
        let entry = Entry {
            window,
            changed,
            unsynced,
            ..Entry::default()
        };
        self.windows.insert(key, entry);
    }

    /// Evicts the least recently hit key of a small sample.
    fn evict_one(&mut self) {
        let sample = self.windows.iter().take(EVICTION_SAMPLE_SIZE);
        let quietest = sample.min_by_key(|(_, entry)| entry.window.last_hit_ms());
        if let Some(key) = quietest.map(|(key, _)| key.clone()) {
            self.windows.remove(key.borrow());
        }
    }

    fn take_changes(&mut self, kind: u8, rows: &mut Vec<CounterRow>) {
        for key in std::mem::take(&mut self.changed) {
            let Some(entry) = self.windows.get_mut(key.borrow()) else {
                continue;
            };
            // A key that was evicted and inserted again is listed twice.
            if !std::mem::take(&mut entry.changed) {
                continue;
            }
            let name = [&[kind], key.as_bytes()].concat();
            rows.push((name, entry.window.to_bytes(), entry.window.expires_ms()));
        }
    }

    fn take_unsynced(&mut self, kind: u8, now_ms: u64, updates: &mut Vec<CountUpdate>) {
        for key in self
            .unsynced
            .as_mut()
            .map(std::mem::take)
            .unwrap_or_default()
        {
            let Some(entry) = self.windows.get_mut(key.borrow()) else {
                continue;
            };
            if !std::mem::take(&mut entry.unsynced) {
                continue;
            }
            let parts: Vec<(u32, u32)> = entry.window.hits_by_ttl(now_ms).collect();
            let previously_synced = std::mem::replace(&mut entry.was_synced, !parts.is_empty());
            // Skip hits that were refunded before peers learned of them.
            if previously_synced || entry.was_synced {
                updates.push(([&[kind], key.as_bytes()].concat(), parts));
            }
        }
    }

    fn sweep(&mut self, now_ms: u64) {
        // Keep a changed window until it is persisted: a refund may have emptied it.
        self.windows.retain(|_, entry| {
            entry.changed
                || !entry.window.is_idle(now_ms)
                || sum_remote_hits(&entry.remote, now_ms) > 0
        });
        let spare = self.windows.capacity() / 4 > self.windows.len();
        if spare {
            self.windows.shrink_to_fit();
        }
    }
}

impl<K> Default for Stripe<K> {
    fn default() -> Self {
        Self {
            windows: HashMap::new(),
            changed: Vec::new(),
            unsynced: None,
        }
    }
}
