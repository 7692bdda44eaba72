//! PURE: deduplicates an emit that was copied to many recoverable rooms, so that a socket in
//! several of them gets it once.
//!
//! Copies arrive in any order, and some much later, when the emitter retries for rooms that had no
//! owner. Each such emit gets a number, and each socket tracks the numbers that it has received.
//! Early eviction can cause a duplicate, but never a loss.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use tidings_common::{
    expiring_map::shrink_if_sparse,
    memory::{MemoryCharge, MemoryUse},
};

use crate::{cursor::slot::Position, event::IDEMPOTENCY_WINDOW};

/// How long after the first copy others may arrive: the idempotency window plus time in transit.
const DUPLICATE_DETECTION_WINDOW: Duration =
    IDEMPOTENCY_WINDOW.saturating_add(Duration::from_secs(5));

/// Maximum number of copies tracked; the oldest emits are evicted first.
const MAX_TRACKED_LOG_ENTRIES: usize = 64 << 10;

/// Estimated memory of a tracked emit, besides its id and its copies.
const EMIT_OVERHEAD_BYTES: usize = 448;

/// Estimated memory of a tracked copy, besides the name of its room.
const COPY_OVERHEAD_BYTES: usize = 96;

/// Assigns numbers to the recent emits that were copied to many rooms, so that a shard can deliver
/// each to a socket only once.
#[derive(Debug, Default)]
pub(crate) struct MultiRoomEmitTracker {
    emits_by_id: HashMap<Bytes, TrackedEmit>,
    /// Number, id and arrival time of each emit, oldest first.
    expiry_queue: VecDeque<(u64, Bytes, Instant)>,
    /// The last number assigned.
    last_emit_number: u64,
    /// Number of copies tracked.
    tracked_log_entry_count: usize,
}

#[derive(Debug)]
struct TrackedEmit {
    emit_number: u64,
    /// Log position of each copy seen so far, by room.
    position_by_room: HashMap<Arc<str>, Position>,
    charge: MemoryCharge,
}

impl MultiRoomEmitTracker {
    /// Returns the number of the emit that a copy belongs to, assigning one if needed.
    pub(crate) fn get_or_assign_emit_number(
        &mut self,
        id: &Bytes,
        room: &Arc<str>,
        position: Position,
        now: Instant,
    ) -> u64 {
        self.remove_expired(now);
        if let Some(known) = self.emits_by_id.get_mut(id) {
            match known.position_by_room.get(room) {
                // A log holds an id only once while it remembers it, so this is a new emit.
                Some(before) if *before < position => self.remove(id),
                Some(_) => return known.emit_number,
                None => {
                    known.position_by_room.insert(room.clone(), position);
                    let bytes = known.charge.bytes() + COPY_OVERHEAD_BYTES + room.len();
                    known.charge.set(bytes);
                    self.tracked_log_entry_count += 1;
                    return known.emit_number;
                }
            }
        }
        self.last_emit_number += 1;
        self.tracked_log_entry_count += 1;
        // The id may be a slice of the whole event.
        let id = Bytes::copy_from_slice(id);
        let bytes = EMIT_OVERHEAD_BYTES + id.len() + COPY_OVERHEAD_BYTES + room.len();
        let known = TrackedEmit {
            emit_number: self.last_emit_number,
            position_by_room: HashMap::from([(room.clone(), position)]),
            charge: MemoryUse::Caches.charge(bytes),
        };
        self.emits_by_id.insert(id.clone(), known);
        self.expiry_queue
            .push_back((self.last_emit_number, id, now));
        self.last_emit_number
    }

    /// Returns the lowest number that is still in use.
    pub(crate) fn oldest_emit_number(&self) -> u64 {
        self.expiry_queue
            .front()
            .map_or(self.last_emit_number, |(number, ..)| *number)
    }

    /// Returns whether no emit is tracked, so that `sweep` has no work.
    pub(crate) fn is_empty(&self) -> bool {
        self.expiry_queue.is_empty()
    }

    /// Removes expired emits and frees their memory. Call periodically.
    pub(crate) fn sweep(&mut self, now: Instant) {
        self.remove_expired(now);
        shrink_if_sparse(&mut self.emits_by_id);
        self.expiry_queue.shrink_to(4 * self.expiry_queue.len());
    }

    fn remove_expired(&mut self, now: Instant) {
        let is_expired =
            |since: Instant| now.saturating_duration_since(since) > DUPLICATE_DETECTION_WINDOW;
        while let Some((number, id, since)) = self.expiry_queue.front()
            && (is_expired(*since) || self.tracked_log_entry_count > MAX_TRACKED_LOG_ENTRIES)
        {
            let is_same_emit = |known: &TrackedEmit| known.emit_number == *number;
            let id = self
                .emits_by_id
                .get(id)
                .is_some_and(is_same_emit)
                .then(|| id.clone());
            self.expiry_queue.pop_front();
            id.iter().for_each(|id| self.remove(id));
        }
    }

    fn remove(&mut self, id: &Bytes) {
        let known = self.emits_by_id.remove(id);
        self.tracked_log_entry_count -= known.map_or(0, |known| known.position_by_room.len());
    }
}

/// Sparse bitset of the emit numbers that a socket has received, as pairs of row index and 64 bits.
#[derive(Debug, Default)]
pub(crate) struct ReceivedEmitBitset(Vec<(u64, u64)>);

impl ReceivedEmitBitset {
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

    struct Fixture {
        tracker: MultiRoomEmitTracker,
        now: Instant,
    }

    impl Fixture {
        fn new() -> Self {
            let (tracker, now) = (MultiRoomEmitTracker::default(), Instant::now());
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
            received.insert(number, self.tracker.oldest_emit_number())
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
        assert_eq!(fixture.tracker.emits_by_id.len(), 1);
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
        for seq in 0..2 * MAX_TRACKED_LOG_ENTRIES as u64 {
            let id = Bytes::from(seq.to_string());
            let epoch = EpochId::default();
            let position = Position { epoch, seq };
            let number =
                fixture
                    .tracker
                    .get_or_assign_emit_number(&id, &"a".into(), position, fixture.now);
            assert!(received.insert(number, fixture.tracker.oldest_emit_number()));
        }
        assert!(
            fixture.tracker.emits_by_id.len() <= MAX_TRACKED_LOG_ENTRIES + 1
                && fixture.tracker.expiry_queue.len() <= MAX_TRACKED_LOG_ENTRIES + 1
        );
        assert!(received.0.len() <= MAX_TRACKED_LOG_ENTRIES / 64 + 2);
        fixture.now += 2 * DUPLICATE_DETECTION_WINDOW;
        assert!(fixture.deliver_unless_duplicate(&mut received, "x", "a", u64::MAX));
        assert_eq!(
            (
                fixture.tracker.tracked_log_entry_count,
                fixture.tracker.expiry_queue.len()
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
        assert!(tracker.emits_by_id[&b"x"[..]].charge.bytes() > EMIT_OVERHEAD_BYTES);
        tracker.sweep(now + 2 * DUPLICATE_DETECTION_WINDOW);
        assert!(tracker.is_empty());
        assert_eq!(tracker.emits_by_id.capacity(), 0);
    }
}
