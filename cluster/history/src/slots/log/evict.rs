//! A log's memory use, and what it gives up when the node's history is full.

use std::ops::AddAssign;

use super::super::{PrivateSessionId, Room};
use super::entries::event_memory_bytes;
use super::eviction_order::{EvictionThresholds, Tier, Victim};
use super::{LogWrite, SlotLog};

/// Estimated memory of one or more logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogMemory {
    /// Everything that counts against [`LogLimits::max_memory_bytes`](super::LogLimits).
    pub history_bytes: u64,
    /// The part of `history_bytes` for the ids of trimmed events.
    pub emit_id_bytes: u64,
    /// The part of `history_bytes` for payloads in the node's pool, counted for each copy.
    pub shared_payload_bytes: u64,
    /// The part of `history_bytes` for the records of disconnected clients.
    pub disconnected_bytes: u64,
    /// Records of connected clients, and checkpoints. They cannot be evicted, and do not count
    /// against the limit, or enough connections would leave no room for any event.
    pub connected_bytes: u64,
    /// Data of trimmed events that is still in the store. It takes memory only at startup.
    pub stale_payload_bytes: u64,
}

impl AddAssign for LogMemory {
    fn add_assign(&mut self, other: Self) {
        self.history_bytes += other.history_bytes;
        self.emit_id_bytes += other.emit_id_bytes;
        self.shared_payload_bytes += other.shared_payload_bytes;
        self.disconnected_bytes += other.disconnected_bytes;
        self.connected_bytes += other.connected_bytes;
        self.stale_payload_bytes += other.stale_payload_bytes;
    }
}

impl LogMemory {
    /// Updates a sum after one of its logs has changed from `before` to `after`.
    pub(in super::super) fn replace(&mut self, before: Self, after: Self) {
        *self += after;
        self.history_bytes -= before.history_bytes;
        self.emit_id_bytes -= before.emit_id_bytes;
        self.shared_payload_bytes -= before.shared_payload_bytes;
        self.disconnected_bytes -= before.disconnected_bytes;
        self.connected_bytes -= before.connected_bytes;
        self.stale_payload_bytes -= before.stale_payload_bytes;
    }
}

impl SlotLog {
    pub(in super::super) fn memory(&self) -> LogMemory {
        let (entries, records) = (&self.entries, &self.recovery_records);
        LogMemory {
            history_bytes: entries.rooms.memory_bytes
                + entries.stubs.memory_bytes
                + self.trim_watermarks.memory_bytes
                + records.disconnected_bytes,
            emit_id_bytes: entries.stubs.memory_bytes,
            shared_payload_bytes: entries.shared_payload_bytes,
            disconnected_bytes: records.disconnected_bytes,
            connected_bytes: records.connected_bytes,
            stale_payload_bytes: entries.stubs.stale_payload_bytes,
        }
    }

    /// Returns the memory of the events above a sequence number.
    pub(in super::super) fn event_bytes_above(&self, seq: u64) -> u64 {
        if seq >= self.end_seq {
            return 0;
        }
        let rows = self.entries.range(seq, u64::MAX);
        rows.map(|(_, row)| event_memory_bytes(row)).sum()
    }

    /// Drops the id that `next_eviction` has found.
    pub(in super::super) fn evict_emit_id(&mut self, up_to: u64, writes: &mut Vec<LogWrite>) {
        if let Some(seq) = self.entries.stubs.oldest_seq() {
            self.drop_stored_entry(seq, up_to, writes);
        }
    }

    /// Trims a run of events from `first` on, with one watermark. The run ends early once its
    /// events take `wanted_bytes`, or with its tier. Returns the room and the run's length.
    pub(in super::super) fn evict_events(
        &mut self,
        first: Victim,
        up_to: u64,
        thresholds: EvictionThresholds,
        wanted_bytes: u64,
        writes: &mut Vec<LogWrite>,
    ) -> Option<(Room, u64)> {
        let room = self.room_of_event(first.seq)?;
        let events = self.entries.rooms.get(&room)?;
        let (mut count, mut bytes, mut last_seq) = (0, 0, 0);
        for seq in events.eviction_run().take_while(|seq| *seq <= up_to) {
            let row = self.entries.get(seq)?;
            let is_in_tier = match first.tier {
                Tier::OversizedRoom => events.memory_bytes - bytes > thresholds.max_room_bytes,
                Tier::OldEvent => thresholds.is_old(row),
                Tier::Other => true,
            };
            if !is_in_tier {
                break;
            }
            (count, last_seq) = (count + 1, seq);
            bytes += event_memory_bytes(row);
            if bytes >= wanted_bytes {
                break;
            }
        }
        self.trim_room(&room, last_seq, writes);
        Some((room, count))
    }

    /// Drops the record that `next_eviction` has found.
    ///
    /// Eviction appends no log entry, so that a follower can evict too. The record's client then
    /// fails to recover here, and a copy on another replica stays correct.
    pub(in super::super) fn evict_record(&mut self, up_to: u64, writes: &mut Vec<LogWrite>) {
        if let Some((_, pid)) = self.recovery_records.earliest_disconnect(up_to) {
            let pid = PrivateSessionId::copy_from_slice(pid);
            self.recovery_records.set(&pid, None);
            self.removed_records.insert(&pid);
            writes.push(LogWrite::SetRecoveryRecord(pid, None));
        }
    }
}
