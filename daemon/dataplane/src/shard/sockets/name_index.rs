//! A compact index from names, such as users, to sockets.

use std::{
    collections::BTreeSet,
    hash::{BuildHasher, RandomState},
};

use crate::shard::keys::SocketIndex;

/// Sockets by a keyed hash of a name. An entry has eight bytes, and no copy of the name.
#[derive(Default)]
pub(super) struct NameIndex {
    hasher: RandomState,
    entries: BTreeSet<(u32, SocketIndex)>,
}

impl NameIndex {
    /// Adds a socket, if it has a name.
    pub(super) fn insert(&mut self, name: Option<&str>, index: SocketIndex) {
        if let Some(name) = name {
            self.entries.insert((self.hash(name), index));
        }
    }

    pub(super) fn remove(&mut self, name: Option<&str>, index: SocketIndex) {
        if let Some(name) = name {
            self.entries.remove(&(self.hash(name), index));
        }
    }

    /// Returns the sockets with this name. Hashes can collide, so the caller must compare names.
    pub(super) fn candidates(&self, name: &str) -> impl Iterator<Item = SocketIndex> {
        let hash = self.hash(name);
        let entries = self.entries.range((hash, 0)..=(hash, SocketIndex::MAX));
        entries.map(|(_, index)| *index)
    }

    fn hash(&self, name: &str) -> u32 {
        self.hasher.hash_one(name) as u32
    }
}
