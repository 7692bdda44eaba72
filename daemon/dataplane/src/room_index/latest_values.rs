//! Cache of each conflated room's latest value, for late subscribers. Also assigns the stamps that
//! order a room's values.
//!
//! Peers send no values to a node without members in the room, so a cached value may be stale. When
//! the first member joins, the node fetches the peers' values and keeps the newest.
//!
//! Above `limits.last_values`, old values are evicted, first those of rooms without members. Such a
//! room's next subscriber starts without a value.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Instant,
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
    /// The last sequence number assigned to a value. The numbers increase per stripe, and so per
    /// room, even across an eviction.
    last_value_seq: u64,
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
    /// Orders the room's values on this node.
    value_seq: u64,
    /// When this node or a peer accepted the value.
    pub(crate) accepted_at: Instant,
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

    /// Stores a room's next value, which `make` builds from the value's sequence number.
    pub(crate) fn put(
        &self,
        namespace: NamespaceId,
        room: &Arc<str>,
        make: impl FnOnce(u64) -> EncodedEmit,
    ) -> Arc<EncodedEmit> {
        self.store(
            &mut self.lock_stripe(room),
            namespace,
            room,
            Instant::now(),
            make,
        )
    }

    /// Stores a value that a peer accepted at `accepted_at`, unless the cached value is newer or
    /// equal.
    ///
    /// The equality check is needed because each node measures age from its own time of receipt, so
    /// two nodes disagree slightly on the age of the same value.
    pub(crate) fn put_if_newer(
        &self,
        namespace: NamespaceId,
        room: &Arc<str>,
        event: &Event,
        accepted_at: Instant,
        make: impl FnOnce(u64) -> EncodedEmit,
    ) -> Option<Arc<EncodedEmit>> {
        let mut stripe = self.lock_stripe(room);
        if let Some(StoredValue { value: known, .. }) = stripe
            .latest_value_by_room
            .get_mut(&(namespace, room.clone()))
        {
            if known.accepted_at >= accepted_at {
                return None;
            }
            if known.encoded_emit.encoded_event.is_encoding_of(event) {
                known.accepted_at = accepted_at;
                return None;
            }
        }
        Some(self.store(&mut stripe, namespace, room, accepted_at, make))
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
        namespace: NamespaceId,
        room: &Arc<str>,
        accepted_at: Instant,
        make: impl FnOnce(u64) -> EncodedEmit,
    ) -> Arc<EncodedEmit> {
        stripe.last_value_seq += 1;
        let value_seq = stripe.last_value_seq;
        let emit = Arc::new(make(value_seq));
        let value = LatestValue {
            value_seq,
            accepted_at,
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
            .insert((namespace, room.clone()), stored)
        {
            self.total_bytes.fetch_sub(old.memory_bytes(), Relaxed);
        }
        emit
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
            let mut seqs: Vec<u64> = values
                .filter(|it| is_candidate(&it.encoded_emit))
                .map(|it| it.value_seq)
                .collect();
            fruitless_visits = if seqs.is_empty() {
                fruitless_visits + 1
            } else {
                0
            };
            seqs.sort_unstable();
            seqs.truncate(seqs.len().div_ceil(8));
            self.evict_where(&mut stripe, |value| {
                seqs.binary_search(&value.value_seq).is_ok()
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
    use std::time::Duration;

    use super::*;
    use crate::event::DeliveryMode;

    fn test_emit_factory(event: &Event) -> impl FnOnce(u64) -> EncodedEmit {
        let (interval, conflation_key) = (Duration::from_millis(250), 1);
        move |value_seq| {
            let delivery = DeliveryMode::Conflated {
                value_seq,
                interval,
                conflation_key,
            };
            EncodedEmit::for_test(event, "x", delivery)
        }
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
            let emit = latest.put(0, &room, |_| {
                EncodedEmit::for_test(&event, &room, DeliveryMode::Live)
            });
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
        let room: Arc<str> = "x".into();
        let (one, two) = (
            Event::for_test("price", &["1"]),
            Event::for_test("price", &["2"]),
        );
        let late = |event, accepted_at| {
            latest
                .put_if_newer(0, &room, event, accepted_at, test_emit_factory(event))
                .is_some()
        };
        latest.put(0, &room, test_emit_factory(&one));
        let now = Instant::now();
        let later = |ms| now + Duration::from_millis(ms);
        assert!(!late(&one, later(2)), "the same value, measured at a peer");
        assert!(!late(&two, later(1)), "an older value");
        assert!(late(&two, later(3)));
        assert!(!late(&one, later(2)));
    }
}
