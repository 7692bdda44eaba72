//! A lock-striped map from keys to sliding windows, bounded by [`MAX_KEYS`].

use std::{
    borrow::Borrow,
    collections::HashMap,
    fmt::Debug,
    hash::Hash,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use parking_lot::{Mutex, MutexGuard};
use tidings_common::locks::StripedLocks;
use tidings_storage::CounterRow;
use tokio::sync::Notify;

use super::{
    sync::{CountUpdate, ttls_to_expiry_times},
    window::{RemoteHits, SlidingWindow, sum_remote_hits},
};

/// Capacity of one table, about 30 MB. A full table evicts a comparatively idle key, so an attacker
/// who invents keys can reset other counts but cannot exhaust memory.
pub(super) const MAX_KEYS: usize = 1 << 18;
const LOCK_STRIPE_COUNT: usize = 16;
const KEYS_PER_STRIPE: usize = MAX_KEYS / LOCK_STRIPE_COUNT;
/// Number of keys that a full stripe samples to choose one for eviction.
const EVICTION_SAMPLE_SIZE: usize = 8;
/// Estimated memory that a typical key and its window own outside the hash table.
const ENTRY_HEAP_BYTES: usize = 96;

/// A table key, with a borrowed form for lookups and a byte form for storage.
pub(super) trait TableKey: Borrow<Self::Borrowed> + Clone + Debug + Eq + Hash {
    /// The form used for lookups, so that the hot path does not allocate.
    type Borrowed: ?Sized + Eq + Hash;
    fn from_borrowed(borrowed: &Self::Borrowed) -> Self;
    fn as_bytes(&self) -> &[u8];
    fn from_bytes(bytes: &[u8]) -> Option<Self>;
}

/// The sliding windows of one kind of key.
#[derive(Debug)]
pub(super) struct SlidingWindowTable<K> {
    /// First byte of every stored key; identifies the table.
    key_prefix: u8,
    lock_stripes: StripedLocks<Mutex<WindowStripe<K>>, LOCK_STRIPE_COUNT>,
    /// The stripe to sweep for idle keys next.
    next_stripe_to_sweep: AtomicUsize,
    /// Notified when a key needs syncing.
    sync_needed: Arc<Notify>,
}

#[derive(Debug)]
struct WindowStripe<K> {
    windows: HashMap<K, WindowEntry>,
    /// Keys whose windows have changed since they were last taken for persisting.
    unsaved_keys: Vec<K>,
    /// Keys whose windows have changed since they were last sent to peers; `None` without a
    /// cluster.
    unsynced_keys: Option<Vec<K>>,
}

#[derive(Debug, Default)]
struct WindowEntry {
    window: SlidingWindow,
    /// Hits counted by peers, in order of expiry.
    remote_hits: Box<[RemoteHits]>,
    /// Whether the window has changed since it was last taken for persisting.
    needs_save: bool,
    /// Whether the window has changed since it was last synced.
    needs_peer_sync: bool,
    /// Whether peers may know of hits in this window.
    was_sent_to_peers: bool,
}

impl<K: TableKey> SlidingWindowTable<K> {
    pub(super) fn new(key_prefix: u8, unsynced: &Arc<Notify>) -> Self {
        Self {
            key_prefix,
            lock_stripes: StripedLocks::default(),
            next_stripe_to_sweep: AtomicUsize::new(0),
            sync_needed: unsynced.clone(),
        }
    }

    /// Calls `act` with the key's window and remote hits. `act` returns its result and whether it
    /// changed the window.
    pub(super) fn update_window<T>(
        &self,
        key: &K::Borrowed,
        act: impl FnOnce(&mut SlidingWindow, &[RemoteHits]) -> (T, bool),
    ) -> T {
        let mut guard = self.lock_stripe(key);
        let stripe = &mut *guard;
        if let Some(entry) = stripe.windows.get_mut(key) {
            let (result, changed) = act(&mut entry.window, &entry.remote_hits);
            if changed && !entry.needs_save {
                entry.needs_save = true;
                stripe.unsaved_keys.push(K::from_borrowed(key));
            }
            if let Some(unsynced) = stripe
                .unsynced_keys
                .as_mut()
                .filter(|_| changed && !entry.needs_peer_sync)
            {
                entry.needs_peer_sync = true;
                unsynced.push(K::from_borrowed(key));
                self.sync_needed.notify_one();
            }
            return result;
        }
        let mut window = SlidingWindow::default();
        let (result, changed) = act(&mut window, &[]);
        if window.last_hit_at_ms().is_some() {
            stripe.insert(K::from_borrowed(key), window, changed);
            self.sync_needed.notify_one();
        }
        result
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        let stripes = self.lock_stripes.stripes.iter();
        stripes.map(|stripe| stripe.lock().windows.len()).sum()
    }

    fn lock_stripe(&self, key: &K::Borrowed) -> MutexGuard<'_, WindowStripe<K>> {
        self.lock_stripes.stripe_for_key(key).lock()
    }
}

/// Type-erased `SlidingWindowTable`, for persistence and sync. Keys are in stored form, without the
/// kind byte. Methods return `false` for an invalid or missing key.
pub(super) trait ErasedWindowTable {
    fn key_prefix(&self) -> u8;

    /// Returns the estimated memory of the table, without visiting its entries.
    fn memory_bytes(&self) -> usize;

    /// Appends each changed window to `rows`, then sweeps the idle keys of one stripe.
    fn take_changed_windows(&self, now_ms: u64, rows: &mut Vec<CounterRow>);

    /// Marks a key as changed, if it still exists.
    fn mark_changed(&self, name: &[u8]) -> bool;

    /// Inserts a window that is already persisted.
    fn insert_stored_window(&self, name: &[u8], window: &SlidingWindow) -> bool;

    /// Starts tracking changes for peers, beginning with all existing windows.
    fn enable_peer_sync(&self);

    /// Appends the counts that peers do not have yet to `updates`.
    fn take_unsynced_counts(&self, now_ms: u64, updates: &mut Vec<CountUpdate>);

    /// Stores the peers' counts, if the key still exists.
    fn apply_remote_counts(&self, name: &[u8], parts: &[(u32, u32)], now_ms: u64) -> bool;
}

impl<K: TableKey> ErasedWindowTable for SlidingWindowTable<K> {
    fn key_prefix(&self) -> u8 {
        self.key_prefix
    }

    fn memory_bytes(&self) -> usize {
        let stripes = self.lock_stripes.stripes.iter().map(Mutex::lock);
        let slot_bytes = size_of::<(K, WindowEntry)>();
        stripes
            .map(|it| it.windows.capacity() * slot_bytes + it.windows.len() * ENTRY_HEAP_BYTES)
            .sum()
    }

    fn take_changed_windows(&self, now_ms: u64, rows: &mut Vec<CounterRow>) {
        for stripe in &self.lock_stripes.stripes {
            stripe.lock().take_changed_windows(self.key_prefix, rows);
        }
        let turn = self.next_stripe_to_sweep.fetch_add(1, Ordering::Relaxed);
        self.lock_stripes.stripes[turn % LOCK_STRIPE_COUNT]
            .lock()
            .remove_idle_keys(now_ms);
    }

    fn mark_changed(&self, name: &[u8]) -> bool {
        K::from_bytes(name).is_some_and(|key| self.lock_stripe(key.borrow()).mark_changed(key))
    }

    fn insert_stored_window(&self, name: &[u8], window: &SlidingWindow) -> bool {
        let key = K::from_bytes(name);
        let insert = |key: K| {
            self.lock_stripe(key.borrow())
                .insert(key, window.clone(), false)
        };
        key.map(insert).is_some()
    }

    fn enable_peer_sync(&self) {
        for stripe in &self.lock_stripes.stripes {
            let mut guard = stripe.lock();
            let WindowStripe {
                windows,
                unsynced_keys,
                ..
            } = &mut *guard;
            windows
                .values_mut()
                .for_each(|entry| entry.needs_peer_sync = true);
            *unsynced_keys = Some(windows.keys().cloned().collect());
        }
    }

    fn take_unsynced_counts(&self, now_ms: u64, updates: &mut Vec<CountUpdate>) {
        for stripe in &self.lock_stripes.stripes {
            stripe
                .lock()
                .take_unsynced_counts(self.key_prefix, now_ms, updates);
        }
    }

    fn apply_remote_counts(&self, name: &[u8], parts: &[(u32, u32)], now_ms: u64) -> bool {
        let Some(key) = K::from_bytes(name) else {
            return false;
        };
        if let Some(entry) = self.lock_stripe(key.borrow()).windows.get_mut(key.borrow())
            // Ignore an answer that crossed the withdrawal of this node's count.
            && (entry.was_sent_to_peers || entry.window.last_hit_at_ms().is_some())
        {
            entry.remote_hits = ttls_to_expiry_times(parts, now_ms);
        }
        true
    }
}

impl<K: TableKey> WindowStripe<K> {
    fn mark_changed(&mut self, key: K) -> bool {
        let Some(entry) = self.windows.get_mut(key.borrow()) else {
            return false;
        };
        if !entry.needs_save {
            entry.needs_save = true;
            self.unsaved_keys.push(key);
        }
        true
    }

    fn insert(&mut self, key: K, window: SlidingWindow, needs_save: bool) {
        if self.windows.len() >= KEYS_PER_STRIPE {
            self.evict_one_key();
        }
        if needs_save {
            self.unsaved_keys.push(key.clone());
        }
        let needs_peer_sync = self.unsynced_keys.is_some();
        if let Some(unsynced) = &mut self.unsynced_keys {
            unsynced.push(key.clone());
        }
        let entry = WindowEntry {
            window,
            needs_save,
            needs_peer_sync,
            ..WindowEntry::default()
        };
        self.windows.insert(key, entry);
    }

    /// Evicts the least recently hit key of a small sample.
    fn evict_one_key(&mut self) {
        let sample = self.windows.iter().take(EVICTION_SAMPLE_SIZE);
        let quietest = sample.min_by_key(|(_, entry)| entry.window.last_hit_at_ms());
        if let Some(key) = quietest.map(|(key, _)| key.clone()) {
            self.windows.remove(key.borrow());
        }
    }

    fn take_changed_windows(&mut self, kind: u8, rows: &mut Vec<CounterRow>) {
        for key in std::mem::take(&mut self.unsaved_keys) {
            let Some(entry) = self.windows.get_mut(key.borrow()) else {
                continue;
            };
            // A key that was evicted and inserted again is listed twice.
            if !std::mem::take(&mut entry.needs_save) {
                continue;
            }
            let name = [&[kind], key.as_bytes()].concat();
            rows.push((name, entry.window.to_bytes(), entry.window.expires_at_ms()));
        }
    }

    fn take_unsynced_counts(&mut self, kind: u8, now_ms: u64, updates: &mut Vec<CountUpdate>) {
        for key in self
            .unsynced_keys
            .as_mut()
            .map(std::mem::take)
            .unwrap_or_default()
        {
            let Some(entry) = self.windows.get_mut(key.borrow()) else {
                continue;
            };
            if !std::mem::take(&mut entry.needs_peer_sync) {
                continue;
            }
            let parts: Vec<(u32, u32)> = entry.window.ttl_and_hit_count_pairs(now_ms).collect();
            if parts.is_empty() {
                // A node without a count gets no updates, so it would miss its peers' refunds.
                entry.remote_hits = Box::default();
            }
            let previously_synced =
                std::mem::replace(&mut entry.was_sent_to_peers, !parts.is_empty());
            // Skip hits that were refunded before peers learned of them.
            if previously_synced || entry.was_sent_to_peers {
                updates.push(([&[kind], key.as_bytes()].concat(), parts));
            }
        }
    }

    fn remove_idle_keys(&mut self, now_ms: u64) {
        // Keep a changed window until it is persisted: a refund may have emptied it.
        self.windows.retain(|_, entry| {
            entry.needs_save
                || !entry.window.is_idle(now_ms)
                || sum_remote_hits(&entry.remote_hits, now_ms) > 0
        });
        let spare = self.windows.capacity() / 4 > self.windows.len();
        if spare {
            self.windows.shrink_to_fit();
        }
    }
}

impl<K> Default for WindowStripe<K> {
    fn default() -> Self {
        Self {
            windows: HashMap::new(),
            unsaved_keys: Vec::new(),
            unsynced_keys: None,
        }
    }
}
