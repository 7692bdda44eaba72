//! The last value of each conflated room, for those who subscribe later, and the stamps that put
//! the values of a room in one order.
//!
//! A node without members of a room is not told its values by the peers, so what it has may be old:
//! it asks them when the first member comes, and takes what was accepted later than its own.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Instant,
};

use crate::{
    event::{Emit, Event, NamespaceId},
    locks::{StripedLocks, lock},
};

/// Rooms remembered in each stripe, 128 Ki in all. Beyond it the one that was written to the
/// longest ago gives way: its next subscriber starts without a last value.
const MAX_ROOMS_PER_STRIPE: usize = 2048;

#[derive(Debug, Default)]
struct Stripe {
    /// The last stamp given out. Stamps rise within a stripe, and so within a room, even for a
    /// room that was forgotten and came back.
    stamp: u64,
    rooms: HashMap<(NamespaceId, Arc<str>), LatestValue>,
}

/// A room's last value.
#[derive(Clone, Debug)]
pub(crate) struct LatestValue {
    /// Its place among the room's values on this node.
    stamp: u64,
    /// When a node accepted it.
    pub(crate) accepted_at: Instant,
    pub(crate) emit: Arc<Emit>,
}

/// The last values.
#[derive(Debug, Default)]
pub(crate) struct LatestValues(StripedLocks<Mutex<Stripe>, 64>);

impl LatestValues {
    /// Stamps a room's next value and remembers it.
    pub(crate) fn put(
        &self,
        namespace: NamespaceId,
        room: &Arc<str>,
        make: impl FnOnce(u64) -> Emit,
    ) -> Arc<Emit> {
        self.stripe(room).put(namespace, room, Instant::now(), make)
    }

    /// The same for a value that another node accepted a while ago, unless a later one is known, or
    /// the same: nodes measure an age from when a value reached them, so two that have one value
    /// disagree a little on its age.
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

    /// A room's last value.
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

    /// Forgets the older half of a sixteenth: one look at all rooms for many insertions.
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
