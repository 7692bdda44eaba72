//! A room's name as nodes tell it to each other: a number of 64 bits.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, Hasher};

use crate::hash::{mix64, stable_hash};

/// The stable hash of a room's name.
///
/// Two rooms with one key cost a wasted forward and nothing else: a node counts joins by key, so
/// that one of the two leaving does not remove the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RoomKey(pub u64);

/// Rooms; the keys are hashes already, so little is done to them.
pub(crate) type RoomSet = HashSet<RoomKey, RoomHasher>;
/// Something by room.
pub(crate) type RoomMap<V> = HashMap<RoomKey, V, RoomHasher>;

impl RoomKey {
    /// The key of a name, which is opaque bytes.
    ///
    /// FNV-1a (64 bits), then the finalizer of SplitMix64. Nodes of different builds must agree on
    /// it: it may never change.
    pub fn from_name(name: &[u8]) -> Self {
        Self(stable_hash(name))
    }

    /// What a room adds to a digest. Not the key itself, so that a digest says nothing about the
    /// table that a key falls into.
    pub(crate) fn digest_term(self) -> u64 {
        mix64(self.0 ^ 0x9e37_79b9_7f4a_7c15)
    }
}

/// Where a key stands in a table: one multiplication with a number that nobody else knows. Clients
/// may name rooms, and whoever can compute keys could aim at one place.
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

/// Decides nothing but places in tables. Simulations are the same each time.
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

    /// Computed by hand from the definitions, with Python's integers.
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
