//! Tracks which subscriptions count against the per-user limit.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Mutex},
};

use crate::locks::lock;

/// The subscriptions counted for each socket.
///
/// Ensures that each is counted once and released once, even if other code moves the socket between
/// rooms.
#[derive(Clone, Debug, Default)]
pub(super) struct CountedSubscriptions(Arc<Mutex<SubscriptionsBySocket>>);

type SubscriptionsBySocket = HashMap<Arc<str>, HashMap<Arc<str>, SubscriptionState>>;

/// One socket's subscription to one room.
#[derive(Debug, Default)]
struct SubscriptionState {
    /// Whether any request for this subscription has succeeded.
    is_confirmed: bool,
    /// Requests that still await their snapshot. If all fail, an unconfirmed subscription is
    /// removed.
    pending_claims: HashSet<u64>,
}

impl CountedSubscriptions {
    /// Records a confirmed subscription. Returns `true` if it was not counted before.
    pub(super) fn add(&self, socket: &Arc<str>, room: &Arc<str>) -> bool {
        let mut sockets = lock(&self.0);
        let rooms = sockets.entry(socket.clone()).or_default();
        let is_new = !rooms.contains_key(room);
        rooms.entry(room.clone()).or_default().is_confirmed = true;
        is_new
    }

    /// Records a tentative subscription for request `claim`. Returns `true` if it was not counted
    /// before.
    pub(super) fn claim(&self, socket: &Arc<str>, room: &Arc<str>, claim: u64) -> bool {
        let mut sockets = lock(&self.0);
        let rooms = sockets.entry(socket.clone()).or_default();
        let is_new = !rooms.contains_key(room);
        rooms
            .entry(room.clone())
            .or_default()
            .pending_claims
            .insert(claim);
        is_new
    }

    /// Confirms a tentative subscription after its request succeeded.
    pub(super) fn confirm_claim(&self, socket: &str, room: &str, claim: u64) {
        let mut sockets = lock(&self.0);
        let rooms = sockets.get_mut(socket);
        if let Some(counted) = rooms.and_then(|rooms| rooms.get_mut(room))
            && counted.pending_claims.remove(&claim)
        {
            counted.is_confirmed = true;
        }
    }

    /// Withdraws the claim of a failed request. Returns `true` if this removed the subscription,
    /// because it was unconfirmed and had no other claims.
    pub(super) fn cancel_claim(&self, socket: &str, room: &str, claim: u64) -> bool {
        let mut sockets = lock(&self.0);
        let Some(rooms) = sockets.get_mut(socket) else {
            return false;
        };
        let Some(counted) = rooms.get_mut(room) else {
            return false;
        };
        let was_claimed = counted.pending_claims.remove(&claim);
        let is_gone = was_claimed && !counted.is_confirmed && counted.pending_claims.is_empty();
        if is_gone {
            rooms.remove(room);
        }
        is_gone
    }

    /// Removes a subscription. Returns `true` if it was counted.
    pub(super) fn remove(&self, socket: &str, room: &str) -> bool {
        lock(&self.0)
            .get_mut(socket)
            .is_some_and(|rooms| rooms.remove(room).is_some())
    }

    /// Removes all subscriptions of a socket and returns their rooms.
    pub(super) fn clear(&self, socket: &str) -> Vec<Arc<str>> {
        let rooms = lock(&self.0).remove(socket).unwrap_or_default();
        rooms.into_keys().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscription_is_released_when_last_claim_fails() {
        let counted = CountedSubscriptions::default();
        let (socket, room): (Arc<str>, Arc<str>) = ("s".into(), "r".into());
        assert!(counted.claim(&socket, &room, 1));
        assert!(!counted.claim(&socket, &room, 2));
        assert!(
            !counted.cancel_claim(&socket, &room, 1),
            "the second claim is still pending"
        );
        assert!(counted.cancel_claim(&socket, &room, 2));
        assert!(!counted.cancel_claim(&socket, &room, 2));

        assert!(counted.claim(&socket, &room, 3));
        counted.confirm_claim(&socket, &room, 3);
        assert!(!counted.claim(&socket, &room, 4));
        assert!(
            !counted.cancel_claim(&socket, &room, 4),
            "already confirmed"
        );
        assert!(counted.remove(&socket, &room));

        assert!(counted.claim(&socket, &room, 5));
        assert!(counted.remove(&socket, &room), "unsubscribed while pending");
        counted.confirm_claim(&socket, &room, 5);
        assert!(counted.add(&socket, &room));
        assert_eq!(counted.clear(&socket), [room]);
    }
}
