//! An in-memory row store for tests.

use std::collections::BTreeMap;

use super::{CorruptRowError, EntryRow, RowChanges, load_slots};
use crate::slots::{SlotNo, StoredSlot};

#[derive(Clone, Debug, Default)]
pub(crate) struct InMemoryRowStore {
    pub(super) entry_rows: BTreeMap<(SlotNo, u64), triomphe::Arc<[u8]>>,
    pub(super) state_rows: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl InMemoryRowStore {
    pub(crate) fn store_changes(&mut self, changes: &RowChanges) {
        let entries = changes.entry_rows.iter();
        let entries = entries.map(|(key, row)| (*key, row.as_ref().map(join_parts)));
        apply_row_changes(&mut self.entry_rows, &entries.collect());
        apply_row_changes(&mut self.state_rows, &changes.state_rows);
    }

    pub(crate) fn load_slots(
        &self,
        table: Option<&[u8]>,
    ) -> Result<Vec<StoredSlot>, CorruptRowError> {
        let entries = self.entry_rows.iter();
        let entries = entries.map(|((slot, seq), row)| (*slot, *seq, row.clone()));
        load_slots(entries, self.state_rows.clone(), table)
    }
}

fn apply_row_changes<K: Ord + Clone, V: Clone>(
    rows: &mut BTreeMap<K, V>,
    changes: &BTreeMap<K, Option<V>>,
) {
    for (key, row) in changes {
        match row {
            Some(row) => rows.insert(key.clone(), row.clone()),
            None => rows.remove(key),
        };
    }
}

fn join_parts(row: &EntryRow) -> triomphe::Arc<[u8]> {
    match row.to_stored() {
        (whole, None) => whole,
        (head, Some(tail)) => [&head[..], &tail].concat().into(),
    }
}
