//! PURE: an ordered map for the tables that each client has, most of which hold one or two entries.
//!
//! A `BTreeMap` allocates space for eleven entries with its first, and keeps it after its last.

use std::{borrow::Borrow, collections::BTreeMap};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Number of entries beyond which a map becomes a tree, so that inserting stays cheap. A tree takes
/// up to twice the memory.
const MAX_LIST_LEN: usize = if cfg!(test) { 8 } else { 128 };

/// An ordered map that has no spare capacity while it is small. Serializes like a `BTreeMap`.
#[derive(Clone, Debug)]
pub struct SmallMap<K, V>(Entries<K, V>);

#[derive(Clone, Debug)]
enum Entries<K, V> {
    /// Sorted by key.
    List(Vec<(K, V)>),
    #[expect(clippy::box_collection, reason = "keeps the common variant small")]
    Tree(Box<BTreeMap<K, V>>),
}

impl<K, V> SmallMap<K, V> {
    /// Iterates over the entries in the order of their keys.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        let (list, tree) = match &self.0 {
            Entries::List(list) => (Some(list), None),
            Entries::Tree(tree) => (None, Some(&**tree)),
        };
        let list = list.into_iter().flatten().map(|(key, value)| (key, value));
        list.chain(tree.into_iter().flatten())
    }

    /// Like [`Self::iter`], with mutable values.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        let (list, tree) = match &mut self.0 {
            Entries::List(list) => (Some(list), None),
            Entries::Tree(tree) => (None, Some(&mut **tree)),
        };
        let list = list
            .into_iter()
            .flatten()
            .map(|(key, value)| (&*key, value));
        list.chain(tree.into_iter().flatten())
    }

    /// Iterates over the values in the order of their keys.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }
}

impl<K: Ord, V> SmallMap<K, V> {
    /// Returns the value of a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        match &self.0 {
            Entries::List(list) => search(list, key).ok().map(|at| &list[at].1),
            Entries::Tree(tree) => tree.get(key),
        }
    }

    /// Like [`Self::get`], with a mutable value.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        match &mut self.0 {
            Entries::List(list) => search(list, key).ok().map(|at| &mut list[at].1),
            Entries::Tree(tree) => tree.get_mut(key),
        }
    }

    /// Sets the value of a key, and returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let list = match &mut self.0 {
            Entries::List(list) => list,
            Entries::Tree(tree) => return tree.insert(key, value),
        };
        match search(list, &key) {
            Ok(at) => return Some(std::mem::replace(&mut list[at].1, value)),
            Err(at) => {
                list.reserve_exact(1);
                list.insert(at, (key, value));
            }
        }
        if list.len() > MAX_LIST_LEN {
            self.0 = Entries::Tree(Box::new(BTreeMap::from_iter(std::mem::take(list))));
        }
        None
    }

    /// Removes a key, and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        match &mut self.0 {
            Entries::List(list) => {
                let (_, value) = list.remove(search(list, key).ok()?);
                list.shrink_to_fit();
                Some(value)
            }
            Entries::Tree(tree) => tree.remove(key),
        }
    }
}

impl<K, V> Default for SmallMap<K, V> {
    fn default() -> Self {
        Self(Entries::List(Vec::new()))
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SmallMap<K, V> {
    fn from_iter<T: IntoIterator<Item = (K, V)>>(entries: T) -> Self {
        let mut map = Self::default();
        map.extend(entries);
        map
    }
}

impl<K: Ord, V> Extend<(K, V)> for SmallMap<K, V> {
    fn extend<T: IntoIterator<Item = (K, V)>>(&mut self, entries: T) {
        let entries = entries.into_iter();
        if let Entries::List(list) = &mut self.0 {
            list.reserve_exact(entries.size_hint().1.unwrap_or(0).min(MAX_LIST_LEN));
        }
        for (key, value) in entries {
            self.insert(key, value);
        }
        if let Entries::List(list) = &mut self.0 {
            list.shrink_to_fit();
        }
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for SmallMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for SmallMap<K, V> {}

impl<K: Serialize, V: Serialize> Serialize for SmallMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl<'de, K: Ord + Deserialize<'de>, V: Deserialize<'de>> Deserialize<'de> for SmallMap<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BTreeMap::deserialize(deserializer).map(Self::from_iter)
    }
}

fn search<K: Borrow<Q>, V, Q: Ord + ?Sized>(list: &[(K, V)], key: &Q) -> Result<usize, usize> {
    list.binary_search_by(|(other, _)| other.borrow().cmp(key))
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn behaves_like_a_btree_map(steps in vec((0..20_u8, any::<Option<u8>>()), 0..80)) {
            let (mut map, mut model) = (SmallMap::default(), BTreeMap::new());
            for (key, value) in steps {
                assert_eq!(map.get(&key), model.get(&key));
                match value {
                    Some(value) => assert_eq!(map.insert(key, value), model.insert(key, value)),
                    None => assert_eq!(map.remove(&key), model.remove(&key)),
                }
                assert_eq!(map.get_mut(&key), model.get_mut(&key));
                assert!(map.iter_mut().eq(&mut model));
                if let Entries::List(list) = &map.0 {
                    assert!(list.capacity() == list.len() && list.len() <= MAX_LIST_LEN);
                }
            }
            let json = serde_json::to_string(&map).unwrap();
            assert_eq!(json, serde_json::to_string(&model).unwrap());
            assert_eq!(serde_json::from_str::<SmallMap<u8, u8>>(&json).unwrap(), map);
        }
    }
}
