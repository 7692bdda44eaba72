//! Lock helpers that ignore poisoning, and striped locks.
//!
//! Use them for data that is still usable after a panic, because the panicking thread can have left
//! it at most one update behind.

use std::{
    array,
    hash::{BuildHasher, Hash, RandomState},
    sync::{Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard},
};

/// Locks a mutex, ignoring poisoning.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Acquires a read lock, ignoring poisoning.
pub fn read<T>(rwlock: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    rwlock.read().unwrap_or_else(PoisonError::into_inner)
}

/// Acquires a write lock, ignoring poisoning.
pub fn write<T>(rwlock: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    rwlock.write().unwrap_or_else(PoisonError::into_inner)
}

/// A fixed set of locks over which keys are spread to reduce contention. The hasher is randomly
/// seeded, so clients cannot target one stripe.
#[derive(Debug)]
pub struct StripedLocks<L, const N: usize> {
    hasher: RandomState,
    /// The individual locks.
    pub stripes: [L; N],
}

impl<L: Default, const N: usize> Default for StripedLocks<L, N> {
    fn default() -> Self {
        Self {
            hasher: RandomState::new(),
            stripes: array::from_fn(|_| L::default()),
        }
    }
}

impl<L, const N: usize> StripedLocks<L, N> {
    /// Returns the lock that guards `key`.
    pub fn stripe_for_key<K: Hash + ?Sized>(&self, key: &K) -> &L {
        // Avoid the low bits and the top seven, which a `HashMap` inside the stripe uses.
        let hash = self.hasher.hash_one(key) >> 32;
        &self.stripes[hash as usize % N]
    }
}
