//! The stored form of a log, and the writes that change it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::super::{Entry, EpochChain, EpochId, Pid, Room, StoredRecord};
use super::{RoomLimitsFn, SlotLog};

/// A change to a slot's stored log.
///
/// The writes of one action are stored atomically, and actions are stored in order. After a crash
/// the store has a prefix of them that includes all flushed ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LogWrite {
    /// Store an entry under its sequence number, replacing any existing one.
    PutEntry(Arc<Entry>),
    /// Remove the entry with this sequence number.
    RemoveEntry(u64),
    /// Set the epoch chain.
    Chain(EpochChain),
    /// Set the sequence number above which the log is complete.
    CompleteAbove(u64),
    /// Set the log's highest sequence number, which need not have an entry.
    EndSeq(u64),
    /// Set a room's trim watermark; 0 removes it.
    Watermark(Room, u64),
    /// Set or delete a recovery record.
    Record(Pid, Option<StoredRecord>),
    /// Set whether the newest entries may be missing.
    Suspect(bool),
    /// Set or clear the sequence number of a room's latest unconfirmed event in an epoch.
    Unconfirmed(Room, EpochId, Option<u64>),
}

/// A slot's log as loaded from the store: the result of its [`LogWrite`]s.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredLog {
    pub chain: EpochChain,
    pub entries: BTreeMap<u64, Arc<Entry>>,
    pub complete_above: u64,
    /// See [`LogWrite::EndSeq`]. Stored entries above it extend the log.
    pub end_seq: u64,
    pub watermarks: BTreeMap<Room, u64>,
    pub records: BTreeMap<Pid, StoredRecord>,
    pub suspect: bool,
    pub unconfirmed: BTreeMap<(Room, EpochId), u64>,
}

impl SlotLog {
    /// Rebuilds a log and its indexes from the stored form.
    pub(in super::super) fn load(
        stored: StoredLog,
        id_ttl_ms: u64,
        room_limits: RoomLimitsFn,
    ) -> Self {
        let mut log = Self {
            id_ttl_ms,
            room_limits,
            watermarks_changed: true,
            chain: stored.chain,
            complete_above: stored.complete_above,
            end_seq: stored.end_seq.max(stored.complete_above),
            trim_watermarks: stored.watermarks,
            records: stored.records,
            ..Self::default()
        };
        for (seq, entry) in stored.entries {
            log.end_seq = log.end_seq.max(seq);
            let entry = log.stub_if_trimmed(entry);
            log.index(entry);
        }
        log
    }
}
