//! Cache of recently created or read sessions, so that a reconnecting client needs no call to the
//! storage thread.
//!
//! At startup, when all clients reconnect at once, it is preloaded with the sessions that expire
//! last, which are usually the newest.
//!
//! Only the storage thread adds to the cache, in the call that reads or changes the row, so a
//! session is never found here after the call that removed it. An expired session is found until
//! the next sweep, so callers must check the expiry.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
};

use parking_lot::{Mutex, MutexGuard};

use crate::embedded::CacheableSession;

/// Number of separately locked parts of the cache, which the gateway's shards read concurrently.
const LOCK_STRIPE_COUNT: usize = 16;

/// Maximum number of cached sessions over all stripes.
const MAX_CACHED_SESSIONS: usize = 64 << 10;

/// Maximum sessions in one generation of a stripe.
const MAX_SESSIONS_PER_GENERATION: usize = MAX_CACHED_SESSIONS / LOCK_STRIPE_COUNT / 2;

/// Maximum memory of the cache. Sessions with claims reach it before `MAX_CACHED_SESSIONS`.
const MAX_CACHE_BYTES: usize = 32 << 20;

/// Maximum memory of one generation of a stripe.
const MAX_BYTES_PER_GENERATION: usize = MAX_CACHE_BYTES / LOCK_STRIPE_COUNT / 2;

/// Allocator rounding of the strings of one entry.
const ALLOCATION_OVERHEAD_BYTES: usize = 48;

/// The sessions that a stripe has cached during one period.
struct Generation<T> {
    sessions: HashMap<String, T>,
    bytes: usize,
    /// No session expires before this time, so an earlier sweep need not visit them.
    earliest_expiry_ms: u64,
}

impl<T> Default for Generation<T> {
    fn default() -> Self {
        Self {
            sessions: HashMap::new(),
            bytes: 0,
            earliest_expiry_ms: u64::MAX,
        }
    }
}

impl<T: CacheableSession> Generation<T> {
    fn has_space_for(&self, session: &T) -> bool {
        self.sessions.len() < MAX_SESSIONS_PER_GENERATION
            && self.bytes + entry_bytes(session) <= MAX_BYTES_PER_GENERATION
    }

    /// Adds a session whose key is not in this generation.
    fn add(&mut self, session: T) {
        self.bytes += entry_bytes(&session);
        self.earliest_expiry_ms = self.earliest_expiry_ms.min(session.expires_at_ms());
        self.sessions.insert(session.key().to_owned(), session);
    }

    fn remove(&mut self, id: &str) {
        self.bytes -= self.sessions.remove(id).as_ref().map_or(0, entry_bytes);
    }

    fn remove_expired(&mut self, now_ms: u64) {
        if now_ms < self.earliest_expiry_ms {
            return;
        }
        let expired = self
            .sessions
            .extract_if(|_, it| it.expires_at_ms() <= now_ms);
        self.bytes -= expired.map(|(_, it)| entry_bytes(&it)).sum::<usize>();
        self.sessions.shrink_to(2 * self.sessions.len());
        let expiries = self.sessions.values().map(T::expires_at_ms);
        self.earliest_expiry_ms = expiries.min().unwrap_or(u64::MAX);
    }
}

/// One separately locked part of the cache, with two generations that approximate LRU. When the
/// current generation is full, it replaces the previous one, which evicts the sessions not read
/// meanwhile.
struct CacheStripe<T> {
    recent_entries: Generation<T>,
    older_entries: Generation<T>,
}

impl<T> Default for CacheStripe<T> {
    fn default() -> Self {
        Self {
            recent_entries: Generation::default(),
            older_entries: Generation::default(),
        }
    }
}

impl<T: CacheableSession> CacheStripe<T> {
    fn put(&mut self, session: T) {
        let key = session.key();
        self.older_entries.remove(key);
        self.recent_entries.remove(key);
        if !self.recent_entries.has_space_for(&session) {
            self.older_entries = std::mem::take(&mut self.recent_entries);
        }
        self.recent_entries.add(session);
    }

    fn find(&mut self, id: &str) -> Option<T> {
        if let Some(session) = self.recent_entries.sessions.get(id) {
            return Some(session.clone());
        }
        let session = self.older_entries.sessions.get(id)?.clone();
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

impl<T: CacheableSession> SessionCache<T> {
    /// Creates a cache preloaded with the first of `sessions`, up to one generation per stripe.
    pub(crate) fn with_sessions(sessions: impl Iterator<Item = T>) -> Self {
        let cache = Self::default();
        for session in sessions.take(MAX_SESSIONS_PER_GENERATION * LOCK_STRIPE_COUNT) {
            let mut stripe = cache.lock_stripe_for(session.key());
            // Some stripes get more than their share. Overfilling would age the first sessions and
            // evict them next.
            if stripe.recent_entries.has_space_for(&session) {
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

    pub(crate) fn remove_expired(&self, now_ms: u64) {
        for mut stripe in self.stripes.iter().map(Mutex::lock) {
            stripe.recent_entries.remove_expired(now_ms);
            stripe.older_entries.remove_expired(now_ms);
        }
    }

    /// Returns the estimated memory of the cache.
    pub(crate) fn memory_bytes(&self) -> usize {
        let stripes = self.stripes.iter().map(Mutex::lock);
        stripes
            .map(|it| it.recent_entries.bytes + it.older_entries.bytes)
            .sum()
    }

    /// Empties the cache and frees its memory.
    pub(crate) fn clear(&self) {
        for stripe in &self.stripes {
            *stripe.lock() = CacheStripe::default();
        }
    }

    fn lock_stripe_for(&self, id: &str) -> MutexGuard<'_, CacheStripe<T>> {
        self.stripes[self.hasher.hash_one(id) as usize % LOCK_STRIPE_COUNT].lock()
    }
}

/// Estimates the memory of a session in a hash table that is half full.
fn entry_bytes<T: CacheableSession>(session: &T) -> usize {
    2 * size_of::<(String, T)>()
        + ALLOCATION_OVERHEAD_BYTES
        + session.key().len()
        + session.heap_bytes()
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
                .all(|it| it.lock().older_entries.sessions.is_empty())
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
            let stripe = stripe.lock();
            stripe.recent_entries.sessions.len() + stripe.older_entries.sessions.len()
        };
        assert!(cache.stripes.iter().map(len).sum::<usize>() <= MAX_CACHED_SESSIONS);
        cache.remove("mine");
        assert!(cache.find("mine").is_none());
        cache.clear();
        assert_eq!(cache.stripes.iter().map(len).sum::<usize>(), 0);
    }

    #[test]
    fn sessions_with_large_claims_are_bounded_in_bytes() {
        const CLAIMS_BYTES: usize = 16 << 10;
        let cache = SessionCache::default();
        let claims = Some("x".repeat(CLAIMS_BYTES).into());
        for number in 0..10_000 {
            cache.put(&Session {
                claims: claims.clone(),
                ..Session::for_test(number / 2, "u")
            });
        }
        assert!(cache.find("0").is_none() && cache.find("4999").is_some());
        assert!((MAX_CACHE_BYTES / 3..=MAX_CACHE_BYTES).contains(&cache.memory_bytes()));
        cache.remove_expired(u64::MAX);
        assert_eq!(cache.memory_bytes(), 0);
    }
}
