//! A map whose entries expire, bounded in bytes and counted as [`MemoryUse::Caches`].
//!
//! [`ExpiringMap`] takes the time as an argument. [`SharedExpiringMap`] adds a lock, and lets
//! [`sweep_shared_maps`] and [`clear_disposable_maps`] reach the map without knowing its owner.

use std::{
    borrow::Borrow,
    collections::{BTreeMap, HashMap},
    hash::Hash,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};

use crate::memory::{MemoryCharge, MemoryUse};

/// Reference counts and allocator rounding of a typical key and value.
const ALLOCATION_OVERHEAD_BYTES: usize = 48;

static SHARED_MAPS: Mutex<Vec<Registration>> = Mutex::new(Vec::new());

/// The limits of an [`ExpiringMap`]. Beyond a maximum, the oldest entries are evicted.
#[derive(Clone, Copy, Debug)]
pub struct MapLimits {
    /// Lifetime of an entry, counted from its insertion.
    pub ttl: Duration,
    /// Maximum memory of all entries, including the map's own overhead.
    pub max_bytes: usize,
    /// Maximum number of entries, if any.
    pub max_entries: Option<usize>,
}

/// A bounded map whose entries expire in the order of their insertion. Each key is stored twice, so
/// it should be reference-counted.
#[derive(Debug)]
pub struct ExpiringMap<K, V> {
    limits: MapLimits,
    seq_by_key: HashMap<K, u64>,
    /// Oldest first.
    entries_by_seq: BTreeMap<u64, Entry<K, V>>,
    next_seq: u64,
    /// The sum of the entries' sizes.
    charge: MemoryCharge,
}

#[derive(Debug)]
struct Entry<K, V> {
    key: K,
    value: V,
    inserted_at: Instant,
    bytes: usize,
}

/// An [`ExpiringMap`] behind a lock, which [`sweep_shared_maps`] expires even if it is not used.
#[derive(Debug)]
pub struct SharedExpiringMap<K, V>(Arc<Mutex<ExpiringMap<K, V>>>);

#[derive(Clone)]
struct Registration {
    map: Weak<dyn ErasedMap>,
    is_disposable: bool,
}

/// A shared map with any type of key and value.
trait ErasedMap: Send + Sync {
    fn remove_expired(&self, now: Instant);
    fn clear(&self);
}

impl<K: Clone + Eq + Hash, V> ExpiringMap<K, V> {
    /// Both tables are about half full.
    const ENTRY_OVERHEAD_BYTES: usize =
        2 * (size_of::<(K, u64)>() + size_of::<(u64, Entry<K, V>)>()) + ALLOCATION_OVERHEAD_BYTES;

    /// Creates an empty map.
    pub fn new(limits: MapLimits) -> Self {
        Self {
            limits,
            seq_by_key: HashMap::new(),
            entries_by_seq: BTreeMap::new(),
            next_seq: 0,
            charge: MemoryUse::Caches.charge(0),
        }
    }

    /// Returns the number of entries, including expired ones that have not been removed yet.
    pub fn entry_count(&self) -> usize {
        self.entries_by_seq.len()
    }

    /// Returns the estimated memory of the map.
    pub fn bytes(&self) -> usize {
        self.charge.bytes()
    }

    /// Returns a key's value, unless it has expired. Does not extend its lifetime.
    pub fn get_mut<Q: Eq + Hash + ?Sized>(&mut self, key: &Q, now: Instant) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let entry = self.entries_by_seq.get_mut(self.seq_by_key.get(key)?)?;
        (!entry.has_expired(self.limits.ttl, now)).then_some(&mut entry.value)
    }

    /// Inserts or replaces an entry, whose key and value own `heap_bytes`. An entry that exceeds
    /// the limit by itself is not stored.
    pub fn insert(&mut self, key: K, value: V, heap_bytes: usize, now: Instant) {
        self.remove(&key);
        let bytes = Self::ENTRY_OVERHEAD_BYTES + heap_bytes;
        if bytes <= self.limits.max_bytes {
            self.seq_by_key.insert(key.clone(), self.next_seq);
            let entry = Entry {
                key,
                value,
                inserted_at: now,
                bytes,
            };
            self.entries_by_seq.insert(self.next_seq, entry);
            self.next_seq += 1;
            self.charge.set(self.bytes() + bytes);
        }
        self.remove_expired(now);
    }

    /// Removes an entry and returns its value, even if it has expired.
    pub fn remove<Q: Eq + Hash + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let entry = self.entries_by_seq.remove(&self.seq_by_key.remove(key)?)?;
        self.charge.set(self.bytes() - entry.bytes);
        Some(entry.value)
    }

    /// Removes the entries that have expired or exceed a limit, and frees spare capacity.
    pub fn remove_expired(&mut self, now: Instant) {
        while let Some((_, oldest)) = self.entries_by_seq.first_key_value()
            && (oldest.has_expired(self.limits.ttl, now) || self.is_over_limit())
        {
            self.remove(&oldest.key.clone());
        }
        shrink_if_sparse(&mut self.seq_by_key);
    }

    /// Removes all entries and frees their memory.
    pub fn clear(&mut self) {
        *self = Self::new(self.limits);
    }

    fn is_over_limit(&self) -> bool {
        self.bytes() > self.limits.max_bytes
            || self.entry_count() > self.limits.max_entries.unwrap_or(usize::MAX)
    }
}

impl<K, V> Entry<K, V> {
    fn has_expired(&self, ttl: Duration, now: Instant) -> bool {
        now.saturating_duration_since(self.inserted_at) >= ttl
    }
}

impl<K: Clone + Eq + Hash + Send + 'static, V: Send + 'static> SharedExpiringMap<K, V> {
    /// Creates a map that keeps its entries under memory pressure.
    pub fn new(limits: MapLimits) -> Self {
        Self::register(limits, false)
    }

    /// Creates a map that [`clear_disposable_maps`] empties, for values that can be fetched again.
    pub fn disposable(limits: MapLimits) -> Self {
        Self::register(limits, true)
    }

    /// Locks the map.
    pub fn lock(&self) -> MutexGuard<'_, ExpiringMap<K, V>> {
        self.0.lock()
    }

    fn register(limits: MapLimits, is_disposable: bool) -> Self {
        let shared = Arc::new(Mutex::new(ExpiringMap::new(limits)));
        let map = Arc::downgrade(&shared);
        let mut registrations = SHARED_MAPS.lock();
        registrations.retain(|it| it.map.strong_count() > 0);
        registrations.push(Registration { map, is_disposable });
        Self(shared)
    }
}

impl<K: Clone + Eq + Hash + Send, V: Send> ErasedMap for Mutex<ExpiringMap<K, V>> {
    fn remove_expired(&self, now: Instant) {
        self.lock().remove_expired(now);
    }

    fn clear(&self) {
        self.lock().clear();
    }
}

/// Removes the expired entries of every [`SharedExpiringMap`] in the process.
pub fn sweep_shared_maps(now: Instant) {
    let registrations = SHARED_MAPS.lock().clone();
    for map in registrations.iter().filter_map(|it| it.map.upgrade()) {
        map.remove_expired(now);
    }
}

/// Empties every [disposable](SharedExpiringMap::disposable) map in the process.
pub fn clear_disposable_maps() {
    let registrations = SHARED_MAPS.lock().clone();
    let disposable = registrations.iter().filter(|it| it.is_disposable);
    for map in disposable.filter_map(|it| it.map.upgrade()) {
        map.clear();
    }
}

/// Frees the spare capacity of a map that is less than a quarter full.
pub fn shrink_if_sparse<K: Eq + Hash, V>(map: &mut HashMap<K, V>) {
    if map.len() * 4 < map.capacity() {
        map.shrink_to(map.len() * 2);
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, option, prelude::proptest};
    use tidings_test_support::assert_memory_bound_with_base;

    use super::*;

    const LIMITS: MapLimits = MapLimits {
        ttl: Duration::from_secs(10),
        max_bytes: 4 << 20,
        max_entries: None,
    };

    #[test]
    fn real_memory_stays_near_the_limit_and_is_freed_by_expiry() {
        let (mut map, now) = (ExpiringMap::<Arc<str>, u64>::new(LIMITS), Instant::now());
        assert_memory_bound_with_base(LIMITS.max_bytes / 4 * 5, 0, &[], || {
            for number in 0..50_000 {
                map.insert(format!("{number:32}").into(), number, 32, now);
            }
        });
        map.remove_expired(now + LIMITS.ttl);
        assert_eq!((map.bytes(), map.seq_by_key.capacity()), (0, 0));
    }

    #[test]
    fn all_shared_maps_are_swept_but_only_disposable_ones_are_cleared() {
        let maps = [
            SharedExpiringMap::new(LIMITS),
            SharedExpiringMap::disposable(LIMITS),
        ];
        let now = Instant::now();
        let fill = || maps.iter().for_each(|map| map.lock().insert(1, (), 0, now));
        let counts = || maps.each_ref().map(|map| map.lock().entry_count());
        fill();
        clear_disposable_maps();
        assert_eq!(counts(), [1, 0]);
        fill();
        sweep_shared_maps(now);
        assert_eq!(counts(), [1, 1]);
        sweep_shared_maps(now + LIMITS.ttl);
        assert_eq!(counts(), [0, 0]);
    }

    proptest! {
        #[test]
        fn map_matches_a_list_in_insertion_order(
            max_bytes in 0..3000_usize,
            max_entries in option::of(0..6_usize),
            steps in vec((0..6_u8, 0..8_u8, 0..600_usize, 0..4_u64), 0..100),
        ) {
            let mut map = ExpiringMap::new(MapLimits { max_bytes, max_entries, ..LIMITS });
            // Key, size and expiry. The size is also the value.
            let mut model: Vec<(u8, usize, Instant)> = Vec::new();
            let total = |model: &[(u8, usize, Instant)]| model.iter().map(|it| it.1).sum::<usize>();
            let mut now = Instant::now();
            for (operation, key, heap_bytes, seconds) in steps {
                now += Duration::from_secs(seconds);
                match operation {
                    0 => {
                        let index = model.iter().position(|it| it.0 == key);
                        assert_eq!(map.remove(&key), index.map(|index| model.remove(index).1));
                    }
                    1 => {
                        map.remove_expired(now);
                        model.retain(|it| it.2 > now);
                    }
                    _ => {
                        let bytes = heap_bytes + ExpiringMap::<u8, usize>::ENTRY_OVERHEAD_BYTES;
                        map.insert(key, bytes, heap_bytes, now);
                        model.retain(|it| it.0 != key && it.2 > now);
                        if bytes <= max_bytes {
                            model.push((key, bytes, now + LIMITS.ttl));
                        }
                        let max_entries = max_entries.unwrap_or(usize::MAX);
                        while total(&model) > max_bytes || model.len() > max_entries {
                            model.remove(0);
                        }
                    }
                }
                for key in 0..8 {
                    let expected = model.iter().find(|it| it.0 == key && it.2 > now);
                    assert_eq!(map.get_mut(&key, now).copied(), expected.map(|it| it.1));
                }
                assert_eq!(map.bytes(), total(&model));
                assert_eq!([map.entry_count(), map.seq_by_key.len()], [model.len(); 2]);
            }
        }
    }
}
