//! The history log: entries of recoverable rooms by slot and sequence number, plus the log's state.

use bytes::Bytes;
use triomphe::Arc;

use super::trees::{StoreTables, unix_seconds};
use crate::{
    codec::{
        ROW_FORMAT_VERSION, RowReader, check_key_length, check_value_length, corrupt_row_error,
    },
    error::StoreError,
    journal::{
        RoomOfWriteFn, RowWrite,
        index::{ENTRIES_TABLE_ID, EntryKey, STATE_TABLE_ID, entry_key},
    },
};

const ENTRIES_TABLE_NAME: &str = "log";
const STATE_TABLE_NAME: &str = "log_state";
/// Approximate memory of a loaded entry's indexes.
const LOADED_ENTRY_OVERHEAD_BYTES: usize = 150;

/// A set of changes to the room history log that is applied atomically.
#[derive(Debug, Clone, Default)]
pub struct HistoryLogBatch {
    /// Entries to store: slot, sequence number, bytes.
    pub entries_to_put: Vec<(u8, u64, Arc<[u8]>)>,
    /// Further entries to store: slot, sequence number, first bytes, and a tail that other entries
    /// are likely to have too. A file holds equal tails once. The entries are read back whole.
    pub split_entries_to_put: Vec<(u8, u64, Arc<[u8]>, Bytes)>,
    /// Entries to remove: slot, sequence number. Removal wins over storing in the same batch.
    pub entries_to_delete: Vec<(u8, u64)>,
    /// State keys to set, or to remove if the value is `None`.
    pub state_changes: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// Whether the call waits until the batch would survive a process crash.
    pub is_durable: bool,
}

impl HistoryLogBatch {
    /// Checks that all entries and keys are within the size limits.
    pub(crate) fn check_size_limits(&self) -> Result<(), StoreError> {
        for (_, _, entry) in &self.entries_to_put {
            check_value_length("log entry", entry)?;
        }
        for (_, _, head, tail) in &self.split_entries_to_put {
            check_value_length("log entry", head)?;
            check_value_length("log entry", tail)?;
        }
        for (key, value) in &self.state_changes {
            check_key_length("log state key", key)?;
            check_value_length("log state", value.as_deref().unwrap_or_default())?;
        }
        Ok(())
    }
}

/// The complete contents of the room history log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HistoryLogDump {
    /// Slot, sequence number and bytes of each entry, ordered by slot and sequence number.
    pub entries: Vec<(u8, u64, Arc<[u8]>)>,
    /// State keys and values, ordered by key.
    pub state_rows: Vec<(Vec<u8>, Vec<u8>)>,
}

pub(crate) fn commit_batch(
    trees: &mut StoreTables,
    batch: &HistoryLogBatch,
) -> Result<(), StoreError> {
    let split = batch.split_entries_to_put.iter();
    let tails: Vec<_> = split.clone().map(|(.., tail)| &tail[..]).collect();
    let heads = split.map(|(slot, seq, head, _)| (entry_key(*slot, *seq), Some(&head[..])));
    let put = batch.entries_to_put.iter();
    let put = put.map(|(slot, seq, entry)| (entry_key(*slot, *seq), Some(&entry[..])));
    let delete = batch.entries_to_delete.iter();
    let delete = delete.map(|(slot, seq)| (entry_key(*slot, *seq), None));
    let entries: Vec<(EntryKey, Option<&[u8]>)> = heads.chain(put).chain(delete).collect();

    let entries = entries
        .iter()
        .map(|(key, value)| RowWrite::new(ENTRIES_TABLE_ID, key, *value));
    let state = batch
        .state_changes
        .iter()
        .map(|(key, value)| RowWrite::new(STATE_TABLE_ID, key, value.as_deref()));
    trees.write_history(
        &entries.chain(state).collect::<Vec<_>>(),
        &tails,
        &[ROW_FORMAT_VERSION],
    )
}

/// Has the replaced and removed entries of `rooms` erased from the journal's files.
pub(crate) fn request_erasure(
    trees: &mut StoreTables,
    rooms: Vec<Bytes>,
    room_of: fn(&[u8]) -> Option<&[u8]>,
) {
    trees
        .history_journal
        .request_erasure(rooms, room_of_write(room_of));
}

/// Has the replaced and removed entries of all rooms erased periodically.
pub(crate) fn enable_sweeps(trees: &mut StoreTables, room_of: fn(&[u8]) -> Option<&[u8]>) {
    trees
        .history_journal
        .enable_sweeps(room_of_write(room_of), unix_seconds());
}

fn room_of_write(room_of: fn(&[u8]) -> Option<&[u8]>) -> RoomOfWriteFn {
    std::sync::Arc::new(move |write| {
        let value = write.value.filter(|_| write.table_id == ENTRIES_TABLE_ID)?;
        room_of(value.strip_prefix(&[ROW_FORMAT_VERSION])?)
    })
}

/// Reads the whole log, in order.
pub(crate) fn load_history_log(trees: &mut StoreTables) -> Result<HistoryLogDump, StoreError> {
    let mut dump = HistoryLogDump::default();
    trees.for_each_history_row(|table, key, value| {
        match table {
            ENTRIES_TABLE_ID => {
                let (slot, seq) = parse_entry_key(key)?;
                let entry = RowReader::new(ENTRIES_TABLE_NAME, value)?
                    .into_remaining()
                    .into();
                dump.entries.push((slot, seq, entry));
            }
            _ => {
                let value = RowReader::new(STATE_TABLE_NAME, value)?
                    .into_remaining()
                    .to_vec();
                dump.state_rows.push((key.to_vec(), value));
            }
        }
        Ok(())
    })?;
    dump.entries
        .sort_unstable_by_key(|(slot, seq, _)| (*slot, *seq));
    dump.state_rows.sort_unstable();
    Ok(dump)
}

/// Returns the oldest entries of the largest slots, without which the rest fits in `max_bytes`.
pub(crate) fn find_excess_entries(
    trees: &StoreTables,
    max_bytes: usize,
) -> Result<Vec<(u8, u64)>, StoreError> {
    let entries = || trees.history_index().entry_lengths();
    let mut slot_bytes = [0; 256];
    for (key, length) in entries() {
        slot_bytes[usize::from(key[0])] += length + LOADED_ENTRY_OVERHEAD_BYTES;
    }
    let mut slot_limit = max_bytes;
    while slot_bytes
        .iter()
        .map(|it| slot_limit.min(*it))
        .sum::<usize>()
        > max_bytes
    {
        slot_limit -= slot_limit.div_ceil(16);
    }
    let mut excess = Vec::new();
    for (key, length) in entries() {
        let bytes = &mut slot_bytes[usize::from(key[0])];
        if *bytes > slot_limit {
            *bytes -= length + LOADED_ENTRY_OVERHEAD_BYTES;
            excess.push(parse_entry_key(&key)?);
        }
    }
    Ok(excess)
}

pub(crate) fn get_state(trees: &StoreTables, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
    let row = trees.get_history_value(STATE_TABLE_ID, key)?;
    row.map(|it| {
        Ok(RowReader::new(STATE_TABLE_NAME, &it)?
            .into_remaining()
            .to_vec())
    })
    .transpose()
}

fn parse_entry_key(key: &[u8]) -> Result<(u8, u64), StoreError> {
    match key.split_first_chunk::<9>() {
        Some((&[slot, ref seq @ ..], [])) => Ok((slot, u64::from_be_bytes(*seq))),
        _ => Err(corrupt_row_error(
            ENTRIES_TABLE_NAME,
            "malformed key".to_owned(),
        )),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};

    use super::*;

    proptest! {
        #[test]
        fn entry_keys_round_trip_and_sort(a: (u8, u64), b: (u8, u64)) {
            let (first, second) = (entry_key(a.0, a.1), entry_key(b.0, b.1));
            assert_eq!(parse_entry_key(&first).unwrap(), a);
            assert_eq!(first.cmp(&second), a.cmp(&b));
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..16)) {
            let _ = parse_entry_key(&bytes);
        }
    }
}
