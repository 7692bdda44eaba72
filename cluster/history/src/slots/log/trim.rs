//! Log compaction: trims entries by age, count and size, according to each room's limits.
//!
//! Trimming raises the watermark of each affected room instead of the slot's `complete_above_seq`,
//! so a client in a quiet room keeps a valid position however busy the slot's other rooms are. A
//! trimmed entry stays as a stub until its id expires from the idempotency cache.
//!
//! Trimming stores only a watermark. An event's row stays on disk with its id, and is rewritten
//! without its data if it is deleted, or if the store has too much such data.

use super::super::Room;
use super::super::rows::EntryRow;
use super::{LogWrite, SlotLog, WatermarkLimits};

/// Retention limits that apply to whole slots.
#[derive(Clone, Copy, Debug)]
pub struct LogLimits {
    /// Time for which an emit's id is remembered for deduplication.
    pub emit_id_ttl_ms: u64,
    /// Maximum number of per-room trim watermarks in one slot.
    pub max_trim_watermarks: usize,
    /// Maximum memory for the history of all slots on a node; see rule *evict*.
    pub max_memory_bytes: u64,
}

impl LogLimits {
    /// Returns the limits on one slot's watermarks. Together they may take a quarter of the memory.
    pub(in super::super) fn for_watermarks(&self, slot_count: u16) -> WatermarkLimits {
        WatermarkLimits {
            max_count: self.max_trim_watermarks,
            max_bytes: self.max_memory_bytes / 4 / u64::from(slot_count),
        }
    }
}

impl SlotLog {
    pub(in super::super) fn refresh_room_limits(&mut self) {
        self.entries.rooms.refresh_limits();
    }

    /// Trims entries that exceed their limits, but none above `up_to`, since only committed entries
    /// may be dropped. Cheap when there is nothing to trim.
    pub(in super::super) fn trim(
        &mut self,
        limits: &LogLimits,
        wall_ms: u64,
        up_to: u64,
        writes: &mut Vec<LogWrite>,
    ) {
        for room in std::mem::take(&mut self.entries.rooms.over_limit) {
            let Some(excess) = self.trim_seq_to_meet_limits(&room) else {
                continue;
            };
            self.trim_room(&room, excess.min(up_to), writes);
            if excess > up_to {
                self.entries.rooms.over_limit.insert(room);
            }
        }
        let is_expired = |log: &Self, seq: u64, retention_ms: u64| {
            let is_old =
                |row: &EntryRow| wall_ms.saturating_sub(row.appended_at_ms()) > retention_ms;
            seq <= up_to && log.entries.get(seq).is_some_and(is_old)
        };
        let next_expired_event = |log: &Self| {
            let mut oldest = log.entries.rooms.oldest_by_retention_ms();
            oldest.find(|(retention_ms, seq)| is_expired(log, *seq, *retention_ms))
        };
        while let Some((_, seq)) = next_expired_event(self) {
            self.trim_event(seq, writes);
        }
        while let Some(seq) = self.entries.stubs.oldest_seq()
            && is_expired(self, seq, limits.emit_id_ttl_ms)
            && !self.may_be_recent(seq)
        {
            self.drop_stored_entry(seq, up_to, writes);
        }
        // The record table has their effect, and a node that catches up gets that table.
        while let Some(seq) = self.entries.oldest_record_change_seq()
            && seq <= up_to
        {
            self.entries.remove(seq);
        }
    }

    /// Returns the sequence number up to which a room must be trimmed to meet its limits.
    fn trim_seq_to_meet_limits(&self, room: &Room) -> Option<u64> {
        let events = self.entries.rooms.get(room)?;
        let (mut count, mut bytes) = (events.seqs.len(), events.payload_bytes);
        let mut excess = None;
        for seq in &events.seqs {
            if count == 1 || events.limits.allow(count, bytes) {
                break;
            }
            count -= 1;
            bytes -= self.entries.get(*seq)?.event()?.payload_len();
            excess = Some(*seq);
        }
        excess
    }

    /// Removes an entry that has no readable payload. The log must be stored up to `stored_seq`.
    pub(super) fn drop_stored_entry(
        &mut self,
        seq: u64,
        stored_seq: u64,
        writes: &mut Vec<LogWrite>,
    ) {
        self.entries.remove(seq);
        writes.push(LogWrite::RemoveEntry(seq));
        // The last stored entry determines where a loaded log ends.
        if self.entries.range(seq, stored_seq).next().is_none() {
            writes.push(LogWrite::SetEndSeq(self.end_seq));
        }
    }

    /// Stores the oldest stubs, until at most `max_bytes` of trimmed payloads remain in the store.
    pub(in super::super) fn limit_stale_payloads(
        &mut self,
        max_bytes: u64,
        writes: &mut Vec<LogWrite>,
    ) {
        while self.entries.stubs.stale_payload_bytes > max_bytes
            && let Some(stub) = self.entries.take_unstored_stub(u64::MAX)
        {
            writes.push(LogWrite::PutEvent(stub));
        }
    }

    /// Has the payloads of a room's trimmed events erased from the store's files.
    pub(in super::super) fn erase_trimmed_payloads(
        &mut self,
        room: &Room,
        writes: &mut Vec<LogWrite>,
    ) {
        self.store_stubs_up_to(u64::MAX, writes);
        writes.push(LogWrite::EraseDeadEvents(room.clone()));
    }

    pub(super) fn store_stubs_up_to(&mut self, seq: u64, writes: &mut Vec<LogWrite>) {
        while let Some(stub) = self.entries.take_unstored_stub(seq) {
            writes.push(LogWrite::PutEvent(stub));
        }
    }

    /// Trims an event and the earlier ones of its room.
    fn trim_event(&mut self, seq: u64, writes: &mut Vec<LogWrite>) {
        if let Some(room) = self.room_of_event(seq) {
            self.trim_room(&room, seq, writes);
        }
    }

    /// Trims a room's entries up to a sequence number to stubs, which keep their ids.
    pub(in super::super) fn trim_room(
        &mut self,
        room: &Room,
        up_to: u64,
        writes: &mut Vec<LogWrite>,
    ) {
        let watermark = self.trim_watermarks.get(room);
        if watermark < up_to {
            self.has_new_watermarks |= watermark == 0;
            self.set_trim_watermark(room.clone(), up_to, writes);
        }
        let mut oldest = self.entries.rooms.get(room).map(|it| it.seqs[0]);
        while let Some(seq) = oldest.filter(|seq| *seq <= up_to) {
            oldest = self.entries.trim_to_stub(seq);
        }
    }

    /// Sets a room's watermark; 0 removes it.
    pub(super) fn set_trim_watermark(&mut self, room: Room, seq: u64, writes: &mut Vec<LogWrite>) {
        self.trim_watermarks.set(&room, seq);
        writes.push(LogWrite::SetTrimWatermark(room, seq));
    }

    /// Compacts the watermarks. Those below the start of the chain are dropped, as nothing
    /// can be proved there. If too many remain, the lowest are merged into
    /// `complete_above_seq`.
    pub(in super::super) fn compact_trim_watermarks(
        &mut self,
        limits: WatermarkLimits,
        writes: &mut Vec<LogWrite>,
    ) {
        self.has_new_watermarks = false;
        let excess_up_to = self.trim_watermarks.excess_up_to(limits);
        let from = self
            .complete_above_seq
            .max(self.seq_before_chain())
            .max(excess_up_to);
        if from > self.complete_above_seq {
            self.set_exact_bound(Some(self.exact_above_seq()), writes);
        }
        if from > self.complete_above_seq || excess_up_to > 0 {
            self.complete_above_seq = from;
            self.older_complete_range = None;
            writes.push(LogWrite::SetCompleteAboveSeq(from));
        }
        // Backfill may lower `complete_above_seq` to the start of `older_complete_range`, which
        // still needs its watermarks.
        let from = self.older_complete_range.map_or(from, |(low, _)| low);
        if std::mem::replace(&mut self.watermarks_compacted_up_to, from) != from || excess_up_to > 0
        {
            // Without their watermarks, they would be loaded as events.
            self.store_stubs_up_to(from, writes);
            for (room, _) in self.trim_watermarks.filter(|watermark| watermark <= from) {
                self.set_trim_watermark(room, 0, writes);
            }
        }
    }
}
