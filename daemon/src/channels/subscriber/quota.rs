//! Counts a socket's rooms against its user's subscription limit.

use std::sync::Arc;

use tidings_common::{clock::now_ms, small_map::SmallMap};
use tidings_dataplane::limits::{PeerSubscriptions, RateLimiter, SubscriptionLimitError};

/// The rooms that one socket has subscribed to. Dropping it releases them.
pub(in crate::channels) struct RoomQuota {
    limits: RateLimiter,
    user: Arc<str>,
    /// Whether each room counts, which it does unless a backend has assigned it.
    rooms: SmallMap<Arc<str>, bool>,
}

impl RoomQuota {
    pub(in crate::channels) fn new(limits: RateLimiter, user: Arc<str>) -> Self {
        Self {
            limits,
            user,
            rooms: SmallMap::default(),
        }
    }

    pub(in crate::channels) fn contains(&self, room: &str) -> bool {
        self.rooms.get(room).is_some()
    }

    /// Adds all of `rooms` or none, and returns those that are new.
    pub(in crate::channels) fn try_add(
        &mut self,
        rooms: &[Arc<str>],
        is_assigned: impl Fn(&Arc<str>) -> bool,
        peers: Option<&PeerSubscriptions>,
    ) -> Result<Vec<Arc<str>>, SubscriptionLimitError> {
        let mut added = Vec::new();
        for room in rooms {
            if !self.contains(room) {
                let counts = !is_assigned(room);
                if counts {
                    self.limits
                        .try_add_subscription(&self.user, room, peers, now_ms())
                        .inspect_err(|_| self.remove(&added))?;
                }
                self.rooms.insert(room.clone(), counts);
                added.push(room.clone());
            }
        }
        Ok(added)
    }

    /// Counts a room that the socket has recovered.
    pub(in crate::channels) fn add_recovered(&mut self, room: &Arc<str>) {
        if !self.contains(room) {
            self.limits.add_subscription(&self.user, room);
            self.rooms.insert(room.clone(), true);
        }
    }

    /// Stops counting a room that a backend has assigned.
    pub(in crate::channels) fn exempt(&mut self, room: &str) {
        if self.rooms.get_mut(room).is_some_and(std::mem::take) {
            self.limits.remove_subscription(&self.user, room);
        }
    }

    pub(in crate::channels) fn counted_rooms(&self) -> impl Iterator<Item = &Arc<str>> {
        let rooms = self.rooms.iter();
        rooms.filter_map(|(room, counts)| counts.then_some(room))
    }

    pub(in crate::channels) fn remove(&mut self, rooms: &[Arc<str>]) {
        for room in rooms {
            self.exempt(room);
            self.rooms.remove(room);
        }
    }
}

impl Drop for RoomQuota {
    fn drop(&mut self) {
        for room in self.counted_rooms() {
            self.limits.remove_subscription(&self.user, room);
        }
    }
}
