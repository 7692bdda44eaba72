//! Cache of each conflated room's latest value, for late subscribers. Also assigns the stamps that
//! order a room's values.
//!
//! Peers send no values to a node without members in the room, so a cached value may be stale. When
//! the first member joins, the node fetches the peers' values and keeps the newest.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Instant,
};

use crate::{
    event::{Emit, Event, NamespaceId},
    locks::{StripedLocks, lock},
};

/// Capacity of one stripe; 128 Ki rooms in total. The least recently written rooms are evicted, and
/// their next subscriber starts without a value.
const MAX_ROOMS_PER_STRIPE: usize = 2048;

#[derive(Debug, Default)]
struct Stripe {
    /// The last stamp assigned. Stamps increase per stripe, and so per room, even across an
    /// eviction.
    stamp: u64,
    rooms: HashMap<(NamespaceId, Arc<str>), LatestValue>,
}

/// A room's latest value.
#[derive(Clone, Debug)]
pub(crate) struct LatestValue {
    /// Orders the room's values on this node.
    stamp: u64,
    /// When this node or a peer accepted the value.
    pub(crate) accepted_at: Instant,
    pub(crate) emit: Arc<Emit>,
}

/// The latest value of each conflated room, behind striped locks.
#[derive(Debug, Default)]
pub(crate) struct LatestValues(StripedLocks<Mutex<Stripe>, 64>);

impl LatestValues {
    /// Stamps and stores a room's next value.
    pub(crate) fn put(
        &self,
        namespace: NamespaceId,
        room: &Arc<str>,
        make: impl FnOnce(u64) -> Emit,
    ) -> Arc<Emit> {
        self.stripe(room).put(namespace, room, Instant::now(), make)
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
        make: impl FnOnce(u64) -> Emit,
    ) -> Option<Arc<Emit>> {
        let mut stripe = self.stripe(room);
        if let Some(known) = stripe.rooms.get_mut(&(namespace, room.clone())) {
            if known.accepted_at >= accepted_at {
                return None;
            }
            if known.emit.body.encodes(event) {
                known.accepted_at = accepted_at;
                return None;
            }
        }
        Some(stripe.put(namespace, room, accepted_at, make))
    }

    /// Returns a room's latest value.
    pub(crate) fn find(&self, namespace: NamespaceId, room: &Arc<str>) -> Option<LatestValue> {
        let stripe = self.stripe(room);
        stripe.rooms.get(&(namespace, room.clone())).cloned()
    }

    fn stripe(&self, room: &str) -> MutexGuard<'_, Stripe> {
        lock(self.0.for_key(room))
    }
}

impl Stripe {
    fn put(
        &mut self,
        namespace: NamespaceId,
        room: &Arc<str>,
        accepted_at: Instant,
        make: impl FnOnce(u64) -> Emit,
    ) -> Arc<Emit> {
        self.stamp += 1;
        let stamp = self.stamp;
        let emit = Arc::new(make(stamp));
        let value = LatestValue {
            stamp,
            accepted_at,
            emit: emit.clone(),
        };
        self.rooms.insert((namespace, room.clone()), value);
        if self.rooms.len() > MAX_ROOMS_PER_STRIPE {
            self.evict_oldest();
        }
        emit
    }

    /// Evicts the oldest 1/32 of the rooms, which amortizes the scan over many insertions.
    fn evict_oldest(&mut self) {
        let mut stamps: Vec<u64> = self.rooms.values().map(|value| value.stamp).collect();
        let (_, bound, _) = stamps.select_nth_unstable(MAX_ROOMS_PER_STRIPE / 32);
        let bound = *bound;
        self.rooms.retain(|_, value| value.stamp > bound);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::event::Delivery;

    fn emit(event: &Event) -> impl FnOnce(u64) -> Emit {
        let (interval, key) = (Duration::from_millis(250), 1);
        move |stamp| {
            let delivery = Delivery::Conflated {
                stamp,
                interval,
                key,
            };
            Emit::for_test(event, "x", delivery)
        }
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
                .put_if_newer(0, &room, event, accepted_at, emit(event))
                .is_some()
        };
        latest.put(0, &room, emit(&one));
        let now = Instant::now();
        let later = |ms| now + Duration::from_millis(ms);
        assert!(!late(&one, later(2)), "the same value, measured at a peer");
        assert!(!late(&two, later(1)), "an older value");
        assert!(late(&two, later(3)));
        assert!(!late(&one, later(2)));
    }
}
