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

use crate::embedded::HasKey;

/// Number of separately locked parts of the cache, which the gateway's shards read concurrently.
const LOCK_STRIPE_COUNT: usize = 16;

/// Maximum number of cached sessions over all stripes: about 20 MB.
const MAX_CACHED_SESSIONS: usize = 64 << 10;

/// Maximum sessions in one generation of a stripe.
const MAX_SESSIONS_PER_GENERATION: usize = MAX_CACHED_SESSIONS / LOCK_STRIPE_COUNT / 2;

/// One separately locked part of the cache, with two generations that approximate LRU. When the
/// current generation is full, it replaces the previous one, which evicts the sessions not read
/// meanwhile.
struct CacheStripe<T> {
    recent_entries: HashMap<String, T>,
    older_entries: HashMap<String, T>,
}

impl<T> Default for CacheStripe<T> {
    fn default() -> Self {
        Self {
            recent_entries: HashMap::new(),
            older_entries: HashMap::new(),
        }
    }
}

impl<T: HasKey> CacheStripe<T> {
    fn put(&mut self, session: T) {
        let key = session.key();
        self.older_entries.remove(key);
        if self.recent_entries.len() >= MAX_SESSIONS_PER_GENERATION
            && !self.recent_entries.contains_key(key)
        {
            self.older_entries = std::mem::take(&mut self.recent_entries);
        }
        self.recent_entries.insert(key.to_owned(), session);
    }

    fn find(&mut self, id: &str) -> Option<T> {
        if let Some(session) = self.recent_entries.get(id) {
            return Some(session.clone());
        }
        let session = self.older_entries.get(id)?.clone();
        self.put(session.clone());
        Some(session)
    }
}

/// A bounded, lock-striped cache of sessions.
pub(crate) struct SessionCache<T> {
    stripes: [Mutex<CacheStripe<T>>; LOCK_STRIPE_COUNT],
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

impl<T: HasKey> SessionCache<T> {
    /// Creates a cache preloaded with the first of `sessions`, up to one generation per stripe.
    pub(crate) fn with_sessions(sessions: impl Iterator<Item = T>) -> Self {
        let cache = Self::default();
        for session in sessions.take(MAX_SESSIONS_PER_GENERATION * LOCK_STRIPE_COUNT) {
            let mut stripe = cache.lock_stripe_for(session.key());
            // Some stripes get more than their share. Overfilling would age the first sessions and
            // evict them next.
            if stripe.recent_entries.len() < MAX_SESSIONS_PER_GENERATION {
                stripe.put(session);
            }
        }
        cache
    }

    pub(crate) fn put(&self, session: &T) {
        self.lock_stripe_for(session.key()).put(session.clone());
    }

    pub(crate) fn find(&self, id: &str) -> Option<T> {
        self.lock_stripe_for(id).find(id)
    }

    pub(crate) fn remove(&self, id: &str) {
        let mut stripe = self.lock_stripe_for(id);
        stripe.recent_entries.remove(id);
        stripe.older_entries.remove(id);
    }

    /// Empties the cache. Used when it is unknown which sessions were removed.
    pub(crate) fn clear(&self) {
        for stripe in &self.stripes {
            *lock_stripe(stripe) = CacheStripe::default();
        }
    }

    fn lock_stripe_for(&self, id: &str) -> MutexGuard<'_, CacheStripe<T>> {
        lock_stripe(&self.stripes[self.hasher.hash_one(id) as usize % LOCK_STRIPE_COUNT])
    }
}

fn lock_stripe<T>(stripe: &Mutex<CacheStripe<T>>) -> MutexGuard<'_, CacheStripe<T>> {
    stripe.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::embedded::sessions::Session;

    #[test]
    fn preloading_fills_only_one_cache_generation() {
        let cache = SessionCache::with_sessions(
            (0..MAX_CACHED_SESSIONS).map(|number| Session::for_test(number, "u")),
        );
        assert!(
            cache
                .stripes
                .iter()
                .all(|it| lock_stripe(it).older_entries.is_empty())
        );
    }

    #[test]
    fn frequently_read_sessions_stay_cached_and_size_is_bounded() {
        let cache = SessionCache::<Session>::default();
        cache.put(&Session::for_test("mine", "u"));
        for number in 0..MAX_CACHED_SESSIONS * 2 {
            cache.put(&Session::for_test(number, "u"));
            if number % 16 == 0 {
                assert!(cache.find("mine").is_some());
            }
        }
        assert!(cache.find("0").is_none());
        let len = |stripe: &Mutex<CacheStripe<Session>>| {
            let stripe = lock_stripe(stripe);
            stripe.recent_entries.len() + stripe.older_entries.len()
        };
        assert!(cache.stripes.iter().map(len).sum::<usize>() <= MAX_CACHED_SESSIONS);
        cache.remove("mine");
        assert!(cache.find("mine").is_none());
        cache.clear();
        assert_eq!(cache.stripes.iter().map(len).sum::<usize>(), 0);
    }
}
