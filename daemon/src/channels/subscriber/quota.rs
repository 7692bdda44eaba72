//! Counts a socket's rooms against its user's subscription limit.

use std::sync::Arc;

use tidings_common::{clock::now_ms, small_map::SmallMap};
use tidings_dataplane::limits::{PeerSubscriptions, RateLimiter, SubscriptionLimitError};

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
        peers: Option<&mut PeerSubscriptions>,
    ) -> Result<Vec<Arc<str>>, SubscriptionLimitError> {
        let mut added = Vec::new();
        for room in rooms {
            if !self.contains(room) {
                let (limits, user) = (&self.limits, &self.user);
                let counted = match peers.as_ref().map(|it| it.max_count_against(room)) {
                    Some(max) => limits.try_add_shared_subscription(user, room, max, now_ms()),
                    None => limits.try_add_subscription(user, room, now_ms()),
                };
                counted.inspect_err(|_| self.remove(&added))?;
                self.rooms.insert(room.clone(), ());
                added.push(room.clone());
            }
        }
        if let Some(peers) = peers {
            peers.exclude(&added);
        }
        Ok(added)
    }

    /// Counts a room that the socket is already in, whatever other nodes count. If the limit was
    /// lowered, the room may stay uncounted.
    pub(in crate::channels) fn add_joined(&mut self, room: &Arc<str>) {
        if !self.contains(room)
            && self
                .limits
                .try_add_shared_subscription(&self.user, room, 0, now_ms())
                .is_ok()
        {
            self.rooms.insert(room.clone(), ());
        }
    }

    pub(in crate::channels) fn rooms(&self) -> impl Iterator<Item = &Arc<str>> {
        self.rooms.iter().map(|(room, ())| room)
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
