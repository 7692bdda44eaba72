//! The stored form of a log, and the writes that change it.

use std::collections::BTreeMap;

use super::super::rows::{EntryRow, NumberedRow, PayloadPool, RecordRow};
use super::super::{EpochChain, EpochId, PrivateSessionId, Room, StoredRecoveryRecord};
use super::{EntryTable, RoomLimitsFn, SlotLog};

/// Name of the watermark that stores `SlotLog::exact_bound`, plus one. Every room's key has a NUL.
const EXACT_BOUND_NAME: &[u8] = b"exact-bound";

/// A change to a slot's stored log.
///
/// The writes of one action are stored atomically, and actions are stored in order. After a crash
/// the store has a prefix of them that includes all flushed ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LogWrite {
    /// Store an event under its sequence number, replacing any existing one.
    PutEvent(NumberedRow),
    /// Extend the log by a change of a record. Only the record's current state is stored, not the
    /// entry, which no node needs after a restart (rule *trim*).
    AppendRecordChange(NumberedRow, Option<RecordRow>),
    /// Remove the entry with this sequence number.
    RemoveEntry(u64),
    /// Set the epoch chain.
    SetEpochChain(EpochChain),
    /// Set the sequence number above which the log is complete.
    SetCompleteAboveSeq(u64),
    /// Set the log's highest sequence number, which need not have an entry.
    SetEndSeq(u64),
    /// Set a room's trim watermark; 0 removes it.
    SetTrimWatermark(Room, u64),
    /// Set or delete a recovery record.
    SetRecoveryRecord(PrivateSessionId, Option<StoredRecoveryRecord>),
    /// Set whether the log is suspect. Only earlier releases kept such logs.
    SetMayHaveLostEntries(bool),
    /// Set or clear the sequence number of a room's latest unconfirmed event in an epoch.
    SetUnconfirmedEvent(Room, EpochId, Option<u64>),
    /// Erase a room's replaced and removed events from the files, after this action's writes.
    EraseDeadEvents(Room),
}

impl LogWrite {
    pub(super) fn set_exact_bound(bound: Option<u64>) -> Self {
        Self::SetTrimWatermark(EXACT_BOUND_NAME.into(), bound.map_or(0, |seq| seq + 1))
    }
}

/// A slot's log as loaded from the store: the result of its [`LogWrite`]s.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredLog {
    pub epoch_chain: EpochChain,
    pub entries: BTreeMap<u64, EntryRow>,
    pub complete_above_seq: u64,
    /// The log's highest sequence number as last written explicitly. Stored entries above it extend
    /// the log.
    pub end_seq: u64,
    pub trim_watermarks: BTreeMap<Room, u64>,
    pub recovery_records: BTreeMap<PrivateSessionId, RecordRow>,
    pub may_have_lost_entries: bool,
    pub unconfirmed_event_seqs: BTreeMap<(Room, EpochId), u64>,
}

impl SlotLog {
    /// Rebuilds a log and its indexes from the stored form.
    pub(in super::super) fn load(
        stored: StoredLog,
        room_limits: RoomLimitsFn,
        payload_pool: PayloadPool,
    ) -> Self {
        let mut log = Self {
            entries: EntryTable::new(room_limits, payload_pool),
            epoch_chain: stored.epoch_chain,
            complete_above_seq: stored.complete_above_seq,
            end_seq: stored.end_seq.max(stored.complete_above_seq),
            ..Self::default()
        };
        for (room, seq) in stored.trim_watermarks {
            if room == EXACT_BOUND_NAME {
                log.exact_bound = seq.checked_sub(1);
            } else {
                log.trim_watermarks.set(&room, seq);
            }
        }
        for (pid, row) in stored.recovery_records {
            log.recovery_records.set(&pid, Some(row));
        }
        for (seq, row) in stored.entries {
            log.end_seq = log.end_seq.max(seq);
            let is_trimmed = log.is_trimmed(seq, &row);
            log.entries.insert(seq, row);
            if is_trimmed {
                log.entries.trim_to_stub(seq);
            }
        }
        log
    }

    /// Removes the record changes that earlier releases stored as entries. Call it after `load`.
    pub(in super::super) fn remove_stored_record_changes(&mut self) -> Vec<LogWrite> {
        let mut writes = Vec::new();
        while let Some(seq) = self.entries.oldest_record_change_seq() {
            self.drop_stored_entry(seq, self.end_seq, &mut writes);
        }
        writes
    }

    /// Returns the writes that store the entries above `after`.
    pub(in super::super) fn writes_for_entries_after(&self, after: u64) -> Vec<LogWrite> {
        let writes = self.entries.range(after, self.end_seq).map(|(seq, row)| {
            let entry = NumberedRow {
                seq,
                row: row.clone(),
            };
            match row.record_change() {
                Some((pid, _)) => {
                    LogWrite::AppendRecordChange(entry, self.recovery_records.row(pid).cloned())
                }
                None => LogWrite::PutEvent(entry),
            }
        });
        writes.collect()
    }
}
