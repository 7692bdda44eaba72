//! Tracks subscriptions that await a hook's authorization, so that a room the client unsubscribes
//! from in the meantime is not joined.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
};

use crate::locks::lock;

/// Pending subscriptions of all sockets. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct PendingSubscriptions(Arc<Mutex<HashMap<Arc<str>, SocketPending>>>);

#[derive(Default)]
struct SocketPending {
    /// Number of subscriptions awaiting the hook.
    in_flight: usize,
    /// Rooms left since the first of those subscriptions began.
    left_rooms: Vec<Arc<str>>,
}

/// Guard for one pending subscription, dropped when the hook responds or the client disconnects.
pub(super) struct PendingSubscription {
    pending: PendingSubscriptions,
    socket: Arc<str>,
    /// Length of `left_rooms` when this subscription began.
    left_rooms_start: usize,
}

impl PendingSubscriptions {
    /// Registers a pending subscription for `socket`.
    pub(super) fn begin(&self, socket: &Arc<str>) -> PendingSubscription {
        let mut sockets = lock(&self.0);
        let entry = sockets.entry(socket.clone()).or_default();
        entry.in_flight += 1;
        PendingSubscription {
            pending: self.clone(),
            socket: socket.clone(),
            left_rooms_start: entry.left_rooms.len(),
        }
    }

    /// Records that `socket` unsubscribed from `rooms`.
    pub(super) fn record_leave<'a>(&self, socket: &str, rooms: impl Iterator<Item = &'a Arc<str>>) {
        if let Some(entry) = lock(&self.0).get_mut(socket) {
            entry.left_rooms.extend(rooms.cloned());
        }
    }
}

impl PendingSubscription {
    /// Returns whether the client unsubscribed from `room` after this subscription began.
    pub(super) fn was_left(&self, room: &Arc<str>) -> bool {
        let sockets = lock(&self.pending.0);
        let entry = sockets.get(&self.socket);
        entry.is_some_and(|entry| entry.left_rooms[self.left_rooms_start..].contains(room))
    }
}

impl Drop for PendingSubscription {
    fn drop(&mut self) {
        let mut sockets = lock(&self.pending.0);
        if let Some(entry) = sockets.get_mut(&self.socket) {
            entry.in_flight -= 1;
            if entry.in_flight == 0 {
                sockets.remove(&self.socket);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaves_are_tracked_while_subscriptions_are_pending() {
        let pending = PendingSubscriptions::default();
        let (socket, room): (Arc<str>, Arc<str>) = ("s".into(), "r".into());
        pending.record_leave(&socket, [&room].into_iter());
        let first = pending.begin(&socket);
        assert!(!first.was_left(&room));
        pending.record_leave(&socket, [&room].into_iter());
        let second = pending.begin(&socket);
        assert!(first.was_left(&room) && !second.was_left(&room));
        drop(first);
        drop(second);
        assert!(lock(&pending.0).is_empty());
    }
}
