//! Counts a socket's rooms against its user's subscription limit.

use std::sync::Arc;

use tidings_common::{clock::now_ms, small_map::SmallMap};
use tidings_dataplane::limits::{RateLimiter, SubscriptionLimitError};

/// The rooms that are counted for one socket, each once. Dropping it releases them.
pub(in crate::channels) struct RoomQuota {
    limits: RateLimiter,
    user: Arc<str>,
    rooms: SmallMap<Arc<str>, ()>,
}

impl RoomQuota {
    pub(super) fn new(limits: RateLimiter, user: Arc<str>) -> Self {
        Self {
            limits,
            user,
            rooms: SmallMap::default(),
        }
    }

    pub(in crate::channels) fn contains(&self, room: &str) -> bool {
        self.rooms.get(room).is_some()
    }

    /// Counts all of `rooms` or none, and returns those that were not counted before.
    pub(in crate::channels) fn try_add(
        &mut self,
        rooms: &[Arc<str>],
    ) -> Result<Vec<Arc<str>>, SubscriptionLimitError> {
        let mut added = Vec::new();
        for room in rooms {
            if !self.contains(room) {
                let counted = self.limits.try_add_subscription(&self.user, room, now_ms());
                counted.inspect_err(|_| self.remove(&added))?;
                self.rooms.insert(room.clone(), ());
                added.push(room.clone());
            }
        }
        Ok(added)
    }

    pub(in crate::channels) fn remove(&mut self, rooms: &[Arc<str>]) {
        for room in rooms.iter().filter(|it| self.rooms.remove(*it).is_some()) {
            self.limits.remove_subscription(&self.user, room);
        }
    }
}

impl Drop for RoomQuota {
    fn drop(&mut self) {
        for (room, ()) in self.rooms.iter() {
            self.limits.remove_subscription(&self.user, room);
        }
    }
}
