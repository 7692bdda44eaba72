//! Tracks which subscriptions count against the per-user limit.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use parking_lot::Mutex;

/// The subscriptions of each socket that count against the per-user subscription limit.
///
/// Ensures that each is counted once and released once, even if other code moves the socket between
/// rooms.
#[derive(Clone, Debug, Default)]
pub(super) struct QuotaSubscriptions(Arc<Mutex<SubscriptionsBySocket>>);

type SubscriptionsBySocket = HashMap<Arc<str>, HashMap<Arc<str>, SubscriptionState>>;

/// One socket's subscription to one room.
#[derive(Debug)]
enum SubscriptionState {
    /// A request for this subscription has succeeded.
    Confirmed,
    /// The ids of the subscribe requests, which all await their snapshot. If all fail, the
    /// subscription is removed.
    #[expect(clippy::box_collection, reason = "keeps the common variant small")]
    Tentative(Box<HashSet<u64>>),
}

impl QuotaSubscriptions {
    /// Records a confirmed subscription. Returns `true` if it was not counted before.
    pub(super) fn add_confirmed(&self, socket: &Arc<str>, room: &Arc<str>) -> bool {
        let mut sockets = self.0.lock();
        let rooms = sockets.entry(socket.clone()).or_default();
        let previous = rooms.insert(room.clone(), SubscriptionState::Confirmed);
        previous.is_none()
    }

    /// Records a subscription that stays tentative until the request with id `claim` gets its
    /// snapshot. Returns `true` if the subscription was not counted before.
    pub(super) fn add_tentative(&self, socket: &Arc<str>, room: &Arc<str>, claim: u64) -> bool {
        let mut sockets = self.0.lock();
        let rooms = sockets.entry(socket.clone()).or_default();
        let is_new = !rooms.contains_key(room);
        let state = rooms
            .entry(room.clone())
            .or_insert_with(|| SubscriptionState::Tentative(Box::default()));
        if let SubscriptionState::Tentative(request_ids) = state {
            request_ids.insert(claim);
        }
        is_new
    }

    /// Confirms a tentative subscription after its request succeeded.
    pub(super) fn confirm_tentative(&self, socket: &str, room: &str, claim: u64) {
        let mut sockets = self.0.lock();
        let rooms = sockets.get_mut(socket);
        if let Some(state) = rooms.and_then(|rooms| rooms.get_mut(room))
            && matches!(state, SubscriptionState::Tentative(ids) if ids.contains(&claim))
        {
            *state = SubscriptionState::Confirmed;
        }
    }

    /// Withdraws the failed request with id `claim` from a subscription. Returns `true` if this
    /// removed the subscription, because it was unconfirmed and no other request is pending.
    pub(super) fn cancel_tentative(&self, socket: &str, room: &str, claim: u64) -> bool {
        let mut sockets = self.0.lock();
        let Some(rooms) = sockets.get_mut(socket) else {
            return false;
        };
        let Some(SubscriptionState::Tentative(request_ids)) = rooms.get_mut(room) else {
            return false;
        };
        let is_gone = request_ids.remove(&claim) && request_ids.is_empty();
        if is_gone {
            rooms.remove(room);
        }
        is_gone
    }

    /// Removes a subscription. Returns `true` if it was counted.
    pub(super) fn remove(&self, socket: &str, room: &str) -> bool {
        self.0
            .lock()
            .get_mut(socket)
            .is_some_and(|rooms| rooms.remove(room).is_some())
    }

    /// Removes all subscriptions of a socket and returns their rooms.
    pub(super) fn remove_socket(&self, socket: &str) -> Vec<Arc<str>> {
        let rooms = self.0.lock().remove(socket).unwrap_or_default();
        rooms.into_keys().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tentative_subscription_is_removed_when_last_request_fails() {
        let counted = QuotaSubscriptions::default();
        let (socket, room): (Arc<str>, Arc<str>) = ("s".into(), "r".into());
        assert!(counted.add_tentative(&socket, &room, 1));
        assert!(!counted.add_tentative(&socket, &room, 2));
        assert!(
            !counted.cancel_tentative(&socket, &room, 1),
            "the second claim is still pending"
        );
        assert!(counted.cancel_tentative(&socket, &room, 2));
        assert!(!counted.cancel_tentative(&socket, &room, 2));

        assert!(counted.add_tentative(&socket, &room, 3));
        counted.confirm_tentative(&socket, &room, 3);
        assert!(!counted.add_tentative(&socket, &room, 4));
        assert!(
            !counted.cancel_tentative(&socket, &room, 4),
            "already confirmed"
        );
        assert!(counted.remove(&socket, &room));

        assert!(counted.add_tentative(&socket, &room, 5));
        assert!(counted.remove(&socket, &room), "unsubscribed while pending");
        counted.confirm_tentative(&socket, &room, 5);
        assert!(counted.add_confirmed(&socket, &room));
        assert_eq!(counted.remove_socket(&socket), [room]);
    }
}
