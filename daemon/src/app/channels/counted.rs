//! Subscriptions as they were counted.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Mutex},
};

use crate::locks::lock;

/// Which subscriptions each socket was counted for, so that each is counted once and taken back
/// once, whoever else joins or leaves rooms.
#[derive(Clone, Debug, Default)]
pub(super) struct CountedSubscriptions(Arc<Mutex<SubscriptionsBySocket>>);

type SubscriptionsBySocket = HashMap<Arc<str>, HashMap<Arc<str>, SubscriptionState>>;

/// One socket's subscription to one room.
#[derive(Debug, Default)]
struct SubscriptionState {
    /// It was granted.
    is_confirmed: bool,
    /// Requests that have yet to be granted. If all of them fail, nothing was subscribed to.
    pending_claims: HashSet<u64>,
}

impl CountedSubscriptions {
    /// True if this socket is not counted for the room yet.
    pub(super) fn add(&self, socket: &Arc<str>, room: &Arc<str>) -> bool {
        let mut sockets = lock(&self.0);
        let rooms = sockets.entry(socket.clone()).or_default();
        let is_new = !rooms.contains_key(room);
        rooms.entry(room.clone()).or_default().is_confirmed = true;
        is_new
    }

    /// The same for a request that may yet fail.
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

    /// A request was granted.
    pub(super) fn confirm_claim(&self, socket: &str, room: &str, claim: u64) {
        let mut sockets = lock(&self.0);
        let rooms = sockets.get_mut(socket);
        if let Some(counted) = rooms.and_then(|rooms| rooms.get_mut(room))
            && counted.pending_claims.remove(&claim)
        {
            counted.is_confirmed = true;
        }
    }

    /// A request has failed. True if with it the subscription is gone: it was counted, and nobody
    /// else relies on it.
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

    /// True if this socket was counted for the room.
    pub(super) fn remove(&self, socket: &str, room: &str) -> bool {
        lock(&self.0)
            .get_mut(socket)
            .is_some_and(|rooms| rooms.remove(room).is_some())
    }

    /// All rooms that this socket was counted for.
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
            "the second relies on it"
        );
        assert!(counted.cancel_claim(&socket, &room, 2));
        assert!(!counted.cancel_claim(&socket, &room, 2));

        assert!(counted.claim(&socket, &room, 3));
        counted.confirm_claim(&socket, &room, 3);
        assert!(!counted.claim(&socket, &room, 4));
        assert!(
            !counted.cancel_claim(&socket, &room, 4),
            "it was granted before"
        );
        assert!(counted.remove(&socket, &room));

        assert!(counted.claim(&socket, &room, 5));
        assert!(counted.remove(&socket, &room), "it was left meanwhile");
        counted.confirm_claim(&socket, &room, 5);
        assert!(counted.add(&socket, &room));
        assert_eq!(counted.clear(&socket), [room]);
    }
}
