//! Locks for data that is worth going on with after a panic: whoever held one has left it at most one step
//! behind.

use std::{
    array,
    hash::{BuildHasher, Hash, RandomState},
    sync::{Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard},
};

/// Waits for a lock.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Waits until nobody writes.
pub fn read<T>(rwlock: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    rwlock.read().unwrap_or_else(PoisonError::into_inner)
}

/// Waits until nobody else reads or writes.
pub fn write<T>(rwlock: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    rwlock.write().unwrap_or_else(PoisonError::into_inner)
}

/// Locks that share the load of many keys. Keyed at random, so that nobody can aim at one of them.
#[derive(Debug)]
pub struct StripedLocks<L, const N: usize> {
    hasher: RandomState,
    /// Each of them.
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
    /// The lock of a key.
    pub fn for_key<K: Hash + ?Sized>(&self, key: &K) -> &L {
        // A map inside uses the low bits and the top seven.
        let hash = self.hasher.hash_one(key) >> 32;
        &self.stripes[hash as usize % N]
    }
}
