//! Counts each user's distinct rooms, across all sockets and shards.
//!
//! Peers receive only the count, with a TTL that is refreshed while the user has subscriptions. A
//! room that a user is in on two nodes therefore counts twice.

use super::{
    sync::{CountUpdate, to_remote_hits},
    window::{RemoteHits, sum_remote_hits},
};
use crate::locks::{StripedLocks, lock};
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::Notify;

pub(super) const STRIPES: usize = 16;
/// Lifetime of a count on peers, and so the time for which a dead node's subscriptions still count.
/// `refresh_stripe` resends it three times within this period.
const REMOTE_COUNT_TTL_MS: u32 = 30_000;

/// The user has reached the subscription limit. The attempt was not counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("subscription limit reached: at most {limit} rooms for one user")]
pub struct SubscriptionLimitError {
    /// The configured limit.
    pub limit: u32,
}

/// The number of each user's sockets in each room.
#[derive(Debug)]
pub(super) struct Subscriptions {
    stripes: StripedLocks<Mutex<Stripe>, STRIPES>,
    /// Notified when a user's number of rooms has changed.
    unsynced: Arc<Notify>,
}

#[derive(Debug, Default)]
struct Stripe {
    /// In a cluster, a user without rooms is removed at the next sync.
    users: HashMap<Box<str>, User>,
    /// Users whose count must be synced; `None` without a cluster.
    unsynced: Option<HashSet<Box<str>>>,
}

#[derive(Debug, Default)]
struct User {
    /// Number of the user's sockets in each room; never 0.
    rooms: HashMap<Box<str>, u32>,
    /// Counts received from peers.
    remote: Box<[RemoteHits]>,
    /// Whether peers have been sent a non-zero count.
    was_synced: bool,
}

impl Subscriptions {
    pub(super) fn new(unsynced: &Arc<Notify>) -> Self {
        Self {
            stripes: StripedLocks::default(),
            unsynced: unsynced.clone(),
        }
    }

    /// Counts a socket into a room, and returns whether the room is new for the user. A `limit` of
    /// 0 never rejects.
    pub(super) fn add(
        &self,
        user: &str,
        room: &str,
        limit: u32,
        now_ms: u64,
    ) -> Result<bool, SubscriptionLimitError> {
        let mut guard = self.stripe(user);
        let stripe = &mut *guard;
        match stripe.users.get_mut(user) {
            Some(entry) => {
                if let Some(sockets) = entry.rooms.get_mut(room) {
                    *sockets += 1;
                    return Ok(false);
                }
                let remote = sum_remote_hits(&entry.remote, now_ms) as usize;
                if limit > 0 && entry.rooms.len() + remote >= limit as usize {
                    return Err(SubscriptionLimitError { limit });
                }
                entry.rooms.insert(room.into(), 1);
            }
            None => {
                let rooms = HashMap::from([(room.into(), 1)]);
                let fresh = User {
                    rooms,
                    ..User::default()
                };
                stripe.users.insert(user.into(), fresh);
            }
        }
        stripe.mark_unsynced(user);
        self.unsynced.notify_one();
        Ok(true)
    }

    pub(super) fn remove(&self, user: &str, room: &str) {
        let mut guard = self.stripe(user);
        let stripe = &mut *guard;
        let Some(entry) = stripe.users.get_mut(user) else {
            return;
        };
        let Some(sockets) = entry.rooms.get_mut(room) else {
            return;
        };
        *sockets -= 1;
        if *sockets > 0 {
            return;
        }
        entry.rooms.remove(room);
        // In a cluster, keep the entry until the next sync, so that the peers' counts are not lost.
        if entry.rooms.is_empty() && stripe.unsynced.is_none() {
            stripe.users.remove(user);
        }
        stripe.mark_unsynced(user);
        self.unsynced.notify_one();
    }

    pub(super) fn count(&self, user: &str) -> usize {
        let stripe = self.stripe(user);
        stripe.users.get(user).map_or(0, |user| user.rooms.len())
    }

    /// Starts tracking changes for peers, beginning with all current users.
    pub(super) fn enable_sync(&self) {
        for stripe in &self.stripes.stripes {
            let mut stripe = lock(stripe);
            if stripe.unsynced.is_none() {
                stripe.unsynced = Some(stripe.users.keys().cloned().collect());
            }
        }
    }

    /// Marks all users of one stripe for resending.
    pub(super) fn refresh_stripe(&self, stripe: usize) {
        let mut guard = lock(&self.stripes.stripes[stripe % STRIPES]);
        let Stripe { users, unsynced } = &mut *guard;
        if let Some(unsynced) = unsynced {
            unsynced.extend(users.keys().cloned());
        }
    }

    /// Appends the counts that peers do not have yet to `updates`.
    pub(super) fn take_unsynced(&self, kind: u8, updates: &mut Vec<CountUpdate>) {
        for stripe in &self.stripes.stripes {
            let mut guard = lock(stripe);
            let Stripe { users, unsynced } = &mut *guard;
            for user in unsynced.as_mut().map(std::mem::take).unwrap_or_default() {
                let Some(entry) = users.get_mut(&user) else {
                    continue;
                };
                let key = [&[kind], user.as_bytes()].concat();
                if !entry.rooms.is_empty() {
                    entry.was_synced = true;
                    updates.push((key, vec![(REMOTE_COUNT_TTL_MS, entry.rooms.len() as u32)]));
                } else if users.remove(&user).is_some_and(|entry| entry.was_synced) {
                    updates.push((key, Vec::new()));
                }
            }
        }
    }

    /// Stores the peers' counts, if the user has subscriptions on this node.
    pub(super) fn apply_remote_counts(&self, user: &str, parts: &[(u32, u32)], now_ms: u64) {
        if let Some(entry) = self.stripe(user).users.get_mut(user) {
            entry.remote = to_remote_hits(parts, now_ms);
        }
    }

    #[cfg(test)]
    pub(super) fn users(&self) -> usize {
        let stripes = self.stripes.stripes.iter();
        stripes.map(|stripe| lock(stripe).users.len()).sum()
    }

    fn stripe(&self, user: &str) -> MutexGuard<'_, Stripe> {
        lock(self.stripes.for_key(user))
    }
}

impl Stripe {
    fn mark_unsynced(&mut self, user: &str) {
        if let Some(unsynced) = self.unsynced.as_mut().filter(|it| !it.contains(user)) {
            unsynced.insert(user.into());
        }
    }
}
