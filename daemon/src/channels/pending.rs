//! Tracks subscriptions that await a hook or a snapshot, so that a room the client unsubscribes
//! from in the meantime is not joined.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;

/// Pending subscriptions of all sockets. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct PendingSubscriptions(Arc<Mutex<HashMap<Arc<str>, SocketPendingState>>>);

#[derive(Default)]
struct SocketPendingState {
    /// Number of subscriptions awaiting the hook.
    subscriptions_awaiting_hook: usize,
    /// Rooms that the socket has unsubscribed from while any of its subscriptions was awaiting a
    /// hook.
    unsubscribed_rooms: Vec<Arc<str>>,
}

/// Guard for one pending subscription, dropped when the hook responds or the client disconnects.
pub(super) struct PendingSubscriptionGuard {
    registry: PendingSubscriptions,
    socket_id: Arc<str>,
    /// Length of `unsubscribed_rooms` when this subscription began.
    unsubscribed_count_at_start: usize,
}

impl PendingSubscriptions {
    /// Registers a pending subscription for `socket`.
    pub(super) fn register(&self, socket: &Arc<str>) -> PendingSubscriptionGuard {
        let mut sockets = self.0.lock();
        let entry = sockets.entry(socket.clone()).or_default();
        entry.subscriptions_awaiting_hook += 1;
        PendingSubscriptionGuard {
            registry: self.clone(),
            socket_id: socket.clone(),
            unsubscribed_count_at_start: entry.unsubscribed_rooms.len(),
        }
    }

    /// Records that `socket` unsubscribed from `rooms`.
    pub(super) fn record_unsubscribe<'a>(
        &self,
        socket: &str,
        rooms: impl Iterator<Item = &'a Arc<str>>,
    ) {
        if let Some(entry) = self.0.lock().get_mut(socket) {
            entry.unsubscribed_rooms.extend(rooms.cloned());
        }
    }
}

impl PendingSubscriptionGuard {
    /// Returns whether the client unsubscribed from `room` after this subscription began.
    pub(super) fn has_unsubscribed_from(&self, room: &Arc<str>) -> bool {
        let sockets = self.registry.0.lock();
        let entry = sockets.get(&self.socket_id);
        entry.is_some_and(|entry| {
            entry.unsubscribed_rooms[self.unsubscribed_count_at_start..].contains(room)
        })
    }
}

impl Drop for PendingSubscriptionGuard {
    fn drop(&mut self) {
        let mut sockets = self.registry.0.lock();
        if let Some(entry) = sockets.get_mut(&self.socket_id) {
            entry.subscriptions_awaiting_hook -= 1;
            if entry.subscriptions_awaiting_hook == 0 {
                sockets.remove(&self.socket_id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsubscribes_are_tracked_while_subscriptions_are_pending() {
        let pending = PendingSubscriptions::default();
        let (socket, room): (Arc<str>, Arc<str>) = ("s".into(), "r".into());
        pending.record_unsubscribe(&socket, [&room].into_iter());
        let first = pending.register(&socket);
        assert!(!first.has_unsubscribed_from(&room));
        pending.record_unsubscribe(&socket, [&room].into_iter());
        let second = pending.register(&socket);
        assert!(first.has_unsubscribed_from(&room) && !second.has_unsubscribed_from(&room));
        drop(first);
        drop(second);
        assert!(pending.0.lock().is_empty());
    }
}
