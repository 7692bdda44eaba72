//! Cache of each conflated room's latest value, for late subscribers. The highest version wins.
//!
//! Peers send no values to a node without members in the room, so a cached value may be stale. When
//! the first member joins, it is *withheld* from clients until the peers' values have been fetched.
//!
//! Above `limits.last_values`, old values are evicted, first those of rooms without members. Such a
//! room's next subscriber starts without a value.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};

use tidings_common::{
    log_throttle::LogThrottle,
    memory::{MemoryCharge, MemoryTransfer, MemoryUse},
};

use super::RoomRegistry;
use crate::{
    clock::now_ms,
    event::{EncodedEmit, Event, NamespaceId},
    locks::{StripedLocks, lock},
};

const STRIPE_COUNT: usize = 64;

/// Memory of a value apart from its frames and its room's name.
const VALUE_OVERHEAD_BYTES: usize = 640;

#[derive(Debug, Default)]
struct LatestValueStripe {
    latest_value_by_room: HashMap<(NamespaceId, Arc<str>), StoredValue>,
}

#[derive(Debug)]
struct StoredValue {
    /// Counts the frames as a last value. Declared first, so that it is dropped before them.
    frames: MemoryTransfer,
    overhead: MemoryCharge,
    value: LatestValue,
}

/// A room's latest value.
#[derive(Clone, Debug)]
pub(crate) struct LatestValue {
    /// The cluster's time at which a node accepted the value.
    pub(crate) version: u64,
    /// Whether a peer may have a newer value, so that clients must not get this one yet.
    pub(crate) is_withheld: bool,
    pub(crate) encoded_emit: Arc<EncodedEmit>,
}

/// The latest value of each conflated room, behind striped locks.
#[derive(Debug, Default)]
pub(crate) struct LatestValues {
    stripes: StripedLocks<Mutex<LatestValueStripe>, STRIPE_COUNT>,
    max_bytes: usize,
    total_bytes: AtomicUsize,
    /// Counts visits to stripes, so that they take turns at eviction.
    eviction_turn: AtomicUsize,
    evicted_count: AtomicU64,
    eviction_log: LogThrottle,
}

impl LatestValueStripe {
    fn value_mut(&mut self, namespace: NamespaceId, room: &Arc<str>) -> Option<&mut LatestValue> {
        let stored = self
            .latest_value_by_room
            .get_mut(&(namespace, room.clone()))?;
        Some(&mut stored.value)
    }
}

impl StoredValue {
    fn memory_bytes(&self) -> usize {
        self.frames.bytes() + self.overhead.bytes()
    }
}

impl LatestValues {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self {
            max_bytes,
            ..Self::default()
        }
    }

    /// Stores an emitted value. Returns `false` if the room already has a later one.
    pub(crate) fn put(&self, emit: &Arc<EncodedEmit>, version: u64) -> bool {
        let mut stripe = self.lock_stripe(&emit.rooms[0]);
        let known = stripe.value_mut(emit.namespace_id, &emit.rooms[0]);
        let is_latest = known.is_none_or(|known| known.version <= version);
        if is_latest {
            self.store(&mut stripe, emit, version, false);
        }
        is_latest
    }

    /// Stores and withholds a value from a peer's cache, if it is newer and different.
    ///
    /// One value can have several versions: each node assigns its own if it gets the value from a
    /// linked server or from a node of an earlier release.
    pub(crate) fn put_withheld(&self, emit: &Arc<EncodedEmit>, version: u64, event: &Event) {
        let mut stripe = self.lock_stripe(&emit.rooms[0]);
        match stripe.value_mut(emit.namespace_id, &emit.rooms[0]) {
            Some(known) if known.version >= version => {}
            Some(known) if known.encoded_emit.encoded_event.is_encoding_of(event) => {
                known.version = version
            }
            _ => self.store(&mut stripe, emit, version, true),
        }
    }

    /// Withholds a room's value until it is released or replaced.
    pub(crate) fn withhold(&self, namespace: NamespaceId, room: &Arc<str>) {
        if let Some(value) = self.lock_stripe(room).value_mut(namespace, room) {
            value.is_withheld = true;
        }
    }

    /// Stops withholding a room's value. Returns it if it was withheld.
    pub(crate) fn release(
        &self,
        namespace: NamespaceId,
        room: &Arc<str>,
    ) -> Option<Arc<EncodedEmit>> {
        let mut stripe = self.lock_stripe(room);
        let value = stripe.value_mut(namespace, room)?;
        std::mem::take(&mut value.is_withheld).then(|| value.encoded_emit.clone())
    }

    pub(crate) fn remove_if_older(&self, namespace: NamespaceId, room: &Arc<str>, version: u64) {
        let mut stripe = self.lock_stripe(room);
        if stripe
            .value_mut(namespace, room)
            .is_some_and(|it| it.version < version)
            && let Some(old) = stripe
                .latest_value_by_room
                .remove(&(namespace, room.clone()))
        {
            self.total_bytes.fetch_sub(old.memory_bytes(), Relaxed);
        }
    }

    /// Returns the values of all rooms.
    pub(crate) fn list(&self) -> Vec<LatestValue> {
        let mut values = Vec::new();
        for stripe in self.stripes.stripes.iter().map(lock) {
            values.extend(
                stripe
                    .latest_value_by_room
                    .values()
                    .map(|it| it.value.clone()),
            );
        }
        values
    }

    /// Returns a room's latest value.
    pub(crate) fn find(&self, namespace: NamespaceId, room: &Arc<str>) -> Option<LatestValue> {
        let stripe = self.lock_stripe(room);
        stripe
            .latest_value_by_room
            .get(&(namespace, room.clone()))
            .map(|stored| stored.value.clone())
    }

    fn lock_stripe(&self, room: &str) -> MutexGuard<'_, LatestValueStripe> {
        lock(self.stripes.stripe_for_key(room))
    }

    fn store(
        &self,
        stripe: &mut LatestValueStripe,
        emit: &Arc<EncodedEmit>,
        version: u64,
        is_withheld: bool,
    ) {
        let value = LatestValue {
            version,
            is_withheld,
            encoded_emit: emit.clone(),
        };
        let names = emit.rooms.iter().chain(&emit.excluded_rooms);
        let name_bytes: usize = names.map(|name| name.len() + 3 * size_of_val(name)).sum();
        let stored = StoredValue {
            frames: MemoryUse::ClientQueues.transfer_to(
                MemoryUse::LastValues,
                emit.encoded_event.frame_memory_bytes(),
            ),
            overhead: MemoryUse::LastValues.charge(VALUE_OVERHEAD_BYTES + name_bytes),
            value,
        };
        self.total_bytes.fetch_add(stored.memory_bytes(), Relaxed);
        if let Some(old) = stripe
            .latest_value_by_room
            .insert((emit.namespace_id, emit.rooms[0].clone()), stored)
        {
            self.total_bytes.fetch_sub(old.memory_bytes(), Relaxed);
        }
    }

    pub(super) fn evicted_count(&self) -> u64 {
        self.evicted_count.load(Relaxed)
    }

    /// Evicts values other than `newest` if the limit is exceeded.
    pub(super) fn enforce_limit(&self, newest: &EncodedEmit, rooms: &RoomRegistry) {
        if self.total_bytes.load(Relaxed) <= self.max_bytes {
            return;
        }
        // Free a little more, which amortizes the scans over many insertions.
        let target_bytes = self.max_bytes - self.max_bytes / 64;
        let is_older = |emit: &EncodedEmit| !std::ptr::eq(emit, newest);
        self.evict_down_to(target_bytes, |emit| {
            is_older(emit) && is_unused(emit, rooms)
        });
        self.evict_down_to(target_bytes, is_older);
        if self
            .eviction_log
            .record_occurrence(now_ms(), String::new)
            .is_some()
        {
            tracing::warn!(
                evicted_total = self.evicted_count(),
                limit_bytes = self.max_bytes,
                "the last values of conflated rooms exceed limits.last_values; evicting old ones"
            );
        }
    }

    /// Evicts the values of all rooms without members.
    pub(super) fn evict_unused(&self, rooms: &RoomRegistry) {
        for stripe in &self.stripes.stripes {
            self.evict_where(&mut lock(stripe), |value| {
                is_unused(&value.encoded_emit, rooms)
            });
        }
    }

    /// Evicts the oldest eighth of the candidates in one stripe after another.
    fn evict_down_to(&self, target_bytes: usize, is_candidate: impl Fn(&EncodedEmit) -> bool) {
        let mut fruitless_visits = 0;
        while self.total_bytes.load(Relaxed) > target_bytes && fruitless_visits < STRIPE_COUNT {
            let turn = self.eviction_turn.fetch_add(1, Relaxed);
            let mut stripe = lock(&self.stripes.stripes[turn % STRIPE_COUNT]);
            let values = stripe
                .latest_value_by_room
                .values()
                .map(|stored| &stored.value);
            let mut versions: Vec<u64> = values
                .filter(|it| is_candidate(&it.encoded_emit))
                .map(|it| it.version)
                .collect();
            fruitless_visits = if versions.is_empty() {
                fruitless_visits + 1
            } else {
                0
            };
            versions.sort_unstable();
            versions.truncate(versions.len().div_ceil(8));
            self.evict_where(&mut stripe, |value| {
                // The values of an emit to several rooms share a version.
                versions.binary_search(&value.version).is_ok() && is_candidate(&value.encoded_emit)
            });
        }
    }

    fn evict_where(
        &self,
        stripe: &mut LatestValueStripe,
        is_evicted: impl Fn(&LatestValue) -> bool,
    ) {
        let values = &mut stripe.latest_value_by_room;
        for (_, stored) in values.extract_if(|_, stored| is_evicted(&stored.value)) {
            self.total_bytes.fetch_sub(stored.memory_bytes(), Relaxed);
            self.evicted_count.fetch_add(1, Relaxed);
        }
        values.shrink_to(2 * values.len());
    }
}

/// Returns whether the room of a conflated emit has no members on this node.
fn is_unused(emit: &EncodedEmit, rooms: &RoomRegistry) -> bool {
    rooms.shard_mask(emit.namespace_id, &emit.rooms[0]) == 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::DeliveryMode;

    fn price(value: &str) -> (Arc<EncodedEmit>, Event) {
        let event = Event::for_test("price", &[value]);
        (
            Arc::new(EncodedEmit::for_test(&event, "x", DeliveryMode::Live)),
            event,
        )
    }

    #[test]
    fn rooms_without_members_are_evicted_first() {
        let (latest, rooms) = (LatestValues::new(1 << 20), RoomRegistry::default());
        let event = Event::for_test("progress", &[&"1".repeat(2000)]);
        let name = |number: usize| Arc::from(number.to_string());
        let has_value = |number| latest.find(0, &name(number)).is_some();
        let put = |number, has_members| {
            let room = name(number);
            if has_members {
                rooms.add_shard_to_room(0, &room, 0, || 0);
            }
            let emit = Arc::new(EncodedEmit::for_test(&event, &room, DeliveryMode::Live));
            latest.put(&emit, number as u64);
            latest.enforce_limit(&emit, &rooms);
            assert!(latest.total_bytes.load(Relaxed) <= 1 << 20 && has_value(number));
        };
        (0..5000).for_each(|number| put(number, number < 100));
        assert!((0..100).all(has_value) && !(100..200).any(has_value));
        latest.evict_unused(&rooms);
        assert_eq!(latest.evicted_count(), 4900);
        // The limit also holds if all rooms have members.
        (5000..6000).for_each(|number| put(number, true));
    }

    #[test]
    fn peer_value_is_accepted_only_if_newer_and_different() {
        let latest = LatestValues::default();
        let late = |value, version| {
            let (emit, event) = price(value);
            latest.put_withheld(&emit, version, &event);
            latest.release(0, &"x".into()).is_some()
        };
        latest.put(&price("1").0, 0);
        assert!(!late("1", 2), "the same value, with a peer's version");
        assert!(!late("2", 1), "an older value");
        assert!(late("2", 3));
        assert!(!late("1", 2));
    }

    #[test]
    fn only_a_later_version_replaces_or_invalidates_a_value() {
        let (latest, room) = (LatestValues::default(), Arc::from("x"));
        assert!(latest.put(&price("90").0, 2));
        assert!(!latest.put(&price("100").0, 1));
        latest.remove_if_older(0, &room, 2);
        assert_eq!(latest.find(0, &room).map(|it| it.version), Some(2));
        latest.remove_if_older(0, &room, 3);
        assert!(latest.list().is_empty() && latest.total_bytes.load(Relaxed) == 0);
    }
}
