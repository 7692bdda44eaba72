//! A bounded map with an expiry time per entry. When full, it evicts the entry that expires first.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;

#[derive(Debug)]
pub(super) struct CounterTable<V> {
    max_len: usize,
    entries: HashMap<Bytes, (u64, V)>,
    /// The keys of `entries`, ordered by expiry.
    keys_by_expiry: BTreeSet<(u64, Bytes)>,
}

impl<V> CounterTable<V> {
    pub(super) fn new(max_len: usize) -> Self {
        Self {
            max_len,
            entries: HashMap::new(),
            keys_by_expiry: BTreeSet::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn get(&self, key: &Bytes) -> Option<&V> {
        Some(&self.entries.get(key)?.1)
    }

    pub(super) fn get_mut(&mut self, key: &Bytes) -> Option<&mut V> {
        Some(&mut self.entries.get_mut(key)?.1)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&Bytes, &mut V)> {
        self.entries.iter_mut().map(|(key, row)| (key, &mut row.1))
    }

    /// Returns the expiry time of a key.
    pub(super) fn expires_at_ms(&self, key: &Bytes) -> Option<u64> {
        Some(self.entries.get(key)?.0)
    }

    /// Returns the value for `key`, inserting it if absent, and sets its expiry time.
    pub(super) fn upsert_with_expiry(
        &mut self,
        key: Bytes,
        expires_at_ms: u64,
        make: impl FnOnce() -> V,
    ) -> &mut V {
        if !self.entries.contains_key(&key) && self.entries.len() >= self.max_len {
            self.evict_soonest_expiring();
        }
        let row = self
            .entries
            .entry(key.clone())
            .or_insert_with(|| (0, make()));
        if row.0 != expires_at_ms {
            self.keys_by_expiry.remove(&(row.0, key.clone()));
            self.keys_by_expiry.insert((expires_at_ms, key));
            row.0 = expires_at_ms;
        }
        &mut row.1
    }

    pub(super) fn remove(&mut self, key: &Bytes) {
        if let Some((expires_at_ms, _)) = self.entries.remove(key) {
            self.keys_by_expiry.remove(&(expires_at_ms, key.clone()));
        }
    }

    /// Removes expired entries.
    pub(super) fn remove_expired(&mut self, now_ms: u64) {
        while self
            .keys_by_expiry
            .first()
            .is_some_and(|first| first.0 <= now_ms)
        {
            self.evict_soonest_expiring();
        }
    }

    fn evict_soonest_expiring(&mut self) {
        if let Some((_, key)) = self.keys_by_expiry.pop_first() {
            self.entries.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &'static str) -> Bytes {
        Bytes::from_static(name.as_bytes())
    }

    #[test]
    fn evicts_earliest_expiry_first() {
        let mut table = CounterTable::new(2);
        table.upsert_with_expiry(key("a"), 30, || 1);
        table.upsert_with_expiry(key("b"), 20, || 2);
        table.upsert_with_expiry(key("b"), 40, || 9);
        table.upsert_with_expiry(key("c"), 50, || 3);
        assert_eq!(table.get(&key("a")), None);
        assert_eq!(table.get(&key("b")), Some(&2));
        table.remove_expired(40);
        assert_eq!((table.entries.len(), table.keys_by_expiry.len()), (1, 1));
        table.remove(&key("c"));
        assert_eq!((table.entries.len(), table.keys_by_expiry.len()), (0, 0));
    }
}
