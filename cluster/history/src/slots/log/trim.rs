//! Log compaction: trims entries by age, count and size, according to each room's limits.
//!
//! Trimming raises the watermark of each affected room instead of the slot's `complete_above_seq`,
//! so a client in a quiet room keeps a valid position however busy the slot's other rooms are. A
//! trimmed entry stays as a stub until its id expires from the idempotency cache.

use std::sync::Arc;

use super::super::{Entry, EntryBody, Room};
use super::{LogWrite, SlotLog};

/// Retention limits that apply to whole slots.
#[derive(Clone, Copy, Debug)]
pub struct LogLimits {
    /// Time for which an emit's id is remembered for deduplication.
    pub emit_id_ttl_ms: u64,
    /// Maximum number of per-room trim watermarks in one slot.
    pub max_trim_watermarks: usize,
    /// Maximum memory for the entries of all slots on a node. The oldest are evicted first.
    pub max_memory_bytes: u64,
}

/// Estimated memory of an entry and its index slots, excluding the payload.
const ENTRY_OVERHEAD_BYTES: u64 = 256;

impl SlotLog {
    /// Trims entries that exceed their limits, but none above `up_to`, since only committed entries
    /// may be dropped. Cheap when there is nothing to trim.
    pub(in super::super) fn trim(
        &mut self,
        limits: &LogLimits,
        wall_ms: u64,
        up_to: u64,
        writes: &mut Vec<LogWrite>,
    ) {
        for room in std::mem::take(&mut self.over_limit_rooms) {
            let excess = self
                .readable_entries_by_room
                .get(&room)
                .and_then(|readable| readable.trim_seq_to_meet_limits(self));
            let Some(excess) = excess else {
                continue;
            };
            self.trim_room(&room, excess.min(up_to), writes);
            if excess > up_to {
                self.over_limit_rooms.insert(room);
            }
        }
        let end = self.entries.len();
        while let Some(seq) = self.next_expired_seq(wall_ms, up_to) {
            self.expire_entry(seq, writes);
        }
        if self.entries.len() < end {
            writes.push(LogWrite::SetEndSeq(self.end_seq));
        }
        self.compact_trim_watermarks(limits, writes);
    }

    /// Returns the entries' estimated memory use, on which the memory limit and the metrics are
    /// based.
    pub(in super::super) fn memory_bytes(&self) -> u64 {
        self.payload_bytes + ENTRY_OVERHEAD_BYTES * self.entries.len() as u64
    }

    /// Returns the append time and sequence number of the oldest entry at or below `up_to`.
    pub(in super::super) fn oldest_evictable_entry(&self, up_to: u64) -> Option<(u64, u64)> {
        let seqs = self
            .expiry_index
            .oldest_seq_per_retention_time()
            .map(|(_, seq)| seq);
        let with_time = |seq| Some((self.entries.get(&seq)?.appended_at_ms, seq));
        seqs.filter(|seq| *seq <= up_to).filter_map(with_time).min()
    }

    /// Expires the oldest entries until `excess` bytes are freed, but only a bounded number per
    /// call.
    pub(in super::super) fn evict_oldest(
        &mut self,
        up_to: u64,
        excess: u64,
        writes: &mut Vec<LogWrite>,
    ) {
        const MAX_EVICTIONS_PER_CALL: usize = 16;
        let before = self.memory_bytes();
        for _ in 0..MAX_EVICTIONS_PER_CALL {
            if before - self.memory_bytes() >= excess {
                break;
            }
            let Some((_, seq)) = self.oldest_evictable_entry(up_to) else {
                break;
            };
            self.expire_entry(seq, writes);
        }
        self.watermarks_changed = true;
        writes.push(LogWrite::SetEndSeq(self.end_seq));
    }

    /// Returns an entry at or below `up_to` whose retention time has passed.
    fn next_expired_seq(&self, wall_ms: u64, up_to: u64) -> Option<u64> {
        let is_expired = |(retention_ms, seq): &(u64, u64)| {
            let at_ms = self
                .entries
                .get(seq)
                .map_or(0, |entry| entry.appended_at_ms);
            *seq <= up_to && wall_ms.saturating_sub(at_ms) > *retention_ms
        };
        self.expiry_index
            .oldest_seq_per_retention_time()
            .find(is_expired)
            .map(|(_, seq)| seq)
    }

    /// Trims an entry to a stub, or removes it if it has no readable payload.
    fn expire_entry(&mut self, seq: u64, writes: &mut Vec<LogWrite>) {
        let room = self.entries.get(&seq).and_then(|entry| match &entry.body {
            EntryBody::Event { room, payload, .. } if payload.is_some() => Some(room.clone()),
            _ => None,
        });
        if let Some(room) = room.filter(|room| self.room_trim_watermark(room) < seq) {
            self.trim_room(&room, seq, writes);
        } else {
            self.remove_entry(seq);
            writes.push(LogWrite::RemoveEntry(seq));
        }
    }

    /// Trims a room's entries up to a sequence number to stubs, which keep their ids.
    pub(super) fn trim_room(&mut self, room: &Room, up_to: u64, writes: &mut Vec<LogWrite>) {
        if self.trim_watermarks.get(room).copied().unwrap_or(0) >= up_to {
            return;
        }
        self.trim_watermarks.insert(room.clone(), up_to);
        writes.push(LogWrite::SetTrimWatermark(room.clone(), up_to));
        self.watermarks_changed = true;
        let Some(readable) = self.readable_entries_by_room.get(room) else {
            return;
        };
        let count = readable.seqs.partition_point(|seq| *seq <= up_to);
        let gone: Vec<u64> = readable.seqs.range(..count).copied().collect();
        for seq in gone {
            if let Some(entry) = self.remove_entry(seq) {
                let entry = Arc::new(without_payload(&entry));
                writes.push(LogWrite::PutEntry(Arc::clone(&entry)));
                self.insert_entry(entry);
            }
        }
    }

    /// Compacts the watermarks. Those below the oldest epoch in the chain are dropped, as no
    /// position there is valid. If too many remain, the lowest are merged into
    /// `complete_above_seq`.
    fn compact_trim_watermarks(&mut self, limits: &LogLimits, writes: &mut Vec<LogWrite>) {
        let state = (self.epoch_chain.lowest_seq(), self.complete_above_seq);
        if !std::mem::take(&mut self.watermarks_changed)
            && self.seq_bounds_at_last_compaction == state
        {
            return;
        }
        let mut from = self.complete_above_seq.max(
            self.epoch_chain
                .lowest_seq()
                .saturating_sub(1)
                .min(self.end_seq),
        );
        if self.trim_watermarks.len() > limits.max_trim_watermarks {
            let mut watermarks: Vec<u64> = self.trim_watermarks.values().copied().collect();
            watermarks.sort_unstable();
            from = from.max(watermarks[watermarks.len() - limits.max_trim_watermarks - 1]);
        }
        if from > self.complete_above_seq {
            self.complete_above_seq = from;
            self.older_complete_range = self.older_complete_range.filter(|(low, _)| *low > from);
            writes.push(LogWrite::SetCompleteAboveSeq(from));
        }
        // Backfill may lower `complete_above_seq` to the start of `older_complete_range`, which
        // still needs its watermarks.
        let from = self.older_complete_range.map_or(from, |(low, _)| low);
        let low = self
            .trim_watermarks
            .iter()
            .filter(|(_, watermark)| **watermark <= from);
        let low: Vec<Room> = low.map(|(room, _)| room.clone()).collect();
        for room in low {
            self.trim_watermarks.remove(&room);
            writes.push(LogWrite::SetTrimWatermark(room, 0));
        }
        self.seq_bounds_at_last_compaction =
            (self.epoch_chain.lowest_seq(), self.complete_above_seq);
    }
}

pub(super) fn without_payload(entry: &Entry) -> Entry {
    let mut stub = entry.clone();
    if let EntryBody::Event { payload, .. } = &mut stub.body {
        *payload = None;
    }
    stub
}
