//! A log's trim watermarks, and their memory use.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::super::Room;

/// Memory of a watermark apart from the room's name, which this table and the index of the store's
/// journal both hold.
const WATERMARK_OVERHEAD_BYTES: usize = 120;

/// Limits on the watermarks of one slot.
#[derive(Clone, Copy, Debug)]
pub(in super::super) struct WatermarkLimits {
    pub max_count: usize,
    pub max_bytes: u64,
}

/// For each room, the sequence number up to which it is trimmed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in super::super) struct WatermarkTable {
    by_room: BTreeMap<Box<[u8]>, u64>,
    pub(super) memory_bytes: u64,
}

impl WatermarkTable {
    /// Returns a room's watermark, or 0 if it has none.
    pub(in super::super) fn get(&self, room: &[u8]) -> u64 {
        self.by_room.get(room).copied().unwrap_or(0)
    }

    /// Sets a room's watermark; 0 removes it.
    pub(super) fn set(&mut self, room: &[u8], seq: u64) {
        match (self.by_room.get_mut(room), seq) {
            (None, 0) => {}
            (None, _) => {
                self.by_room.insert(room.into(), seq);
                self.memory_bytes += memory_bytes(room);
            }
            (Some(_), 0) => {
                self.by_room.remove(room);
                self.memory_bytes -= memory_bytes(room);
            }
            (Some(watermark), _) => *watermark = seq,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.by_room.len()
    }

    /// Returns the watermarks of the rooms from `start` on.
    pub(super) fn iter_from(
        &self,
        start: Bound<&[u8]>,
    ) -> impl Iterator<Item = (Room, u64)> + use<'_> {
        let watermarks = self.by_room.range::<[u8], _>((start, Bound::Unbounded));
        watermarks.map(|(room, seq)| (Room::copy_from_slice(room), *seq))
    }

    /// Returns the watermarks for which `is_wanted` holds.
    pub(super) fn filter(&self, is_wanted: impl Fn(u64) -> bool) -> Vec<(Room, u64)> {
        let wanted = self.by_room.iter().filter(|(_, seq)| is_wanted(**seq));
        wanted
            .map(|(room, seq)| (Room::copy_from_slice(room), *seq))
            .collect()
    }

    pub(super) fn is_half_full(&self, limits: WatermarkLimits) -> bool {
        self.len() > limits.max_count / 2 || self.memory_bytes > limits.max_bytes / 2
    }

    /// Returns the watermark that has `rank` lower ones. `rank` must be below `len`.
    pub(super) fn nth_lowest(&self, rank: usize) -> u64 {
        let mut seqs: Vec<u64> = self.by_room.values().copied().collect();
        *seqs.select_nth_unstable(rank).1
    }

    /// Returns the sequence number up to which watermarks must be dropped to meet the limits, or 0.
    pub(super) fn excess_up_to(&self, limits: WatermarkLimits) -> u64 {
        let mut kept = limits.max_count;
        if self.memory_bytes > limits.max_bytes {
            // Free an eighth more, so that the next watermark does not cause another scan.
            let fitting = limits.max_bytes * self.len() as u64 / self.memory_bytes;
            kept = kept.min(fitting as usize * 7 / 8);
        }
        match self.len() > kept {
            true => self.nth_lowest(self.len() - kept - 1),
            false => 0,
        }
    }
}

fn memory_bytes(room: &[u8]) -> u64 {
    (2 * room.len() + WATERMARK_OVERHEAD_BYTES) as u64
}
