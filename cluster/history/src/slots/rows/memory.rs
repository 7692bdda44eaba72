//! An in-memory row store for tests.

use std::collections::BTreeMap;

use super::{CorruptRowError, RowChanges, load};
use crate::slots::{SlotNo, StoredSlot};

#[derive(Clone, Debug, Default)]
pub(crate) struct MemoryRows {
    pub(super) entries: BTreeMap<(SlotNo, u64), Vec<u8>>,
    pub(super) state: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl MemoryRows {
    pub(crate) fn store(&mut self, changes: &RowChanges) {
        apply(&mut self.entries, &changes.entries);
        apply(&mut self.state, &changes.state);
    }

    pub(crate) fn load(&self, table: Option<&[u8]>) -> Result<Vec<StoredSlot>, CorruptRowError> {
        let entries = self.entries.iter();
        let entries = entries.map(|((slot, seq), row)| (*slot, *seq, row.clone()));
        load(entries, self.state.clone(), table)
    }
}

fn apply<K: Ord + Clone>(rows: &mut BTreeMap<K, Vec<u8>>, changes: &BTreeMap<K, Option<Vec<u8>>>) {
    for (key, row) in changes {
        match row {
            Some(row) => rows.insert(key.clone(), row.clone()),
            None => rows.remove(key),
        };
    }
}
