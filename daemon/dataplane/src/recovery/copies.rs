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

use crate::{cursor::slot::Position, event::IDEMPOTENCY_WINDOW};

/// How long after the first copy others may arrive: the idempotency window plus time in transit.
const RETENTION: Duration = IDEMPOTENCY_WINDOW.saturating_add(Duration::from_secs(5));

/// Maximum number of copies tracked; the oldest emits are evicted first.
const MAX_COPIES: usize = 64 << 10;

/// Assigns numbers to the copied emits that a shard has seen recently.
#[derive(Debug, Default)]
pub(crate) struct CopyTracker {
    emits: HashMap<Bytes, TrackedEmit>,
    /// Number, id and arrival time of each emit, oldest first.
    order: VecDeque<(u64, Bytes, Instant)>,
    /// The last number assigned.
    last_number: u64,
    /// Number of copies tracked.
    count: usize,
}

#[derive(Debug)]
struct TrackedEmit {
    number: u64,
    /// Log position of each copy seen so far, by room.
    rooms: HashMap<Arc<str>, Position>,
}

impl CopyTracker {
    /// Returns the number of the emit that a copy belongs to, assigning one if needed.
    pub(crate) fn emit_number(
        &mut self,
        id: &Bytes,
        room: &Arc<str>,
        position: Position,
        now: Instant,
    ) -> u64 {
        self.expire(now);
        if let Some(known) = self.emits.get_mut(id) {
            match known.rooms.get(room) {
                // A log holds an id only once while it remembers it, so this is a new emit.
                Some(before) if *before < position => self.remove(id),
                Some(_) => return known.number,
                None => {
                    known.rooms.insert(room.clone(), position);
                    self.count += 1;
                    return known.number;
                }
            }
        }
        self.last_number += 1;
        self.count += 1;
        let known = TrackedEmit {
            number: self.last_number,
            rooms: HashMap::from([(room.clone(), position)]),
        };
        self.emits.insert(id.clone(), known);
        self.order.push_back((self.last_number, id.clone(), now));
        self.last_number
    }

    /// Returns the lowest number that is still in use.
    pub(crate) fn oldest(&self) -> u64 {
        self.order
            .front()
            .map_or(self.last_number, |(number, ..)| *number)
    }

    fn expire(&mut self, now: Instant) {
        let is_expired = |since: Instant| now.saturating_duration_since(since) > RETENTION;
        while let Some((number, id, since)) = self.order.front()
            && (is_expired(*since) || self.count > MAX_COPIES)
        {
            let is_same_emit = |known: &TrackedEmit| known.number == *number;
            let id = self
                .emits
                .get(id)
                .is_some_and(is_same_emit)
                .then(|| id.clone());
            self.order.pop_front();
            id.iter().for_each(|id| self.remove(id));
        }
    }

    fn remove(&mut self, id: &Bytes) {
        let known = self.emits.remove(id);
        self.count -= known.map_or(0, |known| known.rooms.len());
    }
}

/// Sparse bitset of the emit numbers that a socket has received, as pairs of row index and 64 bits.
#[derive(Debug, Default)]
pub(crate) struct ReceivedEmits(Vec<(u64, u64)>);

impl ReceivedEmits {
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
        copies: CopyTracker,
        now: Instant,
    }

    impl Fixture {
        fn new() -> Self {
            let (copies, now) = (CopyTracker::default(), Instant::now());
            Self { copies, now }
        }

        /// Returns whether a room's copy would be delivered to the socket.
        fn gets(
            &mut self,
            received: &mut ReceivedEmits,
            id: &'static str,
            room: &str,
            seq: u64,
        ) -> bool {
            let (id, epoch) = (Bytes::from_static(id.as_bytes()), EpochId::default());
            let position = Position { epoch, seq };
            let number = self
                .copies
                .emit_number(&id, &room.into(), position, self.now);
            received.insert(number, self.copies.oldest())
        }
    }

    #[test]
    fn a_socket_gets_one_copy_of_each_emit() {
        let (mut fixture, mut one, mut other) = (
            Fixture::new(),
            ReceivedEmits::default(),
            ReceivedEmits::default(),
        );
        assert!(fixture.gets(&mut one, "x", "a", 1));
        assert!(fixture.gets(&mut other, "x", "b", 1));
        assert!(!fixture.gets(&mut one, "x", "b", 1) && !fixture.gets(&mut other, "x", "a", 1));
        assert!(fixture.gets(&mut one, "y", "a", 2));
        // A delayed copy arrives after other emits.
        assert!(!fixture.gets(&mut one, "x", "c", 7));
    }

    #[test]
    fn copies_are_deduplicated_within_the_idempotency_window() {
        let (mut fixture, mut received) = (Fixture::new(), ReceivedEmits::default());
        assert!(fixture.gets(&mut received, "x", "a", 1));
        fixture.now += IDEMPOTENCY_WINDOW;
        assert!(!fixture.gets(&mut received, "x", "b", 1));
        fixture.now += IDEMPOTENCY_WINDOW;
        assert!(fixture.gets(&mut received, "x", "c", 1));
        assert_eq!(fixture.copies.emits.len(), 1);
    }

    #[test]
    fn id_reused_in_a_room_is_a_new_emit() {
        let (mut fixture, mut received) = (Fixture::new(), ReceivedEmits::default());
        assert!(
            fixture.gets(&mut received, "x", "a", 1) && !fixture.gets(&mut received, "x", "b", 1)
        );
        assert!(
            fixture.gets(&mut received, "x", "b", 2) && !fixture.gets(&mut received, "x", "a", 2)
        );
    }

    #[test]
    fn memory_is_bounded_and_no_emit_is_skipped() {
        let (mut fixture, mut received) = (Fixture::new(), ReceivedEmits::default());
        for seq in 0..2 * MAX_COPIES as u64 {
            let id = Bytes::from(seq.to_string());
            let epoch = EpochId::default();
            let position = Position { epoch, seq };
            let number = fixture
                .copies
                .emit_number(&id, &"a".into(), position, fixture.now);
            assert!(received.insert(number, fixture.copies.oldest()));
        }
        assert!(
            fixture.copies.emits.len() <= MAX_COPIES + 1
                && fixture.copies.order.len() <= MAX_COPIES + 1
        );
        assert!(received.0.len() <= MAX_COPIES / 64 + 2);
        fixture.now += 2 * RETENTION;
        assert!(fixture.gets(&mut received, "x", "a", u64::MAX));
        assert_eq!((fixture.copies.count, fixture.copies.order.len()), (1, 1));
    }
}
