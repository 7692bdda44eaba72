//! Room keys: the 64-bit hashes that identify rooms between nodes.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, Hasher};

use crate::hash::{splitmix64_finalize, stable_hash};

/// The stable hash of a room's name.
///
/// A collision only costs a wasted forward: a node counts joins per key, so leaving one of two
/// colliding rooms does not remove the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RoomKey(pub u64);

/// A set of room keys, with a cheap hasher because the keys are hashes already.
pub(crate) type RoomSet = HashSet<RoomKey, RoomHasher>;
/// A map keyed by room.
pub(crate) type RoomMap<V> = HashMap<RoomKey, V, RoomHasher>;

impl RoomKey {
    /// Hashes a room name, which is opaque bytes.
    ///
    /// The hash is 64-bit FNV-1a followed by the SplitMix64 finalizer. It must never change, as
    /// nodes of different builds have to agree on it.
    pub fn from_name(name: &[u8]) -> Self {
        Self(stable_hash(name))
    }

    /// Returns the value that this room adds to the digest of a set of rooms. It differs from the
    /// key, so that a digest reveals nothing about hash table buckets.
    pub(crate) fn set_digest_contribution(self) -> u64 {
        splitmix64_finalize(self.0 ^ 0x9e37_79b9_7f4a_7c15)
    }
}

/// Hasher for room keys: one multiplication by a per-process secret. Clients can choose room names,
/// so without the secret they could force bucket collisions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RoomHasher {
    secret: u64,
    hash: u64,
}

impl Default for RoomHasher {
    fn default() -> Self {
        Self {
            secret: secret(),
            hash: 0,
        }
    }
}

/// Returns a fixed secret, so that simulations are deterministic. It affects only bucket placement.
#[cfg(test)]
fn secret() -> u64 {
    0x9e37_79b9_7f4a_7c15
}

#[cfg(not(test))]
fn secret() -> u64 {
    static SECRET: std::sync::LazyLock<u64> =
        std::sync::LazyLock::new(|| std::hash::RandomState::new().hash_one(0) | 1);
    *SECRET
}

impl BuildHasher for RoomHasher {
    type Hasher = Self;

    fn build_hasher(&self) -> Self {
        *self
    }
}

impl Hasher for RoomHasher {
    fn finish(&self) -> u64 {
        self.hash
    }

    fn write(&mut self, bytes: &[u8]) {
        self.write_u64(stable_hash(bytes));
    }

    fn write_u64(&mut self, key: u64) {
        let product = u128::from(key) * u128::from(self.secret);
        self.hash = (product >> 64) as u64 ^ product as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks room keys against values that were computed independently from the definitions, in
    /// Python.
    #[test]
    fn room_keys_are_stable() {
        assert_eq!(RoomKey::from_name(b""), RoomKey(0xf52a_15e9_a9b5_e89b));
        assert_eq!(RoomKey::from_name(b"lobby"), RoomKey(0x9cef_5397_b504_887d));
        assert_eq!(
            RoomKey::from_name(b"/\0user:u1"),
            RoomKey(0x4ace_752b_d1d3_4ae8)
        );
    }

    #[test]
    fn similar_keys_spread_over_buckets() {
        let mut set = RoomSet::default();
        assert!(set.insert(RoomKey(7)) && set.contains(&RoomKey(7)) && !set.insert(RoomKey(7)));
        let hasher = RoomHasher::default();
        let buckets: HashSet<u64> = (0..1000_u64)
            .map(|high| hasher.hash_one(RoomKey(high << 52 | 7)) & 0xffff)
            .collect();
        assert!(buckets.len() > 950, "{}", buckets.len());
    }
}
