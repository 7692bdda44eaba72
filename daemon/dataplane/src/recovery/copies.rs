//! Deduplicates an emit that was copied to several recoverable rooms, so that a socket in
//! more than one of them gets it once.
//!
//! Copies arrive in any order, and some much later, when the emitter retries for rooms that had no
//! owner. Each such emit gets a number, and each socket tracks the numbers that it has received.
//! The node has one table, because every shard gets each copy for a large room.
//! Early eviction can cause a duplicate, but never a loss.

use std::{
    collections::{HashMap, VecDeque},
    hash::{BuildHasher, RandomState},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::Mutex;
use tidings_common::{
    expiring_map::shrink_if_sparse,
    memory::{MemoryCharge, MemoryUse},
};

use crate::{cursor::slot::Position, event::IDEMPOTENCY_WINDOW};

/// How long after the first copy others may arrive: the idempotency window plus time in transit.
pub(super) const DUPLICATE_DETECTION_WINDOW: Duration =
    IDEMPOTENCY_WINDOW.saturating_add(Duration::from_secs(5));

/// Copies are tracked in this fraction of the node's memory; the oldest are evicted first.
const MEMORY_DIVISOR: usize = 16;

/// Maximum number of tracked copies for each shard that the node has.
const MAX_COPIES_PER_SHARD: usize = 64 << 10;

/// Estimated memory of a tracked copy, with its share of its emit.
const COPY_BYTES: usize = 128;

/// Assigns numbers to the recent emits that were copied to several rooms, so that a shard can deliver
/// each to a socket only once.
#[derive(Debug)]
pub struct MultiRoomEmits {
    tracker: Mutex<MultiRoomEmitTracker>,
    /// A copy of the tracker's field, which shards read for each recipient.
    oldest_number: AtomicU64,
}

/// The table of [`MultiRoomEmits`]. Names are kept as keyed hashes.
#[derive(Debug)]
struct MultiRoomEmitTracker {
    hasher: RandomState,
    numbers_by_id: HashMap<u64, u64>,
    /// By emit number and room.
    positions_by_copy: HashMap<u64, Position>,
    /// Oldest first.
    copies: VecDeque<TrackedCopy>,
    max_copies: usize,
    last_emit_number: u64,
    /// The lowest number that may still be in use.
    oldest_emit_number: u64,
    charge: MemoryCharge,
}

#[derive(Debug)]
struct TrackedCopy {
    id: u64,
    key: u64,
    emit_number: u64,
    arrived_at: Instant,
}

impl MultiRoomEmits {
    /// Creates the table of a node with this memory budget.
    pub fn new(budget_bytes: usize, shard_count: usize) -> Self {
        let max_copies = budget_bytes / MEMORY_DIVISOR / COPY_BYTES;
        let tracker = MultiRoomEmitTracker::new(max_copies.min(shard_count * MAX_COPIES_PER_SHARD));
        Self {
            tracker: Mutex::new(tracker),
            oldest_number: AtomicU64::new(0),
        }
    }

    /// Returns the number of the emit `id`, of which a copy is at `position` in `room`.
    pub(crate) fn number_of(&self, id: &Bytes, room: &Arc<str>, position: Position) -> u64 {
        let mut tracker = self.tracker.lock();
        let number = tracker.get_or_assign_emit_number(id, room, position, Instant::now());
        self.oldest_number
            .store(tracker.oldest_emit_number, Relaxed);
        number
    }

    /// Returns the lowest number that may still be in use.
    pub(crate) fn oldest_number(&self) -> u64 {
        self.oldest_number.load(Relaxed)
    }

    /// Removes expired emits and frees their memory. Call this every few seconds.
    pub fn sweep(&self) {
        self.tracker.lock().sweep(Instant::now());
    }
}

impl MultiRoomEmitTracker {
    fn new(max_copies: usize) -> Self {
        Self {
            hasher: RandomState::new(),
            numbers_by_id: HashMap::new(),
            positions_by_copy: HashMap::new(),
            copies: VecDeque::new(),
            max_copies,
            last_emit_number: 0,
            oldest_emit_number: 0,
            charge: MemoryUse::Caches.charge(0),
        }
    }

    /// Returns the number of the emit that a copy belongs to, assigning one if needed.
    fn get_or_assign_emit_number(
        &mut self,
        id: &Bytes,
        room: &Arc<str>,
        position: Position,
        now: Instant,
    ) -> u64 {
        self.remove_expired(now);
        let (id, key_of) = (self.hasher.hash_one(id), |number: u64| {
            self.hasher.hash_one((number, room))
        });
        let known = self
            .numbers_by_id
            .get(&id)
            .map(|it| (*it, self.positions_by_copy.get(&key_of(*it))));
        let emit_number = match known {
            Some((number, None)) => number,
            Some((number, Some(before))) if position <= *before => return number,
            // A log holds an id only once while it remembers it, so a later entry is a new emit.
            _ => {
                self.last_emit_number += 1;
                self.numbers_by_id.insert(id, self.last_emit_number);
                self.last_emit_number
            }
        };
        let key = key_of(emit_number);
        self.positions_by_copy.insert(key, position);
        self.copies.push_back(TrackedCopy {
            id,
            key,
            emit_number,
            arrived_at: now,
        });
        self.charge.set(self.copies.len() * COPY_BYTES);
        emit_number
    }

    fn sweep(&mut self, now: Instant) {
        self.remove_expired(now);
        shrink_if_sparse(&mut self.numbers_by_id);
        shrink_if_sparse(&mut self.positions_by_copy);
        self.copies.shrink_to(4 * self.copies.len());
        self.charge.set(self.copies.len() * COPY_BYTES);
    }

    fn remove_expired(&mut self, now: Instant) {
        while let Some(oldest) = self.copies.front()
            && (self.copies.len() >= self.max_copies
                || now.saturating_duration_since(oldest.arrived_at) > DUPLICATE_DETECTION_WINDOW)
        {
            if self.numbers_by_id.get(&oldest.id) == Some(&oldest.emit_number) {
                self.numbers_by_id.remove(&oldest.id);
            }
            self.positions_by_copy.remove(&oldest.key);
            self.oldest_emit_number = self.oldest_emit_number.max(oldest.emit_number + 1);
            self.copies.pop_front();
        }
    }
}

/// Sparse bitset of the emit numbers that a socket has received, as pairs of row index and 64 bits.
#[derive(Debug, Default)]
pub(crate) struct ReceivedEmitBitset(Vec<(u64, u64)>);

impl ReceivedEmitBitset {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds `number`, and returns `false` if it was already present. Prunes rows below `oldest`.
    pub(crate) fn insert(&mut self, number: u64, oldest: u64) -> bool {
        let (row, bit) = (number / 64, 1 << (number % 64));
        match self.0.binary_search_by_key(&row, |(row, _)| *row) {
            Ok(at) => {
                let bits = &mut self.0[at].1;
                let is_new = *bits & bit == 0;
                *bits |= bit;
                is_new
            }
            Err(at) => {
                self.0.insert(at, (row, bit));
                self.0.retain(|(row, _)| *row >= oldest / 64);
                true
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cursor::slot::EpochId;

    const CAPACITY: usize = 1000;

    struct Fixture {
        tracker: MultiRoomEmitTracker,
        now: Instant,
    }

    impl Fixture {
        fn new() -> Self {
            let (tracker, now) = (MultiRoomEmitTracker::new(CAPACITY), Instant::now());
            Self { tracker, now }
        }

        /// Returns whether a room's copy would be delivered to the socket.
        fn deliver_unless_duplicate(
            &mut self,
            received: &mut ReceivedEmitBitset,
            id: &'static str,
            room: &str,
            seq: u64,
        ) -> bool {
            let (id, epoch) = (Bytes::from_static(id.as_bytes()), EpochId::default());
            let position = Position { epoch, seq };
            let number =
                self.tracker
                    .get_or_assign_emit_number(&id, &room.into(), position, self.now);
            received.insert(number, self.tracker.oldest_emit_number)
        }
    }

    #[test]
    fn socket_receives_multi_room_emit_only_once() {
        let (mut fixture, mut one, mut other) = (
            Fixture::new(),
            ReceivedEmitBitset::default(),
            ReceivedEmitBitset::default(),
        );
        assert!(fixture.deliver_unless_duplicate(&mut one, "x", "a", 1));
        assert!(fixture.deliver_unless_duplicate(&mut other, "x", "b", 1));
        assert!(
            !fixture.deliver_unless_duplicate(&mut one, "x", "b", 1)
                && !fixture.deliver_unless_duplicate(&mut other, "x", "a", 1)
        );
        assert!(fixture.deliver_unless_duplicate(&mut one, "y", "a", 2));
        // A delayed copy arrives after other emits.
        assert!(!fixture.deliver_unless_duplicate(&mut one, "x", "c", 7));
    }

    #[test]
    fn multi_room_emit_is_deduplicated_within_idempotency_window() {
        let (mut fixture, mut received) = (Fixture::new(), ReceivedEmitBitset::default());
        assert!(fixture.deliver_unless_duplicate(&mut received, "x", "a", 1));
        fixture.now += IDEMPOTENCY_WINDOW;
        assert!(!fixture.deliver_unless_duplicate(&mut received, "x", "b", 1));
        fixture.now += IDEMPOTENCY_WINDOW;
        assert!(fixture.deliver_unless_duplicate(&mut received, "x", "c", 1));
        assert_eq!(fixture.tracker.numbers_by_id.len(), 1);
    }

    #[test]
    fn emit_id_reused_in_same_room_counts_as_new_emit() {
        let (mut fixture, mut received) = (Fixture::new(), ReceivedEmitBitset::default());
        assert!(
            fixture.deliver_unless_duplicate(&mut received, "x", "a", 1)
                && !fixture.deliver_unless_duplicate(&mut received, "x", "b", 1)
        );
        assert!(
            fixture.deliver_unless_duplicate(&mut received, "x", "b", 2)
                && !fixture.deliver_unless_duplicate(&mut received, "x", "a", 2)
        );
    }

    #[test]
    fn memory_is_bounded_and_no_emit_is_skipped() {
        let (mut fixture, mut received) = (Fixture::new(), ReceivedEmitBitset::default());
        for seq in 0..2 * CAPACITY as u64 {
            let id = Bytes::from(seq.to_string());
            let epoch = EpochId::default();
            let position = Position { epoch, seq };
            let number =
                fixture
                    .tracker
                    .get_or_assign_emit_number(&id, &"a".into(), position, fixture.now);
            assert!(received.insert(number, fixture.tracker.oldest_emit_number));
        }
        assert!(
            fixture.tracker.numbers_by_id.len() <= CAPACITY
                && fixture.tracker.copies.len() <= CAPACITY
        );
        assert!(received.0.len() <= CAPACITY / 64 + 2);
        fixture.now += 2 * DUPLICATE_DETECTION_WINDOW;
        assert!(fixture.deliver_unless_duplicate(&mut received, "x", "a", u64::MAX));
        assert_eq!(
            (
                fixture.tracker.positions_by_copy.len(),
                fixture.tracker.copies.len()
            ),
            (1, 1)
        );
    }

    #[test]
    fn sweep_frees_an_idle_tracker() {
        let mut fixture = Fixture::new();
        fixture.deliver_unless_duplicate(&mut ReceivedEmitBitset::default(), "x", "a", 1);
        let Fixture { mut tracker, now } = fixture;
        tracker.sweep(now);
        assert_eq!(tracker.charge.bytes(), COPY_BYTES);
        tracker.sweep(now + 2 * DUPLICATE_DETECTION_WINDOW);
        assert!(tracker.copies.is_empty());
        assert_eq!(tracker.numbers_by_id.capacity(), 0);
    }
}
