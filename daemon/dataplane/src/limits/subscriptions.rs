//! Counts each user's distinct rooms, across all sockets and shards.
//!
//! Peers receive only the count, with a TTL that is refreshed while the user has subscriptions. A
//! room that a user is in on two nodes therefore counts twice, and a node has no count until the user
//! has rooms there. Where that matters, the node asks its peers for the user's rooms.

mod peers;

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use parking_lot::{Mutex, MutexGuard};
use tidings_common::locks::StripedLocks;
use tokio::sync::Notify;

pub use self::peers::PeerSubscriptions;
pub(crate) use self::peers::SubscriptionMatches;
use super::{
    sync::{CountUpdate, ttls_to_expiry_times},
    window::RemoteHits,
};

pub(super) const LOCK_STRIPE_COUNT: usize = 16;
/// Lifetime of a count on peers, and so the time for which a dead node's subscriptions still count.
/// `mark_stripe_for_resend` resends it three times within this period.
const REMOTE_COUNT_TTL_MS: u32 = 30_000;
/// Estimated memory of a typical user, besides the rooms.
const USER_BYTES: usize = 256;
/// Estimated memory of one room of one user.
const SUBSCRIPTION_BYTES: usize = 40;

/// The user has reached the subscription limit. The attempt was not counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("subscription limit reached: at most {limit} rooms for one user")]
pub struct SubscriptionLimitError {
    /// The configured limit.
    pub limit: u32,
}

/// The number of each user's sockets in each room.
#[derive(Debug)]
pub(super) struct SubscriptionCounts {
    lock_stripes: StripedLocks<Mutex<SubscriptionStripe>, LOCK_STRIPE_COUNT>,
    /// Notified when a user's number of rooms has changed.
    sync_needed: Arc<Notify>,
}

#[derive(Debug, Default)]
struct SubscriptionStripe {
    /// Subscriptions by user name. In a cluster, a user without rooms stays until the next sync
    /// with peers.
    users: HashMap<Box<str>, UserSubscriptions>,
    /// Sum of the numbers of rooms of `users`.
    subscription_count: usize,
    /// Users whose count must be synced; `None` without a cluster.
    unsynced_users: Option<HashSet<Box<str>>>,
}

#[derive(Debug, Default)]
struct UserSubscriptions {
    /// Number of the user's sockets in each room; never 0.
    socket_count_by_room: HashMap<Arc<str>, u32>,
    /// Counts received from peers.
    peer_counts: Box<[RemoteHits]>,
    /// Whether peers have been sent a non-zero count.
    was_sent_to_peers: bool,
    /// Whether the peers were asked for their rooms, so that empty `peer_counts` mean none.
    has_asked_peers: bool,
}

impl SubscriptionCounts {
    pub(super) fn new(unsynced: &Arc<Notify>) -> Self {
        Self {
            lock_stripes: StripedLocks::default(),
            sync_needed: unsynced.clone(),
        }
    }

    /// Records that one of `user`'s sockets joins `room`, and returns whether the room is new for
    /// the user. Fails if a new room would exceed `limit`; a `limit` of 0 never rejects.
    pub(super) fn add(
        &self,
        user: &str,
        room: &Arc<str>,
        limit: u32,
        peers: Option<&PeerSubscriptions>,
        now_ms: u64,
    ) -> Result<bool, SubscriptionLimitError> {
        let mut guard = self.lock_stripe(user);
        let stripe = &mut *guard;
        let entry = match stripe.users.get_mut(user) {
            Some(entry) => entry,
            None => stripe.users.entry(user.into()).or_default(),
        };
        // Replace the name too, so that it is the one that the newest socket shares.
        let sockets = entry.socket_count_by_room.remove(room).unwrap_or(0);
        if let Some(peers) = peers {
            entry.note_response(peers, now_ms);
        }
        let fits = sockets > 0 || limit == 0 || entry.has_space(room, limit, peers, now_ms);
        if !fits {
            if entry.socket_count_by_room.is_empty() {
                // Only peers can refuse a first room, and the next sync removes the entry.
                stripe.mark_unsynced(user);
            }
            return Err(SubscriptionLimitError { limit });
        }
        entry.socket_count_by_room.insert(room.clone(), sockets + 1);
        if sockets == 0 {
            stripe.subscription_count += 1;
            stripe.mark_unsynced(user);
            self.sync_needed.notify_one();
        }
        Ok(sockets == 0)
    }

    pub(super) fn remove(&self, user: &str, room: &str) {
        let mut guard = self.lock_stripe(user);
        let stripe = &mut *guard;
        let Some(entry) = stripe.users.get_mut(user) else {
            return;
        };
        let Some(sockets) = entry.socket_count_by_room.get_mut(room) else {
            return;
        };
        *sockets -= 1;
        if *sockets > 0 {
            return;
        }
        entry.socket_count_by_room.remove(room);
        stripe.subscription_count -= 1;
        // In a cluster, keep the entry until the next sync, so that the peers' counts are not lost.
        if entry.socket_count_by_room.is_empty() && stripe.unsynced_users.is_none() {
            stripe.users.remove(user);
        }
        stripe.mark_unsynced(user);
        self.sync_needed.notify_one();
    }

    pub(super) fn subscribed_room_count(&self, user: &str) -> usize {
        let stripe = self.lock_stripe(user);
        stripe
            .users
            .get(user)
            .map_or(0, |user| user.socket_count_by_room.len())
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let stripes = self.lock_stripes.stripes.iter().map(Mutex::lock);
        stripes
            .map(|it| it.users.len() * USER_BYTES + it.subscription_count * SUBSCRIPTION_BYTES)
            .sum()
    }

    /// Starts tracking changes for peers, beginning with all current users.
    pub(super) fn enable_peer_sync(&self) {
        for stripe in &self.lock_stripes.stripes {
            let mut stripe = stripe.lock();
            if stripe.unsynced_users.is_none() {
                stripe.unsynced_users = Some(stripe.users.keys().cloned().collect());
            }
        }
    }

    /// Marks all users of one stripe for resending.
    pub(super) fn mark_stripe_for_resend(&self, stripe: usize) {
        let mut guard = self.lock_stripes.stripes[stripe % LOCK_STRIPE_COUNT].lock();
        let SubscriptionStripe {
            users,
            unsynced_users,
            ..
        } = &mut *guard;
        if let Some(unsynced) = unsynced_users {
            unsynced.extend(users.keys().cloned());
        }
    }

    /// Appends the counts that peers do not have yet to `updates`.
    pub(super) fn take_unsynced_counts(&self, kind: u8, updates: &mut Vec<CountUpdate>) {
        for stripe in &self.lock_stripes.stripes {
            let mut guard = stripe.lock();
            let SubscriptionStripe {
                users,
                unsynced_users,
                ..
            } = &mut *guard;
            for user in unsynced_users
                .as_mut()
                .map(std::mem::take)
                .unwrap_or_default()
            {
                let Some(entry) = users.get_mut(&user) else {
                    continue;
                };
                let key = [&[kind], user.as_bytes()].concat();
                if !entry.socket_count_by_room.is_empty() {
                    entry.was_sent_to_peers = true;
                    updates.push((
                        key,
                        vec![(REMOTE_COUNT_TTL_MS, entry.socket_count_by_room.len() as u32)],
                    ));
                } else if users
                    .remove(&user)
                    .is_some_and(|entry| entry.was_sent_to_peers)
                {
                    updates.push((key, Vec::new()));
                }
            }
        }
    }

    /// Stores the peers' counts, if the user has subscriptions on this node.
    pub(super) fn apply_remote_counts(&self, user: &str, parts: &[(u32, u32)], now_ms: u64) {
        if let Some(entry) = self.lock_stripe(user).users.get_mut(user) {
            entry.peer_counts = ttls_to_expiry_times(parts, now_ms);
        }
    }

    #[cfg(test)]
    pub(super) fn user_count(&self) -> usize {
        let stripes = self.lock_stripes.stripes.iter();
        stripes.map(|stripe| stripe.lock().users.len()).sum()
    }

    fn lock_stripe(&self, user: &str) -> MutexGuard<'_, SubscriptionStripe> {
        self.lock_stripes.stripe_for_key(user).lock()
    }
}

impl SubscriptionStripe {
    fn mark_unsynced(&mut self, user: &str) {
        if let Some(unsynced) = self.unsynced_users.as_mut().filter(|it| !it.contains(user)) {
            unsynced.insert(user.into());
        }
    }
}
