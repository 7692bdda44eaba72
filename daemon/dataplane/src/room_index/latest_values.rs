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
    event::{EncodedEmit, Event, NamespaceId},
    locks::{StripedLocks, lock},
};

/// Capacity of one stripe; 128 Ki rooms in total. The least recently written rooms are evicted, and
/// their next subscriber starts without a value.
const MAX_ROOMS_PER_STRIPE: usize = 2048;

#[derive(Debug, Default)]
struct LatestValueStripe {
    /// The last sequence number assigned to a value. The numbers increase per stripe, and so per
    /// room, even across an eviction.
    last_value_seq: u64,
    latest_value_by_room: HashMap<(NamespaceId, Arc<str>), LatestValue>,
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
pub(crate) struct LatestValues(StripedLocks<Mutex<LatestValueStripe>, 64>);

impl LatestValues {
    /// Stores a room's next value, which `make` builds from the value's sequence number.
    pub(crate) fn put(
        &self,
        namespace: NamespaceId,
        room: &Arc<str>,
        make: impl FnOnce(u64) -> EncodedEmit,
    ) -> Arc<EncodedEmit> {
        self.lock_stripe(room)
            .put(namespace, room, Instant::now(), make)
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
        if let Some(known) = stripe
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
        Some(stripe.put(namespace, room, accepted_at, make))
    }

    /// Returns a room's latest value.
    pub(crate) fn find(&self, namespace: NamespaceId, room: &Arc<str>) -> Option<LatestValue> {
        let stripe = self.lock_stripe(room);
        stripe
            .latest_value_by_room
            .get(&(namespace, room.clone()))
            .cloned()
    }

    fn lock_stripe(&self, room: &str) -> MutexGuard<'_, LatestValueStripe> {
        lock(self.0.stripe_for_key(room))
    }
}

impl LatestValueStripe {
    fn put(
        &mut self,
        namespace: NamespaceId,
        room: &Arc<str>,
        accepted_at: Instant,
        make: impl FnOnce(u64) -> EncodedEmit,
    ) -> Arc<EncodedEmit> {
        self.last_value_seq += 1;
        let value_seq = self.last_value_seq;
        let emit = Arc::new(make(value_seq));
        let value = LatestValue {
            value_seq,
            accepted_at,
            encoded_emit: emit.clone(),
        };
        self.latest_value_by_room
            .insert((namespace, room.clone()), value);
        if self.latest_value_by_room.len() > MAX_ROOMS_PER_STRIPE {
            self.evict_oldest();
        }
        emit
    }

    /// Evicts the oldest 1/32 of the rooms, which amortizes the scan over many insertions.
    fn evict_oldest(&mut self) {
        let mut stamps: Vec<u64> = self
            .latest_value_by_room
            .values()
            .map(|value| value.value_seq)
            .collect();
        let (_, bound, _) = stamps.select_nth_unstable(MAX_ROOMS_PER_STRIPE / 32);
        let bound = *bound;
        self.latest_value_by_room
            .retain(|_, value| value.value_seq > bound);
    }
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
