//! Cache of each conflated room's latest value, for late subscribers. The highest version wins.
//! With `per_event`, each event name is a *series* that has its own latest value.
//!
//! Peers send no values to a node without members in the room, so a cached value may be stale. When
//! the first member joins, it is *withheld* from clients until the peers' values have been fetched.
//!
//! Above `limits.last_values`, old values are evicted, first those of rooms without members. Such a
//! room's next subscriber starts without a value.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};

use parking_lot::{Mutex, MutexGuard};
use tidings_common::{
    clock::now_ms,
    locks::StripedLocks,
    log_throttle::LogThrottle,
    memory::{MemoryCharge, MemoryUse},
};

use super::{
    RoomRegistry,
    value_contents::{ValueContent, ValueContents, name_bytes},
};
use crate::event::{DeliveryMode, EncodedEmit, MAX_VALUES_PER_ROOM, NamespaceId};

const STRIPE_COUNT: usize = 64;

/// Memory of a value apart from its content and its room's name.
const VALUE_OVERHEAD_BYTES: usize = 416;

#[derive(Debug, Default)]
struct LatestValueStripe {
    values_by_room: HashMap<(NamespaceId, Arc<str>), Vec<StoredValue>>,
}

#[derive(Debug)]
struct StoredValue {
    /// Keeps the frames and exclusions counted.
    _content: Arc<ValueContent>,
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
    /// Memory of the values apart from `contents`.
    overhead_bytes: AtomicUsize,
    pub(crate) contents: ValueContents,
    /// Counts visits to stripes, so that they take turns at eviction.
    eviction_turn: AtomicUsize,
    evicted_count: AtomicU64,
    eviction_log: LogThrottle,
    name_conflict_log: LogThrottle,
    name_limit_log: LogThrottle,
}

impl LatestValueStripe {
    fn values_mut(
        &mut self,
        namespace: NamespaceId,
        room: &Arc<str>,
    ) -> impl Iterator<Item = &mut LatestValue> + use<'_> {
        let values = self.values_by_room.get_mut(&(namespace, room.clone()));
        values.into_iter().flatten().map(|it| &mut it.value)
    }

    /// Returns the value of the same room and series as `emit`.
    fn value_mut(&mut self, emit: &EncodedEmit) -> Option<&mut LatestValue> {
        self.values_mut(emit.namespace_id, &emit.rooms[0])
            .find(|it| it.series() == series_of(emit))
    }
}

impl LatestValue {
    /// Returns the event's name, if the room has one value per name.
    pub(crate) fn series(&self) -> Option<&str> {
        series_of(&self.encoded_emit)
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
    pub(crate) fn put(
        &self,
        emit: &Arc<EncodedEmit>,
        content: &Arc<ValueContent>,
        version: u64,
    ) -> bool {
        let mut stripe = self.lock_stripe(&emit.rooms[0]);
        let known = stripe.value_mut(emit);
        let is_latest = known.is_none_or(|known| known.version <= version);
        if is_latest {
            self.store(stripe, emit, content, version, false);
        }
        is_latest
    }

    /// Stores and withholds a value from a peer's cache, if it is newer and different.
    ///
    /// One value can have several versions: each node assigns its own if it gets the value from a
    /// linked server.
    pub(crate) fn put_withheld(
        &self,
        emit: &Arc<EncodedEmit>,
        content: &Arc<ValueContent>,
        version: u64,
    ) {
        let mut stripe = self.lock_stripe(&emit.rooms[0]);
        match stripe.value_mut(emit) {
            Some(known) if known.version >= version => {}
            Some(known)
                if known.encoded_emit.exclusions == emit.exclusions
                    && known
                        .encoded_emit
                        .encoded_event
                        .has_frames_of(&emit.encoded_event) =>
            {
                known.version = version
            }
            _ => self.store(stripe, emit, content, version, true),
        }
    }

    /// Withholds each of a room's values until it is released or replaced.
    pub(crate) fn withhold(&self, namespace: NamespaceId, room: &Arc<str>) {
        for value in self.lock_stripe(room).values_mut(namespace, room) {
            value.is_withheld = true;
        }
    }

    /// Stops withholding a room's values. Returns those that were withheld.
    pub(crate) fn release(&self, namespace: NamespaceId, room: &Arc<str>) -> Vec<Arc<EncodedEmit>> {
        let mut released = Vec::new();
        for value in self.lock_stripe(room).values_mut(namespace, room) {
            if std::mem::take(&mut value.is_withheld) {
                released.push(value.encoded_emit.clone());
            }
        }
        released
    }

    /// Removes a room's values below `version`, except those of another series.
    pub(crate) fn remove_if_older(
        &self,
        namespace: NamespaceId,
        room: &Arc<str>,
        series: Option<&str>,
        version: u64,
    ) {
        let (mut stripe, key) = (self.lock_stripe(room), (namespace, room.clone()));
        let Some(values) = stripe.values_by_room.get_mut(&key) else {
            return;
        };
        let is_outdated = |it: &LatestValue| {
            it.version < version
                && it
                    .series()
                    .zip(series)
                    .is_none_or(|(own, named)| own == named)
        };
        for old in values.extract_if(.., |it| is_outdated(&it.value)) {
            self.overhead_bytes.fetch_sub(old.overhead.bytes(), Relaxed);
        }
        if values.is_empty() {
            stripe.values_by_room.remove(&key);
        }
    }

    /// Returns the values of all rooms.
    pub(crate) fn list(&self) -> Vec<LatestValue> {
        let mut values = Vec::new();
        for stripe in self.stripes.stripes.iter().map(Mutex::lock) {
            values.extend(
                stripe
                    .values_by_room
                    .values()
                    .flatten()
                    .map(|it| it.value.clone()),
            );
        }
        values
    }

    /// Returns the latest value of each series of a room, oldest first.
    pub(crate) fn find(&self, namespace: NamespaceId, room: &Arc<str>) -> Vec<LatestValue> {
        self.lock_stripe(room)
            .values_mut(namespace, room)
            .map(|it| it.clone())
            .collect()
    }

    fn total_bytes(&self) -> usize {
        self.overhead_bytes.load(Relaxed) + self.contents.total_bytes()
    }

    fn lock_stripe(&self, room: &str) -> MutexGuard<'_, LatestValueStripe> {
        self.stripes.stripe_for_key(room).lock()
    }

    fn store(
        &self,
        mut stripe: MutexGuard<'_, LatestValueStripe>,
        emit: &Arc<EncodedEmit>,
        content: &Arc<ValueContent>,
        version: u64,
        is_withheld: bool,
    ) {
        let value = LatestValue {
            version,
            is_withheld,
            encoded_emit: emit.clone(),
        };
        let series = series_of(emit);
        let stored = StoredValue {
            _content: content.clone(),
            overhead: MemoryUse::LastValues.charge(
                VALUE_OVERHEAD_BYTES + name_bytes(&emit.rooms[0]) + series.map_or(0, str::len),
            ),
            value,
        };
        self.overhead_bytes
            .fetch_add(stored.overhead.bytes(), Relaxed);
        let values = stripe
            .values_by_room
            .entry((emit.namespace_id, emit.rooms[0].clone()))
            .or_default();
        let same_series = values.iter().position(|it| it.value.series() == series);
        let oldest = (values.len() >= MAX_VALUES_PER_ROOM).then_some(0);
        let replaced = same_series.or(oldest).map(|at| values.remove(at));
        // Most rooms have one value, for which the default capacity would be wasteful.
        values.reserve_exact(1);
        values.insert(
            values.partition_point(|it| it.value.version <= version),
            stored,
        );
        drop(stripe);
        if let Some(old) = replaced {
            self.overhead_bytes.fetch_sub(old.overhead.bytes(), Relaxed);
            self.warn_if_names_differ(&old.value.encoded_emit, emit);
        }
    }

    fn warn_if_names_differ(&self, old: &EncodedEmit, new: &EncodedEmit) {
        let key_of = |emit: &EncodedEmit| match emit.delivery_mode {
            DeliveryMode::Conflated { conflation_key, .. } => Some(conflation_key),
            _ => None,
        };
        if key_of(old) == key_of(new) {
            return;
        }
        let (throttle, advice) = match series_of(new) {
            None => (
                &self.name_conflict_log,
                "set per_event = true in its channel to keep both",
            ),
            Some(_) => (
                &self.name_limit_log,
                "the room has too many event names, so use more rooms",
            ),
        };
        let describe = || {
            let [old_name, new_name] = [old, new].map(|it| {
                it.encoded_event
                    .to_event()
                    .map_or_else(String::new, |it| it.name)
            });
            format!("{new_name} replaced {old_name} in {}", new.rooms[0])
        };
        if let Some(summary) = throttle.record_occurrence(now_ms(), describe) {
            tracing::warn!(
                count = summary.occurrence_count,
                example = summary.example_message,
                "an event in a conflated room replaced one of another name; {advice}"
            );
        }
    }

    pub(super) fn evicted_count(&self) -> u64 {
        self.evicted_count.load(Relaxed)
    }

    /// Evicts values other than `newest` if the limit is exceeded.
    pub(super) fn enforce_limit(&self, newest: &EncodedEmit, rooms: &RoomRegistry) {
        if self.total_bytes() <= self.max_bytes {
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
            self.evict_where(&mut stripe.lock(), |value| {
                is_unused(&value.encoded_emit, rooms)
            });
        }
    }

    /// Evicts the oldest eighth of the candidates in one stripe after another.
    fn evict_down_to(&self, target_bytes: usize, is_candidate: impl Fn(&EncodedEmit) -> bool) {
        let mut fruitless_visits = 0;
        while self.total_bytes() > target_bytes && fruitless_visits < STRIPE_COUNT {
            let turn = self.eviction_turn.fetch_add(1, Relaxed);
            let mut stripe = self.stripes.stripes[turn % STRIPE_COUNT].lock();
            let values = stripe
                .values_by_room
                .values()
                .flatten()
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
        let rooms = &mut stripe.values_by_room;
        rooms.retain(|_, values| {
            for stored in values.extract_if(.., |it| is_evicted(&it.value)) {
                self.overhead_bytes
                    .fetch_sub(stored.overhead.bytes(), Relaxed);
                self.evicted_count.fetch_add(1, Relaxed);
            }
            values.shrink_to_fit();
            !values.is_empty()
        });
        rooms.shrink_to(2 * rooms.len());
    }
}

fn series_of(emit: &EncodedEmit) -> Option<&str> {
    match &emit.delivery_mode {
        DeliveryMode::Conflated { series, .. } => series.as_deref(),
        _ => None,
    }
}

/// Returns whether the room of a conflated emit has no members on this node.
fn is_unused(emit: &EncodedEmit, rooms: &RoomRegistry) -> bool {
    rooms.shard_mask(emit.namespace_id, &emit.rooms[0]) == 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::Event;

    fn price(value: &str) -> Arc<EncodedEmit> {
        let event = Event::for_test("price", &[value]);
        Arc::new(EncodedEmit::for_test(&event, "x", DeliveryMode::Live))
    }

    fn content_of(latest: &LatestValues, emit: &EncodedEmit) -> Arc<ValueContent> {
        latest
            .contents
            .create(emit.encoded_event.clone(), emit.exclusions.clone())
    }

    fn put_price(latest: &LatestValues, value: &str, version: u64) -> bool {
        let emit = price(value);
        latest.put(&emit, &content_of(latest, &emit), version)
    }

    #[test]
    fn rooms_without_members_are_evicted_first() {
        let (latest, rooms) = (LatestValues::new(1 << 20), RoomRegistry::default());
        let event = Event::for_test("progress", &[&"1".repeat(2000)]);
        let name = |number: usize| Arc::from(number.to_string());
        let has_value = |number| !latest.find(0, &name(number)).is_empty();
        let put = |number, has_members| {
            let room = name(number);
            if has_members {
                rooms.add_shard_to_room(0, &room, 0, || 0);
            }
            let emit = Arc::new(EncodedEmit::for_test(&event, &room, DeliveryMode::Live));
            latest.put(&emit, &content_of(&latest, &emit), number as u64);
            latest.enforce_limit(&emit, &rooms);
            assert!(latest.total_bytes() <= 1 << 20 && has_value(number));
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
            let emit = price(value);
            latest.put_withheld(&emit, &content_of(&latest, &emit), version);
            !latest.release(0, &"x".into()).is_empty()
        };
        put_price(&latest, "1", 0);
        assert!(!late("1", 2), "the same value, with a peer's version");
        assert!(!late("2", 1), "an older value");
        assert!(late("2", 3));
        assert!(!late("1", 2));
    }

    #[test]
    fn only_a_later_version_replaces_or_invalidates_a_value() {
        let (latest, room) = (LatestValues::default(), Arc::from("x"));
        assert!(put_price(&latest, "90", 2));
        assert!(!put_price(&latest, "100", 1));
        latest.remove_if_older(0, &room, None, 2);
        assert_eq!(latest.find(0, &room)[0].version, 2);
        latest.remove_if_older(0, &room, None, 3);
        assert!(latest.list().is_empty() && latest.total_bytes() == 0);
    }
}
