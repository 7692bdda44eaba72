//! Cache of sessions that were made or asked for a short while ago: whoever comes back finds its
//! session without a call to the storage thread. At the start, when all come back at once, it has
//! those that last longest: as a rule, the newest.
//!
//! Only that thread changes what is in here, in the call that changes the row, so that a session
//! cannot be found here after the call that removed it. One that expired may be found after it was
//! swept: whoever finds it looks at its time.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::embedded::Keyed;

/// Locks that share the load; shards look at the same time.
const STRIPES: usize = 16;

/// Sessions kept at most, over all stripes: about 20 MB.
const CAPACITY: usize = 64 << 10;

/// Sessions in one generation of a stripe.
const GENERATION_CAPACITY: usize = CAPACITY / STRIPES / 2;

/// The sessions of one stripe. When the young generation is full the old one goes, and what was
/// not asked for meanwhile with it.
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

/// The recent sessions of a store.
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
    /// One that begins with the first of these, as many as a generation has room for.
    pub(crate) fn preloaded(sessions: impl Iterator<Item = T>) -> Self {
        let cache = Self::default();
        for session in sessions.take(GENERATION_CAPACITY * STRIPES) {
            let mut stripe = cache.stripe(session.key());
            // Some get more than their share by chance. That would make the first ones old, and the next to go.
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

    /// Forgets all, where it is not known which are gone.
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
