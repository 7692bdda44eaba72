//! Per-room indexes of the readable entries, and per-room retention limits.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;

use super::super::Room;
use super::super::rows::EventView;

/// Memory of a room's index apart from its name and its entries.
const ROOM_OVERHEAD_BYTES: u64 = 256;

/// Size below which all rooms count as equally small, so that their oldest events are evicted
/// first.
const SMALL_ROOM_BYTES: u64 = 4 << 10;
/// Maximum number of events that a room loses before the other rooms of its size lose theirs.
const MAX_EVICTION_RUN: usize = 16;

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

    /// Returns whether a room may retain this many entries with this total payload size.
    pub(super) fn allow(&self, entry_count: usize, payload_bytes: u64) -> bool {
        entry_count <= self.max_entries && payload_bytes <= self.max_bytes
    }
}

/// Maps a room to its retention limits. The results are cached until
/// [`History::refresh_room_limits`](crate::History::refresh_room_limits).
#[derive(Clone)]
pub struct RoomLimitsFn(Arc<dyn Fn(&Room) -> RoomLimits + Send + Sync>);

impl RoomLimitsFn {
    /// Wraps a function that is called whenever a room gets its first readable entry.
    pub fn new(limits_for: impl Fn(&Room) -> RoomLimits + Send + Sync + 'static) -> Self {
        Self(Arc::new(limits_for))
    }

    pub(crate) fn limits_for(&self, room: &Room) -> RoomLimits {
        (self.0)(room)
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

/// Index of one room's readable events. Never empty.
#[derive(Clone, Debug)]
pub(super) struct RoomEvents {
    /// Sequence numbers in ascending order.
    pub(super) seqs: VecDeque<u64>,
    pub(super) payload_bytes: u64,
    pub(super) memory_bytes: u64,
    /// Number of the events that are gap markers.
    pub(super) gap_count: usize,
    pub(super) limits: RoomLimits,
}

/// Indexes of a log's readable events by room.
#[derive(Clone, Debug, Default)]
pub(super) struct RoomTable {
    by_name: BTreeMap<Box<[u8]>, Box<RoomEvents>>,
    order: RoomOrder,
    /// Rooms that exceed their entry or byte limit.
    pub(super) over_limit: BTreeSet<Room>,
    pub(super) limits_fn: RoomLimitsFn,
    pub(super) event_count: usize,
    /// Memory of the events and of these indexes.
    pub(super) memory_bytes: u64,
}

/// The sequence number of each room's oldest event, in the orders of expiry and of eviction.
#[derive(Clone, Debug, Default)]
struct RoomOrder {
    by_retention_ms: BTreeMap<u64, BTreeSet<u64>>,
    by_size_class: BTreeSet<(Reverse<u32>, u64)>,
}

impl RoomEvents {
    /// Returns the oldest events, which may be evicted together: up to a quarter of a large room's.
    pub(super) fn eviction_run(&self) -> impl Iterator<Item = u64> {
        let len = match self.memory_bytes < SMALL_ROOM_BYTES {
            true => 1,
            false => (self.seqs.len() / 4).clamp(1, MAX_EVICTION_RUN),
        };
        self.seqs.iter().copied().take(len)
    }

    /// Returns the room's size class and its oldest event.
    fn rank(&self) -> Option<(Reverse<u32>, u64)> {
        Some((Reverse(size_class(self.memory_bytes)), *self.seqs.front()?))
    }
}

impl RoomOrder {
    /// Applies `change` to a room, and moves the room to its new place.
    fn update(&mut self, room: &mut RoomEvents, change: impl FnOnce(&mut RoomEvents)) {
        let before = room.rank();
        change(room);
        if room.rank() == before {
            return;
        }
        let by_age = self
            .by_retention_ms
            .entry(room.limits.retention_ms)
            .or_default();
        if let Some(rank @ (_, seq)) = before {
            self.by_size_class.remove(&rank);
            by_age.remove(&seq);
        }
        if let Some(rank @ (_, seq)) = room.rank() {
            self.by_size_class.insert(rank);
            by_age.insert(seq);
        }
    }
}

impl RoomTable {
    pub(super) fn get(&self, room: &[u8]) -> Option<&RoomEvents> {
        self.by_name.get(room).map(|events| &**events)
    }

    /// Returns the sequence numbers of a room's events in `(after, up_to]`.
    pub(super) fn seqs(
        &self,
        room: &[u8],
        after: u64,
        up_to: u64,
    ) -> impl Iterator<Item = u64> + use<'_> {
        let later = self.get(room).into_iter().flat_map(move |events| {
            events
                .seqs
                .range(events.seqs.partition_point(|seq| *seq <= after)..)
        });
        later.copied().take_while(move |seq| *seq <= up_to)
    }

    /// Returns each retention time with the oldest event that has it.
    pub(super) fn oldest_by_retention_ms(&self) -> impl Iterator<Item = (u64, u64)> {
        let groups = self.order.by_retention_ms.iter();
        groups.filter_map(|(retention_ms, seqs)| Some((*retention_ms, *seqs.first()?)))
    }

    /// Returns each room's size class and oldest event: the largest class first, and within a class
    /// the oldest event.
    pub(super) fn largest_first(&self) -> impl Iterator<Item = (u32, u64)> {
        let ranks = self.order.by_size_class.iter();
        ranks.map(|(Reverse(size_class), seq)| (*size_class, *seq))
    }

    /// Returns each size class with its oldest event, the largest class first.
    pub(super) fn oldest_by_size_class(&self) -> impl Iterator<Item = (u32, u64)> {
        let ranks = &self.order.by_size_class;
        let oldest = std::iter::successors(ranks.first(), move |(Reverse(size_class), _)| {
            ranks
                .range((Reverse(size_class.checked_sub(1)?), 0)..)
                .next()
        });
        oldest.map(|(Reverse(size_class), seq)| (*size_class, *seq))
    }

    /// Replaces each room's cached limits.
    pub(super) fn refresh_limits(&mut self) {
        self.order.by_retention_ms.clear();
        for (name, room) in &mut self.by_name {
            let name = Room::copy_from_slice(name);
            room.limits = self.limits_fn.limits_for(&name);
            let by_age = self.order.by_retention_ms.entry(room.limits.retention_ms);
            by_age.or_default().extend(room.seqs.front());
            if !room.limits.allow(room.seqs.len(), room.payload_bytes) {
                self.over_limit.insert(name);
            }
        }
    }

    /// Adds an event that takes `bytes` of memory.
    pub(super) fn insert(&mut self, seq: u64, event: EventView<'_>, bytes: u64) {
        let room = match self.by_name.get_mut(event.room) {
            Some(room) => room,
            None => {
                self.memory_bytes += ROOM_OVERHEAD_BYTES + event.room.len() as u64;
                let room = RoomEvents {
                    seqs: VecDeque::new(),
                    payload_bytes: 0,
                    memory_bytes: 0,
                    gap_count: 0,
                    limits: self
                        .limits_fn
                        .limits_for(&Room::copy_from_slice(event.room)),
                };
                self.by_name
                    .entry(event.room.into())
                    .or_insert(Box::new(room))
            }
        };
        self.order.update(room, |room| {
            match room.seqs.back().is_none_or(|last| *last < seq) {
                true => room.seqs.push_back(seq),
                false => room
                    .seqs
                    .insert(room.seqs.partition_point(|other| *other < seq), seq),
            }
            room.payload_bytes += event.payload_len();
            room.memory_bytes += bytes;
            room.gap_count += usize::from(event.is_gap_marker());
        });
        self.event_count += 1;
        self.memory_bytes += bytes;
        if !room.limits.allow(room.seqs.len(), room.payload_bytes)
            && !self.over_limit.contains(event.room)
        {
            self.over_limit.insert(Room::copy_from_slice(event.room));
        }
    }

    /// Removes an event that was inserted with the same arguments. Returns the room's oldest event.
    pub(super) fn remove(&mut self, seq: u64, event: EventView<'_>, bytes: u64) -> Option<u64> {
        let room = self.by_name.get_mut(event.room)?;
        self.order.update(room, |room| {
            room.seqs
                .remove(room.seqs.partition_point(|other| *other < seq));
            room.payload_bytes -= event.payload_len();
            room.memory_bytes -= bytes;
            room.gap_count -= usize::from(event.is_gap_marker());
        });
        self.event_count -= 1;
        self.memory_bytes -= bytes;
        let oldest_seq = room.seqs.front().copied();
        if room.seqs.is_empty() {
            self.by_name.remove(event.room);
            self.memory_bytes -= ROOM_OVERHEAD_BYTES + event.room.len() as u64;
        } else if room.seqs.len() < room.seqs.capacity() / 4 {
            room.seqs.shrink_to(2 * room.seqs.len());
        }
        oldest_seq
    }
}

/// Returns the size class of a room, which rises with each doubling of its memory.
pub(super) fn size_class(memory_bytes: u64) -> u32 {
    u64::BITS - (memory_bytes / SMALL_ROOM_BYTES).leading_zeros()
}
