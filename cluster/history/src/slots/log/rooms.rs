//! Per-room indexes of the readable entries, and per-room retention limits.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;

use super::super::{Entry, EntryBody, Room};
use super::SlotLog;

/// Limits on how much of a room's history is retained. The oldest entries are trimmed first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoomLimits {
    /// Maximum number of entries.
    pub max_entries: usize,
    /// Maximum total payload size. The newest entry is retained whatever its size.
    pub max_bytes: u64,
    /// Time for which an entry stays readable: the recovery window, plus the time that it can take
    /// to detect a disconnect.
    pub retention_ms: u64,
}

impl RoomLimits {
    /// No limits.
    pub const UNLIMITED: Self = Self {
        max_entries: usize::MAX,
        max_bytes: u64::MAX,
        retention_ms: u64::MAX,
    };
}

/// Maps a room to its retention limits. Must always return the same limits for the same room.
#[derive(Clone)]
pub struct RoomLimitsFn(Arc<dyn Fn(&Room) -> RoomLimits + Send + Sync>);

impl RoomLimitsFn {
    /// Wraps a function that is called whenever a room gets its first readable entry.
    pub fn new(limits_for: impl Fn(&Room) -> RoomLimits + Send + Sync + 'static) -> Self {
        Self(Arc::new(limits_for))
    }
}

impl From<RoomLimits> for RoomLimitsFn {
    /// Applies the same limits to all rooms.
    fn from(limits: RoomLimits) -> Self {
        Self::new(move |_| limits)
    }
}

impl Default for RoomLimitsFn {
    fn default() -> Self {
        RoomLimits::UNLIMITED.into()
    }
}

impl fmt::Debug for RoomLimitsFn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RoomLimitsFn(..)")
    }
}

/// Index of one room's readable entries.
#[derive(Clone, Debug)]
pub(super) struct RoomEntryIndex {
    /// Sequence numbers in ascending order.
    pub(super) seqs: VecDeque<u64>,
    payload_bytes: u64,
    limits: RoomLimits,
}

impl RoomEntryIndex {
    fn is_over_limit(&self) -> bool {
        self.seqs.len() > self.limits.max_entries || self.payload_bytes > self.limits.max_bytes
    }

    /// Returns the sequence number up to which the room must be trimmed to meet its limits.
    pub(super) fn trim_seq_to_meet_limits(&self, log: &SlotLog) -> Option<u64> {
        let (mut count, mut bytes) = (self.seqs.len(), self.payload_bytes);
        let mut excess = None;
        for seq in self.seqs.iter().take(self.seqs.len().saturating_sub(1)) {
            if count <= self.limits.max_entries && bytes <= self.limits.max_bytes {
                break;
            }
            count -= 1;
            bytes -= log.entries.get(seq).map_or(0, |entry| payload_len(entry));
            excess = Some(*seq);
        }
        excess
    }
}

/// Sequence numbers grouped by retention time, oldest first within each group.
#[derive(Clone, Debug, Default)]
pub(super) struct ExpiryIndex(BTreeMap<u64, BTreeSet<u64>>);

impl ExpiryIndex {
    fn add(&mut self, retention_ms: u64, seq: u64) {
        self.0.entry(retention_ms).or_default().insert(seq);
    }

    fn remove(&mut self, retention_ms: u64, seq: u64) {
        if let Some(seqs) = self.0.get_mut(&retention_ms) {
            seqs.remove(&seq);
            if seqs.is_empty() {
                self.0.remove(&retention_ms);
            }
        }
    }

    /// Returns the retention time and oldest sequence number of each group.
    pub(super) fn oldest_seq_per_retention_time(&self) -> impl Iterator<Item = (u64, u64)> {
        let spans = self.0.iter();
        spans.filter_map(|(retention_ms, seqs)| Some((*retention_ms, *seqs.first()?)))
    }
}

fn payload_len(entry: &Entry) -> u64 {
    match &entry.body {
        EntryBody::Event {
            payload: payload_len,
            ..
        } => payload_len.as_ref().map_or(0, |it| it.len() as u64),
        EntryBody::RecoveryRecordChange { .. } => 0,
    }
}

impl SlotLog {
    /// Inserts an entry into the log and its indexes. The entry is readable if it has a payload.
    pub(super) fn insert_entry(&mut self, entry: Arc<Entry>) {
        let seq = entry.position.seq;
        let is_last = self
            .entries
            .last_key_value()
            .is_none_or(|(last, _)| *last < seq);
        if !is_last && self.entries.contains_key(&seq) {
            self.remove_entry(seq);
        }
        let mut retention_ms = self.emit_id_ttl_ms;
        if let EntryBody::Event {
            room,
            emit_id,
            payload: it,
        } = &entry.body
        {
            let known = self
                .seq_by_emit_id
                .entry((room.clone(), emit_id.clone()))
                .or_insert(seq);
            *known = seq.max(*known);
            if entry.as_multi_room_event().is_some() {
                self.multi_room_event_seqs.insert((room.clone(), seq));
            }
            if it.is_some() {
                let readable = self
                    .readable_entries_by_room
                    .entry(room.clone())
                    .or_insert_with(|| RoomEntryIndex {
                        seqs: VecDeque::new(),
                        payload_bytes: 0,
                        limits: (self.room_limits.0)(room),
                    });
                retention_ms = readable.limits.retention_ms;
                readable.payload_bytes += payload_len(&entry);
                self.readable_entry_count += 1;
                self.payload_bytes += payload_len(&entry);
                if readable.seqs.back().is_none_or(|last| *last < seq) {
                    readable.seqs.push_back(seq);
                } else {
                    let at = readable.seqs.partition_point(|other| *other < seq);
                    readable.seqs.insert(at, seq);
                }
                if readable.is_over_limit() {
                    self.over_limit_rooms.insert(room.clone());
                }
            }
        }
        self.expiry_index.add(retention_ms, seq);
        self.entries.insert(seq, entry);
    }

    /// Removes an entry from the log and all indexes.
    pub(super) fn remove_entry(&mut self, seq: u64) -> Option<Arc<Entry>> {
        let entry = self.entries.remove(&seq)?;
        let mut retention_ms = self.emit_id_ttl_ms;
        if let EntryBody::Event {
            room,
            emit_id,
            payload: it,
        } = &entry.body
        {
            let key = (room.clone(), emit_id.clone());
            if self.seq_by_emit_id.get(&key) == Some(&seq) {
                self.seq_by_emit_id.remove(&key);
            }
            if entry.as_multi_room_event().is_some() {
                self.multi_room_event_seqs.remove(&(room.clone(), seq));
            }
            if it.is_some()
                && let Some(readable) = self.readable_entries_by_room.get_mut(room)
            {
                retention_ms = readable.limits.retention_ms;
                readable.payload_bytes -= payload_len(&entry);
                self.readable_entry_count -= 1;
                self.payload_bytes -= payload_len(&entry);
                let at = readable.seqs.partition_point(|other| *other < seq);
                readable.seqs.remove(at);
                if readable.seqs.is_empty() {
                    self.readable_entries_by_room.remove(room);
                }
            }
        }
        self.expiry_index.remove(retention_ms, seq);
        Some(entry)
    }

    /// Returns the number of readable entries and their total payload size.
    pub(in super::super) fn readable_count_and_bytes(&self) -> (usize, u64) {
        (self.readable_entry_count, self.payload_bytes)
    }
}
