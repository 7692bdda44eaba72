//! A log's current recovery records, and their memory use.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use super::super::rows::{RecordClient, RecordRow};
use super::super::{PrivateSessionId, StoredRecoveryRecord};
use super::checkpoint::{CHECKPOINT_RECORD_ID, Checkpoint};

/// Memory of a record apart from its row and its id: its places in these tables and in the index
/// of the store's journal, and the allocator's overhead.
const RECORD_OVERHEAD_BYTES: usize = 272;

/// The records of one log, by private session id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in super::super) struct RecordTable {
    rows: BTreeMap<Arc<[u8]>, RecordRow>,
    /// Records of disconnected clients, by the time of the disconnect.
    disconnected: BTreeSet<(u64, Arc<[u8]>)>,
    pub(super) connected_bytes: u64,
    pub(super) disconnected_bytes: u64,
    /// The content of the record [`CHECKPOINT_RECORD_ID`].
    pub(super) checkpoint: Checkpoint,
}

impl RecordTable {
    /// Returns a copy of a record.
    pub(in super::super) fn get(&self, pid: &[u8]) -> Option<StoredRecoveryRecord> {
        self.rows.get(pid)?.decode()
    }

    /// Returns copies of the records from `start` on, including the checkpoint.
    pub(in super::super) fn iter_from(
        &self,
        start: Bound<&[u8]>,
    ) -> impl Iterator<Item = (PrivateSessionId, StoredRecoveryRecord)> + use<'_> {
        let rows = self.rows.range::<[u8], _>((start, Bound::Unbounded));
        rows.filter_map(|(pid, row)| Some((PrivateSessionId::copy_from_slice(pid), row.decode()?)))
    }

    /// Returns copies of all records, including the checkpoint.
    pub(in super::super) fn iter(
        &self,
    ) -> impl Iterator<Item = (PrivateSessionId, StoredRecoveryRecord)> {
        self.iter_from(Bound::Unbounded)
    }

    /// Returns the id and the state of each client.
    pub(in super::super) fn clients(&self) -> impl Iterator<Item = (&[u8], RecordClient)> {
        let all = self.rows.iter().map(|(pid, row)| (&**pid, row.client));
        all.filter(|(pid, _)| *pid != CHECKPOINT_RECORD_ID)
    }

    pub(in super::super) fn client_count(&self) -> usize {
        self.rows.len() - usize::from(self.rows.contains_key(CHECKPOINT_RECORD_ID))
    }

    /// Returns the time and id of the earliest disconnect, unless it was written after `up_to`.
    pub(super) fn earliest_disconnect(&self, up_to: u64) -> Option<(u64, &[u8])> {
        let (at_ms, pid) = self.disconnected.first()?;
        (self.rows[pid].last_write_seq <= up_to).then_some((*at_ms, pid))
    }

    /// Sets or deletes a record.
    pub(super) fn set(&mut self, pid: &[u8], row: Option<RecordRow>) {
        let memory_bytes =
            |row: &RecordRow| (row.len() + 2 * pid.len() + RECORD_OVERHEAD_BYTES) as u64;
        if pid == CHECKPOINT_RECORD_ID {
            self.connected_bytes -= self.checkpoint.memory_bytes();
            self.checkpoint = row
                .as_ref()
                .and_then(Checkpoint::from_row)
                .unwrap_or_default();
            self.connected_bytes += self.checkpoint.memory_bytes();
        }
        if let Some((pid, old)) = self.rows.remove_entry(pid) {
            match old.client {
                RecordClient::Connected(_) => self.connected_bytes -= memory_bytes(&old),
                RecordClient::Disconnected { at_ms } => {
                    self.disconnected.remove(&(at_ms, pid));
                    self.disconnected_bytes -= memory_bytes(&old);
                }
            }
        }
        if let Some(row) = row {
            let pid = Arc::<[u8]>::from(pid);
            match row.client {
                RecordClient::Connected(_) => self.connected_bytes += memory_bytes(&row),
                RecordClient::Disconnected { at_ms } => {
                    self.disconnected.insert((at_ms, pid.clone()));
                    self.disconnected_bytes += memory_bytes(&row);
                }
            }
            self.rows.insert(pid, row);
        }
    }
}
