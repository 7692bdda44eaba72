//! Cache of recently created or read sessions, so that a reconnecting client needs no call to the
//! storage thread.
//!
//! At startup, when all clients reconnect at once, it is preloaded with the sessions that expire
//! last, which are usually the newest.
//!
//! Only the storage thread updates the cache, in the call that changes the row, so a session is
//! never found here after the call that removed it. An expired session may still be found after it
//! was swept, so callers must check the expiry.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::embedded::Keyed;

/// Number of lock stripes, as shards read the cache concurrently.
const STRIPES: usize = 16;

/// Maximum number of cached sessions over all stripes: about 20 MB.
const CAPACITY: usize = 64 << 10;

/// Maximum sessions in one generation of a stripe.
const GENERATION_CAPACITY: usize = CAPACITY / STRIPES / 2;

/// One stripe, with two generations that approximate LRU. When the young generation is full, it
/// replaces the old one, which evicts the sessions not read meanwhile.
struct Stripe<T> {
    young: HashMap<String, T>,
    old: HashMap<String, T>,
}

impl<T> Default for Stripe<T> {
    fn default() -> Self {
        Self {
            young: HashMap::new(),
            old: HashMap::new(),
        }
    }
}

impl<T: Keyed> Stripe<T> {
    fn put(&mut self, session: T) {
        let key = session.key();
        self.old.remove(key);
        if self.young.len() >= GENERATION_CAPACITY && !self.young.contains_key(key) {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(key.to_owned(), session);
    }

    fn find(&mut self, id: &str) -> Option<T> {
        if let Some(session) = self.young.get(id) {
            return Some(session.clone());
        }
        let session = self.old.get(id)?.clone();
        self.put(session.clone());
        Some(session)
    }
}

/// A bounded, lock-striped cache of sessions.
pub(crate) struct SessionCache<T> {
    stripes: [Mutex<Stripe<T>>; STRIPES],
    hasher: RandomState,
}

impl<T> Default for SessionCache<T> {
    fn default() -> Self {
        Self {
            stripes: Default::default(),
            hasher: RandomState::new(),
        }
    }
}

impl<T: Keyed> SessionCache<T> {
    /// Creates a cache preloaded with the first of `sessions`, up to one generation per stripe.
    pub(crate) fn preloaded(sessions: impl Iterator<Item = T>) -> Self {
        let cache = Self::default();
        for session in sessions.take(GENERATION_CAPACITY * STRIPES) {
            let mut stripe = cache.stripe(session.key());
            // Some stripes get more than their share. Overfilling would age the first sessions and
            // evict them next.
            if stripe.young.len() < GENERATION_CAPACITY {
                stripe.put(session);
            }
        }
        cache
    }

    pub(crate) fn put(&self, session: &T) {
        self.stripe(session.key()).put(session.clone());
    }

    pub(crate) fn find(&self, id: &str) -> Option<T> {
        self.stripe(id).find(id)
    }

    pub(crate) fn remove(&self, id: &str) {
        let mut stripe = self.stripe(id);
        stripe.young.remove(id);
        stripe.old.remove(id);
    }

    /// Empties the cache. Used when it is unknown which sessions were removed.
    pub(crate) fn clear(&self) {
        for stripe in &self.stripes {
            *lock(stripe) = Stripe::default();
        }
    }

    fn stripe(&self, id: &str) -> MutexGuard<'_, Stripe<T>> {
        lock(&self.stripes[self.hasher.hash_one(id) as usize % STRIPES])
    }
}

fn lock<T>(stripe: &Mutex<Stripe<T>>) -> MutexGuard<'_, Stripe<T>> {
    stripe.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::embedded::sessions::Session;

    #[test]
    fn preloading_fills_only_young_generation() {
        let cache =
            SessionCache::preloaded((0..CAPACITY).map(|number| Session::for_test(number, "u")));
        assert!(cache.stripes.iter().all(|it| lock(it).old.is_empty()));
    }

    #[test]
    fn hot_sessions_stay_and_size_is_bounded() {
        let cache = SessionCache::<Session>::default();
        cache.put(&Session::for_test("mine", "u"));
        for number in 0..CAPACITY * 2 {
            cache.put(&Session::for_test(number, "u"));
            if number % 16 == 0 {
                assert!(cache.find("mine").is_some());
            }
        }
        assert!(cache.find("0").is_none());
        let len = |stripe: &Mutex<Stripe<Session>>| {
            let stripe = lock(stripe);
            stripe.young.len() + stripe.old.len()
        };
        assert!(cache.stripes.iter().map(len).sum::<usize>() <= CAPACITY);
        cache.remove("mine");
        assert!(cache.find("mine").is_none());
        cache.clear();
        assert_eq!(cache.stripes.iter().map(len).sum::<usize>(), 0);
    }
}
