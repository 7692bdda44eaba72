//! Striped locks.

use std::{
    array,
    hash::{BuildHasher, Hash},
};

use foldhash::fast::RandomState;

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
            hasher: RandomState::default(),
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
