//! The stored form of a log, and the writes that change it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::super::{Entry, EpochChain, EpochId, Pid, Room, StoredRecord};
use super::{RoomLimitsFn, SlotLog};

/// A change of what is stored of a slot's log. Those of one action are stored as one piece, and
/// actions in their order: after a kill a prefix of them is found, and all that were flushed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LogWrite {
    /// Store an entry under its number, in place of one that is there.
    PutEntry(Arc<Entry>),
    /// Remove an entry.
    RemoveEntry(u64),
    /// The log's epochs.
    Chain(EpochChain),
    /// Complete above this.
    CompleteAbove(u64),
    /// The log ends here, whether or not there is an entry.
    EndSeq(u64),
    /// A room is trimmed up to here; 0 removes the mark.
    Watermark(Room, u64),
    /// A connection's record, or none.
    Record(Pid, Option<StoredRecord>),
    /// Whether the newest part may be missing.
    Suspect(bool),
    /// The number of a room's latest unconfirmed event in an epoch, or none.
    Unconfirmed(Room, EpochId, Option<u64>),
}

/// A slot's log as it is stored, or what [`Write`]s have made of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredLog {
    pub chain: EpochChain,
    pub entries: BTreeMap<u64, Arc<Entry>>,
    pub complete_above: u64,
    /// See [`Write::End`]; entries above it count as well.
    pub end_seq: u64,
    pub watermarks: BTreeMap<Room, u64>,
    pub records: BTreeMap<Pid, StoredRecord>,
    pub suspect: bool,
    pub unconfirmed: BTreeMap<(Room, EpochId), u64>,
}

impl SlotLog {
    /// The log as it was stored.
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
