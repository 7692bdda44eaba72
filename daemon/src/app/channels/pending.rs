//! Subscriptions that a hook is being asked about: what their client gives up meanwhile is not joined.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
};

use crate::locks::lock;

/// Those of all sockets; a cheap handle.
#[derive(Clone, Default)]
pub(super) struct PendingSubscriptions(Arc<Mutex<HashMap<Arc<str>, SocketPending>>>);

#[derive(Default)]
struct SocketPending {
    /// How many are being asked about.
    in_flight: usize,
    /// The rooms that were left since the first of them.
    left_rooms: Vec<Arc<str>>,
}

/// One subscription, until it is decided over or its client is gone.
pub(super) struct PendingSubscription {
    pending: PendingSubscriptions,
    socket: Arc<str>,
    /// How many rooms had been left when it began.
    left_rooms_start: usize,
}

impl PendingSubscriptions {
    /// A subscription of a socket begins.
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

    /// A socket gives up rooms.
    pub(super) fn record_leave<'a>(&self, socket: &str, rooms: impl Iterator<Item = &'a Arc<str>>) {
        if let Some(entry) = lock(&self.0).get_mut(socket) {
            entry.left_rooms.extend(rooms.cloned());
        }
    }
}

impl PendingSubscription {
    /// Whether a room was given up since.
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
