//! A node's gossip keys, and another node's copy of them, as chitchat 0.11.2 replicates them.
//!
//! chitchat keeps its deltas private and draws unseeded random numbers, so it cannot run here. Each
//! function names the one in chitchat's `state.rs` that it follows.

use std::collections::BTreeMap;

/// Keys with their versions. A key without a value is a tombstone.
#[derive(Default)]
pub(super) struct VersionedKeys {
    entries: BTreeMap<String, (u64, Option<String>)>,
    pub(super) max_version: u64,
}

impl VersionedKeys {
    /// Sets `entries` in order, and then deletes all other keys. Each change gets the next version
    /// (`NodeState::set` and `delete`).
    pub(super) fn publish(&mut self, entries: Vec<(String, String)>) {
        let mut deleted: Vec<String> = self.entries.keys().cloned().collect();
        deleted.retain(|key| entries.iter().all(|it| it.0 != *key));
        let set = entries.into_iter().map(|(key, value)| (key, Some(value)));
        for (key, value) in set.chain(deleted.into_iter().map(|key| (key, None))) {
            if self.entries.get(&key).map(|it| &it.1) != Some(&value) {
                self.max_version += 1;
                self.entries.insert(key, (self.max_version, value));
            }
        }
    }

    /// Copies up to `max_keys` newer keys, lowest version first
    /// (`compute_partial_delta_respecting_mtu`).
    pub(super) fn apply_delta(&mut self, source: &Self, max_keys: usize) {
        let mut newer: Vec<_> = source
            .entries
            .iter()
            .filter(|(_, it)| it.0 > self.max_version)
            .collect();
        newer.sort_by_key(|(_, it)| it.0);
        for (key, entry) in newer.into_iter().take(max_keys) {
            self.entries.insert(key.clone(), entry.clone());
            self.max_version = entry.0;
        }
    }

    /// Acts as if `source` had collected its tombstones. A copy that has missed one starts again
    /// without any key (`DeltaStatus::ApplyAfterReset`).
    pub(super) fn reset_if_tombstone_was_missed(&mut self, source: &Self) {
        let mut entries = source.entries.values();
        if entries.any(|(version, value)| *version > self.max_version && value.is_none()) {
            *self = Self::default();
        }
    }

    pub(super) fn values(&self) -> BTreeMap<String, String> {
        let entries = self.entries.iter();
        entries
            .filter_map(|(key, (_, value))| Some((key.clone(), value.clone()?)))
            .collect()
    }
}
